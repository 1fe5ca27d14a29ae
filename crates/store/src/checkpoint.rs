//! Bringing committed entries from the journal into chunk files (design 6).
//!
//! Responsible for: the order of it: journal synced, blocks and trailers written, all of it synced, then noted in the
//! inventory, only then the state file that frees segments. Guarantees: a crash between any two writes leaves a disk that replay repairs, because
//! applying an entry twice, or a suffix of the log on top of itself, ends in the same state. Must not know: the store's
//! memory; a job works on what `begin_checkpoint` copied for it.

mod next_chunk;
mod touched;

use crate::backlog::Due;
use crate::chunk_file::{ChunkCache, NEW_SUFFIX, Trailer, chunk_dir, chunk_path, group_dir, places_of};
use crate::config::StoreConfig;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::entry_ref::EntryRef;
use crate::error::{IoContext, Result, StoreError};
use crate::group::{ChunkBase, end_in_chunk, keep_in_chunk};
use crate::incoming::{Offered, Tag};
use crate::inventory::{Change, Inventory, TrailerMark};
use crate::journal::{Segment, SyncScope};
use crate::mutants::{Mutant, planted};
use crate::sealed;
use crate::shared_syncs::SharedDisk;
use crate::state::DiskState;
use crate::superblock::{STATE, kept_for_opening, release_ballast, with_ballast_inode};
use crate::trim::Frees;
use next_chunk::{NextChunk, Op};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use touched::{FILES_SYNCED_ONE_BY_ONE, NewFile, Touched};
use weft_types::{BLOCK_SIZE, ChunkId, ChunkSize, Effect, LogPosition, ObjectId, PgId};

/// Work for any thread. Made by `begin_checkpoint`.
pub struct CheckpointJob<D: Disk> {
    pub(crate) disk: SharedDisk<D>,
    pub(crate) cache: Arc<ChunkCache<D>>,
    pub(crate) inventory: Arc<Inventory<SharedDisk<D>>>,
    /// Grows with what is taken for fills.
    pub(crate) fills_taken: Arc<AtomicU64>,
    pub(crate) config: StoreConfig,
    pub(crate) deferred: Due<D::File>,
    pub(crate) sync: Option<SyncScope<D>>,
    pub(crate) groups: Vec<GroupPlan<D>>,
    pub(crate) incoming: BTreeMap<Tag, Offered<D>>,
    /// Incoming files of an earlier process that no entry needs.
    pub(crate) left_over: Vec<String>,
    pub(crate) removals: Vec<PgId>,
    /// Chunk files that went before this checkpoint and that the inventory still has.
    pub(crate) unnoted: Removed,
    /// Chunk files that hold nothing, and that nobody knows any more once the state file is written.
    pub(crate) emptied: Removed,
    pub(crate) state: DiskState,
    /// The disk is so large that it opens by the summaries in its inventory.
    pub(crate) sums_up: bool,
    /// The disk needs the inodes of the directories that become empty.
    pub(crate) prunes_directories: bool,
    pub(crate) frees: Frees,
}

pub(crate) struct GroupPlan<D: Disk> {
    pub pg: PgId,
    pub birth: u64,
    pub size: ChunkSize,
    pub applied: LogPosition,
    pub entries: Vec<PlannedEntry<D>>,
    /// Chunks that exist in files, of objects that are truncated or deleted.
    pub existing: BTreeMap<ObjectId, Vec<ChunkId>>,
    /// Trailers that the files of these chunks had last.
    pub marks: BTreeMap<ChunkId, TrailerMark>,
}

pub(crate) struct PlannedEntry<D: Disk> {
    pub entry: EntryRef,
    pub long_effect: Option<Arc<Effect>>,
    pub segment: Arc<Segment<D::File>>,
}

/// How a checkpoint ended. Goes back to `finish_checkpoint`.
pub struct CheckpointOutcome {
    pub(crate) result: std::result::Result<Applied, CheckpointFailure>,
    pub(crate) synced: Option<crate::state::JournalPosition>,
    pub(crate) ballast_released: bool,
    /// To be done again when the checkpoint did not succeed.
    pub(crate) removals: Vec<PgId>,
    /// Chunks whose files are gone, also when the checkpoint did not succeed.
    pub(crate) removed: Removed,
}

