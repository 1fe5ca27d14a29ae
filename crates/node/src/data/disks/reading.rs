//! Reads of a store: for machines, for the scrub, for another node's repair.
//!
//! Guarantees: on a disk that is quick, a read that the page cache can answer is answered in the same turn, and any other is left to the
//! kernel's ring. Where even beginning a read could wait, it is left to the disk's own threads, so a slow disk uses up nothing that another
//! needs. Must not know: why somebody reads.

use super::Disks;
use crate::data::counters::Counters;
use crate::data::host::{Host, Job};
use crate::data::jobs::ReadAge;
use crate::data::jobs::{BlockRead, Completion, ReadDone, Reader};
use crate::disk_faults::working_on;
use std::os::fd::OwnedFd;
use std::time::Instant;
use tokio::sync::oneshot;
use weft_replication::{BadBlock, ReadOutcome};
use weft_store::{ReadJob, StoreError};
use weft_types::limits::RING_READS_PER_DISK;
use weft_types::{ChunkId, DiskId};

/// A read that was overtaken by a checkpoint is prepared anew; more often than this it is not believed any more.
const MAX_ATTEMPTS: u32 = 16;
/// A planned read learns of one more layer with each attempt. A thread goes through all of them at once.
const MAX_PLANNED_ATTEMPTS: u32 = 4;

/// A read that the ring has. Its job runs on a thread if the ring's result does not verify.
pub(crate) struct RingRead<D: weft_store::Disk> {
    read: BlockRead,
    attempt: u32,
    job: ReadJob<D>,
    began: Instant,
    age: ReadAge,
    /// How often the ring had been polled before.
    polls: u64,
}

impl<H: Host> Disks<H> {
    /// What the reader hears, if that is known at once. Otherwise it comes with [`Disks::read_done`] or [`Disks::poll_ring`].
    pub(crate) fn read(&mut self, read: BlockRead, counters: &mut Counters) -> Option<ReadOutcome> {
        self.attempt(read, 0, counters)
    }

    /// What the reader hears, unless it has to be read again.
    pub(crate) fn read_done(&mut self, done: ReadDone, counters: &mut Counters) -> Option<ReadOutcome> {
        self.disks.get_mut(&done.read.key.disk).into_iter().for_each(|disk| disk.latency.read_ended(done.age));
        self.take_outcome(done, counters)
    }

    fn take_outcome(&mut self, done: ReadDone, counters: &mut Counters) -> Option<ReadOutcome> {
        counters.reads_from_disk += 1;
        counters.cold_read.took(done.began.elapsed());
        match done.outcome {
            Ok(weft_store::ReadOutcome::Retry) => self.attempt(done.read, done.attempt + 1, counters),
            // Bad sectors in a file are no error. This is the file system itself, and clients would ask again for ever.
            Err(error) if error.is_device_failure() => {
                self.failed_reads.insert(done.read.key.disk, error.to_string());
                Some(told(&done.read, Err(error), counters))
            }
            outcome => Some(told(&done.read, outcome, counters)),
        }
    }

    /// Submits the reads of this turn, and returns all that have ended.
    pub(crate) fn poll_ring(&mut self, counters: &mut Counters) -> Vec<(BlockRead, ReadOutcome)> {
        let mut heard = Vec::new();
        loop {
            let Some(ring) = &mut self.ring else { return heard };
            let mut ended = Vec::new();
            ring.poll(|read, outcome| ended.push((read, outcome)));
            self.ring_polls += 1;
            let mut is_queued_again = false;
            for (RingRead { read, attempt, job, began, age, polls }, outcome) in ended {
                if let Some(disk) = self.disks.get_mut(&read.key.disk) {
                    disk.ring_reads = disk.ring_reads.saturating_sub(1);
                    disk.latency.read_ended(age);
                }
                let outcome = match outcome {
                    None => self.read_elsewhere(read.clone(), attempt, job),
                    Some(done @ weft_store::ReadOutcome::Done { .. }) if polls + 1 == self.ring_polls => {
                        counters.reads_from_memory += 1;
                        Some(told(&read, Ok(done), counters))
                    }
                    Some(outcome) => self.take_outcome(
                        ReadDone { read: read.clone(), attempt, outcome: Ok(outcome), began, age },
                        counters,
                    ),
                };
                is_queued_again |= outcome.is_none();
                heard.extend(outcome.map(|outcome| (read, outcome)));
            }
            if !is_queued_again {
                return heard;
            }
        }
    }

