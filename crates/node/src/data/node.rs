//! A data node: its rooms, and the order of a turn.
//!
//! Responsible for: owning every room, and lending each what it needs of the others. Guarantees: after [`DataNode::settle`] no
//! event is left unhandled, every touched machine has ended its batch, and a sync runs wherever somebody waits for one;
//! `DataStatus::applied` is raised only after every machine has taken the map in, carried its actions out and ended its
//! batch, so what the map takes a right from is either sequenced or refused (design 4.3). Must not know: frames, sockets.

use super::answers::Answers;
use super::control_link::ControlLink;
use super::counters::Counters;
use super::disks::Disks;
use super::disks::left_out::LeftOut;
use super::disks::opening::{OpenedDisk, OpenedDisks};
use super::groups::{Groups, Machines};
use super::host::Host;
use super::jobs::{BlockRead, Completion, Reader};
use super::peers::Peers;
use super::probes::Probes;
use super::report::facts;
use super::requests::{Requests, repair_reads};
use super::rest::Rest;
use super::rights::applied_map::AppliedMap;
use super::rights::run::{Run, Stage};
use super::settings::NodeSettings;
use super::tasks::Rooms;
use super::upkeep::Upkeep;
use crate::bridge::{DataStatus, ToControl};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Instant;
use tokio::sync::mpsc::Sender;
use weft_proto::sickness::Suspect;
use weft_replication::{Event, ReadOutcome};
use weft_types::map::{ClusterMap, Member, PgRecord};
use weft_types::{BootTime, DiskId, Incarnation, MapVersion};

pub(crate) struct DataNode<H: Host> {
    pub(crate) host: H,
    pub(crate) settings: NodeSettings,
    pub(crate) run: Run,
    pub(crate) map: AppliedMap,
    pub(crate) disks: Disks<H>,
    pub(crate) left_out: LeftOut,
    pub(crate) groups: Groups,
    pub(crate) answers: Answers<H::Replier>,
    pub(crate) peers: Peers<H::Link>,
    pub(crate) requests: Requests<H>,
    pub(crate) upkeep: Upkeep,
    control: ControlLink,
    pub(crate) counters: Counters,
    pub(crate) rest: Rest,
    probes: Probes,
    ticks: u64,
    turn_began: Option<Instant>,
}

impl<H: Host> DataNode<H> {
    pub(crate) fn new(
        host: H,
        settings: NodeSettings,
        opened: OpenedDisks<H::Disk>,
        to_control: Sender<ToControl>,
        status: Arc<DataStatus>,
    ) -> std::io::Result<Self> {
        let disks = Disks::new(opened.disks, &host)?;
        Ok(Self {
            host,
            settings,
            run: Run::default(),
            map: AppliedMap::default(),
            disks,
            groups: Groups::default(),
            answers: Answers::default(),
            peers: Peers::default(),
            requests: Requests::new(settings.memory.held_bytes, settings.memory.client_bytes),
            upkeep: Upkeep::default(),
            control: ControlLink::new(to_control, status, opened.left_out.events()),
            left_out: opened.left_out,
            counters: Counters::default(),
            rest: Rest::default(),
            probes: Probes::default(),
            ticks: 0,
            turn_began: None,
        })
    }

    /// Lends the rooms: what requests and background work act on, and the background work.
    pub(crate) fn rooms(&mut self) -> (Rooms<'_, H>, &mut Upkeep) {
        let machines = Machines {
            host: &self.host,
            settings: &self.settings,
            run: &self.run,
            map: &self.map,
            groups: &mut self.groups,
            disks: &mut self.disks,
            answers: &mut self.answers,
            peers: &mut self.peers,
            control: &mut self.control,
            counters: &mut self.counters,
        };
        (Rooms { machines, requests: &mut self.requests }, &mut self.upkeep)
    }

