//! Which chunks a disk of format 4 or less has when it is opened: its files, held against its inventory.
//!
//! Guarantees: every file that is there is known, and one that is gone is missed (decision 0031). A large disk reads only the trailers of
//! which a complete inventory has no summary (decision 0053). Must not know: the journal.

use crate::chunk_entry::TrailerMark;
use crate::disk::{DirEntryKind, Disk, OpenMode};
use crate::error::{IoContext, Result};
use crate::files::chunk_file::{Slots, Trailer, chunk_path, parse_group_name};
use crate::files::inventory::{Change, Contents, Inventory, Note};
use crate::files::survey::{NotedGroup, Survey, survey_together};
use crate::mutants::{Mutant, planted};
use crate::shared_syncs::SharedDisk;
use crate::state::JournalPosition;
use crate::store::Store;
use crate::store::recover::RecoveryReport;
use crate::superblock::CHUNKS_DIR;
use std::collections::{BTreeMap, BTreeSet};
use weft_types::{ChunkId, ChunkSize, PgId};

impl<D: Disk> Store<D> {
    /// Too large to read all its trailers at each opening.
    pub(crate) fn is_large(&self) -> bool {
        self.groups.stored_chunks() > self.config.checked_chunks
    }

    /// `as_of` is that of the state file.
    pub(crate) fn find_chunks(
        &mut self,
        inventory: &Inventory<SharedDisk<D>>,
        mut noted: Contents,
        as_of: JournalPosition,
        report: &mut RecoveryReport,
    ) -> Result<()> {
        // An interrupted checkpoint may have written a newer trailer than a summary tells of. Its entries are in the overlay again.
        let are_current = noted.is_complete(as_of) || planted(Mutant::TrustOldSummaries);
        let by_summaries = are_current && noted.chunks() > self.config.checked_chunks;
        let at_once = if by_summaries { self.config.survey_threads.max(1) } else { 1 };
        for pgs in self.groups_with_files(report)?.chunks(at_once) {
            let mut groups = Vec::new();
            for &pg in pgs {
                let notes = noted.notes.remove(&pg).unwrap_or_default();
                groups.push(NotedGroup { pg, size: self.group(pg)?.chunk_size, notes, by_summaries });
            }
            for survey in survey_together(&self.disk, groups).during("listing chunks")? {
                noted.notes.insert(survey.pg, self.load_group(survey, are_current, report)?);
            }
        }
        let read_in_vain = report.trailers_read > self.config.checked_chunks as u64;
        if noted.is_complete(as_of) {
            self.miss_files(&noted.notes, report);
        }
        let damaged: &BTreeSet<_> = &report.damaged_chunks.iter().collect();
        let is_large = self.is_large();
        let records = self.groups.values().flat_map(|group| {
            group.chunks.iter().flat_map(move |(chunk, base)| {
                let is_plain = !group.empty.contains(chunk) && !damaged.contains(&(group.pg, *chunk));
                Change::written(group.pg, *chunk, base, is_large && is_plain)
            })
        });
        inventory.begin(&noted, as_of, records, read_in_vain)
    }

    fn groups_with_files(&mut self, report: &mut RecoveryReport) -> Result<Vec<PgId>> {
        let mut found = Vec::new();
        for dir in self.disk.list(CHUNKS_DIR).during("listing chunks")? {
            let Some(pg) = parse_group_name(&dir.name).filter(|_| dir.kind == DirEntryKind::Directory) else {
                report.unknown_files.push(format!("{CHUNKS_DIR}/{}", dir.name));
                continue;
            };
            if self.removals.has_replica(pg) {
                continue;
            }
            if !self.groups.contains_key(&pg) {
                // Its removal's record is trimmed, so the removal was done; a crash brought directories back.
                self.drop_group(pg);
                continue;
            }
            found.push(pg);
        }
        Ok(found)
    }

    /// Returns the notes whose files are not there.
    fn load_group(&mut self, survey: Survey, are_current: bool, report: &mut RecoveryReport) -> Result<Vec<Note>> {
        let Survey { pg, summed_up, to_read, without_file, unfinished, mut unknown } = survey;
        let size = self.group(pg)?.chunk_size;
        report.unknown_files.append(&mut unknown);
        for path in unfinished {
            self.disk.remove(&path).during("removing an unfinished chunk file")?;
        }
        report.trailers_spared += summed_up.len() as u64;
        self.group_mut(pg)?.set_chunks(summed_up);
        for (chunk, known) in to_read {
            report.trailers_read += 1;
            let trailer = self.load_chunk(pg, chunk, size, known, are_current, report)?;
            self.group_mut(pg)?.put_chunk(chunk, trailer.base());
        }
        Ok(without_file)
    }

    fn load_chunk(
        &self,
        pg: PgId,
        chunk: ChunkId,
        size: ChunkSize,
        known: TrailerMark,
        is_current: bool,
        report: &mut RecoveryReport,
    ) -> Result<Trailer> {
        let path = chunk_path(pg, chunk);
        let file = self.disk.open(&path, OpenMode::ReadOnly).during(&path)?;
        // An inventory that has missed a checkpoint cannot tell which slot is the newer one.
        let last = if is_current { known } else { TrailerMark::default() };
        let Slots { current: mut found, unreadable } =
            Trailer::read_slots(&file, pg, chunk, size, last).during(&path)?;
        if unreadable && planted(Mutant::TrustReadableSlot) {
            found = Trailer::read_readable(&file, pg, chunk, size);
        }
        if unreadable && found.is_some() {
            self.chunks.cache().trims.add(pg, chunk, 0..0);
        }
        let Some(trailer) = found.filter(|trailer| !self.is_behind(trailer.mark, known)) else {
            report.damaged_chunks.push((pg, chunk));
            return Ok(Trailer::lost(pg, chunk, size, known));
        };
        if trailer.damaged {
            report.damaged_chunks.push((pg, chunk));
        }
        Ok(trailer)
    }

    fn is_behind(&self, found: TrailerMark, known: TrailerMark) -> bool {
        match () {
            () if planted(Mutant::IgnoreInventory) => false,
            () if planted(Mutant::IgnoreBirth) => found.serial < known.serial,
            () => found.is_behind(known),
        }
    }

    /// Chunks whose files are gone, name and all, have lost what was known of them (decision 0031). No file is missed
    /// that a checkpoint removed before it was interrupted: its entries are committed, and will be applied again.
    fn miss_files(&mut self, without_file: &BTreeMap<PgId, Vec<Note>>, report: &mut RecoveryReport) {
        for (&pg, notes) in without_file {
            let Some(group) = self.groups.get_mut(&pg).filter(|_| !self.removals.has_replica(pg)) else { continue };
            for &Note { chunk, mark, .. } in notes {
                if group.is_to_remove(chunk) && !planted(Mutant::RemovedIsGone) {
                    self.removals.unnoted.insert((pg, chunk));
                } else if !planted(Mutant::GoneIsAbsent) {
                    tracing::error!(%pg, %chunk, "a chunk's file is gone");
                    group.put_chunk(chunk, Trailer::lost(pg, chunk, group.chunk_size, mark).base());
                    report.damaged_chunks.push((pg, chunk));
                }
            }
        }
    }
}