pub(crate) type Removed = BTreeSet<(PgId, ChunkId)>;

pub(crate) struct Applied {
    pub groups: Vec<(PgId, u64, LogPosition)>,
    pub chunks: Vec<ChunkResult>,
    pub first_live: u64,
    /// Incoming files that are gone.
    pub spent: Vec<Tag>,
}

pub(crate) enum CheckpointFailure {
    /// Nothing is known about what reached the disk: the store is poisoned.
    Fatal(String),
    /// No space even without what it may take of the ballast: tried again later.
    NoSpace,
    /// Blocks are not where its plan has them. It has done nothing, and the next one may follow at once.
    Unwritten,
}

pub(crate) struct ChunkResult {
    pub pg: PgId,
    pub chunk: ChunkId,
    /// `None`: the chunk has no file any more.
    pub file: Option<FileFacts>,
    /// For the open file that the cache has. `None`: the cache has to forget it.
    pub trailer: Option<Arc<Trailer>>,
}

/// What the store keeps of a trailer.
#[derive(Clone, Copy)]
pub(crate) struct FileFacts {
    pub base: ChunkBase,
    pub is_empty: bool,
    is_damaged: bool,
}

impl FileFacts {
    pub(crate) fn of(trailer: &Trailer) -> Self {
        Self { base: base_of(trailer), is_empty: trailer.is_empty(), is_damaged: trailer.damaged }
    }
}

type Work<D> = BTreeMap<(PgId, ChunkId), ChunkWork<D>>;

/// What is to be done to one chunk.
struct ChunkWork<D: Disk> {
    size: ChunkSize,
    /// The trailer that its file had last. `None`: it has no file.
    known: Option<TrailerMark>,
    ops: Vec<Op<D>>,
    /// The incoming files of its writes.
    incoming: BTreeSet<Tag>,
}

impl<D: Disk> ChunkWork<D> {
    fn only_frees(&self) -> bool {
        matches!(self.ops.last(), Some(Op::Delete { .. }))
            || self.ops.iter().all(|op| matches!(op, Op::Discard { .. } | Op::Truncate { .. }))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    OnFullDisk,
}

impl<D: Disk> CheckpointJob<D> {
    /// Applies, syncs, and writes the state file. Blocking.
    #[must_use]
    pub fn run(self) -> CheckpointOutcome {
        let mut outcome = CheckpointOutcome {
            result: Err(CheckpointFailure::NoSpace),
            synced: None,
            ballast_released: false,
            removals: self.removals.clone(),
            removed: Removed::new(),
        };
        if self.deferred.write().is_err() && !planted(Mutant::ApplyUnwritten) {
            outcome.result = Err(CheckpointFailure::Unwritten);
            return outcome;
        }
        if let Some(scope) = self.sync.as_ref().filter(|_| !planted(Mutant::ApplyBeforeSync)) {
            if !planted(Mutant::SkipFsync)
                && let Err(error) = scope.run()
            {
                outcome.result = Err(CheckpointFailure::Fatal(format!("journal sync failed: {error}")));
                return outcome;
            }
            outcome.synced = Some(scope.to);
        }
        let mut result = self.apply(Attempt::First, &mut outcome.removed);
        if matches!(&result, Err(error) if error.is_no_space()) {
            // Design 6: the ballast keeps recovery and deletion working on a full disk.
            outcome.ballast_released = true;
            let keep_bytes = kept_for_opening(self.config.ballast_bytes);
            self.frees.lift_limit();
            let released = (self.cache.trims.empty_trash(&self.disk, &mut || true).during("emptying the trash"))
                .and_then(|()| release_ballast(&self.disk, keep_bytes))
                .and_then(|()| self.sync_first_attempt());
            result = released.and_then(|()| self.apply(Attempt::OnFullDisk, &mut outcome.removed));
        }
        outcome.result = match result {
            Ok(applied) => Ok(applied),
            Err(error) if error.is_no_space() => match self.disk.sync_all() {
                Ok(()) => Err(CheckpointFailure::NoSpace),
                Err(error) => Err(CheckpointFailure::Fatal(format!("sync failed: {error}"))),
            },
            Err(error) => Err(CheckpointFailure::Fatal(format!("checkpoint failed: {error}"))),
        };
        outcome
    }

