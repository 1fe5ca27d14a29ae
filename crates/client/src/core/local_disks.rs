//! Which groups have a replica on this machine's node that is worth reading (design 15.3).
//!
//! Nothing here decides whether a read is correct, only whether it is fast. Must not know: block tables, files.

use super::fallback::Fallback;
use super::route::{RouteTable, Target};
use crate::mutants::{Mutant, planted};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use weft_types::map::NodeState;
use weft_types::{BootTime, DiskId, NodeId, PgId};

const PAUSE: Duration = Duration::from_secs(10);
/// A healthy disk is late now and then, as behind a checkpoint.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// A disk that hangs is late again at once.
const RELAPSE_WITHIN: Duration = Duration::from_secs(1);
/// Flash is never so slow on average, and a hard disk that seeks always is.
const SLOW_READ: Duration = Duration::from_millis(3);
/// A deep queue is slow on any disk, so up to so many reads in flight raise that bound.
const MOST_EXCUSING_DEPTH: usize = 8;
const TIMES_SLOWER_THAN_PRIMARIES: u32 = 4;
/// An average follows about so many reads.
const AVERAGED_READS: u32 = 64;
/// A few chunks may have no file yet. With so many in a row, the node passes none.
const MOST_FAILURES: u32 = 32;

#[derive(Default, Debug)]
struct DiskRecord {
    paused_until: BootTime,
    last_pause: Duration,
    average: Duration,
    average_per_read_in_flight: Duration,
    failures: u32,
}

#[derive(Default, Debug)]
pub(super) struct LocalDisks {
    pub node: Option<NodeId>,
    /// A replica on one of these is read only while its primary is on one too: an SSD across the network is faster.
    pub slow: BTreeSet<DiskId>,
    replicas: BTreeMap<PgId, Target>,
    disks: BTreeMap<DiskId, DiskRecord>,
    primaries_average: Duration,
}

fn averaged(average: Duration, took: Duration) -> Duration {
    (average * (AVERAGED_READS - 1) + took) / AVERAGED_READS
}

impl LocalDisks {
    /// A disk in quarantine or maintenance has no replica in sync, and so is not read.
    pub fn follow(&mut self, routes: &RouteTable) {
        self.replicas.clear();
        let map = routes.map();
        let Some(node) = map.nodes.iter().find(|node| Some(node.id) == self.node && node.state == NodeState::Live)
        else {
            return;
        };
        self.replicas.extend(map.pgs.iter().filter_map(|group| {
            let disk = group.in_sync().find(|member| member.node == node.id)?.disk;
            if self.slow.contains(&disk)
                && group.primary_member().is_some_and(|primary| !self.slow.contains(&primary.disk))
            {
                return None;
            }
            Some((
                group.pg,
                Target {
                    node: node.id,
                    incarnation: node.incarnation,
                    address: node.data_address,
                    disk,
                    epoch: group.epoch,
                },
            ))
        }));
    }

    pub fn has_replicas(&self) -> bool {
        !self.replicas.is_empty()
    }

    pub fn replica(&self, pg: PgId, now: BootTime) -> Result<Target, Fallback> {
        let is_usable = |replica: &Target| self.disks.get(&replica.disk).is_none_or(|disk| disk.paused_until <= now);
        Some(*self.replicas.get(&pg).ok_or(Fallback::NoReplica)?).filter(is_usable).ok_or(Fallback::SlowDisk)
    }

    /// The pause grows while the disk fails again soon after each.
    pub fn pause(&mut self, disk: DiskId, now: BootTime) {
        let DiskRecord { paused_until, last_pause, .. } = *self.disks.entry(disk).or_default();
        if paused_until <= now {
            let grown = if now.since(paused_until) < RELAPSE_WITHIN { 4 * last_pause } else { Duration::ZERO };
            let pause = grown.clamp(FIRST_PAUSE, PAUSE);
            self.disks
                .insert(disk, DiskRecord { paused_until: now + pause, last_pause: pause, ..DiskRecord::default() });
        }
    }

    pub fn failed(&mut self, disk: DiskId, now: BootTime) {
        let record = self.disks.entry(disk).or_default();
        record.failures += 1;
        if record.failures >= MOST_FAILURES {
            self.pause(disk, now);
        }
    }

    /// `took` is given only for a small read.
    pub fn served(&mut self, disk: DiskId, took: Option<Duration>, depth: usize, now: BootTime) {
        let record = self.disks.entry(disk).or_default();
        record.failures = 0;
        let Some(took) = took else { return };
        record.average = averaged(record.average, took);
        record.average_per_read_in_flight =
            averaged(record.average_per_read_in_flight, took / depth.clamp(1, MOST_EXCUSING_DEPTH) as u32);
        if record.average_per_read_in_flight > SLOW_READ
            && record.average > self.primaries_average * TIMES_SLOWER_THAN_PRIMARIES
            && !planted(Mutant::KeepSlowLocalDisk)
        {
            self.pause(disk, now);
        }
    }

    /// Of a small read.
    pub fn primary_served(&mut self, took: Duration) {
        self.primaries_average = averaged(self.primaries_average, took);
    }
}
