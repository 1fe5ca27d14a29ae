//! The machines of placement groups: one per group and local disk.
//!
//! | file | subject |
//! |---|---|
//! | `actions` | carrying out what a machine decides |
//! | `extents` | which blocks are present, and how far an object reaches |
//! | `peer_messages` | what other nodes say to machines, and whether they are there |
//! | `placement` | machines that a newer map brings and takes |
//! | `suspension` | replicas that wait for a stalled disk |
//! | `view` | the store as a machine sees it |
//! | `withheld` | what machines have said of entries that are not written yet |
//!
//! Guarantees: a machine's actions are carried out in order, before the next event. Must not know: requests that no machine
//! has seen, background work.

pub(crate) mod actions;
mod extents;
mod journal_pressure;
pub(crate) mod peer_messages;
pub(crate) mod placement;
mod pool_pressure;
mod suspension;
pub(crate) mod view;
mod withheld;
mod within_box;

use super::answers::Answers;
use super::control_link::ControlLink;
use super::counters::Counters;
use super::damage_events::{DamageEvents, Topic};
use super::disks::{Disks, Failures};
use super::group_key::{GroupKey, News};
use super::host::Host;
use super::peers::Peers;
use super::rights::applied_map::AppliedMap;
use super::rights::run::Run;
use super::settings::NodeSettings;
use crate::bridge::ToControl;
use crate::disk_faults::{self, Fault, working_on};
use std::collections::{BTreeMap, BTreeSet};
use view::GroupView;
use weft_replication::{Action, ClientRequest, Clock, Divergence, Event, Replica, Reply, RequestToken};
use weft_types::{ChunkSize, DataError, DiskId, NodeId, PgId};
use withheld::Withheld;
use within_box::WithinBox;

pub(crate) struct Group {
    pub(crate) replica: Replica,
    pub(crate) chunk_size: ChunkSize,
    /// The other members and where they live, by the applied map.
    pub(crate) others: Vec<(DiskId, NodeId)>,
}

#[derive(Default)]
pub(crate) struct Groups {
    pub(crate) groups: BTreeMap<GroupKey, Group>,
    /// Machines that have to end their batch.
    touched: BTreeSet<GroupKey>,
    /// Events that actions brought about.
    pub(crate) news: News,
    pub(crate) within_box: WithinBox,
    pub(crate) damage_events: DamageEvents,
    withheld: Withheld,
    suspended: suspension::Suspensions,
    /// A stalled disk has yet to get the replicas of the applied map, or to lose those of deleted volumes.
    pub(crate) owes_map: BTreeSet<DiskId>,
    /// Replicas that wait for the background work that saves their chunks.
    pub(crate) diverged: BTreeMap<GroupKey, Divergence>,
    /// The highest of all machines that have ended.
    last_ticket: u64,
    /// Kept to spare an allocation per step.
    actions: Vec<Action>,
}

/// The machines with all that they act on, for a part of a turn.
pub(crate) struct Machines<'a, H: Host> {
    pub(crate) host: &'a H,
    pub(crate) settings: &'a NodeSettings,
    pub(crate) run: &'a Run,
    pub(crate) map: &'a AppliedMap,
    pub(crate) groups: &'a mut Groups,
    pub(crate) disks: &'a mut Disks<H>,
    pub(crate) answers: &'a mut Answers<H::Replier>,
    pub(crate) peers: &'a mut Peers<H::Link>,
    pub(crate) control: &'a mut ControlLink,
    pub(crate) counters: &'a mut Counters,
}

