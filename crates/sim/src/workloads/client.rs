//! A client's process on simulated time: its session, heartbeats and map, and the requests of the production data core.
//!
//! Must not know: how data is replicated, or which operations the workloads choose.

use super::connections::{self, Connections};
use super::hints;
use super::operations;
use super::operations::Running;
use super::shared_flushes::Placed;
use super::sim_session::{Files, SimSession, Who};
use crate::cluster::host::NodeClock;
use crate::cluster::network;
use crate::cluster::network::End;
use crate::cluster::node::{OnReply, control, control_address, data_plane, node_at, owner_of, shard_of};
use crate::oracles::answers::OperationOf;
use crate::world::{MS, World};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use weft_client::core::{
    Action, AttemptId, DataCore, DataCoreConfig, Event, LeaderFinder, LossWatch, RouteTable, SessionClock,
    SessionState, Ticket,
};
use weft_node::data::Speaker;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::data::DataRequest;
use weft_types::ShardIndex;
use weft_types::error::NotServing;
use weft_types::limits::SESSION_HEARTBEAT_INTERVAL;
use weft_types::map::ClusterMap;
use weft_types::{DataError, ErrorKind, NodeId, RequestNumber, SessionId, VolumeId};

/// A request is held back on the way for at most so long.
const LATE_REQUEST_MS: u64 = 900;

pub struct SimClient {
    pub(super) index: usize,
    /// Counts its processes.
    pub life: u64,
    clock: NodeClock,
    pub paused_until: u64,
    pub(super) finder: LeaderFinder,
    pub(super) session: Option<Session>,
    pub(super) threads: Vec<Thread>,
}

impl SimClient {
    pub fn new(index: usize, clock: NodeClock, threads: usize, nodes: &[NodeId]) -> Self {
        let finder = LeaderFinder::new(nodes.iter().map(|node| control_address(*node)).collect());
        let threads = (0..threads).map(|_| Thread { busy: false, losses: None, told_until: 0 }).collect();
        Self { index, life: 0, clock, paused_until: 0, finder, session: None, threads }
    }

    pub fn session_id(&self) -> Option<SessionId> {
        self.session.as_ref().map(|session| session.id)
    }

    /// What this client's clock says of a session, if it is its own.
    pub fn session_state(&self, id: SessionId) -> Option<SessionState> {
        let session = self.session.as_ref().filter(|session| session.id == id)?;
        Some(session.sim().state())
    }

    /// It does nothing until then. Its clock goes on, as CLOCK_BOOTTIME does while a machine sleeps.
    pub fn pause(&mut self, now: u64, until: u64) {
        self.paused_until = until;
        if weft_client::mutants::planted(weft_client::mutants::Mutant::ClockStopsInSleep) {
            self.clock.missed_ns.set(self.clock.missed_ns.get() + (until - now));
        }
    }

    /// Operations that are not answered.
    pub fn unanswered(&self) -> usize {
        self.session.as_ref().map_or(0, |session| session.running.len())
    }

    pub fn is_open(&self) -> bool {
        self.session.is_some()
    }

    pub fn describe(&self) -> String {
        let Some(session) = &self.session else { return format!("client {}: no session", self.index) };
        let map = session.core.routes().version();
        format!("client {}: session {}, {} unanswered, map {map}", self.index, session.id, session.running.len())
    }
}

pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) volume: VolumeId,
    pub(super) core: DataCore,
    pub(super) next_ticket: u64,
    pub(super) running: BTreeMap<Ticket, Running>,
    fetching: bool,
    /// Numbers of the changes that were asked for.
    asked: BTreeMap<AttemptId, OperationOf>,
    pub(super) connections: Connections,
    /// What tasks use. It does what others want of the session also when nothing is open.
    pub(super) files: Rc<Files>,
}

impl Session {
    pub(super) fn sim(&self) -> &Rc<SimSession> {
        self.files.session()
    }
}

pub(super) struct Thread {
    pub(super) busy: bool,
    pub(super) losses: Option<LossWatch>,
    /// It was told of every loss before this.
    pub(super) told_until: u64,
}

