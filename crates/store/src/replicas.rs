//! The replicas of a disk in memory, and the chunk sizes of their volumes.
//!
//! Guarantees: a replica that is removed and created again has another birth. Must not know: the journal, files.

use crate::chunk_entry::Catalog;
use crate::cuts::CutLists;
use crate::error::{Result, StoreError};
use crate::group::Group;
use crate::mutants::{Mutant, planted};
use crate::removal_archive::RemovalArchive;
use crate::removals::RemovedReplica;
use crate::state::{DiskState, GroupSnapshot};
use std::collections::BTreeMap;
use std::sync::Arc;
use weft_types::{ChunkSize, LogPosition, PgId, VolumeId};

pub(crate) struct Replicas {
    groups: BTreeMap<PgId, Group>,
    volumes: BTreeMap<VolumeId, ChunkSize>,
    last_birth: u64,
    cuts_above: usize,
    /// Of the archive of removals on which the state file counts.
    archive_serial: u64,
    /// Where the archive of the running checkpoint ends, by the birth of each replica.
    archiving: BTreeMap<u64, LogPosition>,
}

impl std::ops::Deref for Replicas {
    type Target = BTreeMap<PgId, Group>;

    fn deref(&self) -> &Self::Target {
        &self.groups
    }
}

impl Replicas {
    /// As the state file has them, without chunks and entries.
    pub(crate) fn restored(state: &DiskState, cuts_above: usize) -> Result<Self> {
        let mut replicas = Self {
            groups: BTreeMap::new(),
            volumes: state.volumes.iter().copied().collect(),
            last_birth: 0,
            cuts_above,
            archive_serial: 0,
            archiving: BTreeMap::new(),
        };
        for (pg, snapshot) in &state.groups {
            replicas.create(*pg, replicas.chunk_size(pg.volume)?, snapshot.clone());
        }
        Ok(replicas)
    }

    pub(crate) fn add_archive(&mut self, archive: RemovalArchive) {
        self.archive_serial = archive.serial;
        for (pg, archived) in archive.groups {
            if let Some(group) = self.groups.get_mut(&pg) {
                group.add_archived(archived);
            }
        }
    }

    /// For a checkpoint that begins, if the state file would otherwise have more than so many applied removals.
    pub(crate) fn begin_archive(&mut self, most_recent: usize) -> Option<RemovalArchive> {
        if self.groups.values().map(Group::removals_to_archive).sum::<usize>() <= most_recent {
            return None;
        }
        let groups = self.groups.values().filter_map(|group| Some((group.pg, group.removals_for_archive()?)));
        let groups: BTreeMap<_, _> = groups.collect();
        self.archiving = groups.iter().map(|(pg, archived)| (self.groups[pg].birth, archived.to)).collect();
        Some(RemovalArchive { serial: self.archive_serial.wrapping_add(1), groups })
    }

    /// That checkpoint has committed.
    pub(crate) fn finish_archive(&mut self) {
        self.archive_serial = self.archive_serial.wrapping_add(1);
        for group in self.groups.values_mut() {
            group.note_archived(self.archiving.get(&group.birth).copied().unwrap_or_default());
        }
    }

    pub(crate) fn register(&mut self, volume: VolumeId, size: ChunkSize) {
        self.volumes.insert(volume, size);
    }

    pub(crate) fn volumes(&self) -> impl Iterator<Item = (VolumeId, ChunkSize)> {
        self.volumes.iter().map(|(volume, size)| (*volume, *size))
    }

    pub(crate) fn chunk_size(&self, volume: VolumeId) -> Result<ChunkSize> {
        self.volumes.get(&volume).copied().ok_or(StoreError::UnknownVolume { volume })
    }

    pub(crate) fn create(&mut self, pg: PgId, size: ChunkSize, snapshot: GroupSnapshot) {
        self.last_birth += 1;
        let mut group = Group::new(pg, self.last_birth, size, snapshot);
        group.cuts_above = self.cuts_above;
        self.groups.insert(pg, group);
    }

    /// For the state file.
    pub(crate) fn cuts(&self) -> BTreeMap<PgId, CutLists> {
        let with_cuts =
            self.groups.values().filter(|group| !group.cuts.lists().is_empty() && !planted(Mutant::StateWithoutCuts));
        with_cuts.map(|group| (group.pg, group.cuts.lists().clone())).collect()
    }

    /// Returns what the next checkpoint has to remove from the disk.
    pub(crate) fn remove(&mut self, pg: PgId) -> Option<RemovedReplica> {
        let group = self.groups.remove(&pg)?;
        Some(RemovedReplica { pg, birth: group.birth, size: group.chunk_size, chunks: group.chunks })
    }

    pub(crate) fn get_mut(&mut self, pg: &PgId) -> Option<&mut Group> {
        self.groups.get_mut(pg)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut Group> {
        self.groups.values_mut()
    }

    /// For a job that runs between checkpoints.
    pub(crate) fn catalog(&self) -> Catalog {
        self.groups.values().map(|group| (group.pg, (group.chunk_size, Arc::clone(&group.chunks)))).collect()
    }

    pub(crate) fn stored_chunks(&self) -> usize {
        self.groups.values().map(|group| group.chunks.len()).sum()
    }

    /// The first lap of the journal with an entry that is not applied.
    pub(crate) fn pinned_lap(&self) -> Option<u64> {
        self.groups.values().filter_map(|group| group.pinned_lap(group.applied)).min()
    }

    pub(crate) fn fills_owed_bytes(&self) -> u64 {
        self.groups.values().map(Group::fills_owed).sum()
    }
}
