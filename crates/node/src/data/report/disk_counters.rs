//! Counters about single disks, from which health judges rebuilds. A `DiskReport` cannot get more fields within one protocol version.

use crate::data::groups::Machines;
use crate::data::host::Host;
use std::collections::BTreeMap;
use weft_types::DiskId;

/// The name of the counter of resyncs to `target` that this node leads, and has stopped for lack of free space.
#[must_use]
pub fn stopped_resyncs_counter(target: DiskId) -> String {
    format!("resyncs_stopped_on_{target}")
}

/// The name of the counter that has an upper bound of the data on a disk of this node.
#[must_use]
pub fn chunk_bytes_counter(disk: DiskId) -> String {
    format!("chunk_bytes_on_{disk}")
}

pub(super) fn list<H: Host>(machines: &Machines<'_, H>) -> BTreeMap<String, u64> {
    let sizes = machines.disks.healthy().map(|(id, disk)| (chunk_bytes_counter(id), disk.store.most_bytes_in_files()));
    let mut counters: BTreeMap<String, u64> = sizes.collect();
    for target in machines.groups.groups.values().flat_map(|group| group.replica.resyncs_awaiting_space()) {
        *counters.entry(stopped_resyncs_counter(target)).or_default() += 1;
    }
    counters
}
