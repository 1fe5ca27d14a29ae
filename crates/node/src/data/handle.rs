//! A data node as its shell drives it: the data thread (`port`) or the simulator.
//!
//! Responsible for: the entry points of a turn. Feed whatever is ready, then call [`DataNodeHandle::settle`]; what comes out
//! leaves through the [`Host`], the repliers and the channel to the control side. Guarantees: no entry point blocks but
//! [`DataNodeHandle::sync_and_mark`], and a write that finds the journal full. Must not know: which shell it is.

use super::answers::Answer;
use super::disks::opening::{OpenedDisk, OpenedDisks};
use super::group_key::GroupKey;
use super::host::Host;
use super::jobs::Completion;
use super::node::DataNode;
use super::report::disk_counters::{panicking_counter, too_full_counter};
use super::report::{digest, heal_progress, holdings, report, shards_of_disks};
use super::requests::request::{Request, Speaker};
use super::requests::{local_files, refuse};
use super::rights::doors::Doors;
use super::rights::run::Stage;
use super::settings::NodeSettings;
use super::tasks::{Access, Rooms};
use super::upkeep::background_work::Occasion;
use crate::bridge::{DataStatus, ToControl, ToData};
use crate::disk_faults::Fault;
use bytes::Bytes;
use std::cell::RefCell;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::Sender;
use weft_proto::admin::{NodeReport, WorkReport};
use weft_proto::data::{DataReply, DataRequest, Feedback};
use weft_proto::hello::{Hello, HelloRole};
use weft_proto::replication::Envelope;
use weft_replication::Status;
use weft_store::Store;
use weft_types::map::ClusterMap;
use weft_types::shard::ShardFacts;
use weft_types::{DataError, DiskId, NodeId, PgId};

/// Clones are the same node.
pub struct DataNodeHandle<H: Host> {
    shared: Rc<RefCell<DataNode<H>>>,
}

impl<H: Host> Clone for DataNodeHandle<H> {
    fn clone(&self) -> Self {
        Self { shared: Rc::clone(&self.shared) }
    }
}

impl<H: Host> Access for DataNodeHandle<H> {
    type Host = H;

    fn act<T>(&self, act: impl FnOnce(&mut Rooms<'_, H>) -> T) -> T {
        let _rule = self.shared.borrow().disks.read_rule();
        act(&mut self.shared.borrow_mut().rooms().0)
    }

    fn settle(&self) {
        let mut node = self.shared.borrow_mut();
        node.settle();
        let (mut rooms, upkeep) = node.rooms();
        upkeep.step(Occasion::TurnEnded, &mut rooms, self);
        rooms.machines.write_staged();
    }
}

impl<H: Host> DataNodeHandle<H> {
    /// A node on opened disks. It serves nothing before `ToData::Registered`, a map and a lease have come.
    ///
    /// # Errors
    /// When its helper threads cannot be started.
    pub fn start(
        host: H,
        settings: NodeSettings,
        disks: OpenedDisks<H::Disk>,
        to_control: Sender<ToControl>,
        status: Arc<DataStatus>,
    ) -> std::io::Result<Self> {
        let node = DataNode::new(host, settings, disks, to_control, status)?;
        Ok(Self { shared: Rc::new(RefCell::new(node)) })
    }

    /// Ends the turn: everything that was fed is acted on, every batch is ended, wanted syncs are begun.
    pub fn settle(&self) {
        Access::settle(self);
    }

    /// What the control side says, `Stop` aside: that one is the shell's, see [`DataNodeHandle::begin_stop`].
    pub fn control(&self, message: ToData) {
        let _rule = self.shared.borrow().disks.read_rule();
        // Whoever asked may have given up: then nobody hears the answer.
        match message {
            ToData::Registered { incarnation, map_version } => {
                self.shared.borrow_mut().registered(incarnation, map_version);
            }
            ToData::Features(used) => self.shared.borrow_mut().disks.features = used,
            ToData::Quarantined(suspects) => self.shared.borrow_mut().probe(&suspects),
            ToData::Map(map) => self.shared.borrow_mut().apply(&map),
            ToData::Lease { until, map_version } => self.shared.borrow_mut().lease_granted(until, map_version),
            ToData::Reclaim { volume, object, keep, done } => {
                let mut node = self.shared.borrow_mut();
                node.rest.end();
                node.rooms().1.reclaims.want(volume, object, keep, done);
            }
            ToData::Heal { volume, reply } => {
                drop(reply.send(self.act(|rooms| heal_progress(&rooms.machines, volume))))
            }
            ToData::Digests { volume, progress, reply } => digest::start(self, volume, progress, reply),
            ToData::Verify { request, reply } => {
                let verifications = self.shared.borrow().upkeep.verifications().clone();
                verifications.start(self, request, reply);
            }
            ToData::Scrub { volume, action, reply } => {
                let mut node = self.shared.borrow_mut();
                node.rest.end();
                let (mut rooms, upkeep) = node.rooms();
                drop(reply.send(upkeep.scrub.on_request(&mut rooms.machines, volume, action)));
            }
            ToData::Holdings { pg, epoch, from, reply } => {
                drop(reply.send(self.act(|rooms| holdings::page(&rooms.machines, pg, epoch, from))));
            }
            ToData::Report { reply } => drop(reply.send(self.report())),
            ToData::BackgroundWork { reply } => drop(reply.send(self.background_work())),
            ToData::DropDisk { disk, done } => drop(done.send(self.shared.borrow_mut().drop_disk(disk))),
            // The shell's.
            ToData::Stop { .. } | ToData::Credentials(_) | ToData::AddDisk { .. } => {}
        }
    }

