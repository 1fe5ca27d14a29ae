//! The control plane of a node: registration, heartbeats, control requests, and the actions of the production `Leader`.
//!
//! Guarantees: a request is answered at most once, and only a node that believes it leads answers as the leader. Must
//! not know: how the leader decides.

use super::name_leases::after_recalls;
use super::shards::{each_shard_at, pause_one_by_chance, shard_at};
use super::{
    OnReply, Process, control_address, data_address, lock_waits, name_leases, node_at, owner_of, process, watches,
};
use crate::cluster::metadata::NoAnswer;
use crate::cluster::network::End;
use crate::cluster::{Cluster, metadata, network, size_recovery, versions};
use crate::failure::Oracle;
use crate::faults::triggers::Moment;
use crate::faults::{beside_work, stale_requests, triggers};
use crate::workloads::FIRST_OBJECT;
use crate::world::{MS, World};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::oneshot;
use weft_meta::guests::{self, Verdict};
use weft_meta::leader::{LeaderAction, LeaderEvent, Reclaimed, SpaceWanted, Ticket};
use weft_meta::namespace::trash;
use weft_meta::records::ReclaimItem;
use weft_meta::{Command, CommandReply, namespace, quarantine, read};
use weft_node::bridge::DataFacts;
use weft_node::bridge::{ReclaimTo, ToControl, ToData};
use weft_node::shards::{applied_by_all, facts_of_all};
use weft_proto::control::{ControlReply, ControlRequest, NodeHeartbeat, RegisterNode};
use weft_types::ShardIndex;
use weft_types::access::Access;
use weft_types::limits::{HEARTBEAT_INTERVAL, KNOWN_CONTENTS_PAGE, NODE_LEASE};
use weft_types::map::ClusterMap;
use weft_types::{
    ErrorKind, Incarnation, KnownAfter, KnownContents, MapVersion, NodeId, PastCuts, StartId, TruncateGeneration,
    VolumeId,
};

/// The number of a start of a process.
pub fn start_of(id: NodeId, life: u64) -> StartId {
    StartId(u128::from(life) << 64 | u128::from(id.0))
}

pub(super) fn register(world: &mut World, id: NodeId, life: u64) {
    let Some(node) = world.cluster.nodes.get(&id).filter(|n| n.life == life) else { return };
    let Some(process) = &node.process else { return };
    let request = ControlRequest::RegisterNode(RegisterNode {
        node: id,
        start: start_of(id, life),
        previous: node.incarnation,
        control_address: control_address(id),
        data_address: data_address(id),
        disks: process.disks.clone(),
    });
    stale_requests::capture_registration(world, id, &request);
    let deadline = world.now() + 10_000 * MS;
    ask_leader(
        world,
        id,
        life,
        request,
        deadline,
        Box::new(move |world, reply| {
            if world.cluster.life_of(id) != Some(life) {
                return;
            }
            match reply {
                Some(ControlReply::Registered { incarnation, map_version }) => {
                    registered(world, id, life, incarnation, map_version);
                }
                other => {
                    world.report.say(|| format!("node {id} is not registered: {other:?}"));
                    // A removed node gives up; any other node retries.
                    let refused = matches!(other, Some(ControlReply::Refused(ErrorKind::Refused(_))));
                    if refused && world.cluster.is_removed(id) {
                        world.report.count("removed nodes that gave up");
                        return process::crash(world, id, false);
                    }
                    world.after(100 * MS, "register", move |world| register(world, id, life));
                }
            }
        }),
    );
}

