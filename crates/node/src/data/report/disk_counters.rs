//! Counters about single disks, from which health judges rebuilds, damage and free space. A `DiskReport` cannot get more fields within one protocol version.

use crate::data::groups::Machines;
use crate::data::host::Host;
use std::collections::BTreeMap;
use weft_proto::admin::NodeReport;
use weft_types::map::ClusterMap;
use weft_types::{DiskId, VolumeId};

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

/// The name of the counter of the data in those groups of a volume that this node leads. Its sum over all nodes is one copy.
fn led_bytes_counter(volume: VolumeId) -> String {
    format!("led_bytes_of_volume_{volume}")
}

/// The data of each volume over one copy, from the reports of all nodes.
pub fn volume_bytes<'r>(map: &ClusterMap, reports: impl Iterator<Item = &'r NodeReport>) -> BTreeMap<VolumeId, u64> {
    let volumes: BTreeMap<String, VolumeId> = map.volumes.iter().map(|it| (led_bytes_counter(it.id), it.id)).collect();
    let mut sums = BTreeMap::<VolumeId, u64>::new();
    for (name, bytes) in reports.flat_map(|report| &report.counters) {
        if let Some(volume) = volumes.get(name) {
            *sums.entry(*volume).or_default() += bytes;
        }
    }
    sums
}

/// The name of the counter of the inodes that a disk has left for chunks. It is reported only while they are short.
#[must_use]
pub fn inodes_left_counter(disk: DiskId) -> String {
    format!("inodes_left_on_{disk}")
}

/// The name of the counter that is reported for a disk that was too full to be opened.
#[must_use]
pub fn too_full_counter(disk: DiskId) -> String {
    format!("too_full_to_open_{disk}")
}

/// Present if the node runs without the disk, because its workers kept panicking on it.
#[must_use]
pub fn panicking_counter(disk: DiskId) -> String {
    format!("left_out_after_panics_{disk}")
}

/// The name of the counter of the chunks that are known to be damaged on a disk. It is reported only while there are some.
#[must_use]
pub fn damaged_chunks_counter(disk: DiskId) -> String {
    format!("damaged_chunks_on_{disk}")
}

/// The same of the data files that take less space than their chunks, and have yet to be examined.
#[must_use]
pub fn hollow_files_counter(disk: DiskId) -> String {
    format!("hollow_files_on_{disk}")
}

/// The name of the counter that is reported while a disk lacks space that it had set aside.
#[must_use]
pub fn lacks_preallocation_counter(disk: DiskId) -> String {
    format!("lacks_preallocation_{disk}")
}

/// The name of the counter that has the share of the last minute which a disk has spent in long syncs.
#[must_use]
pub fn stalled_percent_counter(disk: DiskId) -> String {
    format!("stalled_percent_of_{disk}")
}

/// The name of the counter that has a disk's format.
#[must_use]
pub fn format_counter(disk: DiskId) -> String {
    format!("format_on_{disk}")
}

pub(super) fn list<H: Host>(machines: &Machines<'_, H>) -> BTreeMap<String, u64> {
    let sizes = machines.disks.healthy().map(|(id, disk)| (chunk_bytes_counter(id), disk.store.most_bytes_in_files()));
    let mut counters: BTreeMap<String, u64> = sizes.collect();
    for (id, disk) in machines.disks.healthy() {
        counters.insert(format_counter(id), weft_store::FORMAT_VERSION.into());
        counters.insert(stalled_percent_counter(id), disk.latency.stalled_percent());
        counters.extend(disk.stack.counters(id));
        let short = disk.store.inodes().filter(|inodes| inodes.are_short());
        counters.extend(short.map(|inodes| (inodes_left_counter(id), inodes.free)));
        let damage = disk.store.known_damage();
        let troubles = [
            (damaged_chunks_counter(id), damage.chunks),
            (hollow_files_counter(id), damage.hollow_files),
            (lacks_preallocation_counter(id), disk.store.lacks_preallocation().into()),
        ];
        counters.extend(troubles.into_iter().filter(|(_, count)| *count > 0));
    }
    let mut led: BTreeMap<VolumeId, u64> = BTreeMap::new();
    for (pg, disk) in &machines.map.leading {
        let bytes = machines.disks.get(*disk).and_then(|disk| disk.store.bytes_in_files(*pg).ok());
        *led.entry(pg.volume).or_default() += bytes.unwrap_or(0);
    }
    counters.extend(led.into_iter().map(|(volume, bytes)| (led_bytes_counter(volume), bytes)));
    for target in machines.groups.groups.values().flat_map(|group| group.replica.resyncs_awaiting_space()) {
        *counters.entry(stopped_resyncs_counter(target)).or_default() += 1;
    }
    counters
}
