//! The metadata group: Raft modelled as one log that all nodes apply in the same order, some later than others.
//!
//! Responsible for: elections, commits, quorum rounds and the distribution of maps; the state machine is the production
//! `weft_meta::apply`. Guarantees: one order of commands; only a leader that reaches a majority commits or confirms a
//! round; a proposal whose leader is lost is committed by the next one or never, and the proposer is not told which.
//! Openraft itself is tested on real processes.

use super::network::End;
use super::node::{CLUSTER, Process, control, lock_waits, watches};
use super::read_leases::Round;
use super::{Cluster, network, raft_writes, read_leases};
use crate::failure::Oracle;
use crate::oracles::{feature_levels, size_caps};
use crate::report::short;
use crate::world::{MS, SECOND, US, World};
use crate::{hooks, pairs};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use weft_meta::leader::{LeaderEvent, RoundId};
use weft_meta::{Command, CommandReply, MemoryView, Stamped, apply, read};
use weft_node::control::name_leases::NameLeases;
use weft_types::map::ClusterMap;
use weft_types::{MapVersion, NodeId, Timestamp};

/// The group did not answer: the command may or may not be committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NoAnswer;

pub type OnCommitted = Box<dyn FnOnce(&mut World, Result<CommandReply, NoAnswer>)>;

struct Proposal {
    by: NodeId,
    term: u64,
    command: Command,
    done: OnCommitted,
}

pub struct Metadata {
    pub(super) view: MemoryView,
    /// As of the last commit.
    pub(super) map: Arc<ClusterMap>,
    pub(super) voters: BTreeSet<NodeId>,
    pub(super) term: u64,
    pub(super) leader: Option<NodeId>,
    /// Who was elected last.
    pub(super) elected: Option<NodeId>,
    /// Who led last, if its process has ended.
    dead_leader: Option<NodeId>,
    /// When the leader was last seen with a majority behind it, and how long the others wait without one.
    healthy: u64,
    patience_ns: u64,
    proposals: VecDeque<Proposal>,
    committing: bool,
    pub(super) log_length: u64,
    /// When the present leader was elected.
    pub(super) led_since: u64,
}

impl Default for Metadata {
    fn default() -> Self {
        let map = ClusterMap {
            cluster: CLUSTER,
            version: MapVersion(0),
            nodes: Vec::new(),
            disks: Vec::new(),
            volumes: Vec::new(),
            pgs: Vec::new(),
            live_sessions: Vec::new(),
            forced: Vec::new(),
            recoveries: Vec::new(),
            listed: Vec::new(),
            authorities: Vec::new(),
        };
        Self {
            view: MemoryView::new(),
            map: Arc::new(map),
            voters: BTreeSet::new(),
            term: 0,
            leader: None,
            elected: None,
            dead_leader: None,
            healthy: 0,
            patience_ns: 0,
            proposals: VecDeque::new(),
            committing: false,
            log_length: 0,
            led_since: 0,
        }
    }
}

/// Starts elections and the distribution of maps.
pub fn start(world: &mut World) {
    watch_leader(world);
    spread_maps(world);
}

/// Holds elections, and deposes leaders that have lost their majority.
fn watch_leader(world: &mut World) {
    let now = world.now();
    let pause = world.between(20 * MS, 50 * MS);
    world.after(pause, "raft", watch_leader);
    read_leases::campaign_without_leader(world);
    if let Some(leader) = world.cluster.metadata.leader {
        if world.cluster.has_majority(leader) && read_leases::is_followed(world, leader) {
            world.cluster.metadata.healthy = now;
            depose_others(world, leader);
            return;
        }
        let others =
            || world.cluster.metadata.voters.iter().any(|voter| *voter != leader && world.cluster.has_majority(*voter));
        let endures = now - world.cluster.metadata.healthy < world.mix.leader_endures_ms * MS;
        if endures || world.mix.leader_stays && world.cluster.is_awake(leader) && !others() {
            return;
        }
        world.cluster.metadata.leader = None;
        world.cluster.metadata.healthy = now;
        world.cluster.metadata.patience_ns = world.between(300 * MS, 1500 * MS);
        return;
    }
    if now - world.cluster.metadata.healthy >= world.cluster.metadata.patience_ns {
        elect(world);
    }
}

/// A process ended. If it led, its lead ends with it, however soon the next process of that node is there; the others
/// notice after a while.
pub(super) fn leader_died(world: &mut World, id: NodeId) {
    if world.cluster.metadata.leader == Some(id) {
        world.report.count("metadata leaders lost");
        world.cluster.metadata.leader = None;
        world.cluster.metadata.dead_leader = Some(id);
        world.cluster.metadata.healthy = world.now();
        world.cluster.metadata.patience_ns = world.between(300 * MS, 1500 * MS);
    }
}

