//! The points at which oracles and faults observe the cluster, and which of them runs at each.
//!
//! The order within a hook matters: the first failure is the one reported, and triggered faults draw random numbers.
//! Must not know: what an oracle checks.

use crate::cluster::host::SimHost;
use crate::failure::Oracle;
use crate::faults::triggers::Moment;
use crate::faults::{disk_changes, journals, stale_requests, triggers};
use crate::oracles::namespace_model::is_followed;
use crate::oracles::{
    admin_commands, answers, failover, lone_replicas, periodic, placement_rules, recovery, redundancy, registrations,
    replication, snapshots,
};
use crate::world::World;
use std::sync::Arc;
use weft_meta::{Command, CommandReply};
use weft_node::data::DataNodeHandle;
use weft_proto::control::SetChange;
use weft_proto::namespace::{Mutation, NamespaceReply};
use weft_proto::replication::{Envelope, Message};
use weft_types::map::{ClusterMap, MemberState};
use weft_types::{DiskId, NodeId};

/// A process has opened its disks.
pub fn process_started(world: &mut World, id: NodeId, says_nothing_lost: bool) {
    world.oracles.recovery.check_clean_start(&world.cluster, &mut world.report, id, says_nothing_lost);
    world.oracles.recovery.check_changes_remembered(&world.cluster, &mut world.report, id);
    world.oracles.progress.record_disturbance(world.now());
}

/// A node has finished a turn of its data plane and sent all its output.
pub fn turn_ended(world: &mut World, id: NodeId) {
    world.oracles.replication.check_groups(&world.cluster, &mut world.report, Some(id));
    world.oracles.progress.record_minimum(&world.cluster, id);
    world.oracles.space.sample_fullness(&world.mix, &mut world.cluster, id);
    world.oracles.space.check_journal_share(&world.cluster, &mut world.report, id);
    recovery::check_no_false_damage(&world.cluster, &mut world.report, id);
    world.oracles.leaks.check_deleted_replicas(&world.cluster, &mut world.report, id);
    crate::pairs::local::look_at_scrub(world, id);
}

/// The node's control plane has taken over the reports of that turn. A fault may kill the process here.
pub fn turn_reported(world: &mut World, id: NodeId) {
    world.oracles.space.check_stalls(&world.mix, &world.cluster, &mut world.report, id);
    count_back_pressure(world, id);
    journals::crash_at_journal_mark(world, id);
    journals::crash_after_lost_write(world, id);
}

fn count_back_pressure(world: &mut World, id: NodeId) {
    let Some(node) = world.cluster.node(id) else { return };
    let Some(process) = &node.process else { return };
    let refused = process.host.0.refused_sends.take();
    if refused > 0 {
        world.report.add("sends refused by a full queue", refused);
    }
    let free_bytes = process.turn.look_at_store(node.disk_id, weft_store::Store::journal_room_bytes);
    if free_bytes.is_some_and(|free_bytes| free_bytes < 2 * u64::from(world.mix.segment_bytes)) {
        world.report.count("turns with the journal nearly full");
    }
}

/// A node sends a replication message, which the network has not yet had a chance to corrupt.
pub fn message_leaves(world: &mut World, envelope: &Envelope) {
    if let Message::Append(append) = &envelope.message {
        world.oracles.replication.check_fences(&mut world.report, envelope.pg, &append.entries);
        world.oracles.answers.check_refused_not_logged(&mut world.report, envelope.pg, &append.entries);
    }
    world.oracles.answers.record_promise(envelope);
}

/// Hands a replication message to its node, with checks of the replica's state before and after.
pub fn deliver_message(world: &mut World, from: NodeId, turn: &DataNodeHandle<SimHost>, envelope: Envelope) {
    if matches!(envelope.message, Message::Promised(_)) {
        triggers::fire(world, Moment::Promising, Some(envelope.pg), Some(envelope.from));
    }
    world.oracles.answers.check_promise_kept(&mut world.report, turn, envelope.pg, envelope.to);
    let promised = replication::status_if_epoch_is_stale(turn, &envelope);
    let damaged = answers::first_corrupt_entry(&world.cluster, turn, &envelope);
    world.oracles.progress.record_received(&world.cluster, &envelope);
    world.oracles.space.check_admission(&world.mix, &world.cluster, &mut world.report, from, turn, &envelope);
    let (pg, disk) = (envelope.pg, envelope.to);
    turn.peer_message(from, envelope);
    if let Some(before) = promised {
        replication::check_stale_epoch_rejected(&mut world.report, turn, pg, disk, &before);
    }
    if let Some(damaged) = damaged {
        answers::check_corrupt_entry_rejected(&mut world.report, turn, pg, disk, damaged);
    }
}