pub fn start_client(world: &mut World, index: usize) {
    let now = world.now();
    let Some(client) = world.workloads.clients.get_mut(index) else { return };
    client.life += 1;
    if let Some(session) = client.session.take() {
        world.oracles.ledger.open().held.dead.insert(session.id, now);
        session.sim().end();
    }
    client.threads.iter_mut().for_each(|thread| thread.busy = false);
    let life = client.life;
    open_session(world, index, life);
}

/// The client dies with whatever it has on its way.
pub fn crash_client(world: &mut World, index: usize) {
    world.report.count("clients killed");
    start_client(world, index);
}

pub(super) fn client_at(world: &mut World, index: usize, life: u64, act: impl FnOnce(&mut World) + 'static) {
    let now = world.now();
    let Some(client) = world.workloads.clients.get(index).filter(|c| c.life == life) else { return };
    if client.paused_until > now {
        let at = client.paused_until;
        return world.at(at, "client woken", move |world| client_at(world, index, life, act));
    }
    act(world);
}

fn open_session(world: &mut World, index: usize, life: u64) {
    let Some(client) = world.workloads.clients.get(index).filter(|c| c.life == life) else { return };
    let sent = client.clock.read();
    let (host, mount_point) = (format!("client-{index}"), "/mnt".to_owned());
    let request = ControlRequest::OpenSession { volume_name: crate::VOLUME.to_owned(), host, mount_point };
    ask_leader(
        world,
        index,
        life,
        request,
        1_500 * MS,
        Box::new(move |world, reply| {
            let Some(ControlReply::SessionOpened { session, volume, map, .. }) = reply else {
                return world.after(50 * MS, "open session", move |world| open_session(world, index, life));
            };
            let Some(routes) = RouteTable::new(volume, Arc::new(*map)) else { return };
            let losses = routes.losses();
            let fail_after = world.mix.subjects.far.and_then(|far| far.fail_after(index));
            let bytes_in_flight = world.mix.client_bytes_in_flight;
            let config = DataCoreConfig {
                session,
                fail_after,
                is_fair: world.mix.is_fair,
                bytes_in_flight,
                budget_bytes: bytes_in_flight * 5 / 2,
            };
            let core = DataCore::new(config, routes);
            let who = Who { index, life, id: session };
            let Some(clock) = world.workloads.clients.get(index).map(|client| client.clock.clone()) else { return };
            let sim = SimSession::new(who, sent, &core, fail_after, world.oracles.ledger.clone(), clock);
            let Some(sim) = sim else { return };
            if world.mix.name_leases {
                sim.names.borrow_mut().turn_on();
            }
            let files = Rc::new(Files::new(sim));
            world.report.count("sessions opened");
            world.report.say(|| format!("client {index} has session {session}"));
            let now = world.now();
            let Some(client) = world.workloads.clients.get_mut(index) else { return };
            for thread in &mut client.threads {
                (thread.losses, thread.told_until) = (Some(LossWatch::new(Arc::clone(&losses))), now);
            }
            client.session = Some(Session {
                id: session,
                volume,
                core,
                next_ticket: 0,
                running: BTreeMap::new(),
                fetching: false,
                asked: BTreeMap::new(),
                connections: Connections::default(),
                files: Rc::clone(&files),
            });
            let threads = client.threads.len();
            session_heartbeats(world, index, life, session);
            follow_map(world, index, life, session);
            watch_stalls(world, index, life, session);
            for thread in 0..threads {
                operations::next_operation(world, index, life, thread);
            }
            operations::start_file_workloads(world, &files);
        }),
    );
}

