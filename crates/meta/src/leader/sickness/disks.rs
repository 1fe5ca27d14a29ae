//! Which disks hang or are slow, compared with their peers on other nodes.
//!
//! Guarantees: no disk is blamed while its peers are as slow, or for being slow under more load than they have. Must not know: what
//! becomes of a sick disk.

use super::Condition;
use super::window::{EARLIER, LAST_MINUTE, RECENT, Window, median};
use crate::mutants::{Mutant, planted};
use crate::policy::Policies;
use std::collections::BTreeMap;
use std::ops::Range;
use weft_proto::sickness::{DiskVitals, DiskWork, Symptom};
use weft_proto::slow_syncs::quarantine::{FEWEST_SYNCS, SLOW_BESIDE_OTHER_CLASS_US, SLOW_US, TIMES_ITS_PEERS};
use weft_types::devices::DeviceClass;
use weft_types::limits::{LAST_REDUNDANCY_TIMEOUT, NODE_LEASE};
use weft_types::{BootTime, DiskId, NodeId};

/// With the moves of its primaries this keeps a guest's pause below 5 s.
const HUNG_MS: u64 = 2000;
/// A disk in quarantine that stalls for this long is not well yet.
const STALLING_MS: u64 = 1000;
/// Less in one window is no load. In scattered blocks, as the rebuild of a sparse image brings them, twice as much saturates a hard disk.
const LOAD_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, Default)]
struct Slice {
    work: DiskWork,
    longest_stall_ms: u64,
}

impl Slice {
    fn plus(self, other: Self) -> Self {
        let work = DiskWork {
            syncs: self.work.syncs.saturating_add(other.work.syncs),
            sync_us: self.work.sync_us.saturating_add(other.work.sync_us),
            appended_bytes: self.work.appended_bytes.saturating_add(other.work.appended_bytes),
        };
        Self { work, longest_stall_ms: self.longest_stall_ms.max(other.longest_stall_ms) }
    }
}

#[derive(Debug)]
struct Watched {
    node: NodeId,
    last: DiskVitals,
    heard: BootTime,
    window: Window<Slice>,
}

impl Watched {
    fn sum(&self, now: BootTime, ages: Range<u64>) -> Slice {
        self.window.slices(now, ages).map(|(_, slice)| slice).fold(Slice::default(), Slice::plus)
    }
}

#[derive(Debug, Default)]
pub(super) struct DiskWatch(BTreeMap<DiskId, Watched>);

impl DiskWatch {
    pub fn hear(&mut self, node: NodeId, vitals: DiskVitals, now: BootTime) {
        let watched =
            self.0.entry(vitals.disk).or_insert(Watched { node, last: vitals, heard: now, window: Window::default() });
        let (before, after) = (watched.last.work, vitals.work);
        // Heartbeats may overtake each other.
        if after.syncs < before.syncs || after.appended_bytes < before.appended_bytes {
            return;
        }
        let work = DiskWork {
            syncs: after.syncs - before.syncs,
            sync_us: after.sync_us.saturating_sub(before.sync_us),
            appended_bytes: after.appended_bytes - before.appended_bytes,
        };
        watched.window.update(now, |slice| slice.plus(Slice { work, longest_stall_ms: vitals.stalled_ms }));
        (watched.last, watched.heard) = (vitals, now);
    }

    pub fn retain(&mut self, keeps: impl Fn(DiskId, NodeId) -> bool) {
        self.0.retain(|disk, watched| keeps(*disk, watched.node));
    }