    /// The second attempt finds done what the first one did to names, and would not sync it.
    fn sync_first_attempt(&self) -> Result<()> {
        if planted(Mutant::SkipNameSync) {
            return Ok(());
        }
        self.disk.sync_all().during("syncing what the first attempt did")
    }

    fn apply(&self, attempt: Attempt, removed: &mut Removed) -> Result<Applied> {
        // A second attempt begins with nothing.
        self.fills_taken.store(0, Ordering::Release);
        for pg in &self.removals {
            let removed = self.frees.remove_tree(&self.disk, &self.cache.trims, &group_dir(*pg), self.birth());
            removed.during("removing a placement group")?;
        }
        let work = self.collect()?;
        let mut touched = Touched::new(!self.removals.is_empty());
        let mut chunks = Vec::with_capacity(work.len());
        let mut places_left = self.config.open_chunks;
        let (freeing, others): (Work<D>, Work<D>) =
            if attempt == Attempt::OnFullDisk && !planted(Mutant::DeletionWaitsForSpace) {
                work.into_iter().partition(|(_, work)| work.only_frees())
            } else {
                (Work::new(), work)
            };
        for ((pg, chunk), work) in freeing.into_iter().chain(others) {
            let places = places_of(work.size);
            let Some(mut result) = self.apply_chunk(pg, chunk, work, &mut touched, removed)? else { continue };
            result.trailer.iter().for_each(|trailer| self.cache.closed().update(trailer));
            // A trailer is large, and a checkpoint may write a hundred thousand.
            result.trailer = result.trailer.filter(|_| places <= places_left && self.cache.has(pg, chunk));
            places_left -= places * usize::from(result.trailer.is_some());
            chunks.push(result);
        }
        if planted(Mutant::InventoryBeforeSync) {
            self.inventory.append(self.changes(&chunks), self.state.as_of)?;
        }
        if planted(Mutant::TrimBeforeTrailerSync) {
            touched.give_names(&self.disk)?;
        } else {
            touched.sync(&self.disk)?;
        }
        if !planted(Mutant::InventoryBeforeSync) {
            self.inventory.append(self.changes(&chunks), self.state.as_of)?;
        }
        if planted(Mutant::EmptyGoesFirst) {
            self.remove_empty(&chunks)?;
        }
        // Only now may segments be freed: data, trailers and names are on the disk.
        let write_state = || sealed::write(&self.disk, STATE, &self.state);
        match attempt {
            Attempt::First => write_state()?,
            Attempt::OnFullDisk => {
                with_ballast_inode(&self.disk, kept_for_opening(self.config.ballast_bytes), write_state)?
            }
        }
        self.remove_empty(&chunks)?;
        if self.prunes_directories {
            self.prune_directories(removed)?;
        }
        let spent = || self.incoming.iter().filter(|(_, offered)| offered.is_spent);
        // One that comes back after a loss of power is left over at the next opening.
        let mut paths = spent().map(|(_, offered)| &offered.file.path).chain(&self.left_over);
        paths.try_for_each(|path| was_there(self.disk.remove(path)).map(drop))?;
        Ok(Applied {
            spent: spent().map(|(tag, _)| *tag).collect(),
            groups: self.groups.iter().map(|g| (g.pg, g.birth, g.applied)).collect(),
            chunks,
            first_live: self.state.first_live,
        })
    }

    /// Not before the state file says that these chunks changed: whoever missed that would hear nothing of it. And durable before the
    /// next one, for a name that came back later would bring what its object was before a truncation.
    fn remove_empty(&self, chunks: &[ChunkResult]) -> Result<()> {
        let anew: Removed = chunks.iter().filter(|r| r.file.is_some()).map(|r| (r.pg, r.chunk)).collect();
        let mut dirs = BTreeSet::new();
        for (pg, chunk) in self.emptied.difference(&anew) {
            if self.remove_file(&chunk_path(*pg, *chunk))? {
                dirs.insert(chunk_dir(*pg, *chunk));
            }
        }
        if dirs.len() > FILES_SYNCED_ONE_BY_ONE {
            return self.disk.sync_all().during("syncing chunk files' names");
        }
        dirs.iter().try_for_each(|dir| self.disk.sync_dir(dir).during("syncing chunk files' names"))
    }

