//! Hashes and journal entries that the store's owner needs and memory lacks. Jobs load them, and they are held for one turn (design 6.6).
//!
//! Guarantees: what a job has loaded stays until the turn ends, however small the caches are; a repeated question joins the first, and one that is
//! not repeated is dropped. Must not know: who asks, threads.

use super::Store;
use crate::chunk_entry::ChunkBase;
use crate::damage::Verdict;
use crate::disk::{Disk, DiskFile, Waiting};
use crate::error::{IoContext, Result, StoreError};
use crate::group::Group;
use crate::mutants::{Mutant, planted};
use crate::segment::{Segment, read_segment};
use crate::stored::{Hashes, StoredChunk};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use weft_types::{ChunkId, LogPosition, PgId};

/// On a hard disk, a guest's read queues behind these.
const MOST_RUNNING: usize = 4;
/// Whoever finds the queue full asks again.
const MOST_QUEUED: usize = 1024;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Wanted {
    Hashes(Vec<ChunkId>),
    Entries { first: LogPosition, max_entries: usize, max_bytes: usize },
}

type Question = (PgId, Wanted);
/// Lap or tag, offset and length.
type JournalRange = (u32, u32, usize);

#[derive(Default)]
pub(super) struct Loads {
    queue: VecDeque<Question>,
    /// With whether each was asked since [`Store::drop_unwanted_loads`] last ran.
    queued: BTreeMap<Question, bool>,
    running: BTreeSet<Question>,
    hashes: BTreeMap<(PgId, ChunkId), (ChunkBase, Arc<Hashes>)>,
    bytes: BTreeMap<JournalRange, Result<Bytes>>,
    pub are_for_relocation: bool,
}

impl Loads {
    fn want(&mut self, question: Question) {
        if let Some(was_asked) = self.queued.get_mut(&question) {
            *was_asked = true;
        } else if self.queue.len() < MOST_QUEUED && !self.running.contains(&question) {
            self.queued.insert(question.clone(), true);
            // Writes may wait for a replica that lacks these entries.
            if matches!(question.1, Wanted::Entries { .. }) {
                self.queue.push_front(question)
            } else {
                self.queue.push_back(question)
            }
        }
    }
}

/// Work for any thread. Made by [`Store::begin_load`].
pub struct LoadJob<D: Disk> {
    question: Question,
    chunks: Vec<(ChunkBase, StoredChunk<D>)>,
    ranges: Vec<(JournalRange, Arc<Segment<D::File>>)>,
}

/// Goes back to [`Store::finish_load`].
pub struct LoadOutcome {
    question: Question,
    hashes: Vec<(ChunkId, ChunkBase, Hashes)>,
    bytes: Vec<(JournalRange, Result<Bytes>)>,
}

impl<D: Disk> LoadJob<D> {
    /// Blocking.
    #[must_use]
    pub fn run(self) -> LoadOutcome {
        let hashes = self.chunks.into_iter().map(|(base, stored)| {
            let hashes = stored.hashes(stored.whole(), Waiting::Allowed).unwrap_or_else(|error| {
                tracing::warn!(pg = %stored.key.pg, chunk = %stored.key.chunk, %error, "the hashes of a chunk cannot be read");
                Hashes::Unreadable
            });
            (stored.key.chunk, base, hashes)
        });
        let bytes = self
            .ranges
            .into_iter()
            .map(|(range, segment)| (range, read_segment(&segment, range.1, range.2).map(Bytes::from)));
        LoadOutcome { question: self.question, hashes: hashes.collect(), bytes: bytes.collect() }
    }
}

impl<D: Disk> Store<D> {
    #[must_use]
    pub const fn owner_never_waits(&self) -> bool {
        self.config.owner_never_waits
    }

    pub(super) const fn owner_waiting(&self) -> Waiting {
        if self.config.owner_never_waits { Waiting::Refused } else { Waiting::Allowed }
    }

    /// Whether the hashes of all these chunks can be had without a read until the turn ends. If not, a load is queued.
    pub fn has_hashes(&self, pg: PgId, chunks: &[ChunkId]) -> bool {
        let has_all =
            self.groups.get(&pg).is_none_or(|group| chunks.iter().all(|chunk| self.hold_hashes(group, *chunk)));
        if !has_all {
            self.loads.borrow_mut().want((pg, Wanted::Hashes(chunks.to_vec())));
        }
        has_all
    }

    fn hold_hashes(&self, group: &Group, chunk: ChunkId) -> bool {
        if !self.config.owner_never_waits || self.held_hashes(group, chunk).is_some() {
            return true;
        }
        let Some((base, stored)) = group.base(chunk).zip(self.shown_stored(group, chunk)) else { return true };
        let Some(hashes) = stored.hashes_in_memory() else { return false };
        self.loads.borrow_mut().hashes.insert((group.pg, chunk), (base.clone(), Arc::new(hashes)));
        true
    }

    pub(super) fn held_hashes(&self, group: &Group, chunk: ChunkId) -> Option<Arc<Hashes>> {
        let loads = self.loads.borrow();
        let (base, hashes) = loads.hashes.get(&(group.pg, chunk))?;
        (group.base(chunk) == Some(base) || planted(Mutant::UseOutdatedLoad)).then(|| Arc::clone(hashes))
    }

