//! Starts and ends the process of a node: crash, power loss and clean stop.
//!
//! Guarantees: what a process sent before it ended is delivered, and nothing after that.

use super::shards::{Shard, Shards};
use super::{CLUSTER, Process, SHARDS, control, control_address, data_plane};
use crate::cluster::host::SimHost;
use crate::cluster::metadata::Metadata;
use crate::cluster::network::End;
use crate::cluster::read_leases::Voter;
use crate::cluster::{links, metadata, network, raft_writes};
use crate::failure::Oracle;
use crate::faults::replica_damage;
use crate::world::{MS, World};
use crate::{hooks, pairs};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::mpsc;
use weft_client::core::LeaderFinder;
use weft_history::pairs::Fault;
use weft_meta::leader::{Leader, LeaderEvent};
use weft_node::bridge::{BRIDGE_CAPACITY, DataStatus};
use weft_node::control::growths::Growths;
use weft_node::control::name_leases::NameLeases;
use weft_node::control::questions::Questions;
use weft_node::data::{DataNodeHandle, NodeSettings, RESTING_TICK_INTERVAL};
use weft_proto::control::ControlRequest;
use weft_replication::TICK_INTERVAL;
use weft_store::fault::PowerLoss;
use weft_types::{Incarnation, NodeId, ShardIndex};

/// So that a run sees several rounds.
const SCRUB_PERIOD: std::time::Duration = std::time::Duration::from_secs(16);

/// Starts the process of a node. `false` when its disk does not open.
pub fn start_node(world: &mut World, id: NodeId) -> bool {
    let now = world.now();
    let full_queue = world.mix.full_queue_one_in;
    let (scrub, resync) = (world.mix.scrub_bytes_per_second, world.mix.resync_bytes_per_second);
    let map = Arc::clone(&Metadata::default().map);
    let addresses: Vec<_> = world.cluster.metadata.voters.iter().map(|voter| control_address(*voter)).collect();
    let shards = if world.mix.shards { SHARDS } else { 1 };
    let is_damaged = world.cluster.is_damaged(id);
    let Some(node) = world.cluster.nodes.get_mut(&id) else { return false };
    if node.process.is_some() || node.disk_lost {
        return false;
    }
    node.life += 1;
    let host = SimHost::new(node.clock.clone());
    host.0.full_queue_one_in.set(full_queue);
    let disks = match node.open_disks() {
        Ok(disks) => disks,
        Err(error) => {
            if node.own_disk.is_some() {
                world.report.count("disks of another cluster refused");
                return false;
            }
            let off = node.disk.is_off();
            node.disk_lost = !off;
            if !off && !node.disk_doomed {
                let what = format!("the disk of node {id} does not open, and it lost nothing but its power: {error}");
                world.report.fail(Oracle::Disks, what);
                return false;
            }
            world.report.say(|| format!("node {id} does not start: {error}"));
            if off {
                power_off(world, id);
            } else {
                world.report.count("disks that did not open");
            }
            return false;
        }
    };
    if let Some(what) = node.must_not_open() {
        world.report.fail(Oracle::Disks, format!("node {id} opens a disk {what}"));
        return false;
    }
    if disks.damaged_chunks() > 0 && !is_damaged {
        world
            .report
            .fail(Oracle::Disks, format!("node {id} finds damaged chunks, and its disk lost nothing but its power"));
        return false;
    }
    world.report.add("starts on a full disk", u64::from(node.is_full()));
    let facts = disks.registrations();
    let says_nothing_lost = facts.iter().any(|disk| disk.proof.is_some());
    let settings = NodeSettings {
        resync_bytes_per_second: resync,
        scrub_bytes_per_second: scrub,
        scrub_period: SCRUB_PERIOD,
        beside_guests_bytes_per_second: (!world.mix.is_fair).then_some(world.mix.beside_guests_bytes_per_second),
        rejoin_patience: world.mix.rejoin_patience,
        probes_links: world.mix.is_judged,
        ..NodeSettings::new(CLUSTER, id)
    };
    let (to_control, from_turn) = mpsc::channel(BRIDGE_CAPACITY);
    let mut parts = disks.split(shards);
    // The first disk is not always that of the first shard.
    parts.rotate_left(((id.0 + node.life) % u64::from(shards)) as usize);
    let status: Vec<Arc<DataStatus>> = parts.iter().map(|_| Arc::default()).collect();
    let start = |((disks, status), index): ((_, &Arc<DataStatus>), ShardIndex)| {
        DataNodeHandle::start(
            host.of_shard(index),
            settings.of_shard(index, shards),
            disks,
            to_control.clone(),
            Arc::clone(status),
        )
    };
    let started = parts.into_iter().zip(&status).zip((0..).map(ShardIndex)).map(start);
    let Ok(turn) = started.collect::<Result<_, _>>().map(Shards::new) else { return false };
    world.report.add("processes with several shards", u64::from(shards > 1));
    node.paused_until = now;
    let voter = world.mix.read_leases.then(|| Voter::new(host.0.clock.read()));
    node.process = Some(Process {
        turn,
        host,
        knows: node.installed,
        from_turn,
        status,
        disks: facts,
        incarnation: None,
        map,
        leader: Leader::new(),
        voter,
        term: None,
        seen: 0,
        tickets: BTreeMap::new(),
        last_ticket: 0,
        finder: LeaderFinder::new(addresses),
        polls: Vec::new(),
        lock_polls: Vec::new(),
        watches: Vec::new(),
        name_leases: NameLeases::default(),
        held_answers: Vec::new(),
        questions: Questions::default(),
        growths: Growths::default(),
        asked: Vec::new(),
        requests: BTreeMap::new(),
        moved_away: BTreeSet::new(),
        timer: None,
        settling: false,
    });
    let life = node.life;
    world.report.say(|| format!("node {id} starts, life {life}"));
    world.report.count("processes started");
    if world.cluster.node(id).is_some_and(|node| node.external_journal().is_some()) {
        world.report.count("starts with an external journal");
    }
    raft_writes::open_log(world, id);
    hooks::process_started(world, id, says_nothing_lost);
    node_ticks(world, id, life, world.now());
    leader_ticks(world, id, life);
    control::register(world, id, life);
    true
}

