//! The threads that wait for one local disk: for the cold reads that its ring does not take, and for the last close of a deleted file.
//!
//! A thread starts all queued reads before it waits for the first, so a few threads keep a deep queue at the device. A direct read takes a
//! thread by itself. Guarantees: the session's thread never waits here; threads and queue are bounded, also while the disk hangs.

use super::slot_file::SlotFile;
use crate::core::{Event, LocalRead};
use crate::shell::pool::{Pool, Queue, Taken};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::oneshot;
use weft_types::aligned;
use weft_types::io_route::IoRoute;
use weft_types::limits::MAX_CLIENT_OPERATIONS_IN_FLIGHT;

const MOST_THREADS: usize = 4;

struct Job {
    read: LocalRead,
    /// One for each run.
    files: Vec<Arc<SlotFile>>,
    route: IoRoute,
    done: oneshot::Sender<Event>,
}

impl Job {
    fn prefetch(&self) {
        self.read.runs.iter().zip(&self.files).for_each(|((run, _), file)| file.prefetch(*run));
    }

    fn run(self) {
        let mut bytes = aligned::zeroed(self.read.blocks.byte_len());
        let read = if self.route == IoRoute::Direct { SlotFile::read_direct } else { SlotFile::read };
        for ((run, chunk), file) in self.read.runs.iter().zip(&self.files) {
            if let Err(error) = read(file, *run, &mut bytes[self.read.place_of(*run)]) {
                return tracing::warn!(disk = %self.read.replica.disk, %chunk, %error, "a local read failed; asking the primary");
            }
        }
        drop(self.done.send(super::cached::hashed(&self.read, bytes.into())));
    }
}

#[derive(Default)]
struct Waiting {
    jobs: Vec<Job>,
    direct: VecDeque<Job>,
    to_close: Vec<Arc<SlotFile>>,
}

impl Waiting {
    fn run(self) {
        if self.jobs.iter().map(|job| job.files.len()).sum::<usize>() > 1 {
            self.jobs.iter().for_each(Job::prefetch);
        }
        self.jobs.into_iter().for_each(Job::run);
        drop(self.to_close);
    }
}

/// One thread takes all buffered reads that wait, and they go first.
impl Queue for Waiting {
    fn ready(&self) -> usize {
        usize::from(!self.jobs.is_empty() || !self.to_close.is_empty()) + self.direct.len()
    }

    fn take(&mut self) -> Option<Taken<Self>> {
        if self.jobs.is_empty() && self.to_close.is_empty() {
            let job = self.direct.pop_front()?;
            return Some((Box::new(|| job.run()), |_| {}));
        }
        let (jobs, to_close) = (std::mem::take(&mut self.jobs), std::mem::take(&mut self.to_close));
        Some((Box::new(|| Self { jobs, to_close, direct: VecDeque::new() }.run()), |_| {}))
    }
}

pub struct Readers(Pool<Waiting>);

impl Default for Readers {
    fn default() -> Self {
        Self(Pool::new("weft-local", MOST_THREADS, Waiting::default()))
    }
}

impl Readers {
    /// `None` after an error, and when the queue is full.
    pub async fn read(&self, read: LocalRead, files: Vec<Arc<SlotFile>>, route: IoRoute) -> Option<Event> {
        let (done, ended) = oneshot::channel();
        // Without a thread the read is late, and goes to the primary.
        self.0.add(|queue| {
            let job = Job { read, files, route, done };
            match route {
                _ if queue.jobs.len() + queue.direct.len() >= MAX_CLIENT_OPERATIONS_IN_FLIGHT => {}
                IoRoute::PageCache => queue.jobs.push(job),
                IoRoute::Direct => queue.direct.push_back(job),
            }
        });
        ended.await.ok()
    }

    pub fn close(&self, file: Arc<SlotFile>) {
        self.0.add(|queue| queue.to_close.push(file));
    }

    pub fn unclosed(&self) -> usize {
        self.0.inspect(|queue| queue.to_close.len())
    }
}