fn registered(world: &mut World, id: NodeId, life: u64, incarnation: Incarnation, map_version: MapVersion) {
    let Some(node) = world.cluster.nodes.get_mut(&id) else { return };
    node.incarnation = incarnation;
    node.ran = Some(incarnation);
    let Some(process) = node.process.as_mut() else { return };
    process.incarnation = Some(incarnation);
    let map = Arc::clone(&process.map);
    world.report.say(|| format!("node {id} is registered as {incarnation}"));
    let features = world.cluster.feature_level();
    let suspects = quarantine::suspects(world.cluster.view()).unwrap_or_default();
    each_shard_at(world, id, life, move |_, turn| {
        turn.control(ToData::Registered { incarnation, map_version });
        turn.control(ToData::Quarantined(suspects.clone()));
        turn.control(ToData::Map(Arc::clone(&map)));
        turn.control(ToData::Features(features));
    });
    heartbeats(world, id, life, incarnation);
}

fn heartbeats(world: &mut World, id: NodeId, life: u64, incarnation: Incarnation) {
    if world.cluster.life_of(id) != Some(life) {
        return;
    }
    let interval = u64::try_from(HEARTBEAT_INTERVAL.as_nanos()).unwrap_or(0);
    world.after(interval, "heartbeat", move |world| heartbeats(world, id, life, incarnation));
    if !world.cluster.is_awake(id) {
        return;
    }
    let Some(process) = world.cluster.process(id) else { return };
    let (applied, DataFacts { reachable, free_bytes, vitals, .. }) =
        (applied_by_all(&process.status), facts_of_all(&process.status));
    let sent = process.host.0.clock.read();
    let heartbeat = NodeHeartbeat { node: id, incarnation, applied, reachable, free_bytes };
    let deadline = world.now() + 1500 * MS;
    let done = move |world: &mut World, reply: Option<ControlReply>| match reply {
        Some(ControlReply::HeartbeatAnswer { map_version }) => {
            each_shard_at(world, id, life, move |world, turn| {
                let until = sent + NODE_LEASE;
                world.oracles.answers.record_lease(id, life, until, map_version);
                turn.control(ToData::Lease { until, map_version });
            });
        }
        Some(ControlReply::Refused(ErrorKind::Refused(why))) if world.cluster.life_of(id) == Some(life) => {
            world.report.say(|| format!("node {id}: this incarnation is over: {why}"));
            world.report.count("incarnations called over");
            process::crash(world, id, true);
            let delay = world.between(10 * MS, 300 * MS);
            world.after(delay, "restart", move |world| {
                process::start_node(world, id);
            });
        }
        _ => {}
    };
    let request = if world.mix.is_judged {
        ControlRequest::HeartbeatWithVitals(heartbeat, vitals)
    } else {
        ControlRequest::Heartbeat(heartbeat)
    };
    ask_leader(world, id, life, request, deadline, Box::new(done));
}

/// Sends a request to the leader, retrying until `until`. `done` is called at the node if its process still lives.
pub fn ask_leader(world: &mut World, id: NodeId, life: u64, request: ControlRequest, until: u64, done: OnReply) {
    if world.cluster.life_of(id) != Some(life) {
        return;
    }
    let Some(process) = world.cluster.process(id) else { return };
    // A real leader asks itself. Otherwise, after the others die, it would wait for one dead node after another.
    let itself = (world.mix.leader_stays && process.term.is_some()).then(|| control_address(id));
    let Some(address) = itself.or(process.finder.current()) else { return };
    let again = request.clone();
    let deadline = (until - world.now()).min(1500 * MS);
    call_control(
        world,
        End::Node(id),
        node_at(address),
        request,
        deadline,
        Box::new(move |world, reply| {
            if world.cluster.life_of(id) != Some(life) {
                return;
            }
            if let Some(node) = world.cluster.nodes.get(&id).filter(|n| n.paused_until > world.now()) {
                let at = node.paused_until;
                return world
                    .at(at, "woken", move |world| leader_replied(world, id, life, address, again, until, reply, done));
            }
            leader_replied(world, id, life, address, again, until, reply, done);
        }),
    );
}

