//! Writes that the owner's thread has left to other threads, because the file system may make a write wait (design 6.2).
//!
//! Guarantees: a write to the journal begins only when all earlier writes have succeeded, while writes to incoming slots are in flight
//! together; the backlog serves reads of a write until that write has left it; no write begins after the backlog is dropped.
//! Must not know: what becomes of one that failed, and who may hear of them.

use crate::disk::DiskFile;
use crate::mutants::{Mutant, planted};
use crate::region::block_io::{self, BlockWrite};
use crate::segment::Segment;
use crate::state::JournalPosition;
use bytes::Bytes;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use weft_types::{EntryHeader, PgId};

/// What a write counts besides its bytes, so that the number of short ones is bounded too.
const WRITE_COST_BYTES: usize = 256;
/// The writer submits about so many bytes of direct writes at once. Small writes and syncs wait behind such a batch.
const IN_FLIGHT_BYTES: usize = 4 << 20;

pub(crate) struct Write<F> {
    pub segment: Arc<Segment<F>>,
    /// Or the tag of an incoming slot.
    pub lap: u32,
    pub offset: u32,
    pub bytes: Bytes,
    /// Zeros at the end that only fill a page. The next write goes over them.
    pub padding_bytes: usize,
    /// The journal is whole up to here without this write.
    pub behind: JournalPosition,
    /// Whose blocks these are, when they go to an incoming slot.
    pub entry: Option<(PgId, EntryHeader)>,
}

struct Queue<F> {
    writes: VecDeque<Arc<Write<F>>>,
    bytes: usize,
    /// How many have left it.
    done: u64,
    /// Of the first one.
    failure: Option<io::Error>,
    /// How often writes have left it without being made.
    gaps: u64,
    /// The longest time that a batch of direct writes has taken since the store last asked.
    longest_batch: Duration,
}

impl<F> Queue<F> {
    fn pop(&mut self) -> Option<Arc<Write<F>>> {
        let write = self.writes.pop_front()?;
        self.bytes -= write.bytes.len() + WRITE_COST_BYTES;
        self.done += 1;
        Some(write)
    }
}

struct Shared<F> {
    /// Never held during a write, so the owner does not wait for it.
    queue: Mutex<Queue<F>>,
    /// Held by the one thread that writes.
    writing: Mutex<()>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The owner's end.
pub(crate) struct Backlog<F>(Arc<Shared<F>>);

impl<F: DiskFile> Backlog<F> {
    pub(crate) fn new() -> Self {
        let queue =
            Queue { writes: VecDeque::new(), bytes: 0, done: 0, failure: None, gaps: 0, longest_batch: Duration::ZERO };
        Self(Arc::new(Shared { queue: Mutex::new(queue), writing: Mutex::new(()) }))
    }

    pub(crate) fn push(&self, write: Write<F>) {
        let mut queue = lock(&self.0.queue);
        queue.bytes += write.bytes.len() + WRITE_COST_BYTES;
        queue.writes.push_back(Arc::new(write));
    }

    pub(crate) fn bytes(&self) -> usize {
        lock(&self.0.queue).bytes
    }

    /// Up to where the journal is whole; `None` when nothing waits.
    pub(crate) fn written_to(&self) -> Option<JournalPosition> {
        lock(&self.0.queue).writes.front().map(|write| write.behind)
    }

    /// Bytes of one record or block that are not in their file yet.
    pub(crate) fn find(&self, lap: u32, offset: u32, length: usize) -> Option<Bytes> {
        lock(&self.0.queue).writes.iter().filter(|write| write.lap == lap).find_map(|write| {
            let from = offset.checked_sub(write.offset)? as usize;
            (from + length <= write.bytes.len() - write.padding_bytes).then(|| write.bytes.slice(from..from + length))
        })
    }

    /// All that waits now.
    pub(crate) fn due(&self) -> Due<F> {
        let queue = lock(&self.0.queue);
        Due { shared: Arc::clone(&self.0), to: queue.done + queue.writes.len() as u64, gaps: queue.gaps }
    }

