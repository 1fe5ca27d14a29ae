//! The threads that wait for one local disk: for the cold reads that its ring does not take, and for the last close of a deleted file.
//!
//! A thread starts all queued reads before it waits for the first, so a few threads keep a deep queue at the device. Guarantees: the session's
//! thread never waits here; threads and queue are bounded, also while the disk hangs.

use super::chunk_file::ChunkFile;
use crate::core::{Event, LocalRead};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use weft_types::limits::MAX_CLIENT_OPERATIONS_IN_FLIGHT;

const MOST_THREADS: usize = 4;
const IDLE_AFTER: Duration = Duration::from_secs(10);

struct Job {
    read: LocalRead,
    /// One for each run.
    files: Vec<Arc<ChunkFile>>,
    done: oneshot::Sender<Event>,
}

impl Job {
    fn prefetch(&self) {
        self.read.runs.iter().zip(&self.files).for_each(|((run, _), file)| file.prefetch(*run));
    }

    fn run(self) {
        let mut bytes = vec![0; self.read.blocks.byte_len()];
        for ((run, chunk), file) in self.read.runs.iter().zip(&self.files) {
            if let Err(error) = file.read(*run, &mut bytes[self.read.place_of(*run)]) {
                return tracing::warn!(disk = %self.read.replica.disk, %chunk, %error, "a local read failed; asking the primary");
            }
        }
        drop(self.done.send(super::cached::hashed(&self.read, bytes.into())));
    }
}

#[derive(Default)]
struct Queue {
    jobs: Vec<Job>,
    to_close: Vec<Arc<ChunkFile>>,
    threads: usize,
    idle_threads: usize,
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.to_close.is_empty()
    }
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    filled: Condvar,
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn work(&self) {
        loop {
            let mut queue = self.queue();
            queue.idle_threads += 1;
            queue = self
                .filled
                .wait_timeout_while(queue, IDLE_AFTER, |queue| queue.is_empty())
                .unwrap_or_else(PoisonError::into_inner)
                .0;
            queue.idle_threads -= 1;
            if queue.is_empty() {
                queue.threads -= 1;
                return;
            }
            let (jobs, to_close) = (std::mem::take(&mut queue.jobs), std::mem::take(&mut queue.to_close));
            drop(queue);
            if jobs.iter().map(|job| job.files.len()).sum::<usize>() > 1 {
                jobs.iter().for_each(Job::prefetch);
            }
            jobs.into_iter().for_each(Job::run);
            drop(to_close);
        }
    }
}

#[derive(Default)]
pub struct Readers(Arc<Shared>);

impl Readers {
    /// `None` after an error, and when the queue is full.
    pub async fn read(&self, read: LocalRead, files: Vec<Arc<ChunkFile>>) -> Option<Event> {
        let (done, ended) = oneshot::channel();
        self.add(|queue| {
            if queue.jobs.len() < MAX_CLIENT_OPERATIONS_IN_FLIGHT {
                queue.jobs.push(Job { read, files, done });
            }
        });
        ended.await.ok()
    }

    pub fn close(&self, file: Arc<ChunkFile>) {
        self.add(|queue| queue.to_close.push(file));
    }

    pub fn unclosed(&self) -> usize {
        self.0.queue().to_close.len()
    }

    fn add(&self, push: impl FnOnce(&mut Queue)) {
        let mut queue = self.0.queue();
        let was_empty = queue.is_empty();
        push(&mut queue);
        if queue.idle_threads == 0 && queue.threads < MOST_THREADS {
            let shared = Arc::clone(&self.0);
            let started = std::thread::Builder::new().name("weft-local".into()).spawn(move || shared.work());
            // Without a thread the read is late, and goes to the primary.
            queue.threads += usize::from(started.is_ok());
        } else if queue.idle_threads > 0 && was_empty {
            drop(queue);
            self.0.filled.notify_one();
        }
    }
}