/// Sends one request to the presumed leader. Without a reply the next request goes to another node.
pub(super) fn ask_leader(
    world: &mut World,
    index: usize,
    life: u64,
    request: ControlRequest,
    deadline_ns: u64,
    done: OnReply,
) {
    let Some(address) = world.workloads.clients.get(index).and_then(|c| c.finder.current()) else { return };
    let is_relayed = world.workloads.clients.get(index).is_some_and(|c| c.finder.relayed_to().is_some());
    let request = if is_relayed { ControlRequest::Relay(Box::new(request)) } else { request };
    let heard: OnReply = Box::new(move |world, reply| {
        client_at(world, index, life, move |world| {
            let is_cut = world.cluster.network.cut_since(End::Client(index), End::Node(node_at(address))).is_some();
            let Some(client) = world.workloads.clients.get_mut(index) else { return };
            let believed = client.finder.current();
            let reply = match reply {
                None if is_cut && world.mix.is_judged => {
                    client.finder.was_silent(address);
                    None
                }
                Some(ControlReply::NotLeader { leader }) if !is_relayed => {
                    client.finder.redirected_or_relayed(address, leader.map(|(_, at)| at));
                    None
                }
                Some(ControlReply::NotLeader { leader }) => {
                    client.finder.redirected(address, leader.map(|(_, at)| at));
                    None
                }
                Some(ControlReply::Refused(ErrorKind::Unavailable(_))) | None => {
                    client.finder.unreachable(address);
                    None
                }
                Some(reply) => {
                    client.finder.answered(address);
                    Some(reply)
                }
            };
            if client.finder.current() != believed
                && let Some(session) = &client.session
            {
                session.sim().leader_has_moved();
            }
            done(world, reply);
        });
    });
    control::call_control(world, End::Client(index), node_at(address), request, deadline_ns, heard);
}

fn session_heartbeats(world: &mut World, index: usize, life: u64, id: SessionId) {
    if world.workloads.session(index, life, id).is_none() {
        return;
    }
    let interval = u64::try_from(SESSION_HEARTBEAT_INTERVAL.as_nanos()).unwrap_or(0);
    world.after(interval, "session heartbeat", move |world| {
        client_at(world, index, life, move |world| session_heartbeats(world, index, life, id));
    });
    let Some(sent) = world.workloads.clients.get(index).map(|c| c.clock.read()) else { return };
    let low_water =
        world.workloads.session(index, life, id).map_or(RequestNumber(0), |session| session.sim().low_water());
    let request = ControlRequest::SessionHeartbeat { session: id, low_water };
    ask_leader(
        world,
        index,
        life,
        request,
        interval,
        Box::new(move |world, reply| {
            let Some(session) = world.workloads.session(index, life, id) else { return };
            match reply {
                Some(ControlReply::SessionAlive { map_version }) => {
                    session.sim().change_lease(|lease| lease.answered(sent));
                    if map_version > session.core.routes().version() {
                        fetch_map(world, index, life, id);
                    }
                }
                Some(ControlReply::Refused(ErrorKind::Fenced | ErrorKind::NotFound | ErrorKind::Stale)) => {
                    session.sim().change_lease(SessionClock::struck);
                    step_client(world, index, life, id, Event::Fenced);
                }
                _ => {}
            }
        }),
    );
}

/// A poll that is answered when there is a newer map.
fn follow_map(world: &mut World, index: usize, life: u64, id: SessionId) {
    let Some(session) = world.workloads.session(index, life, id) else { return };
    let (have, volume) = (session.core.routes().version(), session.volume);
    let request = ControlRequest::GetMap { volume: Some(volume), have, wait_ms: 20_000 };
    ask_leader(
        world,
        index,
        life,
        request,
        5_000 * MS,
        Box::new(move |world, reply| {
            if let Some(ControlReply::Map(map)) = reply {
                take_map(world, index, life, id, *map);
            }
            world.after(20 * MS, "follow map", move |world| {
                client_at(world, index, life, move |world| follow_map(world, index, life, id));
            });
        }),
    );
}