    /// Needs no sync: an empty directory that comes back does no harm.
    fn prune_directories(&self, removed: &Removed) -> Result<()> {
        let gone = removed.iter().chain(&self.unnoted).chain(&self.emptied);
        let dirs: BTreeSet<String> = gone.map(|(pg, chunk)| chunk_dir(*pg, *chunk)).collect();
        let mut empty = dirs.iter().filter(|dir| self.disk.list(dir).is_ok_and(|names| names.is_empty()));
        empty.try_for_each(|dir| self.disk.remove_tree(dir).during(dir))
    }

    /// Whether it was there.
    fn remove_file(&self, path: &str) -> Result<bool> {
        was_there(self.frees.remove(&self.disk, &self.cache.trims, path, self.birth()))
    }

    /// What the inventory has to say of this checkpoint.
    fn changes(&self, chunks: &[ChunkResult]) -> Vec<Change> {
        let before =
            self.unnoted.iter().chain(&self.emptied).map(|(pg, chunk)| Change::Removed { pg: *pg, chunk: *chunk });
        let removed = self.removals.iter().map(|pg| Change::GroupRemoved { pg: *pg });
        let mut changes: Vec<Change> = before.chain(removed).collect();
        for &ChunkResult { pg, chunk, file, .. } in chunks {
            match file {
                Some(file) => {
                    let is_plain = !file.is_empty && (!file.is_damaged || planted(Mutant::SumUpDamage));
                    changes.extend(Change::written(pg, chunk, &file.base, self.sums_up && is_plain));
                }
                None => changes.push(Change::Removed { pg, chunk }),
            }
        }
        changes
    }

    /// Sorts the entries' effects by chunk, each chunk's in log order.
    fn collect(&self) -> Result<Work<D>> {
        let mut work: Work<D> = BTreeMap::new();
        for group in &self.groups {
            let mut seen: BTreeMap<ObjectId, BTreeSet<ChunkId>> = BTreeMap::new();
            for planned in &group.entries {
                let effect = planned.entry.effect(planned.long_effect.as_deref()).ok_or(StoreError::Malformed {
                    pg: group.pg,
                    position: planned.entry.position,
                    what: "its effect was forgotten before it was applied",
                })?;
                self.sort_entry(group, planned, effect, &mut seen, &mut work);
            }
        }
        Ok(work)
    }

    fn sort_entry(
        &self,
        group: &GroupPlan<D>,
        planned: &PlannedEntry<D>,
        effect: Effect,
        seen: &mut BTreeMap<ObjectId, BTreeSet<ChunkId>>,
        work: &mut Work<D>,
    ) {
        let position = planned.entry.position;
        let begun = |chunk: ChunkId| {
            let known = group.marks.get(&chunk).copied();
            // Where there are very many chunks, most have one entry.
            ChunkWork { size: group.size, known, ops: Vec::with_capacity(1), incoming: BTreeSet::new() }
        };
        let mut put = |chunk: ChunkId, op: Op<D>| {
            let work = work.entry((group.pg, chunk)).or_insert_with(|| begun(chunk));
            work.ops.push(op);
            work.incoming.extend(planned.entry.incoming);
        };
        match effect {
            Effect::Nothing => {}
            Effect::Write { chunk, range, hashes, end_bytes, generation } => {
                seen.entry(chunk.object).or_default().insert(chunk);
                let incoming = planned.entry.incoming.and_then(|tag| self.incoming.get(&tag));
                let segment = Arc::clone(incoming.map_or(&planned.segment, |offered| &offered.file.segment));
                let data_offset = planned.entry.data_offset();
                let first = range.first.0;
                put(chunk, Op::Write { position, first, hashes, end_bytes, generation, segment, data_offset });
            }
            Effect::Discard { chunk, range, generation } => {
                put(chunk, Op::Discard { position, from: u32::from(range.first.0), to: range.end(), generation });
            }
            Effect::Cover { chunk, range, generation } => {
                seen.entry(chunk.object).or_default().insert(chunk);
                put(chunk, Op::Cover { position, from: u32::from(range.first.0), to: range.end(), generation });
            }
            Effect::DeleteChunk { chunk } => put(chunk, Op::Delete { position }),
            Effect::Fill { chunk, range, generation, present, .. } => {
                seen.entry(chunk.object).or_default().insert(chunk);
                let (from, to) = (u32::from(range.first.0), range.end());
                put(chunk, Op::Fill { position, from, to, generation, present });
            }
            Effect::Truncate { object, keep_blocks, size_bytes, generation } => {
                for chunk in group.chunks_of(object, seen) {
                    let keep = keep_in_chunk(keep_blocks, chunk, group.size);
                    let end_bytes = end_in_chunk(size_bytes, chunk, group.size);
                    let truncate = Op::Truncate { position, keep, end_bytes, generation };
                    put(chunk, if keep == 0 { Op::Delete { position } } else { truncate });
                }
            }
            Effect::DeleteObject { object } => {
                for chunk in group.chunks_of(object, seen) {
                    put(chunk, Op::Delete { position });
                }
            }
        }
    }