    pub(crate) fn machines(&mut self) -> Machines<'_, H> {
        self.rooms().0.machines
    }

    /// Marks the beginning of a turn, for its measure.
    pub(crate) fn begin_turn(&mut self) {
        self.turn_began.get_or_insert_with(Instant::now);
    }

    /// Ends a turn: see the module.
    pub(crate) fn settle(&mut self) {
        let _rule = self.disks.read_rule();
        self.begin_turn();
        let (Rooms { mut machines, requests }, _) = self.rooms();
        machines.groups.within_box.next_turn(&mut machines.groups.news);
        loop {
            machines.resume();
            requests.release(&mut machines);
            machines.step_news();
            if machines.end_next_batch() {
                continue;
            }
            let ended = machines.disks.poll_ring(machines.counters);
            if !ended.is_empty() {
                ended.into_iter().for_each(|(read, outcome)| tell_reader(&mut machines, read, outcome));
                continue;
            }
            machines.write_staged();
            machines.release_withheld();
            machines.answers.note_sequenced(machines.counters);
            // A sync that has nothing to do is finished at once and may have brought events.
            machines.start_syncs();
            if !requests.release_in_turn(&mut machines) && machines.groups.news.is_empty() {
                break;
            }
        }
        self.disks.healthy_mut().for_each(|(_, disk)| disk.begin_loads());
        let visits = weft_store::owner_thread::take_visits();
        self.counters.index_visits += visits;
        self.counters.turn_visits_most = self.counters.turn_visits_most.max(visits);
        if let Some(began) = self.turn_began.take() {
            self.counters.turn.took(began.elapsed());
        }
    }

    pub(crate) fn complete(&mut self, completion: Completion) {
        let _rule = self.disks.read_rule();
        let mut machines = self.machines();
        let now = machines.host.now();
        let failures = match completion {
            Completion::Sync(disk) => machines.disks.sync_done(disk, now, machines.counters, &mut machines.groups.news),
            Completion::Checkpoint(disk) => machines.disks.checkpoint_done(disk, now, machines.counters),
            Completion::Write(disk) => machines.disks.write_done(disk),
            Completion::Found(found) => return machines.found(*found),
            Completion::Loaded(disk, age, outcome) => {
                machines.counters.loads += 1;
                machines.disks.load_done(disk, age, *outcome, &mut machines.groups.news)
            }
            Completion::RepairSynced(disk, synced) => machines.disks.repair_synced(disk, synced),
            Completion::ForTask => return,
            Completion::Read(done) => {
                let read = done.read.clone();
                let Some(outcome) = machines.disks.read_done(done, machines.counters) else { return };
                return tell_reader(&mut machines, read, outcome);
            }
        };
        machines.give_up_disks(failures);
    }

    /// Every `TICK_INTERVAL`, before the background work.
    pub(crate) fn tick(&mut self) {
        self.ticks += 1;
        let ticks = self.ticks;
        let (Rooms { mut machines, requests }, _) = self.rooms();
        machines.step_all(|| Event::Tick);
        requests.expire(&mut machines);
        machines.expire_suspended();
        machines.take_in_missed();
        let failures = machines.disks.tick(machines.host.now());
        machines.give_up_disks(failures);
        machines.announce_journal_pressure();
        machines.announce_pool_pressure();
        machines.tell_damage();
        machines.control.send_kept();
        facts::publish(&mut machines, ticks);
        if self.settings.probes_links && self.run.is_running() {
            let is_idle = self.rest.goes_on(self.counters.work());
            self.probes.tick(&self.host, &self.map.facts.live_nodes, self.settings.node, &self.peers, is_idle);
            self.control.status.facts.lock().unwrap_or_else(PoisonError::into_inner).vitals.links =
                self.probes.counts();
        }
        let now = self.host.now();
        let is_whole = |pg: &PgRecord| pg.levelled_epoch == pg.epoch && pg.members.iter().all(Member::is_level);
        self.rest.look(now, self.counters.work(), || {
            self.run.lease.is_held(now)
                && self.answers.len() == 0
                && self.map.map.as_ref().is_some_and(|map| map.pgs.iter().all(is_whole))
        });
    }

    /// A suspect has no other work that could show that it is well again.
    pub(crate) fn probe(&mut self, suspects: &BTreeSet<Suspect>) {
        self.probes.suspects = suspects.iter().filter_map(|suspect| suspect.node()).collect();
        for (id, disk) in self.disks.healthy_mut() {
            disk.latency.is_probed = suspects.contains(&Suspect::Disk(id));
        }
    }

    /// The process is registered: the disks are marked with its incarnation before anything is appended.
    pub(crate) fn registered(&mut self, incarnation: Incarnation, map_version: MapVersion) {
        if self.run.register(incarnation, map_version) {
            let failures = self.disks.mark_running(incarnation);
            self.machines().give_up_disks(failures);
        }
    }

    pub(crate) fn add_disk(&mut self, disk: OpenedDisk<H::Disk>) -> Result<(), String> {
        if !self.run.is_running() {
            return Err("the node is stopping, or has yet to register".to_owned());
        }
        self.disks.add(disk, &self.host, self.run.incarnation)
    }

    /// Where the disk was, if no group has a replica on it.
    pub(crate) fn drop_disk(&mut self, disk: DiskId) -> Option<PathBuf> {
        let is_needed = self.groups.groups.keys().any(|key| key.disk == disk);
        if is_needed {
            None
        } else {
            self.disks.let_go_of(disk, self.host.now()).or_else(|| self.left_out.remove(disk))
        }
    }

    pub(crate) fn lease_granted(&mut self, until: BootTime, map_version: MapVersion) {
        self.run.lease.grant(until, map_version, self.map.version());
    }

    /// A newer map. One of before the registration is of a control side whose state is behind: it may not name volumes of which we
    /// hold data, which would be deleted.
    pub(crate) fn apply(&mut self, map: &Arc<ClusterMap>) {
        let is_newer = self.map.map.is_none() || map.version > self.map.version();
        if !self.run.is_running() || !is_newer || map.version < self.run.registered_at {
            return;
        }
        self.rest.end();
        self.map = AppliedMap::of(map, self.settings.node, |disk| self.disks.has(disk));
        Arc::make_mut(&mut self.map.facts).quarantined_nodes.clone_from(&self.probes.suspects);
        self.left_out.identify(map, self.settings.node, |disk| {
            self.disks.has(disk) || self.peers.link(self.settings.node, disk).is_some()
        });
        let (Rooms { mut machines, requests }, _) = self.rooms();
        machines.take_in(map);
        requests.limit_clients(&machines, map);
        requests.find_stopped_groups(&machines, map);
        self.settle();
        self.run.lease.applied(map.version);
        self.control.status.applied.store(map.version.0, Ordering::Release);
        tracing::debug!(version = %map.version, groups = self.groups.groups.len(), "map applied");
    }

    pub(crate) fn begin_stop(&mut self) {
        if self.run.is_running() {
            self.run.stage = Stage::Stopping;
            self.rest.end();
            let (Rooms { mut machines, requests }, _) = self.rooms();
            machines.step_all(|| Event::Stop);
            requests.refuse_all(&mut machines);
            machines.tell_damage_now(|_| true);
        }
    }

    /// The end of a clean stop. Blocks.
    pub(crate) fn sync_and_mark(&mut self) {
        self.run.stage = Stage::Stopped;
        self.upkeep.scrub.save_at_stop(&self.disks, self.host.now());
        self.disks.sync_and_mark(self.run.incarnation, self.host.now());
    }

    /// Lets go of everything, so that nothing of this run touches a disk afterwards.
    pub(crate) fn dismantle(&mut self) {
        self.run.stage = Stage::Stopped;
        self.groups = Groups::default();
        self.disks.let_go();
    }
}

fn tell_reader<H: Host>(machines: &mut Machines<'_, H>, read: BlockRead, outcome: ReadOutcome) {
    match read.reader {
        Reader::Machine(ticket) => machines.groups.news.push_back((read.key, Event::BlocksRead { ticket, outcome })),
        Reader::Verification(task) => drop(task.try_send(outcome)),
        Reader::Peer(token) => repair_reads::finish(machines, token, outcome),
    }
}
