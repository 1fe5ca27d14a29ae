//! Whether a replica fits on a disk, and which disks are too small for a volume (design 5.11, 5.12).
//!
//! The replicas of a volume count as equally large, because a hash spreads its chunks. Must not know: which replica moves.

use crate::mutants::{Mutant, planted};
use crate::placement::Candidate;
use crate::policy::Policies;
use std::collections::{BTreeMap, BTreeSet};
use weft_types::devices::{ClassRule, VolumePolicy};
use weft_types::fullness::rebuild_headroom_bytes;
use weft_types::map::VolumeRecord;
use weft_types::{DiskId, NodeId, VolumeId};

/// A disk counts as too small only if its one replica would cost the volume more than a tenth of its size.
const TOLERATED_PERCENT: u64 = 110;
/// A volume with fewer groups is judged as if it had so many. Otherwise all such volumes would gather on the largest disk.
const LEAST_GROUPS: u16 = 16;

/// What the nodes have reported. A disk without a report takes everything, and a volume without one takes no space.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DiskSpace {
    pub free_bytes: BTreeMap<DiskId, u64>,
    /// Over one copy.
    pub volume_bytes: BTreeMap<VolumeId, u64>,
}

impl DiskSpace {
    #[must_use]
    pub fn replica_bytes(&self, volume: &VolumeRecord) -> u64 {
        self.volume_bytes.get(&volume.id).map_or(0, |bytes| bytes.div_ceil(volume.pg_count.max(1).into()))
    }

    /// Whether the disk keeps its headroom with a further replica.
    pub(super) fn fits(&self, replica_bytes: u64, disk: DiskId, capacity_bytes: u64) -> bool {
        let replica_bytes = if planted(Mutant::MoveWithoutSpace) { 0 } else { replica_bytes };
        let needed_bytes = replica_bytes.saturating_add(rebuild_headroom_bytes(capacity_bytes));
        self.free_bytes.get(&disk).is_none_or(|free| *free >= needed_bytes)
    }

    pub(super) fn take(&mut self, disk: DiskId, bytes: u64) {
        self.free_bytes.entry(disk).and_modify(|free| *free = free.saturating_sub(bytes));
    }

    pub fn give_back(&mut self, disk: DiskId, bytes: u64) {
        self.free_bytes.entry(disk).and_modify(|free| *free = free.saturating_add(bytes));
    }
}

/// The disks on which a single replica would make the volume smaller than it is on the other disks alone. The fullest disk decides
/// the size of a volume, and a disk cannot take less than one replica.
#[must_use]
pub fn too_small(
    volume: &VolumeRecord,
    policy: VolumePolicy,
    policies: &Policies,
    candidates: &[Candidate],
) -> BTreeSet<DiskId> {
    let weights = || candidates.iter().map(|candidate| candidate.weight);
    let is_uniform = weights().min().map(|least| least * TOLERATED_PERCENT) > weights().max().map(|most| most * 100);
    if is_uniform || planted(Mutant::UseTinyDisk) {
        return BTreeSet::new();
    }
    // A hard disk cannot take the replica of a small SSD.
    let mut classes: BTreeMap<_, Vec<Candidate>> = BTreeMap::new();
    for candidate in policies.supply(policy, volume.replicas, candidates).candidates {
        let class = policies.class_of(candidate.disk).filter(|_| policy.classes != ClassRule::Any);
        classes.entry(class.map(|class| class as u8)).or_default().push(candidate);
    }
    let (groups, mut found) = (u64::from(volume.pg_count.max(LEAST_GROUPS)), BTreeSet::new());
    for peers in classes.values_mut() {
        peers.sort_by_key(|peer| peer.weight);
        let is_needless = |small: &&Candidate| {
            let mut shares: BTreeMap<NodeId, u64> = BTreeMap::new();
            for peer in peers.iter() {
                *shares.entry(peer.node).or_default() += peer.weight * 100 / (small.weight * TOLERATED_PERCENT);
            }
            shares.values().map(|share| groups.min(*share)).sum::<u64>() >= groups * u64::from(volume.replicas)
        };
        found.extend(peers.iter().take_while(is_needless).map(|small| small.disk));
    }
    found
}
