//! Schedules the faults of a plan and dispatches each to the code that injects it.

use super::fault::Fault;
use super::triggers::Role;
use super::{
    beside_work, corruption, disk_changes, disk_failures, disk_space, impersonation, journals, operators, partitions,
    placement, raft, replica_damage, sickness, stale_requests, triggers, upgrades,
};
use crate::cluster::network::End;
use crate::cluster::node::{control, process};
use crate::cluster::{links, metadata};
use crate::workloads::client;
use crate::workloads::client::SimClient;
use crate::world::{MS, World};
use weft_meta::leader::LeaderEvent;
use weft_types::NodeId;

pub fn schedule(world: &mut World, faults: &[(u64, Fault)]) {
    for (at, fault) in faults {
        let fault = *fault;
        world.at(*at, "fault", move |world| {
            if !world.faults.are_over() {
                inject(world, fault);
            }
        });
    }
}

pub fn inject(world: &mut World, fault: Fault) {
    world.report.say(|| format!("fault: {fault:?}"));
    world.oracles.progress.record_disturbance(world.now());
    match fault {
        Fault::Crash { node, parent, back_ms } => {
            process::crash(world, NodeId(node), parent);
            process::restart_later(world, NodeId(node), back_ms);
        }
        Fault::CleanStop { node, back_ms } => {
            process::stop_cleanly(world, NodeId(node));
            process::restart_later(world, NodeId(node), back_ms + 600);
        }
        Fault::PowerCut { node, back_ms } => {
            process::power_off(world, NodeId(node));
            process::restart_later(world, NodeId(node), back_ms);
        }
        Fault::PowerCutOfAll { back_ms } => {
            world.report.count("power cuts of all");
            for node in world.cluster.node_ids().collect::<Vec<_>>() {
                process::power_off(world, node);
                let extra = world.random.below(500);
                process::restart_later(world, node, back_ms + extra);
            }
        }
        Fault::PowerCutWithin { node, operations, back_ms } => {
            if let Some(found) = world.cluster.node(NodeId(node)) {
                let device = if operations.is_multiple_of(2) { found.disk.clone() } else { found.journal_device() };
                device.power_off_after(operations);
            }
            world.report.count("power cuts within an operation");
            process::restart_later(world, NodeId(node), back_ms + 1000);
        }
        Fault::Partition { from, to, both, heal_ms } => {
            world.report.count(if both { "partitions" } else { "one-way partitions" });
            let (a, b) = (End::Node(NodeId(from)), End::Node(NodeId(to)));
            partitions::block(world, a, b, heal_ms);
            if both {
                partitions::block(world, b, a, heal_ms);
            }
        }
        Fault::Isolate { node, heal_ms } => {
            world.report.count("nodes isolated");
            let own = End::Node(NodeId(node));
            let others = world.cluster.node_ids().filter(|id| id.0 != node).map(End::Node);
            let all: Vec<End> = others.chain((0..world.workloads.clients().len()).map(End::Client)).collect();
            for other in all {
                partitions::block_both(world, own, other, heal_ms);
            }
        }
        Fault::ClientPartition { client, node, both, heal_ms } => {
            world.report.count("client partitions");
            let (a, b) = (End::Client(client as usize), End::Node(NodeId(node)));
            partitions::block(world, a, b, heal_ms);
            if both {
                partitions::block(world, b, a, heal_ms);
            }
        }
        Fault::BreakLinks { node } => {
            world.report.count("links broken");
            links::break_links(world, NodeId(node), None);
        }
        Fault::Pause { node, ms } => {
            world.report.count("processes paused");
            let now = world.now();
            // A pause is not extended: input that was deferred until its end must not be overtaken.
            if let Some(node) = world.cluster.node_mut(NodeId(node)).filter(|node| node.paused_until <= now) {
                node.pause(now, now + ms * MS);
            }
        }
        Fault::PauseClient { client, ms } => {
            world.report.count("clients paused");
            let now = world.now();
            if let Some(client) =
                world.workloads.clients_mut().get_mut(client as usize).filter(|c| c.paused_until <= now)
            {
                client.pause(now, now + ms * MS);
            }
        }
        Fault::CrashClient { client } => client::crash_client(world, client as usize),
        Fault::Evict { client } => {
            let session = world.workloads.clients().get(client as usize).and_then(SimClient::session_id);
            if let (Some(session), Some(leader)) = (session, world.cluster.leader()) {
                world.report.count("sessions evicted");
                world.oracles.sessions.record_evicted(session);
                world.oracles.ledger.open().evicted.insert(session);
                control::step_leader(world, leader, LeaderEvent::EvictSession { session });
            }
        }
        Fault::UnseatLeader => metadata::unseat_leader(world),
        Fault::SlowDisk { node, times, ms } => {
            world.report.count("slow disks");
            let id = NodeId(node);
            if let Some(node) = world.cluster.node_mut(id) {
                node.slowness = times;
            }
            world.after(ms * MS, "disk is fast again", move |world| {
                world.oracles.progress.record_disturbance(world.now());
                if let Some(node) = world.cluster.node_mut(id) {
                    node.slowness = 1;
                }
            });
        }
        Fault::MovePrimary { choice } => placement::move_primary(world, choice),
        Fault::Split { group, role, clients, heal_ms } => partitions::split(world, group, role, clients, heal_ms),
        Fault::Deafen { node, ms } => {
            world.report.count("nodes deafened");
            world.cluster.network.withhold_maps(NodeId(node));
            world.after(ms * MS, "hears again", move |world| {
                world.cluster.network.deliver_maps(NodeId(node));
            });
        }
        Fault::DamageBytes { node, messages } => {
            world.cluster.network.corrupt_messages(NodeId(node), messages);
        }
        Fault::LeaveTheLeader { back_ms } => raft::kill_all_but_leader(world, back_ms),
        Fault::Wish(wish) => placement::request(world, wish),
        Fault::Install { node, knows } => upgrades::install(world, NodeId(node), knows),
        Fault::ChangeDisks { node, change } => disk_changes::change_disks(world, NodeId(node), change),
        Fault::AddNode { crash_ms } => operators::add_node(world, crash_ms),
        Fault::RemoveNode { node, away } => operators::remove_node(world, NodeId(node), away),
        Fault::RemoveTheDead { ms } => operators::remove_dead_nodes(world, ms),
        Fault::ForceReplica { rash, ms } => operators::force_replica(world, rash, ms),
        Fault::SpeakForAnother { client } => impersonation::close_foreign_session(world, client as usize),
        Fault::StealSession { client, choice } => impersonation::steal_session(world, client as usize, choice),
        Fault::Disk(fault) => disk_failures::inject(world, fault),
        Fault::MissedWrite(missed) => journals::lose_write(world, missed),
        Fault::Damage(damage) => replica_damage::inject(world, damage),
        Fault::Sick(fault) => sickness::inject(world, fault),
        Fault::Stale(fault) => stale_requests::inject(world, fault),
        Fault::Log(fault) => raft::inject_log_fault(world, fault),
        Fault::Leader(fault) => raft::inject_leader_fault(world, fault),
        Fault::Fit { node, room_kib } => disk_space::limit_free_space(world, NodeId(node), room_kib),
        Fault::SlowLeading { group, times, ms } => {
            let map = std::sync::Arc::clone(world.cluster.map());
            let record = map.pgs.get((group % map.pgs.len().max(1) as u64) as usize);
            if let Some(node) =
                record.and_then(|record| triggers::node_in_role(&world.cluster, Role::Primary, record, None))
            {
                inject(world, Fault::SlowDisk { node: node.0, times, ms });
            }
        }
        Fault::Ambush { moment, blows } => world.faults.triggers.arm(moment, blows),
        Fault::DamageChunks { fault, choice } => beside_work::damage_chunks(world, fault, choice),
        Fault::BesideWork(pair) => beside_work::arm(world, pair),
        fault => inject_disk_damage(world, fault),
    }
}

