//! What a data node tells of itself: facts for heartbeats (`facts`), the report that people read, the hash over what its
//! replicas hold (`digest`), and the objects of the groups that it leads (`holdings`, `allocation`).
//!
//! Must not know: who asks.

pub(crate) mod allocation;
pub(crate) mod digest;
pub(crate) mod disk_counters;
pub(crate) mod facts;
pub(crate) mod holdings;

use super::disks::local_disk::LocalDisk;
use super::groups::Machines;
use super::host::Host;
use facts::troubled;
use weft_proto::admin::{DiskReport, HealProgress, NodeReport, ReplicaReport};
use weft_store::Disk;
use weft_types::{DiskId, ShardIndex, VolumeId};

/// Resync of the members of a volume's groups that are led here.
pub(crate) fn heal_progress<H: Host>(machines: &Machines<'_, H>, volume: VolumeId) -> Vec<HealProgress> {
    let clock = machines.clock();
    let of_volume = machines.groups.groups.iter().filter(|(key, _)| key.pg.volume == volume);
    of_volume.filter_map(|(_, group)| group.replica.heal_progress(clock)).collect()
}

/// For a client that wants to send each request to the shard that answers it.
pub(crate) fn shards_of_disks<H: Host>(machines: &Machines<'_, H>) -> Vec<(DiskId, ShardIndex)> {
    let own = machines.disks.all().map(|(id, _)| (id, machines.settings.shard));
    own.chain(machines.peers.disks_of(machines.settings.node)).collect()
}

/// Asking reads several files.
static CORES: std::sync::LazyLock<usize> =
    std::sync::LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));

pub(crate) fn report<H: Host>(machines: &Machines<'_, H>) -> NodeReport {
    let (resident_bytes, resident_peak_bytes) = resident();
    let mut counters = machines.counters.list();
    counters.push(("groups".to_owned(), machines.groups.groups.len() as u64));
    counters.push(("groups_led".to_owned(), machines.map.leading.len() as u64));
    counters.push(("requests_in_flight".to_owned(), machines.answers.len() as u64));
    counters.push(("data_threads".to_owned(), 1));
    counters.push(("data_threads_with_cores_most".to_owned(), crate::config::data_threads_for(*CORES) as u64));
    counters
        .push(("data_threads_unlinked_most".to_owned(), machines.peers.unlinked_shards(machines.settings.node) as u64));
    counters.extend(disk_counters::list(machines));
    let replicas = machines.groups.groups.iter();
    NodeReport {
        node: machines.settings.node,
        applied: machines.map.version(),
        lease_held: machines.run.lease.is_held(machines.host.now()),
        resident_bytes,
        resident_peak_bytes,
        counters,
        disks: machines.disks.all().map(|(id, disk)| disk_report(id, disk)).collect(),
        troubled_pgs: troubled(machines),
        replicas: replicas
            .map(|(key, group)| ReplicaReport { pg: key.pg, disk: key.disk, log_end: group.replica.status().log_end })
            .collect(),
    }
}

fn disk_report<H: Host>(id: DiskId, disk: &LocalDisk<H>) -> DiskReport {
    let space = disk.store.space();
    let pressure = disk.store.journal_pressure();
    let filesystem = match disk.disk.filesystem() {
        Ok(filesystem) => format!("{filesystem:?}").to_lowercase(),
        Err(error) => format!("unknown: {error}"),
    };
    DiskReport {
        disk: id,
        path: disk.path.display().to_string(),
        filesystem,
        total_bytes: disk.store.usable_bytes(),
        free_bytes: space.writable_bytes(),
        journal_used_bytes: pressure.used_bytes,
        journal_total_bytes: pressure.total_bytes,
    }
}

/// Resident memory of the process now and at most; zero where the kernel does not tell.
fn resident() -> (u64, u64) {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib = |name: &str| {
        let line = status.lines().find(|line| line.starts_with(name));
        line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok()).unwrap_or(0)
    };
    (kib("VmRSS:") * 1024, kib("VmHWM:") * 1024)
}