impl<H: Host> Machines<'_, H> {
    pub(crate) fn clock(&self) -> Clock {
        Clock { now: self.host.now(), lease_until: self.run.lease.until() }
    }

    /// Feeds one event. The machine's batch is ended at the end of the turn.
    pub(crate) fn step(&mut self, key: GroupKey, event: Event) {
        let _on = working_on(key.disk);
        if let Event::PeerDown(member) = event {
            self.groups.withheld.forget_messages(key, member);
        }
        let Some(event) = self.unless_suspended(key, event) else { return };
        let clock = self.clock();
        let (Some(group), Some(disk)) = (self.groups.groups.get_mut(&key), self.disks.get(key.disk)) else { return };
        let mut actions = std::mem::take(&mut self.groups.actions);
        let committed = peer_messages::committed_by(&event);
        group.replica.step(
            event,
            clock,
            &GroupView { store: &disk.store, pg: key.pg, pools: &self.disks.pools },
            &mut actions,
        );
        self.counters.bytes_resynced +=
            committed.map_or(0, |committed| peer_messages::resynced_bytes(&actions, committed));
        self.groups.touched.insert(key);
        self.carry_out(key, &mut actions);
        self.groups.actions = actions;
    }

    /// Feeds the same event to every machine.
    pub(crate) fn step_all(&mut self, event: impl Fn() -> Event) {
        let keys: Vec<GroupKey> = self.groups.groups.keys().copied().collect();
        for key in keys {
            self.step(key, event());
        }
    }

    /// Feeds all events that actions brought about, and those that follow from them.
    pub(crate) fn step_news(&mut self) {
        while let Some((key, event)) = self.groups.news.pop_front() {
            self.step(key, event);
        }
    }

    /// Ends the batch of one machine that was touched; whether there was one.
    pub(crate) fn end_next_batch(&mut self) -> bool {
        let key = self.groups.touched.pop_first();
        key.inspect(|key| self.end_batch(*key)).is_some()
    }

    fn end_batch(&mut self, key: GroupKey) {
        let _on = working_on(key.disk);
        if self.groups.suspended.contains_key(&key) {
            return;
        }
        let clock = self.clock();
        let (Some(group), Some(disk)) = (self.groups.groups.get_mut(&key), self.disks.get(key.disk)) else { return };
        let mut actions = std::mem::take(&mut self.groups.actions);
        group.replica.end_batch(
            clock,
            &GroupView { store: &disk.store, pg: key.pg, pools: &self.disks.pools },
            &mut actions,
        );
        self.carry_out(key, &mut actions);
        self.groups.actions = actions;
    }

    /// Feeds a request to the local leader of a group; what is not led here is answered at once.
    pub(crate) fn request(&mut self, pg: PgId, token: RequestToken, request: ClientRequest) {
        match self.map.leading.get(&pg) {
            Some(&disk) if self.groups.groups.contains_key(&GroupKey { pg, disk }) => {
                self.step(GroupKey { pg, disk }, Event::Request { token, request });
            }
            _ => self.reply(token, Err(DataError::NotPrimary { known: self.map.version() })),
        }
    }

    pub(crate) fn reply(&mut self, token: RequestToken, result: Result<Reply, DataError>) {
        self.answers.reply(token, result, self.counters);
    }

    pub(crate) fn tell_control(&mut self, message: ToControl) {
        self.control.tell(message, self.counters);
    }

    /// `text` is of the first of these `count`. It is told when no more follow.
    pub(crate) fn note_damage(&mut self, disk: DiskId, topic: Topic, count: u64, text: String) {
        self.groups.damage_events.note((disk, topic), count, self.host.now(), text);
    }

    /// Every `TICK_INTERVAL`.
    pub(crate) fn tell_damage(&mut self) {
        for (kind, text) in self.groups.damage_events.take_ended(self.host.now()) {
            self.tell_control(ToControl::Event(kind, text));
        }
    }

    /// Tells what was noted of these disks, although more may follow.
    pub(crate) fn tell_damage_now(&mut self, is_meant: impl Fn(DiskId) -> bool) {
        self.groups.damage_events.end(self.host.now(), is_meant);
        self.tell_damage();
    }

    pub(crate) fn write_staged(&mut self) {
        let mut failures = self.disks.write_staged(self.host.now());
        if self.groups.withheld.is_full() {
            failures.extend(self.disks.drain(self.host.now()));
        }
        self.groups.withheld.end_turn();
        self.give_up_disks(failures);
    }

    pub(crate) fn start_syncs(&mut self) {
        let failures = self.disks.start_syncs(self.host.now(), &mut self.groups.news);
        self.give_up_disks(failures);
    }

    pub(crate) fn give_up_disks(&mut self, failures: Failures) {
        for (id, why) in failures {
            self.fail_disk(id, &why);
        }
    }

    /// Gives a disk up for good: its machines learn it, the cluster is told (design 4.6). One that only lacks space ends the worker
    /// instead, whose successor opens it again (design 6.8).
    pub(crate) fn fail_disk(&mut self, id: DiskId, why: &str) {
        if !self.disks.get_mut(id).is_some_and(|disk| disk.fail(why)) {
            return;
        }
        if self.disks.get(id).is_some_and(|disk| disk.leave_to_next_worker()) {
            disk_faults::record(id, Fault::NoSpace);
            self.tell_control(ToControl::Ended { why: format!("disk {id} is out of space: {why}") });
        } else {
            tracing::error!(disk = %id, why, "disk failed: nothing is served from it any more");
            self.tell_control(ToControl::DiskFailed { disk: id, why: why.to_owned() });
        }
        let on_it = self.groups.groups.keys().filter(|key| key.disk == id);
        self.groups.news.extend(on_it.map(|key| (*key, Event::DiskFailed)));
    }
}