pub fn restart_later(world: &mut World, node: NodeId, back_ms: u64) {
    world.after(back_ms * MS, "restart", move |world| {
        start_node(world, node);
    });
}

/// `last`: when the node had its last tick.
fn node_ticks(world: &mut World, id: NodeId, life: u64, last: u64) {
    let interval = u64::try_from(TICK_INTERVAL.as_nanos()).unwrap_or(0);
    let jitter = world.random.below(interval / 20);
    world.after(interval + jitter, "tick", move |world| {
        if world.cluster.life_of(id) != Some(life) {
            return;
        }
        let process = world.cluster.process(id);
        let rests = world.mix.rests && process.is_some_and(|process| process.turn.all().all(Shard::rests));
        if rests && u128::from(world.now() - last) < RESTING_TICK_INTERVAL.as_nanos() {
            world.report.count("ticks spared at rest");
            return node_ticks(world, id, life, last);
        }
        node_ticks(world, id, life, world.now());
        data_plane::turn_at(world, id, life, |_, turn| turn.awake().for_each(Shard::tick));
    });
}

fn leader_ticks(world: &mut World, id: NodeId, life: u64) {
    world.after(100 * MS, "leader tick", move |world| {
        if world.cluster.life_of(id) != Some(life) {
            return;
        }
        leader_ticks(world, id, life);
        let leads = world.cluster.process(id).is_some_and(|p| p.term.is_some());
        if leads && world.cluster.is_awake(id) {
            control::step_leader(world, id, LeaderEvent::Tick);
        }
    });
}

/// The process dies where it is. The machine goes on, so nothing that was written is lost.
pub fn crash(world: &mut World, id: NodeId, parent_sees_it: bool) {
    if !world.cluster.is_up(id) {
        return;
    }
    pairs::node_hit(world, id, Fault::Crash);
    let incarnation = end_process(world, id);
    if let Some(node) = world.cluster.nodes.get(&id) {
        node.power_cycle(PowerLoss::KeepAll);
    }
    world.report.count("processes killed");
    world.report.say(|| format!("node {id} is killed"));
    if let Some(incarnation) = incarnation.filter(|_| parent_sees_it) {
        surrender_by_parent(world, id, incarnation);
    }
}