    pub fn known(&self) -> impl Iterator<Item = DiskId> + '_ {
        self.0.keys().copied()
    }

    /// Whether the disk has owed an answer for so long that it counts as failed. `None` before its node's first report.
    pub fn has_failed(&self, id: DiskId) -> Option<bool> {
        self.0.get(&id).map(|disk| u128::from(disk.last.stalled_ms) >= LAST_REDUNDANCY_TIMEOUT.as_millis())
    }

    pub fn last_minute(&self, now: BootTime) -> Vec<DiskVitals> {
        self.0.values().map(|disk| DiskVitals { work: disk.sum(now, LAST_MINUTE).work, ..disk.last }).collect()
    }

    /// The disks of other nodes that have worked in this time: those of its class, or else all. Says whether they are of its class.
    fn peers(&self, policies: &Policies, disk: &Watched, now: BootTime, ages: Range<u64>) -> (Vec<Slice>, bool) {
        // An external journal takes the syncs.
        let class = |id: DiskId| match policies.disks.get(&id) {
            Some(traits) if traits.detected.external_journal => Some(DeviceClass::Ssd),
            _ => policies.class_of(id),
        };
        let others = self.0.iter().filter(|(_, other)| other.node != disk.node);
        let others = others.map(|(id, other)| (class(*id), other.sum(now, ages.clone())));
        let mut peers: Vec<_> =
            others.filter(|(_, slice)| slice.work.syncs > 0 || slice.longest_stall_ms > 0).collect();
        let is_alike = |(of, _): &(Option<DeviceClass>, Slice)| *of == class(disk.last.disk);
        let has_alike = peers.iter().any(is_alike);
        if has_alike && !planted(Mutant::CompareAcrossClasses) {
            peers.retain(is_alike);
        }
        (peers.into_iter().map(|(_, slice)| slice).collect(), has_alike)
    }

    /// `None` when the disk has not worked enough to tell. Without peers `alone` decides for a disk that takes long.
    fn is_slow(
        &self,
        policies: &Policies,
        disk: &Watched,
        now: BootTime,
        ages: Range<u64>,
        alone: bool,
    ) -> Option<bool> {
        let own = disk.sum(now, ages.clone()).work;
        let mean_us = own.mean_sync_us().filter(|_| own.syncs >= FEWEST_SYNCS)?;
        if mean_us < SLOW_US {
            return Some(false);
        }
        let (peers, are_alike) = self.peers(policies, disk, now, ages);
        let Some(usual_us) = median(peers.iter().filter_map(|peer| peer.work.mean_sync_us())) else {
            return Some(alone && mean_us >= SLOW_BESIDE_OTHER_CLASS_US);
        };
        // The target of a rebuild is one.
        let most_bytes = peers.iter().map(|peer| peer.work.appended_bytes).max().unwrap_or(0);
        let is_busier =
            own.appended_bytes > LOAD_BYTES.max(most_bytes.saturating_mul(2)) && !planted(Mutant::BlameBusyDisk);
        let stands_out = mean_us / TIMES_ITS_PEERS >= usual_us || planted(Mutant::BlameAllSlowDisks);
        Some(stands_out && !is_busier && (are_alike || mean_us >= SLOW_BESIDE_OTHER_CLASS_US))
    }

    fn stalls(&self, policies: &Policies, disk: &Watched, now: BootTime, stall_ms: u64) -> bool {
        let peers = self.peers(policies, disk, now, RECENT).0;
        let usual_ms = median(peers.iter().map(|peer| peer.longest_stall_ms)).unwrap_or(0);
        stall_ms / TIMES_ITS_PEERS >= usual_ms || planted(Mutant::BlameAllStalledDisks)
    }

    /// A disk that is in quarantine stays there on less evidence than it took to get there.
    pub fn condition(&self, policies: &Policies, id: DiskId, is_quarantined: bool, now: BootTime) -> Condition {
        let Some(disk) = self.0.get(&id).filter(|disk| now.since(disk.heard) < NODE_LEASE) else {
            return Condition::Unknown;
        };
        let stalled_ms = disk.last.stalled_ms;
        if stalled_ms >= HUNG_MS && self.stalls(policies, disk, now, stalled_ms) && !planted(Mutant::AwaitHungDisk) {
            return Condition::Sick(Symptom::HungDisk);
        }
        if is_quarantined && stalled_ms >= STALLING_MS {
            return Condition::Unknown;
        }
        let is_slow = |ages| self.is_slow(policies, disk, now, ages, is_quarantined);
        match is_slow(RECENT) {
            Some(true) if is_quarantined || is_slow(EARLIER) == Some(true) => Condition::Sick(Symptom::SlowDisk),
            Some(false) => Condition::Well,
            Some(true) | None => Condition::Unknown,
        }
    }
}
