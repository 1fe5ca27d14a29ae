//! How much still fits into a volume, and when it will be full.
//!
//! The figure is the one that `df` shows on a mount: it follows from the disks that hold the volume's replicas, and from its quota.

use crate::history::{Files, Forecast, Gauge};
use crate::memory::Memory;
use crate::replacement::short_id;
use serde::Serialize;
use std::path::Path;
use weft_client::VolumeRoom;
use weft_health::Observation;
use weft_types::DiskId;
use weft_types::map::{DiskRecord, DiskState, NodeState, VolumeRecord, VolumeState};
use weft_types::quota::Quota;

#[derive(Serialize)]
pub struct Capacity {
    /// Of data, not of replicas.
    pub fits_bytes: u64,
    /// The same without the quota. Writes into the holes of a sparse image count only against this.
    disks_fit_bytes: u64,
    /// `quota` or `disk`.
    pub limited_by: &'static str,
    /// The disk that the volume's writes fill first.
    pub first_full_disk: String,
    /// Less may fit: a disk of the volume does not report, or the quota is still being counted.
    pub at_most: bool,
    pub forecast: Forecast,
}

struct Limits {
    disks_fit_bytes: u64,
    first_full: DiskId,
    quota: Option<Quota>,
}

impl Limits {
    /// `None` when they are unknown. A client is not told the quotas.
    fn of(observed: &Observation, volume: &VolumeRecord, is_client: bool) -> Option<Self> {
        observed.status.leader.filter(|_| !is_client && volume.state == VolumeState::Active)?;
        let map = &observed.status.map;
        let is_active = |id: DiskId| map.disks.iter().any(|disk| disk.id == id && disk.state == DiskState::Active);
        // The other disks would seem to hold the share of a group that has lost all of its own.
        let mut groups = map.pgs.iter().filter(|group| group.pg.volume == volume.id);
        groups.all(|group| group.members.iter().any(|member| is_active(member.disk))).then_some(())?;
        let disks = VolumeRoom::of(volume, map, &observed.status.free_bytes);
        let quota = observed.provisioning.quotas.get(&volume.id).copied();
        Some(Self { disks_fit_bytes: disks.free_bytes, first_full: disks.first_full?, quota })
    }

    fn fits_bytes(&self) -> u64 {
        self.quota.map_or(u64::MAX, Quota::free_bytes).min(self.disks_fit_bytes)
    }
}

impl Capacity {
    /// Of each volume, by the history that a monitor keeps in `state_directory`. `None` where it is unknown.
    #[must_use]
    pub fn of_all(observed: &Observation, state_directory: &Path) -> Vec<(String, Option<Self>)> {
        let mut memory = Memory::new(Files::new(state_directory).load(), false);
        memory.history.follow(observed.status.map.cluster);
        memory.seen_at = jiff::Timestamp::now().as_second();
        let volumes = observed.status.map.volumes.iter();
        volumes.map(|volume| (volume.name.clone(), Self::of(&memory, observed, volume))).collect()
    }

    pub(crate) fn of(memory: &Memory, observed: &Observation, volume: &VolumeRecord) -> Option<Self> {
        let (limits, map) = (Limits::of(observed, volume, memory.is_client)?, &observed.status.map);
        let groups: Vec<_> = map.pgs.iter().filter(|group| group.pg.volume == volume.id).collect();
        let disks = map.disks.iter().filter(|disk| groups.iter().any(|group| group.member(disk.id).is_some()));
        // Other volumes fill these disks too, so the disks' own growth counts, and not the volume's.
        let of_disks: Vec<_> = disks.map(|disk| disk_forecast(memory, observed, disk)).collect();
        let of_quota = limits.quota.map(|quota| {
            let used = (memory.seen_at, quota.used_bytes);
            memory.history.space.forecast(Gauge::QuotaUsed(volume.id), used, quota.free_bytes())
        });
        Some(Self {
            fits_bytes: limits.fits_bytes(),
            disks_fit_bytes: limits.disks_fit_bytes,
            limited_by: if limits.fits_bytes() < limits.disks_fit_bytes { "quota" } else { "disk" },
            first_full_disk: short_id(map, limits.first_full),
            at_most: of_disks.contains(&None) || limits.quota.is_some_and(|quota| quota.is_counting),
            forecast: of_disks.into_iter().flatten().chain(of_quota).min().unwrap_or(Forecast::TooLittleHistory),
        })
    }
}

/// Used and free bytes of a disk that is in service and reports.
fn space_of(observed: &Observation, disk: &DiskRecord) -> Option<(u64, u64)> {
    let is_live = observed.status.map.nodes.iter().any(|node| node.id == disk.node && node.state == NodeState::Live);
    let (_, free) = observed.status.free_bytes.iter().find(|(id, _)| *id == disk.id)?;
    (is_live && disk.state == DiskState::Active).then(|| (disk.capacity_bytes.saturating_sub(*free), *free))
}

pub fn disk_forecast(memory: &Memory, observed: &Observation, disk: &DiskRecord) -> Option<Forecast> {
    let (used, free) = space_of(observed, disk)?;
    Some(memory.history.space.forecast(Gauge::DiskUsed(disk.id), (memory.seen_at, used), free))
}

/// What the history keeps of one poll.
pub fn gauges(observed: &Observation, is_client: bool) -> Vec<(Gauge, u64)> {
    let map = &observed.status.map;
    let mut gauges: Vec<_> =
        map.disks.iter().filter_map(|disk| Some((Gauge::DiskUsed(disk.id), space_of(observed, disk)?.0))).collect();
    for volume in &map.volumes {
        let Some(limits) = Limits::of(observed, volume, is_client) else { continue };
        gauges.push((Gauge::Fits(volume.id), limits.fits_bytes()));
        let counted = limits.quota.filter(|quota| !quota.is_counting);
        gauges.extend(counted.map(|quota| (Gauge::QuotaUsed(volume.id), quota.used_bytes)));
    }
    gauges
}