/// The node is known to be dead. If it was the leader, the voters do not wait for an election timeout.
pub(super) fn hurry_election(world: &mut World, gone: NodeId) {
    if world.cluster.metadata.leader.is_none() && world.cluster.metadata.dead_leader == Some(gone) {
        world.cluster.metadata.patience_ns = 40 * MS;
    }
}

/// Takes the lead away although nothing is wrong.
pub fn unseat_leader(world: &mut World) {
    if let Some(leader) = world.cluster.metadata.leader.take() {
        world.report.count("metadata leaders unseated");
        world.cluster.metadata.healthy = world.now();
        world.cluster.metadata.patience_ns = world.between(10 * MS, 800 * MS);
        if world.random.chance(50) {
            // It knows at once; otherwise it hears it from the next one.
            lose_lead(world, leader);
        }
    }
}

fn elect(world: &mut World) {
    // Voters that know of its removal do not vote for a removed node.
    let may = |node: &NodeId| world.cluster.has_majority(*node) && !world.cluster.is_removed(*node);
    let able: Vec<NodeId> = world.cluster.metadata.voters.iter().copied().filter(may).collect();
    if able.is_empty() {
        return;
    }
    let chosen = able[world.random.below(able.len() as u64) as usize];
    if read_leases::is_elected(world, chosen) {
        begin_term(world, chosen);
    }
}

/// A majority has voted for it.
pub(super) fn begin_term(world: &mut World, chosen: NodeId) {
    world.cluster.metadata.term += 1;
    (world.cluster.metadata.leader, world.cluster.metadata.elected) = (Some(chosen), Some(chosen));
    world.cluster.metadata.led_since = world.now();
    world.cluster.metadata.dead_leader = None;
    world.cluster.metadata.healthy = world.now();
    world.report.count("metadata leaders elected");
    read_leases::check_no_other_lease(world, chosen);
    raft_writes::write_votes(world, chosen);
    // What the last leader had proposed: some of it had reached the majority.
    for proposal in std::mem::take(&mut world.cluster.metadata.proposals) {
        if world.random.chance(50) {
            world.report.count("proposals committed by a later leader");
            commit(world, &proposal.command);
        }
    }
    let term = world.cluster.metadata.term;
    let delay = world.between(2 * MS, 30 * MS);
    world.after(delay, "leads", move |world| take_lead(world, chosen, term));
    world.report.say(|| format!("node {chosen} is elected in term {term}"));
}

fn take_lead(world: &mut World, node: NodeId, term: u64) {
    if world.cluster.metadata.leader != Some(node) || world.cluster.metadata.term != term {
        return;
    }
    let Ok(facts) = read::facts(&world.cluster.metadata.view) else {
        return world.report.fail(Oracle::Integrity, "the metadata state cannot be read".to_owned());
    };
    let Some(process) = world.cluster.nodes.get_mut(&node).and_then(|n| n.process.as_mut()) else { return };
    process.term = Some(term);
    process.name_leases = NameLeases::new(term, process.host.0.clock.read());
    control::step_leader(world, node, LeaderEvent::BecameLeader { facts });
}

fn depose_others(world: &mut World, leader: NodeId) {
    let term = world.cluster.metadata.term;
    let old: Vec<NodeId> = world
        .cluster
        .nodes
        .values()
        .filter(|n| n.process.as_ref().is_some_and(|p| p.term.is_some_and(|t| t < term)))
        .map(|n| n.id)
        .filter(|id| {
            !world.cluster.network.is_blocked(End::Node(leader), End::Node(*id)) && world.cluster.is_awake(*id)
        })
        .collect();
    for node in old {
        lose_lead(world, node);
    }
}

fn lose_lead(world: &mut World, node: NodeId) {
    let Some(process) = world.cluster.process_mut(node) else { return };
    if process.term.take().is_none() {
        return;
    }
    let tickets = std::mem::take(&mut process.tickets);
    control::step_leader(world, node, LeaderEvent::LostLeadership);
    lock_waits::end_polls(world, node);
    watches::end_watches(world, node);
    for (_, answer) in tickets {
        answer(world, Some(weft_proto::control::ControlReply::NotLeader { leader: None }));
    }
}

/// Whether this node leads and a majority would confirm it now.
fn leads(cluster: &Cluster, node: NodeId, term: u64) -> bool {
    cluster.metadata.leader == Some(node) && cluster.metadata.term == term && cluster.has_majority(node)
}

/// A quorum round. The majority's confirmation reaches the leader later, when another node may already lead.
pub(super) fn start_round(world: &mut World, node: NodeId, life: u64, term: u64, round: RoundId) {
    let latency = network::latency(world);
    let lease = read_leases::round_begins(world, node);
    world.after(latency, "quorum round", move |world| {
        let confirmed = leads(&world.cluster, node, term) && read_leases::is_followed(world, node);
        let lease = lease.filter(|_| confirmed);
        world.after(latency + world.cluster.network.quorum_answer_delay_ns, "quorum round", move |world| {
            end_round(world, node, life, round, confirmed, lease)
        });
    });
}

