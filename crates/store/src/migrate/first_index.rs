//! The step that gives a disk format 5: an index of its chunk files, and a state file as of the journal's end.
//!
//! Guarantees: until that state file is written, the release that wrote the disk still opens it. A chunk whose file or newest trailer is lost gets
//! an entry that says so. Must not know: how chunks are moved.

use super::chunk_file::{self, CHUNKS_DIR, Trailer, open_blocks, unless_lost};
use super::incoming_files::{self, IncomingFiles};
use super::inventory::Inventory;
use super::old_chunks::AnyHome;
use super::{Migration, OldChunks, journal_patches};
use crate::chunk_entry::{Catalog, ChunkBase};
use crate::disk::{Disk, unless_gone};
use crate::error::{IoContext, Result, StoreError};
use crate::group::Group;
use crate::layout::{ChunkKey, DATA_DIR, HASHES_FILE, INDEX_FILES};
use crate::mutants::{Mutant, planted};
use crate::replay::{self, Replayed};
use crate::replicas::Replicas;
use crate::slots::{self, Slots};
use crate::state::{DiskState, MAX_REMOVED_PER_GROUP, SlotState};
use crate::superblock;
use std::collections::BTreeSet;
use std::sync::Arc;
use weft_types::{ChunkId, PgId};

#[derive(Clone, Copy, PartialEq, Eq)]
enum File {
    Listed,
    Gone,
}