/// The machine loses its power, and with it what was not synced.
pub fn power_off(world: &mut World, id: NodeId) {
    if replica_damage::is_killed_within_checkpoint(world, id) {
        return;
    }
    let seed = world.random.next_u64();
    let how = match world.random.below(4) {
        0 => PowerLoss::LoseAll,
        _ => PowerLoss::Random { seed },
    };
    power_off_with(world, id, how);
}

pub fn power_off_with(world: &mut World, id: NodeId, how: PowerLoss) {
    pairs::node_hit(world, id, Fault::PowerCut);
    end_process(world, id);
    // Seeded by the trace, which differs between power losses, so that no random number is drawn.
    let of_log = if how == PowerLoss::LoseAll { how } else { PowerLoss::Random { seed: world.report.trace() ^ id.0 } };
    let Some(node) = world.cluster.nodes.get_mut(&id) else { return };
    node.power_cycle(how);
    node.raft_log.end(of_log);
    node.boot += 1;
    node.lost_of = node.ran.or(node.lost_of);
    world.report.count("power cuts");
    world.report.say(|| format!("node {id} loses its power"));
}

fn end_process(world: &mut World, id: NodeId) -> Option<Incarnation> {
    let node = world.cluster.nodes.get_mut(&id)?;
    let process = node.process.take()?;
    node.killed_at_room = None;
    node.raft_log.end(PowerLoss::KeepAll);
    // A killed process neither syncs nor answers: whatever dropping it puts out stays in its own outbox.
    process.host.0.tasks.clear();
    let incarnation = process.incarnation;
    drop(process);
    links::break_links(world, id, None);
    metadata::leader_died(world, id);
    incarnation
}

/// A clean stop: refuse new work, sync, mark, surrender.
pub fn stop_cleanly(world: &mut World, id: NodeId) {
    let Some(process) = world.cluster.process(id) else { return };
    let (turn, life) = (process.turn.clone(), world.cluster.life_of(id));
    turn.all().for_each(Shard::begin_stop);
    turn.settle();
    let Some(life) = life else { return };
    data_plane::drain_outbox(world, id, life);
    let delay = world.between(MS, 500 * MS);
    world.after(delay, "stops", move |world| {
        if world.cluster.life_of(id) != Some(life) {
            return;
        }
        turn.all().for_each(Shard::stop_appending);
        // If the power goes from here on, the mark may be on the disk, and everything before it.
        if let Some(node) = world.cluster.nodes.get_mut(&id) {
            node.ran = None;
        }
        turn.all().for_each(Shard::sync_and_mark);
        data_plane::drain_outbox(world, id, life);
        world.report.count("clean stops");
        let incarnation = end_process(world, id);
        if let Some(node) = world.cluster.nodes.get(&id) {
            node.power_cycle(PowerLoss::KeepAll);
        }
        if let Some(incarnation) = incarnation {
            surrender_by_parent(world, id, incarnation);
        }
    });
}

/// The parent process asks the leader to end the lease of its dead child, and does not learn of a failure.
fn surrender_by_parent(world: &mut World, node: NodeId, incarnation: Incarnation) {
    metadata::hurry_election(world, node);
    let delay = world.between(MS, 50 * MS);
    world.after(delay, "surrender", move |world| try_surrender(world, node, incarnation, 20));
}

fn try_surrender(world: &mut World, node: NodeId, incarnation: Incarnation, tries: u32) {
    let Some(leader) =
        world.cluster.metadata.leader.filter(|l| !world.cluster.network.is_blocked(End::Node(node), End::Node(*l)))
    else {
        if tries > 0 {
            world.after(100 * MS, "surrender", move |world| try_surrender(world, node, incarnation, tries - 1));
        }
        return;
    };
    let request = ControlRequest::SurrenderLease { node, incarnation };
    network::send(world, End::Node(node), End::Node(leader), "surrender", move |world| {
        control::control_request(world, leader, End::Node(node), request, Box::new(|_, _| {}));
    });
}