fn fetch_map(world: &mut World, index: usize, life: u64, id: SessionId) {
    let Some(session) = world.workloads.session(index, life, id).filter(|s| !s.fetching) else { return };
    session.fetching = true;
    let (have, volume) = (session.core.routes().version(), session.volume);
    let request = ControlRequest::GetMap { volume: Some(volume), have, wait_ms: 0 };
    ask_leader(
        world,
        index,
        life,
        request,
        250 * MS,
        Box::new(move |world, reply| {
            if let Some(session) = world.workloads.session(index, life, id) {
                session.fetching = false;
            }
            if let Some(ControlReply::Map(map)) = reply {
                take_map(world, index, life, id, *map);
            }
        }),
    );
}

fn watch_stalls(world: &mut World, index: usize, life: u64, id: SessionId) {
    let Some(now) = world.workloads.clients.get(index).map(|c| c.clock.read()) else { return };
    let Some(session) = world.workloads.session(index, life, id) else { return };
    let stalled = session.core.oldest_submitted().is_some_and(|at| now.since(at).as_millis() >= 300);
    if session.sim().state() == SessionState::Lapsed {
        world.report.count("checks of a session that had lapsed");
    }
    if stalled {
        fetch_map(world, index, life, id);
    }
    connections::watch(world, (index, life, id));
    world.after(200 * MS, "stalls", move |world| {
        client_at(world, index, life, move |world| watch_stalls(world, index, life, id));
    });
}

fn take_map(world: &mut World, index: usize, life: u64, id: SessionId, map: ClusterMap) {
    let Some(client) = world.workloads.clients.get_mut(index).filter(|c| c.life == life) else { return };
    let present = map.nodes.iter().filter(|n| n.state != weft_types::map::NodeState::Removed);
    client.finder.learned(present.map(|n| n.control_address).collect());
    let Some(volume) = client.session.as_ref().map(|s| s.volume) else { return };
    if let Some(routes) = RouteTable::new(volume, Arc::new(map)) {
        step_client(world, index, life, id, Event::Map(routes));
    }
}

pub(super) fn step_client(world: &mut World, index: usize, life: u64, id: SessionId, event: Event) {
    let Some(now) = world.workloads.clients.get(index).map(|c| c.clock.read()) else { return };
    let Some(session) = world.workloads.session(index, life, id) else { return };
    let mut actions = Vec::new();
    let refused = match &event {
        Event::Answer { attempt, result, .. } => {
            let asked = session.asked.remove(attempt).filter(|_| *result == Err(DataError::NoSpace));
            asked.map(|operation| (*attempt, operation))
        }
        _ => None,
    };
    session.connections.note(&event);
    let placed = Placed::by(&event, &session.running);
    session.core.step(now, event, &mut actions);
    placed.into_iter().for_each(|placed| world.oracles.ledger.open().file_changes.note(id, placed, &actions));
    for action in actions {
        match action {
            Action::Send { attempt, node, address, request, payload } => {
                send_request(world, index, life, id, attempt, (node, shard_of(address)), request, payload);
                hints::ask_for_shards_by_chance(world, (index, life, id), node);
            }
            Action::Tell { node, address, feedback } => {
                hints::tell(world, (index, id), (node, shard_of(address)), feedback)
            }
            Action::Done { ticket, result } => {
                if let Some((_, operation)) = refused.filter(|(attempt, _)| attempt.ticket == ticket) {
                    world.oracles.answers.refusal_is_final(&mut world.report, operation);
                }
                operations::operation_done(world, index, life, id, ticket, result);
            }
            Action::ReadLocal(read) => super::local_reads::serve(world, Who { index, life, id }, &read),
            Action::FellBack(_) => {}
            Action::CloseLocal(_) => world.report.count("local reads that went on to the primary"),
            Action::FetchMap { .. } => fetch_map(world, index, life, id),
            Action::WakeAt(at) => {
                let delay = u64::try_from(at.since(now).as_nanos()).unwrap_or(0) + MS / 10;
                world.after(delay, "client wakes", move |world| {
                    client_at(world, index, life, move |world| step_client(world, index, life, id, Event::Wake));
                });
            }
            Action::SessionFenced => {
                world.report.count("clients fenced");
                world.report.say(|| format!("client {index} learns that session {id} is fenced"));
                if let Some(session) = world.workloads.session(index, life, id) {
                    session.sim().end();
                }
                world.after(100 * MS, "new session", move |world| {
                    if world.workloads.session(index, life, id).is_some() {
                        start_client(world, index);
                    }
                });
            }
        }
    }
}

