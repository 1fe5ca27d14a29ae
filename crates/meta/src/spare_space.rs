//! Estimates whether the other disks have the free space to rebuild the replicas of a disk or node (design 5.12).
//!
//! The replicas of one disk count as equally large. A replica that no disk may take, however empty, is left out: free space would not help it.

use crate::mutants::{Mutant, planted};
use crate::placement::Wishes;
use crate::policy::Fit;
use std::collections::BTreeMap;
use weft_types::DiskId;
use weft_types::fullness::rebuild_headroom_bytes;
use weft_types::map::{ClusterMap, DiskRecord, Member, PgRecord};

/// What an active disk has reported.
#[derive(Clone, Copy, Debug)]
pub struct DiskUsage {
    pub free_bytes: u64,
    /// Of its replicas, without other files on its file system.
    pub data_bytes: u64,
}

pub struct SpareSpace<'m> {
    wishes: &'m Wishes,
    /// The disks that take replicas, each with its free space above the headroom.
    spares: Vec<(&'m DiskRecord, u64)>,
    groups: BTreeMap<DiskId, Vec<&'m PgRecord>>,
    usage: &'m BTreeMap<DiskId, DiskUsage>,
}

impl<'m> SpareSpace<'m> {
    #[must_use]
    pub fn new(map: &'m ClusterMap, wishes: &'m Wishes, usage: &'m BTreeMap<DiskId, DiskUsage>) -> Self {
        let spares = map.disks.iter().filter(|disk| wishes.welcomes(disk.id, disk.node)).filter_map(|disk| {
            let headroom =
                if planted(Mutant::CountHeadroomAsSpare) { 0 } else { rebuild_headroom_bytes(disk.capacity_bytes) };
            Some((disk, usage.get(&disk.id)?.free_bytes.saturating_sub(headroom)))
        });
        let mut groups: BTreeMap<DiskId, Vec<&PgRecord>> = BTreeMap::new();
        for pg in &map.pgs {
            pg.members.iter().for_each(|member| groups.entry(member.disk).or_default().push(pg));
        }
        Self { wishes, spares: spares.collect(), groups, usage }
    }

    /// The size of the replicas that would fit nowhere if these disks were lost together.
    #[must_use]
    pub fn shortfall_bytes(&self, lost: &[DiskId]) -> u64 {
        let mut spares = self.spares.clone();
        spares.retain(|(disk, _)| !lost.contains(&disk.id));
        let mut shortfall = 0;
        for disk in lost {
            let (Some(groups), Some(usage)) = (self.groups.get(disk), self.usage.get(disk)) else { continue };
            let bytes = usage.data_bytes / groups.len() as u64;
            // A single replica has no source to be rebuilt from.
            for pg in groups.iter().filter(|pg| pg.replicas > 1) {
                let staying: Vec<&Member> = pg.members.iter().filter(|member| !lost.contains(&member.disk)).collect();
                let may_take = |spare: &DiskRecord| {
                    staying.iter().all(|member| member.node != spare.node)
                        && self.wishes.policies.fit(pg, staying.iter().map(|m| m.disk), spare.id) != Fit::Never
                };
                match spares.iter_mut().filter(|spare| may_take(spare.0)).max_by_key(|spare| spare.1) {
                    Some((_, free)) if *free >= bytes => *free -= bytes,
                    None if !planted(Mutant::BlameSpaceWithoutSpare) => {}
                    _ => shortfall += bytes,
                }
            }
        }
        shortfall
    }
}