fn end_round(world: &mut World, node: NodeId, life: u64, round: RoundId, confirmed: bool, lease: Option<Round>) {
    if world.cluster.life_of(node) != Some(life) {
        return;
    }
    if let Some(awake) = world.cluster.nodes.get(&node).map(|n| n.paused_until).filter(|until| *until > world.now()) {
        return world.at(awake, "woken", move |world| end_round(world, node, life, round, confirmed, lease));
    }
    if let Some(lease) = lease {
        read_leases::round_succeeds(world, node, &lease);
    }
    if confirmed {
        return control::step_leader(world, node, LeaderEvent::QuorumRoundDone { round });
    }
    world.report.count("quorum rounds failed");
    world.after(1000 * MS, "quorum round failed", move |world| {
        if world.cluster.life_of(node) == Some(life) {
            control::step_leader(world, node, LeaderEvent::QuorumRoundFailed { round });
        }
    });
}

/// Gives a command to Raft at this node. The answer comes after it is applied there.
pub fn propose(world: &mut World, node: NodeId, term: u64, command: Command, done: OnCommitted) {
    if world.cluster.metadata.leader != Some(node) || world.cluster.metadata.term != term {
        // A deposed leader gets no answer.
        world.report.count("proposals of a deposed leader");
        return world.after(1500 * MS, "proposal lost", move |world| done(world, Err(NoAnswer)));
    }
    if let Command::ElectLossy { pg, epoch, .. } = command {
        world.oracles.failover.loss_proposed(&world.cluster, pg, epoch);
    }
    world.cluster.metadata.proposals.push_back(Proposal { by: node, term, command, done });
    commit_soon(world);
}

fn commit_soon(world: &mut World) {
    if world.cluster.metadata.committing || world.cluster.metadata.proposals.is_empty() {
        return;
    }
    world.cluster.metadata.committing = true;
    let delay = network::latency(world) + world.between(50 * US, world.mix.commit_us * US);
    world.after(delay, "commit", |world| {
        world.cluster.metadata.committing = false;
        let batch = std::mem::take(&mut world.cluster.metadata.proposals);
        let (leader, term) = (world.cluster.metadata.leader, world.cluster.metadata.term);
        let of_leader = |proposal: &&Proposal| Some(proposal.by) == leader && proposal.term == term;
        let commands: Vec<&Command> = batch.iter().filter(of_leader).map(|proposal| &proposal.command).collect();
        raft_writes::write_proposals(world, &commands);
        for proposal in batch {
            let Proposal { by, term, command, done } = proposal;
            if !leads(&world.cluster, by, term) {
                world.cluster.metadata.proposals.push_back(Proposal { by, term, command, done });
                continue;
            }
            let reply = commit(world, &command);
            on_applied(world, by);
            done(world, Ok(reply));
        }
        if let Some(first) = world.cluster.metadata.proposals.front() {
            let (by, term) = (first.by, first.term);
            if world.cluster.metadata.leader == Some(by) && world.cluster.metadata.term == term {
                world.after(50 * MS, "commit again", commit_soon);
            } else if world.cluster.metadata.leader.is_some() {
                // A successor was elected meanwhile, and has already decided which proposals survive.
                world.cluster.metadata.proposals.retain(|p| p.by != by || p.term != term);
            }
        }
    });
}

pub(super) fn wall_clock(world: &World) -> Timestamp {
    Timestamp { seconds: i64::try_from(world.now() / SECOND).unwrap_or(0), nanoseconds: 0 }
}