    /// Takes up a disk while the node runs. Groups come to it with a later map.
    ///
    /// # Errors
    /// Why it cannot be used.
    pub fn add_disk(&self, disk: OpenedDisk<H::Disk>) -> Result<(), String> {
        self.shared.borrow_mut().add_disk(disk)
    }

    /// In bytes, for those of clients that arrive or are worked on.
    #[must_use]
    pub fn room_for_large_requests(&self) -> usize {
        self.shared.borrow().requests.room_for_large_requests()
    }

    /// Whom the port serves, by the newest map here.
    pub fn doors<T>(&self, ask: impl FnOnce(&Doors) -> T) -> T {
        ask(&self.shared.borrow().map.doors)
    }

    pub fn request(&self, body: DataRequest, payload: Bytes, replier: H::Replier, from: Speaker) {
        let mut node = self.shared.borrow_mut();
        let _rule = node.disks.read_rule();
        node.begin_turn();
        let (Rooms { mut machines, requests }, upkeep) = node.rooms();
        let answer = Answer::Wire(replier);
        match body {
            DataRequest::Shards => return answer.send(Ok(DataReply::Shards(shards_of_disks(&machines)))),
            DataRequest::OpenChunk(request) => return local_files::pass(&mut machines, request, answer, from),
            DataRequest::Feedback { session, feedback } => {
                let now = machines.host.now();
                if machines.map.owners.get(&session).is_none_or(|owner| from != Speaker::Client(*owner)) {
                    return answer.send(Err(DataError::Malformed));
                }
                match feedback {
                    Feedback::Window(window) => requests.ask_for_window(session, window, now),
                    Feedback::Busy { p99_us } => upkeep.budget.guests.heard(session, p99_us, now),
                    Feedback::LocalReads { count, bytes, took_us } => {
                        machines.counters.count_local_reads(count, bytes, Duration::from_micros(took_us));
                    }
                }
                return answer.send(Ok(DataReply::Done));
            }
            _ => {}
        }
        let request = Request::new(body, payload, answer, from);
        if request.is_proper() {
            requests.admit(&mut machines, request);
        } else {
            refuse(&mut machines, request, DataError::Malformed);
        }
    }

    /// From the node at the other end of a link.
    pub fn peer_message(&self, from: NodeId, envelope: Envelope) {
        let mut node = self.shared.borrow_mut();
        let _rule = node.disks.read_rule();
        node.begin_turn();
        node.machines().peer_message(from, envelope);
    }

    /// A message that could not be read, or from nobody who may speak.
    pub fn malformed(&self) {
        self.shared.borrow_mut().counters.peer_messages_refused += 1;
    }

    /// A link in the place of an earlier one to this shard, if there was one. That is left to end by itself.
    pub fn link_opened(&self, peer: NodeId, facts: ShardFacts, link: H::Link) {
        self.shared.borrow_mut().machines().link_opened(peer, facts, link);
    }

    pub fn link_closed(&self, peer: NodeId, link: &H::Link) {
        self.shared.borrow_mut().machines().link_closed(peer, link);
    }

    /// The connections on the client network that carry no replication. They are probed, because hosts depend on that network.
    pub fn set_standby_links(&self, links: std::collections::BTreeMap<NodeId, H::Link>) {
        // Dropping a link may call back, so the state must not be in use then.
        let former = std::mem::replace(&mut self.shared.borrow_mut().peers.standbys, links);
        drop(former);
    }

    #[must_use]
    pub fn links(&self) -> Vec<H::Link> {
        self.shared.borrow().peers.all().cloned().collect()
    }

    /// What this shard says of itself on its links.
    #[must_use]
    pub fn shard_facts(&self) -> ShardFacts {
        let node = self.shared.borrow();
        let NodeSettings { shard: index, shards: count, .. } = node.settings;
        ShardFacts { index, count, disks: node.disks.all().map(|(id, _)| id).filter(|_| count > 1).collect() }
    }

    /// Becomes readable when reads have ended that a turn has to take up.
    #[must_use]
    pub fn ring_descriptor(&self) -> Option<OwnedFd> {
        self.shared.borrow().disks.ring_descriptor()
    }