impl<D: Disk> Migration<'_, D> {
    pub(super) fn commit_first_index(&self, old: &DiskState) -> Result<()> {
        let (mut journal, groups) = (self.journal(old)?, Replicas::restored(old, usize::MAX)?);
        let mut replayed = replay::run(&mut journal, (groups, old.as_of), &mut IncomingFiles(self.disk))?;
        let incoming = incoming_files::find_needed(self.disk, &mut replayed)?;
        let inventory = Inventory::load(self.disk, self.superblock.salt(), Some(old.as_of));
        let chunks = self.list_chunks(&replayed, &inventory)?;
        // An earlier attempt may have left them.
        self.remove_slots()?;
        let incoming_bytes = incoming.iter().map(incoming_files::Needed::bytes).sum();
        let need = self.need_to_begin(chunks.iter().map(|(key, _)| key.size), incoming_bytes);
        self.provide(need)?;

        let disk = self.disk.describe();
        tracing::info!(disk, chunks = chunks.len(), "migrating to disk format 5; the node starts afterwards");
        let entries = self.read_entries(&chunks, &inventory)?;
        // With this `as_of` all entries count as synced. Those whose blocks a checkpoint has taken over could no longer prove that.
        let state = DiskState {
            as_of: journal.head(),
            volumes: replayed.groups.volumes().collect(),
            groups: replayed.groups.values().map(|group| (group.pg, group.snapshot(None))).collect(),
            ..old.clone()
        };
        let prepare = || -> Result<SlotState> {
            let (slots, mut patches) = (self.create_slots(&state)?, Vec::new());
            let slot_state = slots.take_in(entries.into_iter(), |intake| {
                for needed in &incoming {
                    let slot = needed.copy(self.disk, intake)?;
                    for entry in &needed.entries {
                        patches.push(journal_patches::point_at_slot(&journal, entry, slot)?);
                    }
                }
                Ok(())
            })?;
            journal_patches::write_list(self.disk, &state, &patches).map(|()| slot_state)
        };
        match prepare() {
            Err(error) if error.is_no_space() => return self.remove_slots().and(Err(self.too_full(need))),
            prepared => self.commit(&state, prepared?)?,
        }
        superblock::repair_copies(self.disk, self.superblock)
    }

    /// The chunks of the replicas that the state file has, and the journal has not removed since.
    fn list_chunks(&self, replayed: &Replayed<u64>, inventory: &Inventory) -> Result<Vec<(ChunkKey, File)>> {
        let group_of = |pg: PgId| replayed.groups.get(&pg).filter(|_| !replayed.removals.has_replica(pg));
        let key_of = |group: &Group, chunk| ChunkKey { pg: group.pg, chunk, size: group.chunk_size };
        let (mut chunks, mut gone) = (Vec::new(), BTreeSet::from_iter(inventory.expected()));
        let listed = chunk_file::list_groups(self.disk)
            .during("listing `chunks`, which has all data of a disk until its migration")?;
        for group in listed.into_iter().filter_map(group_of) {
            for chunk in chunk_file::list_chunks(self.disk, group.pg).during(CHUNKS_DIR)? {
                gone.remove(&(group.pg, chunk));
                chunks.push((key_of(group, chunk), File::Listed));
            }
        }
        for (group, chunk) in gone.into_iter().filter_map(|(pg, chunk)| Some((group_of(pg)?, chunk))) {
            let is_removed = is_being_removed(group, chunk) && !planted(Mutant::RemovedIsGone);
            if !is_removed && !planted(Mutant::GoneIsAbsent) {
                chunks.push((key_of(group, chunk), File::Gone));
            }
        }
        Ok(chunks)
    }

    /// A summary in the inventory saves a seek here. The mover reads and checks each trailer.
    fn read_entries(
        &self,
        chunks: &[(ChunkKey, File)],
        inventory: &Inventory,
    ) -> Result<Vec<(PgId, ChunkId, ChunkBase<AnyHome>)>> {
        let mut progress = self.progress("reading the chunk files", chunks.len());
        let entry_of = |&(key, file): &(ChunkKey, File)| {
            let (base, mark) = match inventory.summary(key).filter(|_| file == File::Listed) {
                Some(summary) => (summary, inventory.mark(key)),
                None => unless_lost(open_blocks(self.disk, key))
                    .and_then(|file| Trailer::read(file.as_ref(), key, inventory.last_written(key)))
                    .map(|trailer| (trailer.base, trailer.mark))
                    .during_with(|| chunk_file::chunk_path(key.pg, key.chunk))?,
            };
            progress.advance(1);
            Ok::<_, StoreError>((key.pg, key.chunk, base.map_home(|_| AnyHome::File(mark))))
        };
        chunks.iter().map(entry_of).collect()
    }

    fn create_slots(&self, state: &DiskState) -> Result<Slots<D>> {
        let (empty, catalog) = (slots::format(self.disk, self.config)?, Catalog::new());
        let (index, _) = OldChunks::default().load_index(self.disk, empty)?;
        let slots = Slots::open(self.disk, (empty, index), &catalog, Arc::clone(self.damage), self.config)?;
        slots.find_data_files(&state.volumes.iter().copied().collect(), &catalog).map(|()| slots)
    }

    /// No state file names them yet. The sync returns their space, and keeps a power loss from bringing them back among their successors.
    fn remove_slots(&self) -> Result<()> {
        let is_of_slots = |name: &str| [HASHES_FILE, DATA_DIR].contains(&name) || INDEX_FILES.contains(&name);
        let remove = || {
            if !self.disk.list("")?.iter().any(|entry| is_of_slots(&entry.name)) {
                return Ok(());
            }
            for path in INDEX_FILES.into_iter().chain([HASHES_FILE]) {
                unless_gone(self.disk.remove(path))?;
            }
            self.disk.remove_tree(DATA_DIR).and_then(|()| self.disk.sync_all())
        };
        remove().during("removing the files of an unfinished migration")
    }
}

/// Whether a committed entry that is not applied yet removes the chunk. An interrupted checkpoint may have deleted its file already.
fn is_being_removed(group: &Group, chunk: ChunkId) -> bool {
    let oldest = group.removed.first().filter(|_| group.removed.len() >= MAX_REMOVED_PER_GROUP);
    let some_are_forgotten = oldest.is_some_and(|oldest| oldest.position > group.applied);
    let mut unapplied = group.removed.iter().filter(|it| group.applied < it.position && it.position <= group.committed);
    some_are_forgotten || unapplied.any(|removed| removed.contains(chunk))
}