/// One committed command.
pub fn commit(world: &mut World, command: &Command) -> CommandReply {
    let stamped = Stamped { at: wall_clock(world), command: command.clone() };
    let collected = size_caps::size_limit(&world.cluster, command);
    let applied = match apply(&world.cluster.metadata.view, &stamped) {
        Ok(applied) => applied,
        Err(error) => {
            world.report.fail(Oracle::Integrity, format!("the metadata state cannot be read: {error}"));
            return CommandReply::Done;
        }
    };
    let queued = pairs::logged::queued_around(&world.cluster, command);
    pairs::files::command_arrives(world);
    world.cluster.metadata.view.write(applied.batch);
    pairs::logged::command_applied(world, command, &queued);
    world.cluster.metadata.log_length += 1;
    raft_writes::write_committed(world, command);
    for process in world.cluster.nodes.values_mut().filter_map(|node| node.process.as_mut()) {
        process.name_leases.changed(Some(&applied.names));
    }
    let command = if let Command::WithinRoom(request) = command { request } else { command };
    world.report.note("committed", world.cluster.metadata.log_length);
    world.report.say(|| format!("committed {} -> {}", short(command), short(&applied.reply)));
    hooks::command_applied(world, command, &applied.reply);
    if let Some(collected) = collected {
        size_caps::check_recovered_size(&world.cluster, &mut world.report, &collected);
    }
    hooks::admin_command_applied(world, command, &applied.reply, applied.map_changed);
    for session in applied.wanted_sessions {
        world.oracles.sessions.record_wanted(session);
        if let Some(leader) = world.cluster.metadata.leader {
            world.report.count("sessions wanted");
            world.after(1, "wanted", move |world| {
                control::step_leader(world, leader, LeaderEvent::SessionWanted { session });
            });
        }
    }
    if applied.map_changed {
        match read::cluster_map(&world.cluster.metadata.view, None) {
            Ok(map) => {
                hooks::map_changing(world, &map);
                let before = std::mem::replace(&mut world.cluster.metadata.map, Arc::new(map));
                hooks::map_changed(world, &before, command, &applied.reply);
            }
            Err(error) => world.report.fail(Oracle::Integrity, format!("the map cannot be read: {error}")),
        }
        spread_soon(world);
    }
    if applied.map_changed || applied.work_changed {
        metadata_changed(world);
    }
    feature_levels::check_command(world, &stamped.command);
    lock_waits::waits_settled(world, &applied.settled_waits);
    world.oracles.size_queue.check_order(&world.cluster, &world.oracles.ledger, &mut world.report);
    if let Some(leader) = world.cluster.metadata.leader {
        watches::metadata_moved(world, leader);
    }
    applied.reply
}

/// Changes the state without a log entry, because a longer log would shift the events of every seed.
pub fn apply_unlogged(world: &mut World, command: Command) {
    match apply(&world.cluster.metadata.view, &Stamped { at: Timestamp::default(), command }) {
        Ok(applied) => world.cluster.metadata.view.write(applied.batch),
        Err(error) => world.report.fail(Oracle::Integrity, format!("the metadata state cannot be read: {error}")),
    }
}

/// The leader's state machine sees every change before any request is answered.
fn metadata_changed(world: &mut World) {
    if let Some(leader) = world.cluster.metadata.leader {
        on_applied(world, leader);
    }
}

/// Brings the leader's machine up to what is applied.
fn on_applied(world: &mut World, node: NodeId) {
    let log = world.cluster.metadata.log_length;
    let Some(process) = world.cluster.nodes.get_mut(&node).and_then(|n| n.process.as_mut()) else { return };
    if process.term != Some(world.cluster.metadata.term) || process.seen == log {
        return;
    }
    process.seen = log;
    match read::facts(&world.cluster.metadata.view) {
        Ok(facts) => control::step_leader(world, node, LeaderEvent::Applied { facts }),
        Err(error) => world.report.fail(Oracle::Integrity, format!("the metadata state cannot be read: {error}")),
    }
}

fn spread_soon(world: &mut World) {
    let nodes: Vec<NodeId> = world.cluster.nodes.keys().copied().collect();
    for node in nodes {
        let mut delay = network::latency(world);
        if world.random.chance(world.mix.late_map_percent) {
            world.report.count("maps late");
            delay += world.between(MS, 400 * MS);
        }
        world.after(delay, "map", move |world| offer_map(world, node));
    }
}

/// A node that missed a map gets it with a later heartbeat of Raft.
fn spread_maps(world: &mut World) {
    let nodes: Vec<NodeId> = world.cluster.nodes.keys().copied().collect();
    for node in nodes {
        offer_map(world, node);
    }
    world.after(150 * MS, "raft heartbeat", spread_maps);
}

fn offer_map(world: &mut World, node: NodeId) {
    let Some(leader) = world.cluster.metadata.leader.filter(|_| world.cluster.takes_part_in_raft(node)) else { return };
    if world.cluster.network.is_blocked(End::Node(leader), End::Node(node))
        || !world.cluster.is_awake(node)
        || !world.cluster.is_awake(leader)
    {
        return;
    }
    let map = Arc::clone(&world.cluster.metadata.map);
    if world.cluster.network.withholds_maps_from(node) {
        return;
    }
    let newer = |process: &Process| map.version > process.map.version;
    if world.cluster.process(node).is_some_and(newer) {
        control::publish_map(world, node, map);
    }
}

/// The leader does this once an hour, which is longer than any run.
pub fn prune_periodically(world: &mut World) {
    if world.faults.are_over() {
        return;
    }
    if let Some(leader) = world.cluster.metadata.leader {
        propose(world, leader, world.cluster.metadata.term, Command::PruneAgain, Box::new(|_, _| {}));
    }
    world.after(700 * MS, "prune again", prune_periodically);
}