    pub fn complete(&self, completion: Completion) {
        self.shared.borrow_mut().complete(completion);
    }

    /// Nothing goes on, and a tick every `RESTING_TICK_INTERVAL` is enough. Any turn can end that.
    #[must_use]
    pub fn rests(&self) -> bool {
        let node = self.shared.borrow();
        node.rest.goes_on(node.counters.work())
    }

    /// Every `TICK_INTERVAL`, unless it rests.
    pub fn tick(&self) {
        let mut node = self.shared.borrow_mut();
        if node.run.stage == Stage::Stopped {
            return;
        }
        let _rule = node.disks.read_rule();
        node.tick();
        let (mut rooms, upkeep) = node.rooms();
        upkeep.step(Occasion::Tick, &mut rooms, self);
    }

    /// When the node wants to be settled even if nothing happens.
    #[must_use]
    pub fn next_release_in(&self) -> Option<Duration> {
        let node = self.shared.borrow();
        node.requests.next_release(|| node.host.now()).map(|at| at.since(node.host.now()))
    }

    pub fn begin_stop(&self) {
        self.shared.borrow_mut().begin_stop();
    }

    /// Nothing that clients wait for is left.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.shared.borrow().answers.len() == 0
    }

    /// Nothing is appended from here on, whatever still arrives.
    pub fn stop_appending(&self) {
        self.shared.borrow_mut().run.stage = Stage::Stopped;
    }

    /// The end of a clean stop. Blocks.
    pub fn sync_and_mark(&self) {
        self.shared.borrow_mut().sync_and_mark();
    }

    /// Lets go of disks, links and requests, so that nothing of this run touches a disk afterwards.
    pub fn dismantle(&self) {
        let mut node = self.shared.borrow_mut();
        node.dismantle();
        // Dropping them may call back, so the state must not be in use then.
        let links = std::mem::take(&mut node.peers);
        let answers = std::mem::take(&mut node.answers);
        let copies = (std::mem::take(&mut node.requests.copies), std::mem::take(&mut node.requests.for_scrub));
        drop(node);
        drop((links, answers, copies));
    }

    #[must_use]
    pub fn hello(&self) -> Hello {
        let node = self.shared.borrow();
        let role = HelloRole::Node { node: node.settings.node, incarnation: node.run.incarnation };
        Hello { cluster: node.settings.cluster, role }
    }

    #[must_use]
    pub fn node(&self) -> NodeId {
        self.shared.borrow().settings.node
    }

    /// Whether the node may serve now, as far as it knows.
    #[must_use]
    pub fn holds_lease(&self) -> bool {
        let node = self.shared.borrow();
        node.run.lease.is_held(node.host.now())
    }

    /// The applied map.
    #[must_use]
    pub fn map(&self) -> Option<Arc<ClusterMap>> {
        self.shared.borrow().map.map.clone()
    }

    #[must_use]
    pub fn report(&self) -> NodeReport {
        let mut report = self.act(|rooms| report(&rooms.machines));
        let node = self.shared.borrow();
        report.counters.extend(node.upkeep.scrub.counters(node.host.wall_seconds(), &node.settings));
        report.counters.extend(node.left_out.because_of(Fault::NoSpace).map(|disk| (too_full_counter(disk), 1)));
        report.counters.extend(node.left_out.because_of(Fault::Panic).map(|disk| (panicking_counter(disk), 1)));
        report.disks.extend(node.map.map.iter().flat_map(|map| node.left_out.reports(map)));
        report
    }

    /// Everything that the node does by itself, beside requests.
    #[must_use]
    pub fn background_work(&self) -> Vec<WorkReport> {
        let mut node = self.shared.borrow_mut();
        let (rooms, upkeep) = node.rooms();
        upkeep.report::<Self>(&rooms)
    }

    /// The writes of clients that are worked on, and the bytes of their data.
    #[must_use]
    pub fn writes_under_way(&self) -> (usize, usize) {
        self.shared.borrow().answers.writes_under_way()
    }

    /// How often an append has waited for a checkpoint, and everything else with it.
    #[must_use]
    pub fn checkpoint_waits(&self) -> u64 {
        self.shared.borrow().counters.checkpoint_waits
    }

    /// What the machine of a group on a disk of this node says of itself.
    #[must_use]
    pub fn replica_status(&self, pg: PgId, disk: DiskId) -> Option<Status> {
        Some(self.shared.borrow().groups.groups.get(&GroupKey { pg, disk })?.replica.status())
    }

    /// Looks at the store of a disk; `None` when there is none or it has failed.
    pub fn look_at_store<T>(&self, disk: DiskId, look: impl FnOnce(&Store<H::Disk>) -> T) -> Option<T> {
        let node = self.shared.borrow();
        let disk = node.disks.get(disk).filter(|disk| disk.failure().is_none())?;
        Some(look(&disk.store))
    }
}
