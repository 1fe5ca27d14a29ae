//! Gives unused space back to the file system, in short jobs between checkpoints.
//!
//! Punching a hole or unlinking a file can take milliseconds, and writers wait for a checkpoint once the journal is full. So a checkpoint
//! frees only a little itself ([`Frees`]) and queues the rest ([`TrimQueue`]). The queue is in memory: after an opening a sweep compares the
//! allocation of each chunk file with its trailer, which also finds what XFS preallocated.
//!
//! Guarantees: a trim job never runs beside a checkpoint, and punches only blocks that the file's current trailer calls absent. No read
//! depends on it. Must not know: the journal, clocks.

use crate::chunk_entry::{Catalog, TrailerMark, chunks_after};
use crate::disk::{DirEntryKind, Disk, DiskFile, OpenMode, unless_gone};
use crate::error::is_no_space;
use crate::files::chunk_file::{ChunkCache, Slots, Trailer, chunk_path};
use crate::mutants::{Mutant, planted};
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use weft_types::{BLOCK_SIZE, ChunkId, ChunkSize, PgId};

/// Holds removed chunk files until they are unlinked.
pub(crate) const TRASH_DIR: &str = "trash";
/// The most queued chunks that one job takes.
const CHUNKS_PER_JOB: usize = 256;
/// Extent trees take space too. The sweep tolerates this much in each file, and 1/128 of its data.
const TOLERATED_BYTES: u64 = 16 << 10;

/// What is left to free. At most one item per chunk file.
#[derive(Default)]
pub(crate) struct TrimQueue(Mutex<Queued>);

#[derive(Default)]
struct Queued {
    /// The span of blocks in which a file may have allocated blocks that are absent.
    chunks: BTreeMap<(PgId, ChunkId), Range<u32>>,
    trash: Vec<String>,
}

impl TrimQueue {
    fn lock(&self) -> MutexGuard<'_, Queued> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_empty(&self) -> bool {
        let queued = self.lock();
        queued.chunks.is_empty() && queued.trash.is_empty()
    }

    /// With an empty span, only an unreadable trailer slot is rewritten.
    pub(crate) fn add(&self, pg: PgId, chunk: ChunkId, blocks: Range<u32>) {
        let mut queued = self.lock();
        let span = queued.chunks.entry((pg, chunk)).or_default();
        if Range::is_empty(span) {
            *span = blocks;
        } else if !blocks.is_empty() {
            *span = span.start.min(blocks.start)..span.end.max(blocks.end);
        }
    }

    /// Unlinks files of the trash, at least one, while `has_time` says so.
    pub(crate) fn empty_trash<D: Disk>(&self, disk: &D, has_time: &mut dyn FnMut() -> bool) -> io::Result<()> {
        loop {
            let Some(path) = self.lock().trash.pop() else { return Ok(()) };
            unless_gone(disk.remove(&path))?;
            if !has_time() {
                return Ok(());
            }
        }
    }
}

/// How many punches and unlinks a checkpoint may still make itself.
pub(crate) struct Frees {
    left: Cell<usize>,
    trashed: Cell<u64>,
}

impl Frees {
    pub(crate) const fn new(calls: usize) -> Self {
        Self { left: Cell::new(calls), trashed: Cell::new(0) }
    }

    pub(crate) fn lift_limit(&self) {
        self.left.set(usize::MAX);
    }

    /// Whether so many calls may be made now.
    pub(crate) fn take(&self, calls: usize) -> bool {
        self.left.get().checked_sub(calls).map(|left| self.left.set(left)).is_some()
    }

    /// Takes a file's name away: by an unlink, or by a rename into the trash. `stamp` tells checkpoints apart.
    pub(crate) fn remove<D: Disk>(&self, disk: &D, queue: &TrimQueue, path: &str, stamp: u64) -> io::Result<()> {
        if self.take(1) {
            return disk.remove(path);
        }
        let number = self.trashed.replace(self.trashed.get() + 1);
        let target = format!("{TRASH_DIR}/{stamp:x}-{number:x}");
        let made = if number == 0 { disk.make_dirs(TRASH_DIR) } else { Ok(()) };
        if made.and_then(|()| disk.rename(path, &target)).is_err() {
            // A rename may need space. Any other error comes again.
            return disk.remove(path);
        }
        queue.lock().trash.push(target);
        Ok(())
    }