    pub(crate) fn has_slot_writes(&self) -> bool {
        lock(&self.0.queue).writes.iter().any(|write| write.entry.is_some())
    }

    pub(crate) fn take_longest_batch(&self) -> Duration {
        std::mem::take(&mut lock(&self.0.queue).longest_batch)
    }

    pub(crate) fn has_failed(&self) -> bool {
        lock(&self.0.queue).failure.is_some()
    }

    /// Takes out the write that failed. No job that was made before can succeed after this.
    pub(crate) fn take_failed(&self) -> Option<(Arc<Write<F>>, io::Error)> {
        let mut queue = lock(&self.0.queue);
        let error = queue.failure.take()?;
        queue.gaps += 1;
        Some((queue.pop()?, error))
    }
}

impl<F> Drop for Backlog<F> {
    fn drop(&mut self) {
        lock(&self.0.queue).gaps += 1;
        // The disk's lock goes next, and then another process may own these files.
        drop(lock(&self.0.writing));
    }
}

/// The writes that waited at some moment.
pub(crate) struct Due<F> {
    shared: Arc<Shared<F>>,
    to: u64,
    gaps: u64,
}

/// A write has failed. The owner has to deal with it, or has done so.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unwritten;

impl<F: DiskFile> Due<F> {
    /// Makes those of them that no other thread has made. Blocking.
    pub(crate) fn write(&self) -> Result<(), Unwritten> {
        // Asked without the lock first: another thread may hold it for a later write.
        while self.waiting(&lock(&self.shared.queue))? > 0 {
            let _writing = lock(&self.shared.writing);
            let batch = self.next_batch()?;
            let mut slot_results = self.write_slots(&batch).into_iter();
            for write in batch {
                let written = match write.entry.as_ref().and_then(|_| slot_results.next()) {
                    Some(Err(_)) if planted(Mutant::RecordWithoutBlocks) => Ok(()),
                    Some(result) => result,
                    None => write.segment.file.write_at(&write.bytes, write.offset.into()),
                };
                let mut queue = lock(&self.shared.queue);
                if let Err(error) = written {
                    queue.failure = Some(error);
                    break;
                }
                queue.pop();
            }
        }
        Ok(())
    }

    /// Returns a result for each write of the batch that goes to an incoming slot.
    fn write_slots(&self, batch: &[Arc<Write<F>>]) -> Vec<io::Result<()>> {
        let to_slots = batch.iter().filter(|write| write.entry.is_some());
        let writes: Vec<_> = to_slots
            .map(|write| BlockWrite { slot: &write.segment.file, offset: write.offset.into(), bytes: &write.bytes })
            .collect();
        let began = writes.iter().any(|write| write.slot.is_direct()).then(Instant::now);
        let results = block_io::write_all(&writes);
        if let Some(began) = began {
            let longest = &mut lock(&self.shared.queue).longest_batch;
            *longest = began.elapsed().max(*longest);
        }
        results
    }

    /// The number of due writes that no thread has made yet.
    fn waiting(&self, queue: &Queue<F>) -> Result<usize, Unwritten> {
        let waiting = self.to.saturating_sub(queue.done) as usize;
        if queue.gaps != self.gaps || waiting > 0 && queue.failure.is_some() { Err(Unwritten) } else { Ok(waiting) }
    }

    /// A write to the journal at the front is a batch by itself, so that it waits for no device.
    fn next_batch(&self) -> Result<Vec<Arc<Write<F>>>, Unwritten> {
        let queue = lock(&self.shared.queue);
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for write in queue.writes.iter().take(self.waiting(&queue)?) {
            batch.push(Arc::clone(write));
            bytes += write.bytes.len();
            if batch[0].entry.is_none() || bytes >= IN_FLIGHT_BYTES {
                break;
            }
        }
        Ok(batch)
    }
}