#[allow(clippy::too_many_arguments)]
fn leader_replied(
    world: &mut World,
    id: NodeId,
    life: u64,
    address: std::net::SocketAddr,
    request: ControlRequest,
    until: u64,
    reply: Option<ControlReply>,
    done: OnReply,
) {
    let Some(process) = world.cluster.nodes.get_mut(&id).filter(|n| n.life == life).and_then(|n| n.process.as_mut())
    else {
        return;
    };
    match reply {
        Some(ControlReply::NotLeader { leader }) => process.finder.redirected(address, leader.map(|(_, at)| at)),
        Some(ControlReply::Refused(ErrorKind::Unavailable(_))) | None => process.finder.unreachable(address),
        Some(reply) => {
            process.finder.answered(address);
            return done(world, Some(reply));
        }
    }
    if world.now() + 30 * MS >= until {
        return done(world, None);
    }
    world.after(30 * MS, "ask again", move |world| ask_leader(world, id, life, request, until, done));
}

/// One request to the control port of a node, by a deadline.
pub fn call_control(
    world: &mut World,
    from: End,
    to: NodeId,
    request: ControlRequest,
    deadline_ns: u64,
    done: OnReply,
) {
    let slot = std::rc::Rc::new(std::cell::RefCell::new(Some(done)));
    let late = std::rc::Rc::clone(&slot);
    world.after(deadline_ns, "control deadline", move |world| {
        let done = late.borrow_mut().take();
        if let Some(done) = done {
            done(world, None);
        }
    });
    // As a real node, which sends no heartbeat to a leader from which no packet has come during the last one.
    let network = &world.cluster.network;
    let is_unheard = !network.is_blocked(from, End::Node(to))
        && network.cut_since(from, End::Node(to)).is_some_and(|since| world.now() - since >= 1000 * MS);
    if is_unheard && matches!(request, ControlRequest::HeartbeatWithVitals(..)) {
        return;
    }
    network::send(world, from, End::Node(to), "control", move |world| {
        control_arrives(world, from, to, request, slot);
    });
}

fn control_arrives(
    world: &mut World,
    from: End,
    to: NodeId,
    request: ControlRequest,
    slot: std::rc::Rc<std::cell::RefCell<Option<OnReply>>>,
) {
    if let Some(node) = world.cluster.nodes.get(&to).filter(|n| n.paused_until > world.now()) {
        let at = node.paused_until;
        return world.at(at, "woken", move |world| control_arrives(world, from, to, request, slot));
    }
    let back: OnReply = Box::new(move |world, reply| {
        let Some(reply) = reply else { return };
        network::send(world, End::Node(to), from, "control answer", move |world| {
            let done = slot.borrow_mut().take();
            if let Some(done) = done {
                done(world, Some(reply));
            }
        });
    });
    versions::note_sender(world, to, &request);
    control_request(world, to, from, request, back);
}

fn not_leader(cluster: &Cluster) -> ControlReply {
    ControlReply::NotLeader { leader: cluster.metadata.leader.map(|id| (id, control_address(id))) }
}

