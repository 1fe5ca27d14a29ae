//! Threads that may block, so that the data thread never does: syncs, checkpoints, cold reads.
//!
//! Responsible for: handing a job over and bringing its result back as a [`Completion`]. Guarantees: a worker runs its
//! jobs in order, one at a time; a handed-over job always comes back, unless the data thread has ended; queues are
//! bounded. Must not know: what the jobs do.

use crate::data::host::{Job, NoRoom, Pool};
use crate::data::jobs::Completion;
use crate::disk_faults::{current_disk, working_on};
use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::mpsc;
use weft_types::DiskId;

/// Some threads that share one bounded queue of jobs. All but the first start when they are needed. They end when the last handle is
/// dropped.
pub(crate) struct Workers<C> {
    jobs: SyncSender<Job<C>>,
    name: String,
    /// On which the thread worked that made the pool.
    disk: Option<DiskId>,
    most_threads: usize,
    threads: Cell<usize>,
    shared: Arc<Shared<C>>,
}

struct Shared<C> {
    jobs: Mutex<Receiver<Job<C>>>,
    unfinished: AtomicUsize,
    completions: mpsc::Sender<C>,
}

impl<C: Send + 'static> Workers<C> {
    /// # Errors
    /// When a thread cannot be started.
    pub(crate) fn start(
        name: &str,
        threads: usize,
        queue: usize,
        completions: &mpsc::Sender<C>,
    ) -> std::io::Result<Self> {
        let (jobs, receiver) = sync_channel(queue);
        let shared = Shared { jobs: Mutex::new(receiver), unfinished: 0.into(), completions: completions.clone() };
        let workers = Self {
            jobs,
            name: name.to_owned(),
            disk: current_disk(),
            most_threads: threads,
            threads: Cell::new(0),
            shared: Arc::new(shared),
        };
        workers.add_thread()?;
        Ok(workers)
    }

    fn add_thread(&self) -> std::io::Result<()> {
        let (shared, disk) = (Arc::clone(&self.shared), self.disk);
        std::thread::Builder::new().name(self.name.clone()).spawn(move || {
            let _on = disk.map(working_on);
            wake_politely();
            run(&shared);
        })?;
        self.threads.set(self.threads.get() + 1);
        Ok(())
    }

    fn hand_over(&self, job: Job<C>) -> Result<(), NoRoom<C>> {
        let unfinished = self.shared.unfinished.fetch_add(1, Ordering::Relaxed) + 1;
        if let Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) = self.jobs.try_send(job) {
            self.shared.unfinished.fetch_sub(1, Ordering::Relaxed);
            return Err(NoRoom(job));
        }
        if self.threads.get() < unfinished.min(self.most_threads)
            && let Err(error) = self.add_thread()
        {
            tracing::debug!(%error, "a job waits for the threads that there are");
        }
        Ok(())
    }
}

impl Pool for Workers<Completion> {
    fn submit(&self, job: Job) -> Result<(), NoRoom> {
        self.hand_over(job)
    }

    /// The threads run by themselves.
    fn hurry(&self) {}
}

/// A worker that gets a job does not push the data thread aside that gave it (`SCHED_BATCH`): what that one is about to send
/// comes first. On two cores a synced write takes a tenth less time so.
fn wake_politely() {
    let parameters = libc::sched_param { sched_priority: 0 };
    // SAFETY: thread 0 is the caller's own, and the structure outlives the call.
    if unsafe { libc::sched_setscheduler(0, libc::SCHED_BATCH, &raw const parameters) } != 0 {
        // Nothing depends on it.
        tracing::debug!(error = %std::io::Error::last_os_error(), "a worker keeps the usual scheduling");
    }
}

fn run<C>(Shared { jobs, unfinished, completions }: &Shared<C>) {
    loop {
        // The lock is held while waiting: the other threads of the pool wait for it instead of for the queue.
        let job = jobs.lock().unwrap_or_else(PoisonError::into_inner).recv();
        let Ok(job) = job else { return };
        let completion = job();
        unfinished.fetch_sub(1, Ordering::Relaxed);
        if completions.blocking_send(completion).is_err() {
            return;
        }
    }
}

#[cfg(test)]
pub(crate) fn run_on_a_new_worker(job: fn()) {
    let (done, mut completions) = mpsc::channel(1);
    assert!(Workers::start("test", 1, 1, &done).unwrap().hand_over(Box::new(job)).is_ok());
    completions.blocking_recv().unwrap();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_gives_the_job_back_and_every_accepted_job_completes() {
        let (done, mut completions) = mpsc::channel(16);
        let workers = Workers::start("test", 1, 1, &done).unwrap();
        let (release, gate) = sync_channel::<()>(0);
        let blocked: Job<u32> = Box::new(move || {
            gate.recv().unwrap();
            1
        });
        assert!(workers.hand_over(blocked).is_ok());
        let mut accepted = 1;
        let refused = loop {
            match workers.hand_over(Box::new(|| 2)) {
                Ok(()) => accepted += 1,
                Err(NoRoom(job)) => break job,
            }
        };
        release.send(()).unwrap();
        assert_eq!(refused(), 2);
        let mut results = Vec::new();
        for _ in 0..accepted {
            results.push(completions.blocking_recv().unwrap());
        }
        assert_eq!(results[0], 1);
        assert_eq!(results.len(), accepted);
    }
}