/// The leader proposes a command that no node has requested.
pub fn leader_proposes(world: &mut World, command: &Command) {
    redundancy::check_exclusion(&world.cluster, &mut world.report, command);
}

/// A command is committed and applied, and the map is not yet replaced.
pub fn command_applied(world: &mut World, command: &Command, reply: &CommandReply) {
    match (command, reply) {
        (
            Command::Mutate { mutation: Mutation::Create { name, .. }, .. },
            CommandReply::Namespace(Ok(NamespaceReply::Record(record))),
        ) if is_followed(name) => world.oracles.ledger.open().named.was_made(record.attributes.inode),
        (Command::FenceComplete { session, .. }, CommandReply::Done) => {
            world.report.count("fences complete");
            world.oracles.sessions.check_fence(
                &world.cluster,
                &mut world.oracles.history,
                &mut world.oracles.replication,
                &mut world.report,
                *session,
            );
        }
        (Command::StrikeSession { session }, CommandReply::Done) => {
            world.report.count("sessions struck");
            triggers::fire(world, Moment::Struck, None, None);
            world.oracles.sessions.check_eviction(
                &world.cluster,
                &world.workloads,
                &world.oracles.ledger,
                &mut world.report,
                *session,
            );
            world.oracles.sessions.check_fence(
                &world.cluster,
                &mut world.oracles.history,
                &mut world.oracles.replication,
                &mut world.report,
                *session,
            );
        }
        (Command::NodeDead { node, incarnation }, CommandReply::Done) => {
            world.report.count("nodes called dead");
            failover::check_declared_dead(&world.mix, &world.cluster, &mut world.report, *node, *incarnation);
        }
        (Command::SurrenderLease { .. }, CommandReply::Done) => world.report.count("leases surrendered"),
        (Command::CompleteMove { .. }, CommandReply::SetChanged { .. }) => world.report.count("moves complete"),
        (Command::MovePrimary { pg, to, .. }, CommandReply::SetChanged { .. }) => {
            world.report.count("moves begun");
            triggers::fire(world, Moment::Moving, Some(*pg), Some(*to));
        }
        (Command::ElectLossy { pg, epoch, .. }, CommandReply::SetChanged { .. }) => {
            world.report.count("lossy primaries");
            world.oracles.failover.check_accepted_loss(&world.cluster, &mut world.report, *pg, *epoch);
        }
        (Command::ReplaceMember { .. }, CommandReply::SetChanged { .. }) => world.report.count("members replaced"),
        (Command::ForceStale { .. }, CommandReply::SetChanged { .. }) => {
            snapshots::check_marked_doubtful(&world.cluster, &world.oracles.ledger, &mut world.report)
        }
        (Command::PurgeTrash { .. } | Command::PurgeForSpace { .. }, _) => world.report.count("purges of the trash"),
        (Command::EndHold { .. }, _) => world.report.count("holds ended by the leader"),
        (Command::ForgetLayers { .. }, _) => world.report.count("folded layers forgotten"),
        (Command::DiskFailed { .. }, CommandReply::Done) => world.report.count("disks failed"),
        (Command::ReclaimDone { .. }, CommandReply::Done) => world.report.count("deletions done"),
        (Command::ChooseLift { .. }, CommandReply::Done) => world.report.count("lifts of the smaller layer"),
        (Command::ChangeSet(request), CommandReply::SetChanged { .. }) => {
            let pg = request.pg;
            world.oracles.registrations.check_removal(&mut world.report, request);
            match &request.change {
                SetChange::Levelled { .. } => triggers::fire(world, Moment::Levelled, Some(pg), None),
                SetChange::Caught { disk } => triggers::fire(world, Moment::Caught, Some(pg), Some(*disk)),
                SetChange::BeginSync { disk } => triggers::fire(world, Moment::Resyncing, Some(pg), Some(*disk)),
                SetChange::Promote { disk } => {
                    world.oracles.progress.check_promotion(&world.cluster, &mut world.report, pg, *disk);
                    triggers::fire(world, Moment::Promoted, Some(pg), Some(*disk));
                    world.after(1, "compare", move |world| periodic::compare_soon(world, pg, 0));
                }
                _ => {}
            }
            world.report.count(match &request.change {
                SetChange::Levelled { .. } => "peerings",
                SetChange::Caught { .. } => "members caught up",
                SetChange::Remove { .. } => "members removed",
                SetChange::BeginSync { .. } => "resyncs begun",
                SetChange::Promote { .. } => "promotions",
                SetChange::AcceptLoss { .. } => "losses accepted",
                SetChange::Yield { .. } => "lossy primaries that yielded",
                SetChange::HasHeard => "forced replicas that heard what they missed",
                SetChange::Recovered { .. } => "losses made good",
            });
        }
        (Command::ChangeSet(_) | Command::MovePrimary { .. }, CommandReply::SetRefused(_)) => {
            world.report.count("set changes refused");
        }
        _ => {}
    }
}