/// What the control thread does with a request.
pub fn control_request(world: &mut World, at: NodeId, from: End, request: ControlRequest, answer: OnReply) {
    let not_leader = not_leader(&world.cluster);
    let Some(process) = world.cluster.process_mut(at) else { return };
    if let ControlRequest::GetMap { have, wait_ms, .. } = request {
        if process.map.version > have {
            let map = Box::new((*process.map).clone());
            return answer(world, Some(ControlReply::Map(map)));
        }
        if wait_ms == 0 {
            return answer(world, Some(ControlReply::MapUnchanged));
        }
        return process.polls.push((have, answer));
    }
    if let ControlRequest::Relay(request) = request {
        return relay(world, at, from, *request, answer);
    }
    let Some(term) = process.term else { return answer(world, Some(not_leader)) };
    let (request, tenant) = request.without_lease();
    let answer = after_recalls((at, term), &request, tenant, answer);
    let ask = |process: &mut Process, answer: OnReply| {
        process.last_ticket += 1;
        let ticket = Ticket(process.last_ticket);
        process.tickets.insert(ticket, answer);
        ticket
    };
    let command = match request {
        ControlRequest::Heartbeat(heartbeat) => {
            let ticket = ask(process, answer);
            world.oracles.registrations.record_heartbeat(world.now(), at, term, &heartbeat);
            return step_leader(world, at, LeaderEvent::HeartbeatReceived { ticket, heartbeat });
        }
        ControlRequest::HeartbeatWithVitals(heartbeat, vitals) => {
            let (node, incarnation) = (heartbeat.node, heartbeat.incarnation);
            step_leader(world, at, LeaderEvent::VitalsReceived { node, incarnation, vitals });
            return control_request(world, at, from, ControlRequest::Heartbeat(heartbeat), answer);
        }
        ControlRequest::Unreached { session, nodes } => {
            step_leader(world, at, LeaderEvent::SessionRelayed { session, nodes });
            return answer(world, Some(ControlReply::Done));
        }
        ControlRequest::SessionHeartbeat { session, .. } => {
            let ticket = ask(process, answer);
            return step_leader(world, at, LeaderEvent::SessionHeartbeat { ticket, session });
        }
        ControlRequest::ChangeSet(request) => {
            let ticket = ask(process, answer);
            world.oracles.registrations.record_removal_request(&world.cluster, at, term, &request);
            return step_leader(world, at, LeaderEvent::SetChangeRequested { ticket, request });
        }
        ControlRequest::Query { volume, query } => return serve_query(world, at, term, volume, query, answer),
        ControlRequest::SurrenderLease { node, incarnation } => Command::SurrenderLease { node, incarnation },
        ControlRequest::StoppedCleanly { node, incarnation } => Command::NodeStopped { node, incarnation },
        ControlRequest::RegisterNode(register) => Command::RegisterNode(register),
        ControlRequest::DiskFailed { disk, incarnation } => Command::DiskFailed { disk, incarnation },
        ControlRequest::DiskAdded { node, incarnation, disk, capacity_bytes } => {
            Command::AddDisk { disk, node, incarnation, capacity_bytes }
        }
        ControlRequest::DescribeDisk { node, disk, detected, label } => {
            Command::DescribeDisk { node, disk, detected, label }
        }
        ControlRequest::Note { node, what } => Command::Note { node, what },
        ControlRequest::Event { node, kind, what } => Command::Event { node, kind, what },
        ControlRequest::OpenSession { volume_name, host, mount_point } => {
            let End::Client(client) = from else { return };
            Command::OpenSession { owner: owner_of(client), volume_name, host, mount_point }
        }
        ControlRequest::CloseSession { session } => Command::CloseSession { session },
        ControlRequest::Mutate { session, request, low_water, volume, mutation } => {
            let silent_ms = || {
                let leading = world.cluster.process(at);
                leading.map(|node| node.leader.status(node.host.0.clock.read()).silent_sessions).unwrap_or_default()
            };
            match guests::judge(world.cluster.view(), (volume, session), &mutation, silent_ms) {
                Ok(Verdict::Propose { wanted }) => {
                    for session in wanted {
                        world.oracles.sessions.record_wanted(session);
                        step_leader(world, at, LeaderEvent::SessionWanted { session });
                    }
                }
                Ok(Verdict::Await(session)) => {
                    world.oracles.sessions.record_wanted(session);
                    step_leader(world, at, LeaderEvent::SessionWanted { session });
                    return answer(
                        world,
                        Some(ControlReply::Namespace(Box::new(Err(weft_types::ErrorKind::WouldBlock)))),
                    );
                }
                Ok(Verdict::Refuse(why)) => return answer(world, Some(ControlReply::Namespace(Box::new(Err(why))))),
                Err(_) => return answer(world, None),
            }
            let command = Command::Mutate { session, request, low_water, volume, mutation };
            if tenant.is_some() { Command::WithinRoom(Box::new(command)) } else { command }
        }
        ControlRequest::ReturnNames { session, version } => {
            process.name_leases.returned(session, version);
            world.report.count("leases on names returned");
            name_leases::release_answers(world, at);
            return answer(world, Some(ControlReply::Done));
        }
        ControlRequest::AwaitLock { session, inode, request, wait_ms } => {
            return lock_waits::await_lock(world, at, (session, inode, request), wait_ms, answer);
        }
        ControlRequest::Watch { session, seen, wait_ms } => {
            return watches::watch(world, at, session, seen, wait_ms, answer);
        }
        ControlRequest::AskSize { volume, inode, holder, .. } => {
            return watches::ask_size(world, at, (volume, inode), holder, answer);
        }
        ControlRequest::TellSize { session, volume, inode, question, told } => {
            let reply = watches::tell_size(world, at, session, (volume, inode), question, told);
            return answer(world, Some(reply));
        }
        ControlRequest::TrashWanted { volume, .. } => {
            step_leader(world, at, LeaderEvent::TrashWanted { volume });
            return answer(world, Some(ControlReply::Done));
        }
        ControlRequest::RoomWanted { volume, .. } => {
            step_leader(world, at, LeaderEvent::RoomWanted { volume });
            return answer(world, Some(ControlReply::Done));
        }
        ControlRequest::TellGrowth { session, volume, inode, told } => {
            return watches::tell_growth(world, at, term, session, (volume, inode), told, answer);
        }
        ControlRequest::GrowthSeen { session, volume, inode, growth } => {
            watches::growth_seen(world, at, session, (volume, inode), growth);
            return answer(world, Some(ControlReply::Done));
        }
        ControlRequest::StrikeFormer { session } => {
            step_leader(world, at, LeaderEvent::EvictSession { session });
            return answer(world, Some(ControlReply::Done));
        }
        // Certificates and administrative requests are not simulated.
        ControlRequest::RenewCertificate { .. }
        | ControlRequest::AnotherKey { .. }
        | ControlRequest::KeyAge
        | ControlRequest::Relay(_)
        | ControlRequest::OnBehalf { .. }
        | ControlRequest::SessionLives { .. }
        | ControlRequest::EvictSilent { .. }
        | ControlRequest::SpareSilent { .. }
        | ControlRequest::FencedMounts
        | ControlRequest::Restarted { .. }
        | ControlRequest::Running { .. }
        | ControlRequest::Report(_)
        | ControlRequest::HostEvent { .. }
        | ControlRequest::TellUse { .. }
        | ControlRequest::TellWaits { .. } => return,
        ControlRequest::GetMap { .. }
        | ControlRequest::Admin(_)
        | ControlRequest::Leased { .. }
        | ControlRequest::Join(_) => return,
    };
    metadata::propose(
        world,
        at,
        term,
        command,
        Box::new(move |world, reply| {
            let reply = reply_to_commit(&world.cluster, reply);
            answer(world, Some(reply));
        }),
    );
}

