//! The thread that makes the small cold reads of one local disk through io_uring, each as soon as it comes.
//!
//! Even a submission can wait for a hung disk, so the ring is not on the session's thread. Guarantees: that thread never waits here; queue
//! and reads in flight are bounded; buffers and files outlive the kernel's use of them.

use super::slot_file::SlotFile;
use crate::core::Ticket;
use bytes::Bytes;
use io_uring::{IoUring, opcode, types};
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use tokio::sync::mpsc::UnboundedSender;
use weft_transport::polling::PollRecord;
use weft_types::BlockRange;
use weft_types::limits::MAX_CLIENT_OPERATIONS_IN_FLIGHT;

const MOST_IN_FLIGHT: usize = 128;
/// After so long the thread notices that its session has ended, or submits again what the kernel has refused.
const LONGEST_SLEEP: Timespec = Timespec { tv_sec: 5, tv_nsec: 0 };

/// Without bytes after an error. Each has a request behind it that the core has admitted, which bounds their channel.
pub type EndedRead = (Ticket, Option<Bytes>);

pub struct RingJob {
    pub ticket: Ticket,
    pub file: Arc<SlotFile>,
    pub run: BlockRange,
}

struct Wakeup {
    is_wanted: AtomicBool,
    event: OwnedFd,
}

pub struct RingReader {
    jobs: SyncSender<RingJob>,
    wakeup: Arc<Wakeup>,
}

impl RingReader {
    /// Fails where io_uring is forbidden, as in most containers, or the kernel is older than 5.19.
    pub fn start(ended: UnboundedSender<EndedRead>) -> io::Result<Self> {
        let ring = IoUring::builder().setup_coop_taskrun().dontfork().build(MOST_IN_FLIGHT as u32)?;
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let wakeup = Arc::new(Wakeup { is_wanted: AtomicBool::new(false), event });
        let (jobs, queued) = sync_channel(MAX_CLIENT_OPERATIONS_IN_FLIGHT);
        let (slots, free) = (0..MOST_IN_FLIGHT).map(|slot| (None, slot)).unzip();
        let thread = RingThread { ring, queued, wakeup: Arc::clone(&wakeup), ended, slots, free, is_closed: false };
        std::thread::Builder::new().name("weft-local".into()).spawn(move || thread.run())?;
        Ok(Self { jobs, wakeup })
    }

    /// False when the queue is full.
    pub fn submit(&self, job: RingJob) -> bool {
        let is_queued = self.jobs.try_send(job).is_ok();
        // With the fence in `sleep`: the thread sees the job, or this sees that it sleeps.
        fence(Ordering::SeqCst);
        if self.wakeup.is_wanted.swap(false, Ordering::SeqCst) {
            // It fails only while the thread has a wake-up already.
            let _ = rustix::io::write(&self.wakeup.event, &1u64.to_ne_bytes());
        }
        is_queued
    }
}

struct RingThread {
    ring: IoUring,
    queued: Receiver<RingJob>,
    wakeup: Arc<Wakeup>,
    ended: UnboundedSender<EndedRead>,
    slots: Vec<Option<(RingJob, Vec<u8>)>>,
    free: Vec<usize>,
    is_closed: bool,
}

impl RingThread {
    fn run(mut self) {
        let mut polls = PollRecord::default();
        while !self.is_closed || self.free.len() < MOST_IN_FLIGHT {
            if !polls.poll_until(|| self.turn()) {
                self.sleep();
            }
        }
    }

    /// Whether a read has begun or ended.
    fn turn(&mut self) -> bool {
        self.begin_queued() | self.end_completed()
    }

    fn begin_queued(&mut self) -> bool {
        let free_before = self.free.len();
        while let Some(&slot) = self.free.last() {
            let job = self.queued.try_recv().inspect_err(|error| self.is_closed = *error == TryRecvError::Disconnected);
            let Ok(job) = job else { break };
            job.file.read_ahead_if_sequential(job.run);
            let (file, mut buffer) = (types::Fd(job.file.descriptor().as_raw_fd()), vec![0; job.run.byte_len()]);
            let read =
                opcode::Read::new(file, buffer.as_mut_ptr(), buffer.len() as u32).offset(job.file.offset_of(job.run));
            // SAFETY: the slot owns the buffer and the file until the completion, and `run` ends only when all slots are free.
            if unsafe { self.ring.submission().push(&read.build().user_data(slot as u64)) }.is_ok() {
                self.free.pop();
                self.slots[slot] = Some((job, buffer));
            }
        }
        if !self.ring.submission().is_empty()
            && let Err(error) = self.ring.submit()
        {
            // They stay queued. Meanwhile they become late, and go to their primaries.
            tracing::debug!(%error, "the kernel took no local reads");
        }
        self.free.len() < free_before
    }

    fn end_completed(&mut self) -> bool {
        let free_before = self.free.len();
        for completion in self.ring.completion() {
            let (slot, result) = (completion.user_data() as usize, completion.result());
            let Some((job, buffer)) = self.slots[slot].take() else { continue };
            self.free.push(slot);
            if result < 0 {
                tracing::warn!(error = %io::Error::from_raw_os_error(-result), "a local read failed; asking the primary");
            }
            let is_whole = usize::try_from(result) == Ok(buffer.len());
            // Without a receiver the session has ended.
            drop(self.ended.send((job.ticket, is_whole.then(|| buffer.into()))));
        }
        self.free.len() > free_before
    }

    fn sleep(&mut self) {
        self.wakeup.is_wanted.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        if !self.turn() {
            // SAFETY: the ring owns the descriptor, and outlives the call.
            let ring = unsafe { BorrowedFd::borrow_raw(self.ring.as_raw_fd()) };
            let mut watched = [PollFd::new(&ring, PollFlags::IN), PollFd::new(&self.wakeup.event, PollFlags::IN)];
            // However these end, the next turn looks at both.
            let _ = poll(&mut watched, Some(&LONGEST_SLEEP));
            let _ = rustix::io::read(&self.wakeup.event, &mut [0; 8]);
        }
        self.wakeup.is_wanted.store(false, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use weft_types::{BLOCK_SIZE, BlockIndex};

    #[test]
    fn each_read_ends_once_with_its_own_block_and_one_past_the_end_with_none() {
        const BLOCKS: u16 = 200;
        let (ended, mut reads) = tokio::sync::mpsc::unbounded_channel();
        let Ok(ring) = RingReader::start(ended) else {
            return weft_types::test_notes::skipped("io_uring is forbidden here");
        };
        let (mut file, block) =
            (tempfile::tempfile().unwrap(), |number: u16| Bytes::from(vec![number as u8; BLOCK_SIZE]));
        file.write_all(&[0xff; 1 << 16]).unwrap();
        (0..BLOCKS).for_each(|number| file.write_all(&block(number)).unwrap());
        file.sync_all().unwrap();
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        let file = Arc::new(SlotFile::new(file.into(), 1 << 16, u64::from(BLOCKS) * BLOCK_SIZE as u64).unwrap());
        for number in (0..=BLOCKS).rev() {
            let run = BlockRange::new(BlockIndex(number), 1);
            assert!(ring.submit(RingJob { ticket: Ticket(number.into()), file: Arc::clone(&file), run }));
        }
        drop(ring);
        let mut all: Vec<EndedRead> = std::iter::from_fn(|| reads.blocking_recv()).collect();
        all.sort();
        assert!(
            all.into_iter()
                .eq((0..=BLOCKS).map(|number| (Ticket(number.into()), (number < BLOCKS).then(|| block(number)))))
        );
    }
}