    fn apply_chunk(
        &self,
        pg: PgId,
        chunk: ChunkId,
        work: ChunkWork<D>,
        touched: &mut Touched<D>,
        removed: &mut Removed,
    ) -> Result<Option<ChunkResult>> {
        let ChunkWork { size, known, ops, incoming } = work;
        let incoming: Vec<&Offered<D>> = incoming.iter().filter_map(|tag| self.incoming.get(tag)).collect();
        // An attempt that did not end has put another file in the place of the one that the cache may have.
        let was_replaced = incoming.iter().any(|offered| offered.file.is_adopted());
        // One that the first attempt removed may still be open in the cache. One that was empty is there still, and nobody knows it.
        let gone = removed.contains(&(pg, chunk)) || self.emptied.contains(&(pg, chunk));
        let open = match (gone, was_replaced) {
            (true, _) => None,
            (false, true) => self.cache.open_by_name(pg, chunk, size, known.unwrap_or_default())?,
            (false, false) => self.cache.open_uncached(pg, chunk, size, known.unwrap_or_default())?,
        };
        // Its name is gone, and with it what its blocks were: a new file says so.
        let lost = known.filter(|_| open.is_none() && !gone && !planted(Mutant::GoneIsNew));
        let base = match (&open, lost) {
            (Some(open), _) => Some(open.trailer()),
            (None, Some(known)) => {
                tracing::error!(%pg, %chunk, "a chunk's file is gone");
                self.cache.note_lost(pg, chunk);
                Some(Arc::new(Trailer::lost(pg, chunk, size, known)))
            }
            (None, None) => None,
        };
        let mut next = NextChunk::new(pg, chunk, size, base);
        for op in ops {
            next.apply(op);
        }
        if planted(Mutant::ForgetEnds) {
            next.summary.end_bytes = 0;
        }
        if planted(Mutant::FillIsNoChange) && next.only_filled {
            next.summary.version = open.as_ref().map_or(LogPosition::ZERO, |o| o.trailer().version);
        }
        if planted(Mutant::FillTakesNoRoom) {
            next.filled.clear();
        }
        let path = chunk_path(pg, chunk);
        if !next.summary.exists {
            // A checkpoint that ran out of space may have left it.
            let unfinished = format!("{path}{NEW_SUFFIX}");
            if self.disk.open(&unfinished, OpenMode::ReadOnly).is_ok() {
                was_there(self.disk.remove(&unfinished))?;
            }
            if open.is_some() {
                self.remove_file(&path)?;
                touched.removed.insert(chunk_dir(pg, chunk));
                removed.insert((pg, chunk));
            } else if !gone && lost.is_none() {
                return Ok(None);
            }
            return Ok(Some(ChunkResult { pg, chunk, file: None, trailer: None }));
        }
        // A second attempt would remove the directory of a removed group again, with the only copy of those blocks.
        let may_adopt = !was_replaced && !self.removals.contains(&pg);
        let adopted = incoming.into_iter().find(|offered| may_adopt && self.can_adopt(&next, offered));
        if let Some(offered) = adopted {
            next.begin_in(&offered.file.segment);
        }
        let trailer = next.trailer(self.birth());
        let result = ChunkResult { pg, chunk, file: Some(FileFacts::of(&trailer)), trailer: None };
        match open.filter(|_| !next.fresh) {
            Some(open) => {
                next.punch(&open.file, &self.frees, &self.cache.trims)?;
                self.write(&next, &open.file)?;
                open.file
                    .write_at(&trailer.encode(size), Trailer::slot_offset(size, trailer.mark.serial))
                    .during(&path)?;
                touched.add_old(open, next.sources.len()).during(&path)?;
                Ok(Some(ChunkResult { trailer: (!was_replaced).then(|| Arc::new(trailer)), ..result }))
            }
            None => {
                let new = match adopted {
                    Some(offered) => {
                        self.make_dir(pg, chunk, touched).map(|()| NewFile::Adopted(Arc::clone(&offered.file)))?
                    }
                    None => NewFile::Made(self.create(pg, chunk, &path, touched)?),
                };
                let file = new.file();
                file.expect_length(Trailer::file_bytes(size)).during(&path)?;
                // Both slots lie within the file from the start, and have their room: no later change of what is present
                // may need any.
                file.allocate(Trailer::slot_offset(size, 0), 2 * Trailer::slot_bytes(size)).during(&path)?;
                self.write(&next, file)?;
                file.write_at(&trailer.encode(size), Trailer::slot_offset(size, trailer.mark.serial)).during(&path)?;
                touched.add_new(new, path.clone(), next.sources.len()).during(&path)?;
                Ok(Some(result))
            }
        }
    }