/// A node passes a client's request on to the leader, which takes it as the client's own.
fn relay(world: &mut World, at: NodeId, from: End, request: ControlRequest, answer: OnReply) {
    let Some(leader) = world.cluster.leader().filter(|leader| *leader != at) else {
        return control_request(world, at, from, request, answer);
    };
    world.report.count("control requests relayed");
    network::send(world, End::Node(at), End::Node(leader), "relayed control", move |world| {
        let back: OnReply = Box::new(move |world, reply| {
            network::send(world, End::Node(leader), End::Node(at), "relayed answer", move |world| answer(world, reply));
        });
        if world.cluster.is_awake(leader) {
            control_request(world, leader, from, request, back);
        }
    });
}

fn reply_to_commit(cluster: &Cluster, reply: Result<CommandReply, NoAnswer>) -> ControlReply {
    match reply {
        Ok(CommandReply::Registered { incarnation, map_version }) => {
            ControlReply::Registered { incarnation, map_version }
        }
        Ok(CommandReply::SetChanged { map_version }) => ControlReply::SetChanged { map_version },
        Ok(CommandReply::SetRefused(refusal)) => ControlReply::Refused(refusal.into()),
        Ok(CommandReply::Namespace(result)) => ControlReply::Namespace(Box::new(result)),
        Ok(CommandReply::Refused(why)) => ControlReply::Refused(why),
        Ok(CommandReply::SessionOpened { session, volume }) => {
            match read::cluster_map(&cluster.metadata.view, Some(volume)) {
                Ok(map) => ControlReply::SessionOpened {
                    session,
                    volume,
                    map: Box::new(map),
                    access: Access::Write,
                    root_squash: false,
                },
                Err(error) => ControlReply::Refused(ErrorKind::Io(error.to_string())),
            }
        }
        Ok(_) => ControlReply::Done,
        Err(_) => ControlReply::Refused(ErrorKind::Unavailable("the group did not answer".to_owned())),
    }
}

