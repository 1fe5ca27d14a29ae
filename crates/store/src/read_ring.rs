//! Planned reads through io_uring: the kernel carries them out, so a cold read takes no second thread.
//!
//! Guarantees: every read that was taken comes back once; buffers and files outlive the kernel's use of them. Must not know: what the
//! blocks are for.

use crate::disk::Disk;
use crate::planned_read::{PlannedRead, ReadOutcome};
use io_uring::{IoUring, opcode, types};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

const SUBMISSIONS: u32 = 256;
/// Bounds the runs in flight, so that the kernel always has a place for a completion.
const COMPLETIONS: u32 = 4096;

struct InFlight<D: Disk, T> {
    read: PlannedRead<D>,
    tag: T,
    runs_left: usize,
    /// That have yet to arrive. An error or the end of a file leaves some.
    missing_bytes: usize,
}

pub struct ReadRing<D: Disk, T> {
    ring: IoUring,
    slots: Vec<Option<InFlight<D, T>>>,
    free: Vec<usize>,
    runs_in_flight: usize,
}

/// Room in the ring for the read that it was asked for.
pub struct Place<'r, D: Disk, T>(&'r mut ReadRing<D, T>);

impl<D: Disk, T> Place<'_, D, T> {
    /// Queues the read for the next [`ReadRing::poll`], whose caller looks up the file's extents.
    pub fn push(self, read: PlannedRead<D>, tag: T) {
        self.0.push(read, tag);
    }
}

impl<D: Disk, T> ReadRing<D, T> {
    /// # Errors
    /// Where io_uring is forbidden, as in most containers, or the kernel is older than 5.19.
    pub fn new() -> io::Result<Self> {
        let ring = IoUring::builder().setup_cqsize(COMPLETIONS).setup_coop_taskrun().dontfork().build(SUBMISSIONS)?;
        // The kernel's threads take the reads that find a lock held. By default a few that hang on one disk would use them all up.
        if let Err(error) = ring.submitter().register_iowq_max_workers(&mut [COMPLETIONS, 0]) {
            tracing::debug!(%error, "the kernel keeps its limit of threads for reads");
        }
        Ok(Self { ring, slots: Vec::new(), free: Vec::new(), runs_in_flight: 0 })
    }

    /// Readable when [`Self::poll`] has something to give.
    #[must_use]
    pub fn descriptor(&self) -> BorrowedFd<'_> {
        // SAFETY: the ring owns the descriptor, and the result borrows the ring.
        unsafe { BorrowedFd::borrow_raw(self.ring.as_raw_fd()) }
    }

    /// `None` when the ring cannot take this read now. One that needs no file is not worth it.
    pub fn place_for(&mut self, read: &PlannedRead<D>) -> Option<Place<'_, D, T>> {
        let free = (SUBMISSIONS as usize).saturating_sub(self.ring.submission().len());
        let takes = (1..=free).contains(&read.runs.len())
            && self.runs_in_flight + read.runs.len() <= COMPLETIONS as usize
            && read.runs.iter().all(|run| read.descriptor_of(run).is_some());
        takes.then_some(Place(self))
    }

    fn push(&mut self, mut read: PlannedRead<D>, tag: T) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        let (buffer, mut missing_bytes) = (read.bytes.as_mut_ptr(), 0);
        let mut queue = self.ring.submission();
        for run in &read.runs {
            assert!(run.place.end <= read.bytes.len());
            let file = types::Fd(read.descriptor_of(run).map_or(-1, |file| file.as_raw_fd()));
            let entry = opcode::Read::new(file, buffer.wrapping_add(run.place.start), run.place.len() as u32);
            // SAFETY: the run lies within the buffer. The slot owns the buffer and the file, and nothing touches them until every
            // run is complete: `drop` waits for that too.
            let pushed = unsafe {
                queue.push(&entry.offset(run.source.offset_in_file(run.offset)).build().user_data(slot as u64))
            };
            assert!(pushed.is_ok(), "`place_for` has counted the free entries");
            missing_bytes += run.place.len();
        }
        self.runs_in_flight += read.runs.len();
        self.slots[slot] = Some(InFlight { runs_left: read.runs.len(), read, tag, missing_bytes });
    }

    /// Hands the queued reads to the kernel in one call, and gives back those that are done; cached ones are done at once. `None` for a
    /// read that failed or did not verify.
    pub fn poll(&mut self, mut done: impl FnMut(T, Option<ReadOutcome>)) {
        if self.runs_in_flight == 0 {
            return;
        }
        if !self.ring.submission().is_empty()
            && let Err(error) = self.ring.submit()
        {
            // The entries stay queued, and the next tick submits them.
            tracing::debug!(%error, "the kernel took no reads");
        }
        for completion in self.ring.completion() {
            self.runs_in_flight -= 1;
            let slot = completion.user_data() as usize;
            let finished = self.slots[slot].take_if(|flight| {
                flight.missing_bytes -= usize::try_from(completion.result()).unwrap_or(0);
                flight.runs_left -= 1;
                flight.runs_left == 0
            });
            if let Some(InFlight { read, tag, missing_bytes, .. }) = finished {
                self.free.push(slot);
                done(tag, if missing_bytes == 0 { read.verify() } else { None });
            }
        }
    }
}

impl<D: Disk, T> Drop for ReadRing<D, T> {
    fn drop(&mut self) {
        while self.runs_in_flight > 0 {
            if self.ring.submit_and_wait(1).is_err_and(|error| error.kind() != io::ErrorKind::Interrupted) {
                // The kernel may still write to the buffers.
                return std::mem::forget(std::mem::take(&mut self.slots));
            }
            self.runs_in_flight -= self.ring.completion().count();
        }
    }
}
