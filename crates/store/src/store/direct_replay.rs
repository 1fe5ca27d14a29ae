//! Finding the blocks of direct entries when a disk is opened.
//!
//! Guarantees: an entry that no mark covers counts only if its blocks are there, or a checkpoint has applied it. Nothing is removed here:
//! the next replay has to come to the same end. Must not know: why a write went past the journal.

use crate::disk::{Disk, DiskFile, OpenMode};
use crate::entry_ref::EntryRef;
use crate::error::{IoContext, Result};
use crate::files::chunk_file::{Trailer, chunk_path};
use crate::incoming::{Format, path_of};
use crate::mutants::{Mutant, planted};
use crate::segment::Tag;
use crate::store::Store;
use crate::superblock::INCOMING_DIR;
use std::collections::BTreeMap;
use std::io;
use weft_types::{BLOCK_SIZE, LogPosition, PgId};

/// The entries of a journal that lie in incoming files, with the number of each file.
pub(crate) type DirectEntries = BTreeMap<(PgId, LogPosition), u64>;

impl<D: Disk> Store<D> {
    /// The blocks of an entry that may never have been synced. `None`: its file was adopted, so it was.
    pub(crate) fn unsynced_blocks(&self, pg: PgId, entry: &EntryRef, number: u64) -> Result<Option<Vec<u8>>> {
        let path = path_of(number);
        let Some(file) = self.open_if_there(&path)? else {
            let Some(adopted) = self.adopted_file(pg, entry)? else { return Ok(Some(Vec::new())) };
            let trailer = Trailer::read(&adopted, pg, entry.chunk(), self.group(pg)?.chunk_size).during(&path)?;
            // The files of a replica that was removed say nothing of the one that has come in its place.
            let is_applied =
                trailer.is_some_and(|trailer| trailer.version >= entry.position) && !self.removals.has_replica(pg);
            return Ok((!is_applied).then(Vec::new));
        };
        let mut bytes = vec![0; entry.range_bytes()];
        let got = file.read_at(&mut bytes, u64::from(entry.range.first.0) * BLOCK_SIZE as u64).during(&path)?;
        bytes.truncate(got);
        Ok(Some(bytes))
    }

    /// After replay: gives each direct entry its file.
    pub(crate) fn find_incoming(&mut self, records: &DirectEntries) -> Result<()> {
        let mut tags: BTreeMap<u64, Tag> = BTreeMap::new();
        for (&(pg, position), &number) in records {
            let Some(group) = self.groups.get_mut(&pg) else { continue };
            let Ok(at) = group.entries.binary_search_by_key(&position, |entry| entry.position) else { continue };
            let (entry, is_committed) = (group.entries[at], position <= group.committed);
            if position <= group.applied {
                group.drop_through(position);
                continue;
            }
            let tag = match tags.get(&number) {
                Some(tag) => *tag,
                None => self.open_again(pg, &entry, number, is_committed)?,
            };
            tags.insert(number, tag);
            self.incoming.count_bytes(tag, entry.range_bytes() as u64);
            let is_adopted = self.incoming.files.get(&tag).is_some_and(|held| held.file.is_adopted());
            let group = self.group_mut(pg)?;
            group.entries[at].incoming = Some(tag);
            if is_adopted {
                // A checkpoint may write later entries over its blocks, so it is sent to nobody.
                group.start = group.start.max(position);
            }
        }
        self.incoming.was_replayed = !records.is_empty();
        if self.has_slots() { Ok(()) } else { self.find_left_over() }
    }

    fn open_again(&mut self, pg: PgId, entry: &EntryRef, number: u64, is_committed: bool) -> Result<Tag> {
        let own = self.open_if_there(&path_of(number))?;
        let is_adopted = own.is_none() && is_committed;
        let found = if is_adopted { self.adopted_file(pg, entry)? } else { own };
        let (number, file) = match found {
            Some(file) => (number, file),
            // A later entry has removed its chunk, or somebody has removed the file: then its blocks are bad, and are repaired.
            None => self.stand_in(pg)?,
        };
        let tag = self.incoming.hold(number, file, None, crate::state::JournalPosition::default());
        self.incoming.files.get(&tag).filter(|_| is_adopted).inspect(|held| held.file.note_adopted());
        Ok(tag)
    }

    /// A file of zeros under a new number: the next opening must not take it for the one that is missing.
    fn stand_in(&self, pg: PgId) -> Result<(u64, D::File)> {
        let number = self.next_incoming_number();
        let file = self.disk.open(&path_of(number), OpenMode::Truncate).during(INCOMING_DIR)?;
        file.set_len(self.group(pg)?.chunk_size.bytes().into()).during(INCOMING_DIR)?;
        Ok((number, file))
    }

    /// A checkpoint may have given the file its chunk's name, and have ended before the state file said so.
    fn adopted_file(&self, pg: PgId, entry: &EntryRef) -> Result<Option<D::File>> {
        if planted(Mutant::ForgetAdoption) {
            return Ok(None);
        }
        self.open_if_there(&chunk_path(pg, entry.chunk()))
    }

    fn open_if_there(&self, path: &str) -> Result<Option<D::File>> {
        match self.disk.open(path, OpenMode::Existing) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some).during(path),
        }
    }

    fn find_left_over(&mut self) -> Result<()> {
        let found = match self.disk.list(INCOMING_DIR) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            found => found.during(INCOMING_DIR)?,
        };
        self.incoming.format = Format::Raised;
        for file in found {
            let number =
                u64::from_str_radix(&file.name, 16).ok().filter(|number| format!("{number:016x}") == file.name);
            if let Some(number) =
                number.filter(|number| self.incoming.files.values().all(|held| held.number != *number))
            {
                self.incoming.left_over.push(path_of(number));
            }
        }
        Ok(())
    }
}