    /// As [`Self::remove`], for a directory and all that is below it.
    pub(crate) fn remove_tree<D: Disk>(&self, disk: &D, queue: &TrimQueue, dir: &str, stamp: u64) -> io::Result<()> {
        let is_limited = self.left.get() < usize::MAX;
        let entries = if is_limited { unless_gone(disk.list(dir))? } else { None };
        for entry in entries.into_iter().flatten() {
            let path = format!("{dir}/{}", entry.name);
            match entry.kind {
                DirEntryKind::File => self.remove(disk, queue, &path, stamp)?,
                DirEntryKind::Directory => self.remove_tree(disk, queue, &path, stamp)?,
            }
        }
        disk.remove_tree(dir)
    }
}

/// How far the sweep of this opening has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sweep {
    NotBegun,
    After(PgId, ChunkId),
    Done,
}

struct Target {
    pg: PgId,
    chunk: ChunkId,
    size: ChunkSize,
    present: u16,
    mark: TrailerMark,
    /// `None`: the sweep looks at the file.
    span: Option<Range<u32>>,
}

/// Work for any thread.
pub(crate) struct FileTrim<D: Disk> {
    disk: D,
    cache: Arc<ChunkCache<D>>,
    targets: VecDeque<Target>,
    sweep: Sweep,
    is_sweep: bool,
    mutant_punches_all: bool,
}

impl<D: Disk> FileTrim<D> {
    /// Takes the next part of the queue.
    pub(crate) fn queued(disk: D, cache: Arc<ChunkCache<D>>, catalog: &Catalog, sweep: Sweep) -> Self {
        let taken = std::iter::from_fn(|| cache.trims.lock().chunks.pop_first()).take(CHUNKS_PER_JOB);
        let targets = taken.filter_map(|((pg, chunk), span)| {
            let (size, chunks) = catalog.get(&pg)?;
            let base = chunks.get(&chunk)?;
            Some(Target { pg, chunk, size: *size, present: base.present, mark: base.home.mark(), span: Some(span) })
        });
        let targets = targets.collect();
        Self { disk, cache, targets, sweep, is_sweep: false, mutant_punches_all: planted(Mutant::TrimRewritten) }
    }

    /// Takes the next `chunks` of the sweep.
    pub(crate) fn sweep(disk: D, cache: Arc<ChunkCache<D>>, catalog: &Catalog, sweep: Sweep, chunks: usize) -> Self {
        let last = if let Sweep::After(pg, chunk) = sweep { Some((pg, chunk)) } else { None };
        let targets = chunks_after(catalog, last).map(|(pg, size, chunk, base)| Target {
            pg,
            chunk,
            size,
            present: base.present,
            mark: base.home.mark(),
            span: None,
        });
        Self { disk, cache, targets: targets.take(chunks).collect(), sweep, is_sweep: true, mutant_punches_all: false }
    }

    /// Blocking. It makes some progress in any case, and stops as soon as `has_time` says no.
    pub(crate) fn run(mut self, has_time: &mut dyn FnMut() -> bool) -> (Sweep, io::Result<()>) {
        let result = self.work(has_time);
        for Target { pg, chunk, span, .. } in self.targets {
            span.into_iter().for_each(|span| self.cache.trims.add(pg, chunk, span));
        }
        (self.sweep, result)
    }