/// The same, for the commands of an operator.
pub fn admin_command_applied(world: &mut World, command: &Command, reply: &CommandReply, map_changed: bool) {
    match (command, reply) {
        (Command::RemoveNode { node }, CommandReply::Done) => {
            admin_commands::check_node_removal(&mut world.cluster, &mut world.report, *node)
        }
        (Command::ForceStale { pg, .. }, CommandReply::SetChanged { .. }) => world
            .oracles
            .forced_replicas
            .check_forced(&world.cluster, &mut world.oracles.history, &mut world.report, *pg),
        (Command::CloseSession { session }, CommandReply::Done) => {
            admin_commands::check_session_close(&world.workloads, &mut world.report, *session)
        }
        (Command::RemoveNode { .. } | Command::ForceStale { .. }, reply) => {
            world.report.count("removals and forced replicas refused");
            if map_changed {
                let what = format!("{command:?} was refused ({reply:?}) and changed the map");
                world.report.fail(Oracle::Integrity, what);
            }
        }
        _ => {}
    }
}

/// The map is about to be replaced by `new`.
pub fn map_changing(world: &mut World, new: &ClusterMap) {
    admin_commands::check_removed_stay_out(&world.cluster, &mut world.report, new);
    let old = Arc::clone(world.cluster.map());
    let now = world.now();
    if world.mix.pause_bound.is_some_and(|bound| bound.keeps_redundancy) {
        redundancy::check_departures(&mut world.report, &old, new);
    }
    world.oracles.answers.forget_promises(new);
    for record in &new.pgs {
        let Some(before) = old.pgs.iter().find(|r| r.pg == record.pg) else { continue };
        if record.loss_generation > before.loss_generation {
            world.report.count("loss generations");
            world.oracles.history.record_loss(record.pg, now);
            world.oracles.ledger.open().losses(now);
            world.oracles.replication.forget_acknowledged(record.pg);
        }
        failover::check_set_size(now, &world.oracles.history, &mut world.report, before, record);
        world.oracles.copies.group_changed(record, now);
        world.oracles.space.group_changed(before, record, now);
        if record.set_version != before.set_version || record.epoch != before.epoch {
            stale_requests::replay_set_changes(world, record);
        }
        world.oracles.failover.group_changed(now, record);
        if record.primary != before.primary {
            failover::check_primary_change(&world.cluster, &mut world.report, before, new);
            if record.primary.is_some() {
                world.report.count("failovers");
            }
        }
        let lossy = |r: &weft_types::PgRecord, disk: DiskId| {
            r.member(disk).is_some_and(|m| matches!(m.state, MemberState::InSync { lossy: true, .. }))
        };
        let behind = |r: &weft_types::PgRecord, disk: DiskId| {
            r.member(disk).is_some_and(|m| matches!(m.state, MemberState::InSync { behind: true, .. }))
        };
        for member in &record.members {
            if lossy(record, member.disk) && !lossy(before, member.disk) {
                world.report.count("lossy members");
                triggers::fire(world, Moment::Flawed, Some(record.pg), Some(member.disk));
            }
            if behind(record, member.disk) && !behind(before, member.disk) {
                world.report.count("behind members");
                triggers::fire(world, Moment::Flawed, Some(record.pg), Some(member.disk));
            }
        }
    }
}

/// A committed command has replaced the map `before`.
pub fn map_changed(world: &mut World, before: &Arc<ClusterMap>, command: &Command, reply: &CommandReply) {
    world.oracles.leaks.record_replaced_map(world.now(), before);
    registrations::check_node_states(&world.cluster, &mut world.report, before);
    world.oracles.registrations.check_registration(&world.cluster, &mut world.report, before, command, reply);
    placement_rules::check_relocation(&world.cluster, &mut world.report, before, command);
    placement_rules::check_policy(&world.cluster, &mut world.report, before, command);
    placement_rules::check_removed_disk(&mut world.report, before, command);
    placement_rules::check_node_count(&world.cluster, &mut world.report, before, command);
    disk_changes::disturb_move_within_node(world, command);
    placement_rules::check_primaries(&world.cluster, &mut world.report);
    lone_replicas::record_damaged(&world.mix, &world.cluster, &world.oracles.ledger, before);
    world.oracles.replication.check_groups(&world.cluster, &mut world.report, None);
}