fn serve_query(
    world: &mut World,
    at: NodeId,
    term: u64,
    volume: weft_types::VolumeId,
    query: weft_proto::namespace::Query,
    answer: OnReply,
) {
    let delay = 2 * network::latency(world);
    world.after(delay, "query", move |world| {
        let leads = world.cluster.metadata.leader == Some(at) && world.cluster.metadata.term == term;
        let reply = if leads {
            match namespace::query(&world.cluster.metadata.view, volume, &query) {
                Ok(found) => return lock_waits::answer_query(world, at, &query, found, answer),
                Err(error) => ControlReply::Refused(ErrorKind::Io(error.to_string())),
            }
        } else {
            ControlReply::Refused(ErrorKind::Unavailable("no quorum".to_owned()))
        };
        answer(world, Some(reply));
    });
}

/// Feeds the leader machine of a node and carries out what it asks for.
pub fn step_leader(world: &mut World, id: NodeId, event: LeaderEvent) {
    let Some(node) = world.cluster.nodes.get_mut(&id) else { return };
    let life = node.life;
    let Some(process) = node.process.as_mut() else { return };
    let term = process.term.unwrap_or(0);
    let now = process.host.0.clock.read();
    for action in process.leader.step(event, now) {
        perform_action(world, id, life, term, action);
    }
}

fn perform_action(world: &mut World, id: NodeId, life: u64, term: u64, action: LeaderAction) {
    let take =
        |world: &mut World, ticket: &Ticket| world.cluster.process_mut(id).and_then(|p| p.tickets.remove(ticket));
    let (ticket, reply) = match action {
        LeaderAction::StartQuorumRound { round } => return metadata::start_round(world, id, life, term, round),
        LeaderAction::AnswerHeartbeat { ticket, map_version, .. } => {
            (ticket, ControlReply::HeartbeatAnswer { map_version })
        }
        LeaderAction::AnswerSession { ticket, map_version, .. } => (ticket, ControlReply::SessionAlive { map_version }),
        LeaderAction::Refuse { ticket, why } => (ticket, ControlReply::Refused(why)),
        LeaderAction::AskForSign { session } => return watches::ask_for_sign(world, id, session),
        LeaderAction::Drop { ticket } => return drop(take(world, &ticket)),
        LeaderAction::Propose(command) => {
            crate::hooks::leader_proposes(world, &command);
            return metadata::propose(world, id, term, command, Box::new(|_, _| {}));
        }
        LeaderAction::ProposeFor { ticket, command } => {
            return metadata::propose(
                world,
                id,
                term,
                command,
                Box::new(move |world, reply| {
                    let reply = reply_to_commit(&world.cluster, reply);
                    let waiting = world.cluster.process_mut(id).and_then(|p| p.tickets.remove(&ticket));
                    if let Some(answer) = waiting {
                        answer(world, Some(reply));
                    }
                }),
            );
        }
        LeaderAction::StartReclaim(item) => return start_reclaim(world, id, life, item),
        LeaderAction::FreeSpace(wanted) => return purge_oldest(world, id, term, wanted),
        LeaderAction::RecoverSize(recovery) => return size_recovery::recover_size(world, id, life, recovery),
    };
    if let Some(answer) = take(world, &ticket) {
        answer(world, Some(reply));
    }
}