    /// As [`Self::is_damaged`], without a read. Of a chunk whose hashes have to be loaded, the last verdict counts meanwhile.
    pub fn seems_damaged(&self, pg: PgId) -> bool {
        let Some(group) = self.groups.get(&pg) else { return false };
        self.damage().lost_of(pg).any(|(chunk, verdict)| {
            if self.hold_hashes(group, chunk) {
                return self.judge_damage(group, chunk);
            }
            if verdict != Verdict::Damaged(group.summary(chunk).version) {
                self.loads.borrow_mut().want((pg, Wanted::Hashes(vec![chunk])));
            }
            verdict != Verdict::Mended
        })
    }

    pub(super) fn want_entries(&self, pg: PgId, first: LogPosition, max_entries: usize, max_bytes: usize) {
        self.loads.borrow_mut().want((pg, Wanted::Entries { first, max_entries, max_bytes }));
    }

    /// `None`: neither a load nor the kernel's cache has them.
    pub(super) fn bytes_in_memory(&self, range @ (lap, offset, length): JournalRange) -> Result<Option<Bytes>> {
        match self.loads.borrow().bytes.get(&range) {
            Some(Ok(bytes)) => return Ok(Some(bytes.clone())),
            Some(Err(error)) => return Err(copy_of(error)).during("reading the journal"),
            None => {}
        }
        let file = &self.blocks_at(lap)?.file;
        // Direct writes leave nothing in the page cache, except perhaps a stale page.
        if file.direct_descriptor().is_some() {
            return Ok(None);
        }
        let mut bytes = vec![0; length];
        // The load meets an error again, and notes the bad sector.
        let read = file.file().try_read_at(&mut bytes, file.offset_in_file(offset.into())).ok().flatten();
        Ok((read == Some(length)).then(|| bytes.into()))
    }

    /// `None`: nothing is wanted, or enough loads are running.
    pub fn begin_load(&mut self) -> Option<LoadJob<D>> {
        let loads = Some(self.loads.get_mut()).filter(|loads| loads.running.len() < MOST_RUNNING)?;
        let question = loads.queue.pop_front()?;
        loads.queued.remove(&question);
        loads.running.insert(question.clone());
        let (mut chunks, mut ranges) = (Vec::new(), Vec::new());
        match (self.groups.get(&question.0), &question.1) {
            (None, _) => {}
            (Some(group), Wanted::Hashes(wanted)) => {
                chunks.extend(
                    wanted.iter().filter_map(|chunk| group.base(*chunk).cloned().zip(self.shown_stored(group, *chunk))),
                );
            }
            (Some(group), &Wanted::Entries { first, max_entries, max_bytes }) => {
                let entries = group.entries_within(
                    group.entries.partition_point(|entry| entry.position < first),
                    max_entries,
                    max_bytes,
                );
                for entry in entries.filter(|entry| self.journal.staged(entry.at(), entry.record_bytes()).is_none()) {
                    let blocks = entry.incoming.map(|tag| (tag, entry.data_offset(), entry.range_bytes()));
                    let both = blocks.into_iter().chain([(entry.lap, entry.offset, entry.record_bytes())]);
                    let written = both.filter(|&(lap, offset, length)| self.unwritten(lap, offset, length).is_none());
                    ranges.extend(written.filter_map(|range| Some((range, Arc::clone(self.blocks_at(range.0).ok()?)))));
                }
            }
        }
        Some(LoadJob { question, chunks, ranges })
    }

    /// Returns the replica that has to ask again in this turn.
    ///
    /// # Errors
    /// When entries that it has loaded cannot be copied forward in the journal.
    pub fn finish_load(&mut self, LoadOutcome { question, hashes, bytes }: LoadOutcome) -> Result<PgId> {
        let (pg, loads) = (question.0, self.loads.get_mut());
        loads.running.remove(&question);
        loads.hashes.extend(hashes.into_iter().map(|(chunk, base, hashes)| ((pg, chunk), (base, Arc::new(hashes)))));
        loads.bytes.extend(bytes);
        match question.1 {
            // The verdicts outlast the turn.
            Wanted::Hashes(_) => _ = self.seems_damaged(pg),
            Wanted::Entries { .. } if loads.are_for_relocation && self.failure.is_none() => self.relocate_pinned()?,
            Wanted::Entries { .. } => {}
        }
        Ok(pg)
    }

    /// At the end of a turn.
    pub fn release_loaded(&mut self) {
        let loads = self.loads.get_mut();
        loads.hashes.clear();
        loads.bytes.clear();
    }

    /// Drops the queued loads that nobody has asked for since the last call.
    pub fn drop_unwanted_loads(&mut self) {
        let Loads { queue, queued, .. } = self.loads.get_mut();
        queued.retain(|_, was_asked| std::mem::take(was_asked));
        queue.retain(|question| queued.contains_key(question));
    }
}

fn copy_of(error: &StoreError) -> std::io::Error {
    let number = if let StoreError::Io { source, .. } = error { source.raw_os_error() } else { None };
    number.map_or_else(|| std::io::Error::other(error.to_string()), std::io::Error::from_raw_os_error)
}
