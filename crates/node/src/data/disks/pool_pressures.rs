//! The pressure that the pools below disks have last announced (design 6.11).

use std::collections::BTreeMap;
use std::time::Duration;
use weft_types::devices::PoolPressure;
use weft_types::{BootTime, DiskId};

/// The sender repeats its announcement with every tick. Fills wait so long after their backlog has gone.
const HOLDS_FOR: Duration = Duration::from_millis(500);

/// For the disks of any node to which this shard's primaries write.
#[derive(Default)]
pub(crate) struct PoolPressures(BTreeMap<DiskId, (PoolPressure, BootTime)>);

impl PoolPressures {
    pub(crate) fn heard(&mut self, disk: DiskId, pressure: PoolPressure, now: BootTime) {
        self.0.insert(disk, (pressure, now));
    }

    pub(crate) fn expire(&mut self, now: BootTime) {
        self.0.retain(|_, (_, heard_at)| now.since(*heard_at) < HOLDS_FOR);
    }

    pub(crate) fn of(&self, disk: DiskId) -> Option<PoolPressure> {
        self.0.get(&disk).map(|(pressure, _)| *pressure)
    }
}