/// Does what a real leader does when it cannot measure the oldest file of the trash: it purges that one.
fn purge_oldest(world: &mut World, id: NodeId, term: u64, SpaceWanted { volume, shortage, .. }: SpaceWanted) {
    let found = trash::candidates(world.cluster.view(), volume, shortage, metadata::wall_clock(world));
    if let Some(oldest) = found.unwrap_or_default().first() {
        metadata::propose(world, id, term, Command::PurgeForSpace { volume, last: oldest.number }, Box::new(|_, _| {}));
    }
}

fn start_reclaim(world: &mut World, id: NodeId, life: u64, item: ReclaimItem) {
    let keep = ReclaimTo::from(item.what);
    if let ReclaimTo::Shown(tidying) = keep {
        beside_work::tidying_begins(world, item.object, tidying);
    }
    let (done, finished) = oneshot::channel();
    world.report.count("deletions begun");
    shard_at(world, id, life, ShardIndex::FIRST, move |_, turn| {
        turn.control(ToData::Reclaim { volume: item.volume, object: item.object, keep, done });
    });
    await_reclaim(world, id, life, item, finished);
}

fn await_reclaim(
    world: &mut World,
    id: NodeId,
    life: u64,
    item: ReclaimItem,
    mut finished: oneshot::Receiver<Result<Reclaimed, String>>,
) {
    world.after(20 * MS, "reclaim", move |world| {
        if world.cluster.life_of(id) != Some(life) {
            return;
        }
        let outcome = match finished.try_recv() {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(oneshot::error::TryRecvError::Closed) => Reclaimed::Failed,
            Err(oneshot::error::TryRecvError::Empty) => return await_reclaim(world, id, life, item, finished),
        };
        let (volume, object, generation) = (item.volume, item.object, item.generation());
        step_leader(world, id, LeaderEvent::ReclaimFinished { volume, object, generation, outcome });
    });
}

/// Forwards the reports of the data plane to the leader.
pub(super) fn drain_reports(world: &mut World, id: NodeId, life: u64) {
    loop {
        let Some(process) =
            world.cluster.nodes.get_mut(&id).filter(|n| n.life == life).and_then(|n| n.process.as_mut())
        else {
            return;
        };
        let Ok(message) = process.from_turn.try_recv() else { return };
        let incarnation = process.incarnation;
        match message {
            ToControl::ChangeSet(request) => {
                stale_requests::capture_set_change(world, &request);
                let until = world.now() + 5_000 * MS;
                ask_leader(world, id, life, ControlRequest::ChangeSet(request), until, Box::new(|_, _| {}));
            }
            ToControl::DiskFailed { disk, why } => {
                world.report.say(|| format!("node {id}: disk {disk} failed: {why}"));
                world.report.count("disks given up");
                let hurt = world.cluster.is_damaged(id);
                // A fault may hit a disk that has since been taken out of the node.
                if let Some(node) = world.cluster.nodes.get_mut(&id).filter(|node| node.has_disk(disk)) {
                    node.disk_lost = true;
                    // No sync of it has failed, and it can be read.
                    if !hurt && !node.disk_doomed && !node.disk.is_off() {
                        let what = format!("node {id} gives up a disk that has nothing wrong: {why}");
                        world.report.fail(Oracle::Disks, what);
                    }
                }
                if let Some(incarnation) = incarnation {
                    let until = world.now() + 500_000 * MS;
                    let request = ControlRequest::DiskFailed { disk, incarnation };
                    ask_leader(world, id, life, request, until, Box::new(|_, _| {}));
                }
            }
            ToControl::Event(_, text) => event_reported(world, id, &text),
            ToControl::KnownContents { volume, after, reply } => {
                drop(reply.send(known_contents(&world.cluster, volume, after)))
            }
            ToControl::Ended { why } => {
                world.report.fail(Oracle::Integrity, format!("the data side of node {id} ended: {why}"))
            }
        }
    }
}

