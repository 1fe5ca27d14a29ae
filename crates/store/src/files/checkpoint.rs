//! Bringing committed entries from the journal into chunk files (design 6).
//!
//! Responsible for: the order of it: blocks and trailers written, all of it synced, then noted in the
//! inventory, only then the state file that frees segments. Guarantees: a crash between any two writes leaves a disk that replay repairs, because
//! applying an entry twice, or a suffix of the log on top of itself, ends in the same state. Must not know: the store's
//! memory; a job works on what `begin_checkpoint` copied for it.

use super::chunk_file::{ChunkCache, NEW_SUFFIX, Trailer, chunk_dir, chunk_path, group_dir, places_of};
use super::inventory::{Change, Inventory};
use super::touched::{NewFile, Touched};
use super::trim::Frees;
use crate::chunk_entry::{Occupancy, TrailerMark};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::{IoContext, Result, StoreError};
use crate::incoming::Offered;
use crate::mutants::{Mutant, planted};
use crate::overlay::Summary;
use crate::plan::{ChunkResult, ChunkWork, FILES_SYNCED_ONE_BY_ONE, NextChunk, Op, Plan, Work, can_adopt, runs};
use crate::region::Region;
use crate::removals::Removed;
use crate::shared_syncs::SharedDisk;
use crate::superblock::{kept_for_opening, release_ballast, with_ballast_inode, write_state};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use weft_types::{BLOCK_SIZE, BlockState, ChunkId, LogPosition, PgId};

/// What a checkpoint into chunk files needs besides its plan.
pub(crate) struct FileCheckpoint<D: Disk> {
    pub cache: Arc<ChunkCache<D>>,
    pub inventory: Arc<Inventory<SharedDisk<D>>>,
    /// Incoming files of an earlier process that no entry needs.
    pub left_over: Vec<String>,
    /// The disk is so large that it opens by the summaries in its inventory.
    pub sums_up: bool,
    /// The disk needs the inodes of the directories that become empty.
    pub prunes_directories: bool,
}

/// With the trailer for the open file that the cache has. `None`: the cache has to forget that file.
pub(crate) type FileResult = (ChunkResult, Option<Arc<Trailer>>);

struct Run<'p, D: Disk> {
    plan: &'p Plan<D>,
    disk: &'p SharedDisk<D>,
    cache: &'p ChunkCache<D>,
    job: &'p FileCheckpoint<D>,
    removals: BTreeSet<PgId>,
    /// Chunk files that hold nothing, and that nobody knows any more once the state file is written.
    emptied: Removed,
    frees: Frees,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    OnFullDisk,
}

#[derive(Clone, Copy)]
enum Step {
    SyncFiles,
    AppendToInventory,
    /// This frees segments.
    ReplaceState,
    RemoveEmptyFiles,
}

/// What follows the writes.
const ORDER: [Step; 4] = [Step::SyncFiles, Step::AppendToInventory, Step::ReplaceState, Step::RemoveEmptyFiles];

fn order() -> [Step; 4] {
    match ORDER {
        [a, b, c, d] if planted(Mutant::InventoryBeforeSync) => [b, a, c, d],
        [a, b, c, d] if planted(Mutant::EmptyGoesFirst) => [a, b, d, c],
        order => order,
    }
}

impl<D: Disk> FileCheckpoint<D> {
    /// Blocking. `removed` gets the chunks whose files are gone, also when the checkpoint does not succeed.
    pub(crate) fn run(
        &self,
        plan: &Plan<D>,
        removed: &mut Removed,
        ballast_released: &mut bool,
    ) -> Result<Vec<FileResult>> {
        let removals: BTreeSet<PgId> = plan.removals.replicas.iter().map(|replica| replica.pg).collect();
        let emptied = plan.removals.emptied.keys().filter(|(pg, _)| !removals.contains(pg)).copied().collect();
        let frees = Frees::new(plan.config.frees_per_checkpoint);
        let run = Run { plan, disk: &plan.disk, cache: &self.cache, job: self, removals, emptied, frees };
        let mut result = run.apply(Attempt::First, removed);
        if result.as_ref().is_err_and(StoreError::is_no_space) {
            // Design 6: the ballast keeps recovery and deletion working on a full disk.
            *ballast_released = true;
            run.frees.lift_limit();
            result = (self.cache.trims.empty_trash(run.disk, &mut || true).during("emptying the trash"))
                .and_then(|()| release_ballast(run.disk, kept_for_opening(plan.config.ballast_bytes)))
                .and_then(|()| run.sync_first_attempt())
                .and_then(|()| run.apply(Attempt::OnFullDisk, removed));
        }
        if result.as_ref().is_err_and(StoreError::is_no_space) {
            run.disk.sync_all().during("syncing the disk")?;
        }
        result
    }
}