    fn work(&mut self, has_time: &mut dyn FnMut() -> bool) -> io::Result<()> {
        if !self.is_sweep {
            self.cache.trims.empty_trash(&self.disk, has_time)?;
        } else if self.sweep == Sweep::NotBegun {
            let found = unless_gone(self.disk.list(TRASH_DIR))?.unwrap_or_default();
            self.cache.trims.lock().trash = found.iter().map(|file| format!("{TRASH_DIR}/{}", file.name)).collect();
        }
        if self.is_sweep && self.targets.is_empty() {
            self.sweep = Sweep::Done;
        }
        while let Some(target) = self.targets.pop_front() {
            if target.span.is_none() {
                self.sweep = Sweep::After(target.pg, target.chunk);
            }
            match self.visit(&target, has_time) {
                // Splitting an extent may need a block. The next sweep tries again.
                Err(error) if is_no_space(&error) => {}
                visited => visited?,
            }
            if !has_time() {
                break;
            }
        }
        Ok(())
    }

    fn visit(&self, target: &Target, has_time: &mut dyn FnMut() -> bool) -> io::Result<()> {
        // Reads and the scrub report a file that is gone.
        let opened = self.disk.open(&chunk_path(target.pg, target.chunk), OpenMode::Existing);
        let Some(file) = unless_gone(opened)? else { return Ok(()) };
        match &target.span {
            Some(span) => self.punch_absent(target, &file, span.clone(), has_time),
            None => self.look_for_excess(target, &file),
        }
    }

    fn look_for_excess(&self, target: &Target, file: &D::File) -> io::Result<()> {
        let data_bytes = u64::from(target.present) * BLOCK_SIZE as u64;
        let most_bytes = data_bytes + data_bytes / 128 + 2 * Trailer::slot_bytes(target.size) + TOLERATED_BYTES;
        let has_excess = || Ok::<_, io::Error>(file.allocated_bytes()?.is_some_and(|bytes| bytes > most_bytes));
        if !has_excess()? {
            return Ok(());
        }
        // Frees what is allocated past the end of the file.
        file.set_len(file.len()?)?;
        if has_excess()? {
            self.cache.trims.add(target.pg, target.chunk, 0..target.size.blocks().into());
        }
        Ok(())
    }

    fn punch_absent(
        &self,
        &Target { pg, chunk, size, mark, .. }: &Target,
        file: &D::File,
        span: Range<u32>,
        has_time: &mut dyn FnMut() -> bool,
    ) -> io::Result<()> {
        // From the file and not from the cache: a checkpoint that ran out of space may have left a newer trailer.
        let Slots { mut current, unreadable } = Trailer::read_slots(file, pg, chunk, size, mark)?;
        if unreadable && current.is_none() {
            let cached = self.cache.get(pg, chunk).map(|open| open.trailer());
            let Some(trailer) = cached.filter(|cached| !cached.damaged && cached.mark == mark) else {
                self.cache.damage.note_lost(pg, chunk);
                return Ok(());
            };
            file.write_at(&trailer.encode(size), Trailer::slot_offset(size, trailer.mark.serial))?;
            file.sync_data().map_err(io::Error::other)?;
            current = Some(Arc::unwrap_or_clone(trailer));
        }
        // Where a trailer was lost, a block without a hash may hold data.
        let Some(trailer) = current.filter(|found| !found.damaged && !found.mark.is_behind(mark)) else {
            return Ok(());
        };
        if unreadable {
            // The device remaps a bad sector when it is written.
            let zeros = vec![0; Trailer::slot_bytes(size) as usize];
            file.write_at(&zeros, Trailer::slot_offset(size, trailer.mark.serial + 1))?;
            file.sync_data().map_err(io::Error::other)?;
        }
        let is_absent = |block: &u32| self.mutant_punches_all || !trailer.state(*block as u16).may_hold_data();
        let mut next = span.clone().find(is_absent);
        while let Some(first) = next {
            let end = (first..span.end).find(|block| !is_absent(block)).unwrap_or(span.end);
            file.punch(u64::from(first) * BLOCK_SIZE as u64, u64::from(end - first) * BLOCK_SIZE as u64)?;
            next = (end..span.end).find(is_absent);
            if next.is_some() && !has_time() {
                self.cache.trims.add(pg, chunk, end..span.end);
                break;
            }
        }
        Ok(())
    }
}
