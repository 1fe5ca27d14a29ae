//! Which groups have a replica on this machine's node that is worth reading (design 15.3).
//!
//! Nothing here decides whether a read is correct, only whether it is fast. Must not know: block tables, files.

use super::route::{RouteTable, Target};
use crate::mutants::{Mutant, planted};
use std::collections::BTreeMap;
use std::time::Duration;
use weft_types::map::NodeState;
use weft_types::{BootTime, DiskId, NodeId, PgId};

const PAUSE: Duration = Duration::from_secs(10);
/// A healthy disk is late now and then, as behind a checkpoint.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// Flash is never so slow on average, and a hard disk that seeks always is.
const SLOW_READ: Duration = Duration::from_millis(3);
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
    failures: u32,
}

#[derive(Default, Debug)]
pub(super) struct LocalDisks {
    pub node: Option<NodeId>,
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

    pub fn replica(&self, pg: PgId, now: BootTime) -> Option<Target> {
        let is_usable = |replica: &Target| self.disks.get(&replica.disk).is_none_or(|disk| disk.paused_until <= now);
        self.replicas.get(&pg).copied().filter(is_usable)
    }

    /// The pause grows while the disk fails again soon after each.
    pub fn pause(&mut self, disk: DiskId, now: BootTime) {
        let DiskRecord { paused_until, last_pause, .. } = *self.disks.entry(disk).or_default();
        if paused_until <= now {
            let grown = if now.since(paused_until) < PAUSE { 4 * last_pause } else { Duration::ZERO };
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
    pub fn served(&mut self, disk: DiskId, took: Option<Duration>, now: BootTime) {
        let record = self.disks.entry(disk).or_default();
        record.failures = 0;
        record.average = took.map_or(record.average, |took| averaged(record.average, took));
        if record.average > SLOW_READ.max(self.primaries_average * TIMES_SLOWER_THAN_PRIMARIES)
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