/// Faults that cost a replica.
fn inject_disk_damage(world: &mut World, fault: Fault) {
    if let Fault::Full { node, ms } = fault {
        return disk_space::fill(world, NodeId(node), ms);
    }
    if let Fault::Rot { node, choice } = fault {
        return corruption::corrupt_all_chunks(world, NodeId(node), choice);
    }
    if !world.cluster.can_lose_a_replica() {
        world.report.count("damage withheld");
        return;
    }
    match fault {
        Fault::FailSync { node } => {
            if let Some(node) = world.cluster.node_mut(NodeId(node)) {
                node.journal_device().fail_syncs(1);
                node.disk_doomed = true;
                world.report.count("failing fsyncs");
            }
        }
        Fault::ReplaceDisk { node, back_ms } => {
            let id = NodeId(node);
            world.report.count("disks replaced");
            process::crash(world, id, true);
            let capacity = world.mix.capacity_bytes;
            if let Some(node) = world.cluster.node_mut(id) {
                node.replace_disk(capacity);
            }
            process::restart_later(world, id, back_ms);
        }
        Fault::FlipBit { node, choice } => corruption::corrupt_chunk(world, NodeId(node), choice, true),
        Fault::Unreadable { node, choice } => corruption::corrupt_chunk(world, NodeId(node), choice, false),
        Fault::Stray { node, choice, lost } => corruption::misdirect_write(world, NodeId(node), choice, lost),
        _ => {}
    }
}