    /// Readable when [`Disks::poll_ring`] has something to return.
    pub(crate) fn ring_descriptor(&self) -> Option<OwnedFd> {
        self.ring.as_ref()?.descriptor().try_clone_to_owned().ok()
    }

    fn attempt(&mut self, read: BlockRead, first: u32, counters: &mut Counters) -> Option<ReadOutcome> {
        let _on = working_on(read.key.disk);
        for attempt in first..MAX_ATTEMPTS {
            let job = self.store(read.key).and_then(|store| {
                store
                    .write_staged()
                    .and_then(|()| store.prepare_layered_read(read.key.pg, read.chunk, read.range, &read.lineage))
            });
            let job = match job {
                Ok(job) => job.by_route(read.route),
                Err(error) => return Some(told(&read, Err(error), counters)),
            };
            // The scrub goes to the threads at once: its reads are long and nobody waits for them.
            let is_planned = matches!(read.reader, Reader::Machine(_))
                && attempt < MAX_PLANNED_ATTEMPTS
                && self.disks.get(&read.key.disk).is_some_and(|disk| !disk.reads_only_on_threads());
            let planned = is_planned.then(|| job.plan()).flatten();
            let Some(planned) = planned.filter(|planned| !planned.is_first_of_a_file()) else {
                return self.read_elsewhere(read, attempt, job);
            };
            if let (Some(ring), Some(disk)) = (&mut self.ring, self.disks.get_mut(&read.key.disk))
                && disk.ring_reads < RING_READS_PER_DISK
                && let Some(place) = ring.place_for(&planned)
            {
                disk.ring_reads += 1;
                let age = disk.latency.read_begins();
                let tag = RingRead { read, attempt, job, began: Instant::now(), age, polls: self.ring_polls };
                place.push(planned, tag);
                return None;
            }
            match planned.read_cached() {
                Some(weft_store::ReadOutcome::Retry) => {}
                Some(outcome) => {
                    counters.reads_from_memory += 1;
                    return Some(told(&read, Ok(outcome), counters));
                }
                None => return self.read_elsewhere(read, attempt, job),
            }
        }
        Some(told(&read, Ok(weft_store::ReadOutcome::Retry), counters))
    }

    fn read_elsewhere(&mut self, read: BlockRead, attempt: u32, job: ReadJob<H::Disk>) -> Option<ReadOutcome> {
        let (disk, began) = (read.key.disk, Instant::now());
        let age = self.disks.get_mut(&disk).map(|disk| disk.latency.read_begins()).unwrap_or_default();
        let work = Box::new(move || {
            let outcome =
                if matches!(read.reader, Reader::Verification(_)) { job.run_from_device() } else { job.run() };
            Completion::Read(ReadDone { read, attempt, outcome, began, age })
        });
        self.run_on_a_reader(disk, work);
        None
    }

    /// The job of a disk that is gone is dropped.
    pub(crate) fn run_on_a_reader(&self, disk: DiskId, job: Job) {
        if let Some(disk) = self.disks.get(&disk) {
            disk.readers.run(job);
        }
    }

    /// Blocking work on a disk, for a task that waits for it.
    pub(crate) fn run_for_task<T: Send + 'static>(
        &self,
        disk: DiskId,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (done, result) = oneshot::channel();
        let job = move || {
            // The task may have ended.
            drop(done.send(work()));
            Completion::ForTask
        };
        self.run_on_a_reader(disk, Box::new(job));
        result
    }
}

fn told(
    read: &BlockRead,
    outcome: Result<weft_store::ReadOutcome, StoreError>,
    counters: &mut Counters,
) -> ReadOutcome {
    match outcome {
        Ok(weft_store::ReadOutcome::Done { bytes, bad }) => {
            for bad in &bad {
                counters.damage.found((read.key, ChunkId { object: bad.object, ..read.chunk }, bad.block));
            }
            let bad = bad.iter().map(|b| BadBlock { object: b.object, block: b.block, expected: b.expected }).collect();
            ReadOutcome::Done { bytes, bad }
        }
        Ok(weft_store::ReadOutcome::Retry) => {
            tracing::error!(pg = %read.key.pg, chunk = %read.chunk, "a read was overtaken {MAX_ATTEMPTS} times");
            ReadOutcome::Failed
        }
        // The replica has moved away meanwhile, and the client asks the new primary.
        Err(StoreError::UnknownGroup { .. }) => ReadOutcome::Failed,
        Err(error) => {
            tracing::warn!(pg = %read.key.pg, disk = %read.key.disk, chunk = %read.chunk, %error, "a read failed");
            ReadOutcome::Failed
        }
    }
}
