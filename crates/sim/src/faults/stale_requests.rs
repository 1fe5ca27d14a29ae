//! Control requests and answers that arrive long after they were sent, and nodes that lose their metadata store.
//!
//! Guarantees: a run without these faults draws nothing here.

use super::partitions;
use crate::cluster::network::End;
use crate::cluster::node::{control, process};
use crate::report::short;
use crate::world::{MS, World};
use std::collections::{BTreeMap, BTreeSet};
use weft_proto::control::{ChangeSetRequest, ControlRequest, SetChange};
use weft_types::map::{MemberState, PgRecord};
use weft_types::{Incarnation, NodeId};

#[derive(Default)]
pub struct StaleRequests {
    /// Nodes whose next registration is captured.
    to_capture: BTreeSet<NodeId>,
    registrations: BTreeMap<NodeId, ControlRequest>,
    /// Copies of requests to change a replica set, held back until that set has changed.
    set_changes: Vec<ChangeSetRequest>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stale {
    /// A killed process's lease is surrendered a second time, when the next one has one.
    Surrender { node: u64, back_ms: u64, after_ms: u64 },
    /// A start's request for an incarnation is committed a second time.
    SameStart { node: u64, back_ms: u64, after_ms: u64 },
    /// The request of a start that was killed at once is committed when the next one has lost its power.
    EarlierStart { node: u64, after_ms: u64 },
    /// A node forgets who it was, with its store of the metadata group, and has it back after a while.
    Forgets { node: u64, ms: u64 },
    /// The leader and another node are on one side, where the majority's last answers arrive late.
    LateAnswers { choice: u64, slow_ms: u64, heal_ms: u64 },
}

pub(super) fn inject(world: &mut World, fault: Stale) {
    match fault {
        Stale::Surrender { node, back_ms, after_ms } => surrender_again(world, NodeId(node), back_ms, after_ms),
        Stale::SameStart { node, back_ms, after_ms } => {
            let id = NodeId(node);
            process::crash(world, id, true);
            world.faults.stale_requests.to_capture.insert(id);
            process::restart_later(world, id, back_ms);
            world.after((back_ms + after_ms) * MS, "late copy", move |world| replay_registration(world, id));
        }
        Stale::EarlierStart { node, after_ms } => start_twice(world, NodeId(node), after_ms),
        Stale::Forgets { node, ms } => lose_metadata_store(world, NodeId(node), ms),
        Stale::LateAnswers { choice, slow_ms, heal_ms } => answer_late(world, choice, slow_ms, heal_ms),
    }
}

/// Delivers a request to the current leader, and drops the reply.
fn deliver_late(world: &mut World, request: ControlRequest) {
    if let Some(leader) = world.cluster.leader() {
        world.report.count("control requests that come late");
        world.report.say(|| format!("a late copy arrives: {}", short(&request)));
        control::control_request(world, leader, End::Node(leader), request, Box::new(|_, _| {}));
    }
}

fn surrender_again(world: &mut World, id: NodeId, back_ms: u64, after_ms: u64) {
    let process = world.cluster.process(id);
    let Some(incarnation) = process.and_then(|process| process.incarnation()) else { return };
    process::crash(world, id, true);
    process::restart_later(world, id, back_ms);
    world.after((back_ms + after_ms) * MS, "late copy", move |world| {
        deliver_late(world, ControlRequest::SurrenderLease { node: id, incarnation });
    });
}

/// A request for an incarnation leaves a node.
pub fn capture_registration(world: &mut World, id: NodeId, request: &ControlRequest) {
    if world.faults.stale_requests.to_capture.remove(&id) {
        world.faults.stale_requests.registrations.insert(id, request.clone());
    }
}

fn replay_registration(world: &mut World, id: NodeId) {
    if let Some(request) = world.faults.stale_requests.registrations.remove(&id) {
        deliver_late(world, request);
    }
}

fn start_twice(world: &mut World, id: NodeId, after_ms: u64) {
    process::crash(world, id, true);
    world.faults.stale_requests.to_capture.insert(id);
    process::start_node(world, id);
    // It dies before it hears of anything.
    process::crash(world, id, false);
    process::restart_later(world, id, 20);
    world.after(after_ms * MS, "late copy", move |world| {
        if !world.faults.are_over() {
            process::power_off(world, id);
        }
        replay_registration(world, id);
        process::restart_later(world, id, 100);
    });
}

fn lose_metadata_store(world: &mut World, id: NodeId, ms: u64) {
    process::crash(world, id, true);
    let Some(node) = world.cluster.node_mut(id) else { return };
    let knew = std::mem::replace(&mut node.incarnation, Incarnation(0));
    process::start_node(world, id);
    world.after(ms * MS, "remembers", move |world| {
        let unheard = world.cluster.node(id).is_some_and(|node| node.incarnation == Incarnation(0));
        if unheard {
            world.report.count("starts without a metadata store refused");
            process::crash(world, id, true);
            if let Some(node) = world.cluster.node_mut(id) {
                node.incarnation = knew;
            }
            process::start_node(world, id);
        }
    });
}

fn answer_late(world: &mut World, choice: u64, slow_ms: u64, heal_ms: u64) {
    let Some(leader) = world.cluster.leader() else { return };
    let others: Vec<NodeId> = world.cluster.node_ids().filter(|id| *id != leader).collect();
    let beside = others[choice as usize % others.len()];
    world.report.count("leaders that hear late of a majority");
    world.cluster.network.delay_quorum_answers(slow_ms * MS);
    // A round that began before the split is under way.
    world.after(150 * MS, "split", move |world| {
        let here = [leader, beside];
        for one in here {
            for other in others.iter().filter(|id| !here.contains(id)) {
                partitions::block_both(world, End::Node(one), End::Node(*other), heal_ms);
            }
        }
    });
    world.after(heal_ms * MS, "answers are fast again", |world| world.cluster.network.delay_quorum_answers(0));
}

/// A copy of a request that some queue held back, for long enough that all may have changed.
pub fn capture_set_change(world: &mut World, request: &weft_proto::control::ChangeSetRequest) {
    let percent = world.mix.late_change_percent;
    if percent == 0 || !world.random.chance(percent) {
        return;
    }
    world.report.count("requests for a set that come late");
    world.faults.stale_requests.set_changes.push(request.clone());
}

/// A replica set has changed. Captured requests for it arrive if they could do harm now, and otherwise wait for
/// another change.
pub fn replay_set_changes(world: &mut World, record: &PgRecord) {
    for request in std::mem::take(&mut world.faults.stale_requests.set_changes) {
        let older = request.set_version < record.set_version || request.epoch < record.epoch;
        let member = |disk| record.member(disk).map(|member| member.state);
        let arrives = match &request.change {
            SetChange::Promote { disk } => member(*disk) == Some(MemberState::Syncing),
            SetChange::Levelled { .. } => record.levelled_epoch < record.epoch,
            SetChange::Caught { disk } => matches!(
                member(*disk),
                Some(MemberState::InSync { lossy, behind }) if lossy || behind
            ),
            _ => world.random.chance(40),
        };
        if request.pg != record.pg || !older || !arrives {
            world.faults.stale_requests.set_changes.push(request);
            continue;
        }
        let delay = world.random.below(10 * MS);
        world.after(delay, "late copy", move |world| {
            if let Some(leader) = world.cluster.leader() {
                let from = End::Node(leader);
                control::control_request(world, leader, from, ControlRequest::ChangeSet(request), Box::new(|_, _| {}));
            }
        });
    }
}