impl<D: Disk> Run<'_, D> {
    /// The second attempt finds done what the first one did to names, and would not sync it.
    fn sync_first_attempt(&self) -> Result<()> {
        if planted(Mutant::SkipNameSync) {
            return Ok(());
        }
        self.disk.sync_all().during("syncing what the first attempt did")
    }

    fn apply(&self, attempt: Attempt, removed: &mut Removed) -> Result<Vec<FileResult>> {
        // A second attempt begins with nothing.
        self.plan.fills_taken.store(0, Ordering::Release);
        for pg in &self.removals {
            let removed = self.frees.remove_tree(self.disk, &self.cache.trims, &group_dir(*pg), self.birth());
            removed.during("removing a placement group")?;
        }
        let work = self.plan.collect()?;
        let mut touched = Touched::new(!self.removals.is_empty());
        let mut chunks = Vec::with_capacity(work.len());
        let mut places_left = self.plan.config.open_chunks;
        let (freeing, others): (Work<D>, Work<D>) =
            if attempt == Attempt::OnFullDisk && !planted(Mutant::DeletionWaitsForSpace) {
                work.into_iter().partition(|(_, work)| work.only_frees())
            } else {
                (Work::new(), work)
            };
        for ((pg, chunk), work) in freeing.into_iter().chain(others) {
            let places = places_of(work.size);
            let Some((result, trailer)) = self.apply_chunk(pg, chunk, work, &mut touched, removed)? else { continue };
            trailer.iter().for_each(|trailer| self.cache.closed().update(trailer));
            // A trailer is large, and a checkpoint may write a hundred thousand.
            let trailer = trailer.filter(|_| places <= places_left && self.cache.has(pg, chunk));
            places_left -= places * usize::from(trailer.is_some());
            chunks.push((result, trailer));
        }
        let replace_state = || write_state(self.disk, &self.plan.state);
        order().into_iter().try_for_each(|step| match step {
            Step::SyncFiles => touched.sync(self.disk),
            Step::AppendToInventory => self.job.inventory.append(self.changes(&chunks), self.plan.state.as_of),
            Step::ReplaceState if attempt == Attempt::First => replace_state(),
            Step::ReplaceState => {
                with_ballast_inode(self.disk, kept_for_opening(self.plan.config.ballast_bytes), replace_state)
            }
            Step::RemoveEmptyFiles => self.remove_empty(&chunks),
        })?;
        if self.job.prunes_directories {
            self.prune_directories(removed)?;
        }
        let spent = || self.plan.incoming.iter().filter(|(_, offered)| offered.is_spent);
        // One that comes back after a loss of power is left over at the next opening.
        let mut paths = spent().map(|(_, offered)| &offered.file.path).chain(&self.job.left_over);
        paths.try_for_each(|path| was_there(self.disk.remove(path)).map(drop))?;
        Ok(chunks)
    }

    /// Not before the state file says that these chunks changed: whoever missed that would hear nothing of it. And durable before the
    /// next one, for a name that came back later would bring what its object was before a truncation.
    fn remove_empty(&self, chunks: &[FileResult]) -> Result<()> {
        let anew: Removed = chunks.iter().filter(|(r, _)| r.base.is_some()).map(|(r, _)| (r.pg, r.chunk)).collect();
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
        let gone = removed.iter().chain(&self.plan.removals.unnoted).chain(&self.emptied);
        let dirs: BTreeSet<String> = gone.map(|(pg, chunk)| chunk_dir(*pg, *chunk)).collect();
        let mut empty = dirs.iter().filter(|dir| self.disk.list(dir).is_ok_and(|names| names.is_empty()));
        empty.try_for_each(|dir| self.disk.remove_tree(dir).during(dir))
    }

    /// Whether it was there.
    fn remove_file(&self, path: &str) -> Result<bool> {
        was_there(self.frees.remove(self.disk, &self.cache.trims, path, self.birth()))
    }

    /// What the inventory has to say of this checkpoint.
    fn changes(&self, chunks: &[FileResult]) -> Vec<Change> {
        let before = self
            .plan
            .removals
            .unnoted
            .iter()
            .chain(&self.emptied)
            .map(|(pg, chunk)| Change::Removed { pg: *pg, chunk: *chunk });
        let removed = self.removals.iter().map(|pg| Change::GroupRemoved { pg: *pg });
        let mut changes: Vec<Change> = before.chain(removed).collect();
        for &(ChunkResult { pg, chunk, ref base }, _) in chunks {
            match base {
                Some(file) => {
                    let is_plain =
                        file.occupancy != Occupancy::Empty && (!file.is_damaged || planted(Mutant::SumUpDamage));
                    changes.extend(Change::written(pg, chunk, file, self.job.sums_up && is_plain));
                }
                None => changes.push(Change::Removed { pg, chunk }),
            }
        }
        changes
    }

    fn apply_chunk(
        &self,
        pg: PgId,
        chunk: ChunkId,
        work: ChunkWork<D>,
        touched: &mut Touched<D>,
        removed: &mut Removed,
    ) -> Result<Option<FileResult>> {
        let ChunkWork { size, base, ops, incoming } = work;
        let known = base.map(|base| base.home.mark());
        let incoming: Vec<&Offered<D>> = incoming.iter().filter_map(|tag| self.plan.incoming.get(tag)).collect();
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
                self.cache.damage.note_lost(pg, chunk);
                Some(Arc::new(Trailer::lost(pg, chunk, size, known)))
            }
            (None, None) => None,
        };
        let exists = base.is_some();
        let base = base.map_or_else(|| Trailer::new(pg, chunk, size), Arc::unwrap_or_clone);
        let mark = base.mark;
        let mut next = with_changes(&base, exists, ops);
        if planted(Mutant::FillIsNoChange) && next.only_filled {
            next.summary.version = open.as_ref().map_or(LogPosition::ZERO, |o| o.trailer().version);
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
            return Ok(Some((ChunkResult { pg, chunk, base: None }, None)));
        }
        // A second attempt would remove the directory of a removed group again, with the only copy of those blocks.
        let may_adopt = !was_replaced && !self.removals.contains(&pg);
        let adopted = incoming.into_iter().find(|offered| may_adopt && can_adopt(&next, offered));
        if let Some(offered) = adopted {
            next.begin_in(&offered.file.segment);
        }
        let mark = if next.fresh { TrailerMark::default() } else { mark };
        let trailer = Trailer {
            pg,
            chunk,
            blocks: size.blocks(),
            version: next.summary.version,
            generation: next.summary.generation,
            end_bytes: next.summary.end_bytes,
            mark: TrailerMark {
                birth: if mark.birth == 0 { self.birth() } else { mark.birth },
                serial: mark.serial + 1,
            },
            damaged: next.hashes.contains(&BlockState::Unknown),
            hashes: next.hashes.iter().map(|state| state.encode().filter(|_| *state != BlockState::Unknown)).collect(),
        };
        let result = ChunkResult { pg, chunk, base: Some(trailer.base()) };
        match open.filter(|_| !next.fresh) {
            Some(open) => {
                self.punch(pg, chunk, &next, &open.file).during(&path)?;
                self.write(&next, &open.file).during(&path)?;
                open.file
                    .write_at(&trailer.encode(size), Trailer::slot_offset(size, trailer.mark.serial))
                    .during(&path)?;
                touched.add_old(open, next.sources.len()).during(&path)?;
                Ok(Some((result, (!was_replaced).then(|| Arc::new(trailer)))))
            }
            None => {
                let new = match adopted {
                    Some(offered) => {
                        self.make_dir(pg, chunk, touched).map(|()| NewFile::Adopted(Arc::clone(&offered.file)))?
                    }
                    None => NewFile::Made(Region::whole(self.create(pg, chunk, &path, touched)?)),
                };
                let file = new.file().file();
                file.expect_length(Trailer::file_bytes(size)).during(&path)?;
                // Both slots lie within the file from the start, and have their room: no later change of what is present
                // may need any.
                file.allocate(Trailer::slot_offset(size, 0), 2 * Trailer::slot_bytes(size)).during(&path)?;
                self.write(&next, new.file()).during(&path)?;
                file.write_at(&trailer.encode(size), Trailer::slot_offset(size, trailer.mark.serial)).during(&path)?;
                touched.add_new(new, path.clone(), next.sources.len()).during(&path)?;
                Ok(Some((result, None)))
            }
        }
    }

    /// No two checkpoints that make a file of the same name have it: between them something was journalled.
    fn birth(&self) -> u64 {
        self.plan.state.as_of.lap << 32 | u64::from(self.plan.state.as_of.offset)
    }

    /// Frees the space of the blocks that were discarded, or queues that.
    fn punch(&self, pg: PgId, chunk: ChunkId, next: &NextChunk<D>, file: &Region<D::File>) -> std::io::Result<()> {
        let runs = runs(&next.punched);
        let (Some(&(from, _)), Some(&(last, count))) = (runs.first(), runs.last()) else { return Ok(()) };
        if !self.frees.take(runs.len()) {
            self.cache.trims.add(pg, chunk, from..last + count);
            return Ok(());
        }
        let bytes = |blocks: u32| u64::from(blocks) * BLOCK_SIZE as u64;
        runs.into_iter().try_for_each(|(first, count)| file.punch(bytes(first), bytes(count)))
    }

    fn write(&self, next: &NextChunk<D>, file: &Region<D::File>) -> std::io::Result<()> {
        next.write(file, &self.cache.damage)?;
        self.plan.fills_taken.fetch_add((next.filled.len() * BLOCK_SIZE) as u64, Ordering::AcqRel);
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

/// Of a file that was removed: somebody else may have done that before.
fn was_there(removed: std::io::Result<()>) -> Result<bool> {
    match removed {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        removed => removed.during("removing a chunk file").map(|()| true),
    }
}

/// The chunk of this trailer once the changes are applied.
fn with_changes<D: Disk>(base: &Trailer, exists: bool, ops: Vec<Op<D>>) -> NextChunk<D> {
    let Trailer { pg, chunk, version, generation, end_bytes, .. } = *base;
    let mut next =
        NextChunk::new(pg, chunk, Summary { version, generation, end_bytes, exists }, base.states().collect());
    ops.into_iter().for_each(|op| next.apply(op));
    if planted(Mutant::ForgetEnds) {
        next.summary.end_bytes = 0;
    }
    if planted(Mutant::FillTakesNoRoom) {
        next.filled.clear();
    }
    next
}