/// A primary begins to copy: `group P on disk D: resync of T began ...`.
fn resync_began(world: &mut World, text: &str) {
    let map = Arc::clone(&world.cluster.metadata.map);
    let of = |record: &&weft_types::PgRecord| text.starts_with(&format!("group {} ", record.pg));
    let Some(record) = map.pgs.iter().find(of) else { return };
    let target = |member: &&weft_types::Member| text.contains(&format!("resync of {} ", member.disk));
    let target = record.members.iter().find(target).map(|member| member.disk);
    triggers::fire(world, Moment::Copying, Some(record.pg), target);
}

fn event_reported(world: &mut World, id: NodeId, text: &str) {
    world.report.say(|| format!("node {id} tells: {text}"));
    if text.contains("chunks to compare") {
        resync_began(world, text);
    }
    if text.contains("out of service until the node restarts") {
        world.report.fail(Oracle::Disks, format!("node {id}: {text}"));
    }
    if text.starts_with("scrub: the replica") && !world.cluster.node_ids().any(|node| world.cluster.is_damaged(node)) {
        world.report.fail(Oracle::Integrity, format!("node {id}, although no disk was damaged: {text}"));
    }
    for (part, name) in [
        ("had lost hashes", "chunks rewritten"),
        ("was repaired", "blocks repaired by the scrub"),
        ("was not repaired", "blocks that could not be repaired"),
        ("repaired", "blocks repaired"),
        ("chunks to compare", "resyncs that compare chunks"),
    ] {
        if text.contains(part) {
            return world.report.count(name);
        }
    }
}

/// A newer map is applied at this node.
pub fn publish_map(world: &mut World, id: NodeId, map: Arc<ClusterMap>) {
    let Some(node) = world.cluster.nodes.get_mut(&id) else { return };
    let life = node.life;
    let Some(process) = node.process.as_mut() else { return };
    process.map = Arc::clone(&map);
    let known = map.nodes.iter().filter(|n| n.state != weft_types::map::NodeState::Removed);
    process.finder.learned(known.map(|n| n.control_address).collect());
    let ready: Vec<(MapVersion, OnReply)> = std::mem::take(&mut process.polls);
    if process.incarnation.is_some() {
        let map = Arc::clone(&map);
        let features = world.cluster.feature_level();
        let suspects = quarantine::suspects(world.cluster.view()).unwrap_or_default();
        world.report.add("maps with a quarantine", u64::from(!suspects.is_empty()));
        pause_one_by_chance(world, id, life);
        each_shard_at(world, id, life, move |_, turn| {
            turn.control(ToData::Quarantined(suspects.clone()));
            turn.control(ToData::Map(Arc::clone(&map)));
            turn.control(ToData::Features(features));
        });
    }
    for (_, answer) in ready {
        answer(world, Some(ControlReply::Map(Box::new((*map).clone()))));
    }
}

/// A page of the objects that the metadata group knows. Objects that workloads use without a file count as present
/// and never truncated.
pub fn known_contents(
    cluster: &Cluster,
    volume: VolumeId,
    after: KnownAfter,
) -> (Vec<KnownContents>, Option<KnownAfter>) {
    let page = read::known_contents(&cluster.metadata.view, volume, after, KNOWN_CONTENTS_PAGE);
    let (mut known, next) = page.unwrap_or_default();
    if next.is_none() {
        let mut made_up = BTreeSet::new();
        for (node, (disk, _)) in cluster.nodes.values().flat_map(|node| std::iter::repeat(node).zip(node.disks())) {
            let Some(process) = &node.process else { continue };
            process.turn.look_at_store(disk, |store| {
                let chunks = store.pgs().flat_map(|pg| store.chunks(pg).unwrap_or_default());
                made_up.extend(chunks.map(|chunk| chunk.object).filter(|object| object.root().0 >= FIRST_OBJECT));
            });
        }
        let of = |object| KnownContents { object, generation: TruncateGeneration(0), cuts: PastCuts::default() };
        known.extend(made_up.into_iter().map(of));
    }
    (known, next)
}