#[allow(clippy::too_many_arguments)]
fn send_request(
    world: &mut World,
    index: usize,
    life: u64,
    id: SessionId,
    attempt: AttemptId,
    (node, shard): (NodeId, ShardIndex),
    request: DataRequest,
    payload: Bytes,
) {
    let now = world.now();
    if let Some(session) = world.workloads.session(index, life, id) {
        session.asked.insert(attempt, request.asked_by());
        session.connections.sent(attempt, node, now);
    }
    let is_relayed = matches!(request, DataRequest::Relay(_));
    world.report.add("requests relayed", u64::from(is_relayed));
    let unwrapped = if let DataRequest::Relay(request) = &request { request } else { &request };
    if let DataRequest::Copy(copy) = unwrapped {
        world.oracles.copies.sent(copy);
    }
    let slow = matches!(unwrapped, DataRequest::Flush(_) | DataRequest::Truncate(_));
    let deadline = if slow { 30_000 } else { 10_000 } * MS;
    let give_up = move |world: &mut World| {
        client_at(world, index, life, move |world| {
            step_client(world, index, life, id, Event::Unreachable { attempt });
        });
    };
    if world.random.chance(world.mix.duplicate_percent) {
        // A copy that some queue holds back for long, and that is lost with its connection, that is with the process.
        world.report.count("requests doubled");
        let late = world.random.below(4_000 * MS);
        let (request, payload) = (request.clone(), payload.clone());
        let life = world.cluster.life_of(node);
        world.after(late, "late copy", move |world| {
            if let Some(node_life) = world.cluster.life_of(node).filter(|now| Some(*now) == life) {
                let speaker = Speaker::Client(owner_of(index));
                data_plane::shard_request(
                    world,
                    (node, node_life, shard),
                    request,
                    payload,
                    speaker,
                    Box::new(|_, _| {}),
                );
            }
        });
    }
    let (from, to) = (End::Client(index), End::Node(node));
    let gone =
        world.cluster.network.is_blocked(from, to) && !network::outlasts_cuts(world) || !world.cluster.is_up(node);
    // A lost connection is noticed sooner or later.
    let noticed = if gone { world.between(5 * MS, 3_000 * MS) } else { deadline };
    world.after(noticed, "attempt over", give_up);
    if gone {
        return;
    }
    let lost = move |world: &mut World| world.oracles.sessions.record_lost_message(id, now + deadline);
    let arrives = move |world: &mut World| {
        let Some(node_life) = world.cluster.life_of(node) else { return };
        let back = move |world: &mut World, answer: Option<_>| {
            let answered = move |world: &mut World| {
                client_at(world, index, life, move |world| {
                    if let Some((Err(DataError::NotServing { reason: NotServing::Overloaded }), _)) = answer {
                        let now = world.now();
                        let session = world.workloads.session(index, life, id);
                        if let Some(running) = session.and_then(|session| session.running.get_mut(&attempt.ticket)) {
                            running.refused = now;
                        }
                    }
                    let event = match answer {
                        Some((result, payload)) => Event::Answer { attempt, result, payload },
                        None => Event::Unreachable { attempt },
                    };
                    step_client(world, index, life, id, event);
                });
            };
            network::send_or(world, (to, from), "answer", answered, lost);
        };
        data_plane::shard_request(
            world,
            (node, node_life, shard),
            request,
            payload,
            Speaker::Client(owner_of(index)),
            Box::new(back),
        );
    };
    let percent = world.mix.late_request_percent;
    if percent > 0 && world.random.chance(percent) {
        world.report.count("requests held back on the way");
        let late = world.random.below(LATE_REQUEST_MS * MS);
        world.after(late, "late request", move |world| network::send_or(world, (from, to), "request", arrives, lost));
    } else {
        network::send_or(world, (from, to), "request", arrives, lost);
    }
}
