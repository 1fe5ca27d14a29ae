//! Threads that copy and hash for a session's own thread: local reads, the answers to reads, and large writes (decision 0074).
//!
//! They share one queue, have no sockets, and end when they are idle. Guarantees: a local disk that hangs cannot hold all of them; the
//! core's account bounds what is queued. Must not know: what the work is.

use super::pool::{Pool, Queue, Taken, Work};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use tokio::sync::oneshot;
use weft_transport::lane::BULK_BYTES;

/// With fewer small reads under way, the wake-ups cost more than a thread saves.
const SMALL_FROM_DEPTH: usize = 8;
/// A batch ends here, so that one turn's work spreads over several threads.
const BATCH_BYTES: usize = 128 << 10;

/// Which work goes first.
#[derive(Clone, Copy)]
pub enum Rank {
    /// It touches only memory, so it cannot wait.
    Memory,
    /// It waits for a disk if a page leaves the cache at the wrong moment.
    PageCache,
}

struct Ranked {
    ranks: [VecDeque<Work>; 2],
    /// For [`Rank::PageCache`]: one fewer than there may be threads, less those that are at such work.
    free_readers: usize,
}

impl Queue for Ranked {
    fn ready(&self) -> usize {
        self.ranks[Rank::Memory as usize].len() + self.ranks[Rank::PageCache as usize].len().min(self.free_readers)
    }

    fn take(&mut self) -> Option<Taken<Self>> {
        if let Some(work) = self.ranks[Rank::Memory as usize].pop_front() {
            return Some((work, |_| {}));
        }
        let work = self.ranks[Rank::PageCache as usize].pop_front_if(|_| self.free_readers > 0)?;
        self.free_readers -= 1;
        Some((work, |queue| queue.free_readers += 1))
    }
}

pub struct CopyThreads {
    pool: Pool<Ranked>,
    /// Small requests that the threads have, or are about to get.
    small_away: Cell<usize>,
    /// Small reads that the kernel had waiting in the last batch of its requests.
    backlog: Cell<usize>,
}

impl CopyThreads {
    /// `None` for no threads. One counts as two.
    #[must_use]
    pub fn new(wanted: usize) -> Option<Rc<Self>> {
        let most_threads = wanted.max(2);
        let pool =
            Pool::new("weft-copy", most_threads, Ranked { ranks: Default::default(), free_readers: most_threads - 1 });
        (wanted > 0).then(|| Rc::new(Self { pool, small_away: Cell::new(0), backlog: Cell::new(0) }))
    }

    /// A read from the page cache ends before the next one begins, so only the caller sees how deep a guest's queue is.
    pub fn note_backlog(&self, small_reads: usize) {
        self.backlog.set(small_reads);
    }

    /// Whether a copy of this size is worth a thread now.
    #[must_use]
    pub fn takes(&self, bytes: usize) -> bool {
        bytes >= BULK_BYTES || self.backlog.get() + self.small_away.get() >= SMALL_FROM_DEPTH
    }

    /// Begins the work now. `None` when it has panicked. Where no thread can be started, the caller does it.
    pub fn run<T, F>(&self, rank: Rank, work: F) -> impl Future<Output = Option<T>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (done, result) = oneshot::channel();
        let work = Box::new(move || drop(done.send(work())));
        if !self.pool.add(|queue| queue.ranks[rank as usize].push_back(work)) {
            self.pool.drain();
        }
        async { result.await.ok() }
    }
}

struct Gathered<T> {
    items: Vec<T>,
    bytes: usize,
    small: usize,
}

/// Gathers the work of one turn of the event loop, so that it wakes a thread once.
pub struct Batches<T>(RefCell<Weak<RefCell<Gathered<T>>>>);

impl<T> Default for Batches<T> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

/// Work for one copy thread. Items can join until it starts.
#[must_use]
pub struct Batch<T>(Rc<RefCell<Gathered<T>>>, Rc<CopyThreads>);

impl<T> Batches<T> {
    /// Returns the batch if this item begins one. The caller runs it in a new task.
    pub fn add(&self, threads: &Rc<CopyThreads>, item: T, bytes: usize) -> Option<Batch<T>> {
        let small = usize::from(bytes < BULK_BYTES);
        threads.small_away.update(|away| away + small);
        let open = self.0.borrow().upgrade().filter(|open| open.borrow().bytes + bytes <= BATCH_BYTES);
        if let Some(open) = open {
            let mut open = open.borrow_mut();
            open.items.push(item);
            (open.bytes, open.small) = (open.bytes + bytes, open.small + small);
            return None;
        }
        let begun = Rc::new(RefCell::new(Gathered { items: vec![item], bytes, small }));
        self.0.replace(Rc::downgrade(&begun));
        Some(Batch(begun, Rc::clone(threads)))
    }
}

impl<T: Send + 'static> Batch<T> {
    /// The results, in the order of the items.
    pub async fn run<R: Send + 'static>(self, rank: Rank, each: impl FnMut(T) -> R + Send + 'static) -> Vec<R> {
        let Self(gathered, threads) = self;
        let Some(Gathered { items, small, .. }) = Rc::into_inner(gathered).map(RefCell::into_inner) else {
            return Vec::new();
        };
        let results = threads.run(rank, move || items.into_iter().map(each).collect()).await;
        threads.small_away.update(|away| away - small);
        results.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_turn_is_one_batch_up_to_its_size_and_each_item_is_done_once_on_another_thread() {
        let test = async {
            let (threads, batches) = (CopyThreads::new(2).unwrap(), Batches::default());
            assert!(!threads.takes(4096) && threads.takes(BULK_BYTES) && threads.pool.threads() == 0);
            let begun: Vec<_> = (0..40).filter_map(|number| batches.add(&threads, number, 4096)).collect();
            assert!(begun.len() == 2 && threads.takes(4096));
            let mut done = Vec::new();
            for batch in begun {
                done.extend(
                    batch
                        .run(Rank::PageCache, |number| (number, std::thread::current().name() == Some("weft-copy")))
                        .await,
                );
            }
            assert!(done.into_iter().eq((0..40).map(|number| (number, true))));
            assert!(!threads.takes(4096), "a guest that waits for each read is served at once again");
            assert!(batches.add(&threads, 40, 4096).is_some(), "a batch that has run takes no more");
        };
        crate::block_on(test).unwrap();
    }

    #[test]
    fn reads_that_hang_leave_a_thread_for_the_answers() {
        let (threads, (done, order)) = (CopyThreads::new(2).unwrap(), std::sync::mpsc::channel());
        let mut gates = Vec::new();
        for number in 1..=3 {
            let ((open, gate), done) = (std::sync::mpsc::channel::<()>(), done.clone());
            gates.push(open);
            drop(threads.run(Rank::PageCache, move || gate.recv().is_err().then(|| done.send(number))));
        }
        for _ in 0..3 {
            let done = done.clone();
            drop(threads.run(Rank::Memory, move || done.send(0)));
            assert_eq!(order.recv_timeout(Duration::from_secs(60)), Ok(0));
        }
        drop((gates, done));
        assert_eq!(Vec::from_iter(order), [1, 2, 3]);
    }
}