    /// Whether an incoming file can become the chunk's file: all its blocks are wanted as they are, and none of the old file is.
    fn can_adopt(&self, next: &NextChunk<D>, offered: &Offered<D>) -> bool {
        let wanted = next.sources.values().filter(|(segment, _)| Arc::ptr_eq(segment, &offered.file.segment));
        offered.is_spent
            && offered.blocks == Some(wanted.count())
            && (next.fresh || next.needs_nothing_old() || planted(Mutant::AdoptPart))
    }

    /// No two checkpoints that make a file of the same name have it: between them something was journalled.
    fn birth(&self) -> u64 {
        self.state.as_of.lap << 32 | u64::from(self.state.as_of.offset)
    }

    fn write(&self, next: &NextChunk<D>, file: &D::File) -> Result<()> {
        next.write(file, &self.cache.uncopied)?;
        self.fills_taken.fetch_add((next.filled.len() * BLOCK_SIZE) as u64, Ordering::AcqRel);
        Ok(())
    }

    fn make_dir(&self, pg: PgId, chunk: ChunkId, touched: &mut Touched<D>) -> Result<()> {
        let dir = chunk_dir(pg, chunk);
        self.disk.make_dirs(&dir).during(&dir)?;
        touched.trees_changed = true;
        Ok(())
    }

    fn create(&self, pg: PgId, chunk: ChunkId, path: &str, touched: &mut Touched<D>) -> Result<D::File> {
        let temporary = format!("{path}{NEW_SUFFIX}");
        match self.disk.open(&temporary, OpenMode::Truncate) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                self.make_dir(pg, chunk, touched)?;
                self.disk.open(&temporary, OpenMode::Truncate).during(path)
            }
            other => other.during(path),
        }
    }
}

impl<D: Disk> GroupPlan<D> {
    /// Chunks that exist at this point of the log: in files, or written by earlier entries of this checkpoint.
    fn chunks_of(&self, object: ObjectId, seen: &BTreeMap<ObjectId, BTreeSet<ChunkId>>) -> BTreeSet<ChunkId> {
        let mut out: BTreeSet<ChunkId> = self.existing.get(&object).into_iter().flatten().copied().collect();
        out.extend(seen.get(&object).into_iter().flatten());
        out
    }
}

/// Of a file that was removed: somebody else may have done that before.
fn was_there(removed: std::io::Result<()>) -> Result<bool> {
    match removed {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        removed => removed.during("removing a chunk file").map(|()| true),
    }
}

fn base_of(trailer: &Trailer) -> ChunkBase {
    ChunkBase {
        version: trailer.version,
        generation: trailer.generation,
        end_bytes: trailer.end_bytes,
        present: trailer.present(),
        mark: trailer.mark,
    }
}
