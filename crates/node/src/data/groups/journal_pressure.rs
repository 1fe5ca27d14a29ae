//! Tells the primaries of a disk's groups how fast they may write, and looks up what a write of a local primary has to wait for.
//!
//! Must not know: how the pace is computed (`crate::data::disks::pacing`).

use super::{Groups, Machines};
use crate::data::disks::pacing::spacing_at;
use crate::data::disks::room;
use crate::data::group_key::GroupKey;
use crate::data::host::Host;
use std::collections::BTreeSet;
use std::time::Duration;
use weft_proto::replication::{Envelope, Message};
use weft_types::{DiskId, PgId, SessionId};

impl<H: Host> Machines<'_, H> {
    /// Every `TICK_INTERVAL`.
    pub(crate) fn announce_journal_pressure(&mut self) {
        let now = self.host.now();
        self.disks.pacing.expire(now);
        let slow = self.disks.all().filter(|(_, disk)| disk.store.checkpoints_in_steps() && disk.failure().is_none());
        let pressed = slow.filter_map(|(id, disk)| Some((id, spacing_at(room::backlog_share(&disk.store))?)));
        for (disk, spacing) in pressed.collect::<Vec<_>>() {
            self.disks.pacing.heard(disk, spacing, now);
            let spacing_us = u32::try_from(spacing.as_micros()).unwrap_or(u32::MAX);
            self.tell_primaries(disk, &Message::JournalPressure { spacing_us });
        }
    }

    pub(super) fn tell_primaries(&self, disk: DiskId, message: &Message) {
        let mut told = BTreeSet::new();
        for record in self.map.map.iter().flat_map(|map| &map.pgs).filter(|record| record.member(disk).is_some()) {
            let primary = record.primary_member().filter(|primary| !self.is_here(primary.node, primary.disk));
            let Some(primary) = primary.filter(|primary| told.insert(primary.disk)) else { continue };
            let envelope = Envelope {
                pg: record.pg,
                from: disk,
                from_incarnation: self.run.incarnation,
                to: primary.disk,
                to_incarnation: primary.incarnation,
                message: message.clone(),
            };
            // One that finds no room is repeated with the next tick.
            self.peers.send(primary.node, &envelope);
        }
    }

    /// How long a session's next write to a group that is led here has to wait for its slow disks.
    pub(crate) fn pacing_delay(&self, pg: PgId, session: SessionId) -> Duration {
        let Some(key) = self.key_while_pacing(pg) else { return Duration::ZERO };
        self.disks.pacing.delay(members(self.groups, key), session, self.host.now())
    }

    pub(crate) fn book_write(&mut self, pg: PgId, session: SessionId, bytes: usize) {
        if let Some(key) = self.key_while_pacing(pg) {
            self.disks.pacing.book(members(self.groups, key), session, bytes, self.host.now());
        }
    }

    fn key_while_pacing(&self, pg: PgId) -> Option<GroupKey> {
        if self.disks.pacing.is_idle() { None } else { Some(GroupKey { pg, disk: *self.map.leading.get(&pg)? }) }
    }
}

fn members(groups: &Groups, key: GroupKey) -> impl Iterator<Item = DiskId> {
    let others = groups.groups.get(&key).into_iter().flat_map(|group| &group.others);
    others.map(|(other, _)| *other).chain([key.disk])
}
