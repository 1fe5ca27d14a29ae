//! Replicas that wait for a stalled disk, so that the data thread does not (design 13.3).
//!
//! A replica is suspended at the first action that could block, and gets no event until the disk takes that action. To the others it is a
//! process that has paused. Guarantees: its actions stay in order; it learns the newest map before anything that came meanwhile; what waits
//! is bounded. Must not know: why the disk stalls.

use super::Machines;
use crate::data::group_key::GroupKey;
use crate::data::host::Host;
use crate::mutants::{Mutant, planted};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use weft_proto::replication::Message;
use weft_replication::{Action, Event, GroupMap};
use weft_types::error::NotServing;
use weft_types::{BootTime, DataError};

/// Beyond so many events, those that their senders repeat are dropped. The windows of the senders bound the others.
const MOST_EVENTS: usize = 256;
/// After this, requests wait at their clients.
const REQUESTS_WAIT: Duration = Duration::from_secs(1);
const OVERLOADED: DataError = DataError::NotServing { reason: NotServing::Overloaded };

pub(super) struct Suspended {
    since: BootTime,
    actions: Vec<Action>,
    map: Option<GroupMap>,
    events: VecDeque<Event>,
}

pub(super) type Suspensions = BTreeMap<GroupKey, Suspended>;

impl Suspended {
    fn keep(&mut self, event: Event) {
        match event {
            Event::Map(map) => self.map = Some(map),
            Event::Tick | Event::Loaded | Event::ResyncRate { .. } => {}
            event if self.events.len() >= MOST_EVENTS && self.can_do_without(&event) => {}
            event => self.events.push_back(event),
        }
    }

    fn can_do_without(&self, event: &Event) -> bool {
        match event {
            Event::Peer(envelope) => match &envelope.message {
                Message::Append(append) => append.entries.is_empty(),
                Message::Prepare { .. }
                | Message::Sync { .. }
                | Message::Fetch { .. }
                | Message::HashChunk { .. }
                | Message::ListChanged { .. }
                | Message::FetchBlocks { .. }
                | Message::LostHashes { .. }
                | Message::Withdrawn { .. } => true,
                _ => false,
            },
            Event::PeerDown(disk) => self.events.iter().any(|kept| matches!(kept, Event::PeerDown(of) if of == disk)),
            Event::PeerUp(disk) => self.events.iter().any(|kept| matches!(kept, Event::PeerUp(of) if of == disk)),
            _ => false,
        }
    }
}

impl<H: Host> Machines<'_, H> {
    pub(super) fn suspend(&mut self, key: GroupKey, actions: Vec<Action>) {
        self.counters.replica_suspensions += 1;
        let since = self.host.now();
        self.groups.suspended.insert(key, Suspended { since, actions, map: None, events: VecDeque::new() });
    }

    /// Gives the event back unless its replica is suspended.
    pub(super) fn unless_suspended(&mut self, key: GroupKey, event: Event) -> Option<Event> {
        let Some(suspended) = self.groups.suspended.get_mut(&key) else { return Some(event) };
        match event {
            Event::Stop | Event::DiskFailed => {
                self.abandon(key);
                return Some(event);
            }
            Event::Request { token, .. } if self.host.now().since(suspended.since) >= REQUESTS_WAIT => {
                self.reply(token, Err(OVERLOADED))
            }
            Event::PeerDown(member) => {
                // What waits for it must not go on behind the gap (design 5.2).
                suspended.actions.retain(|action| !matches!(action, Action::Send(envelope) if envelope.to == member));
                suspended.keep(event);
            }
            event => suspended.keep(event),
        }
        None
    }

    /// The replica ends as if its process had died before the action at which it waits.
    fn abandon(&mut self, key: GroupKey) {
        let Some(Suspended { actions, events, .. }) = self.groups.suspended.remove(&key) else { return };
        let replies = actions
            .into_iter()
            .filter_map(|action| if let Action::Reply { token, .. } = action { Some(token) } else { None });
        let requests = events
            .into_iter()
            .filter_map(|event| if let Event::Request { token, .. } = event { Some(token) } else { None });
        replies.chain(requests).for_each(|token| self.reply(token, Err(OVERLOADED)));
    }

    /// Every `TICK_INTERVAL`: refuses the requests that have waited long enough.
    pub(crate) fn expire_suspended(&mut self) {
        let now = self.host.now();
        for suspended in
            self.groups.suspended.values_mut().filter(|suspended| now.since(suspended.since) >= REQUESTS_WAIT)
        {
            suspended.events.retain(|event| {
                let Event::Request { token, .. } = event else { return true };
                self.answers.reply(*token, Err(OVERLOADED), self.counters);
                false
            });
        }
    }

    /// Resumes the replicas whose disks take their actions now. The longest wait ends first, because they compete for the backlog.
    pub(crate) fn resume(&mut self) {
        let mut waiting: Vec<_> =
            self.groups.suspended.iter().map(|(key, suspended)| (suspended.since, *key)).collect();
        waiting.sort_unstable();
        for (_, key) in waiting {
            let Some(suspended) = self.groups.suspended.remove(&key) else { continue };
            if suspended.actions.first().is_some_and(|first| matches!(self.can_take(key, first), Ok(false))) {
                self.groups.suspended.insert(key, suspended);
                continue;
            }
            let _on = crate::disk_faults::working_on(key.disk);
            let Suspended { mut actions, mut map, events, .. } = suspended;
            for action in &mut actions {
                if let (Action::Reply { result, .. }, Err(error)) = (action, self.may_still_answer(key)) {
                    *result = Err(error);
                }
            }
            self.carry_out(key, &mut actions);
            self.groups.touched.insert(key);
            let first = map.take_if(|_| !planted(Mutant::ResumeOnOldMap)).map(Event::Map);
            for event in first.into_iter().chain(events).chain(map.map(Event::Map)) {
                self.step(key, event);
            }
        }
    }

    pub(super) fn can_take(&mut self, key: GroupKey, action: &Action) -> Result<bool, weft_store::StoreError> {
        let Some(disk) = self.disks.get_mut(key.disk) else { return Ok(true) };
        if self.groups.withheld.is_full()
            && self.groups.withheld.has(key)
            && disk.failure().is_none()
            && !disk.drain(self.host.now())?
        {
            return Ok(false);
        }
        if matches!(action, Action::RepairBlock { .. }) && disk.failure().is_none() && disk.store.is_full_of_repairs() {
            return Ok(false);
        }
        disk.can_take(key.pg, action, || self.host.now())
    }
}
