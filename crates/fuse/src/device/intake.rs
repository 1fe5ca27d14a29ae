//! While large writes come, copy threads read the kernel's requests, several at a time, because the kernel copies their data within that call.
//!
//! Guarantees: the requests of a round are returned in the kernel's order, and before any of a later round; a round takes no more than
//! the budget has room for, and one request at least.

use super::{REQUEST_BYTES, new_buffer};
use crate::recovery::kernel_request;
use crate::server::Server;
use bytes::Bytes;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use weft_client::shell::copy_threads::Rank;

/// Less is copied in the time that two threads take to wake each other.
pub const LARGE_BYTES: usize = 256 << 10;
const WIDEST_ROUND: usize = 8;
/// Of the scheduler's budget, for the buffers.
const SHARE_OF_BUDGET: usize = 16;
const UNIQUE: std::ops::Range<usize> = 8..16;

pub struct Intake {
    device: Arc<OwnedFd>,
    buffers: Vec<Vec<u8>>,
    /// Reads of the next round. With 0 the client's thread reads.
    width: usize,
    widest: usize,
}

#[derive(Default)]
pub struct Round {
    pub requests: Vec<Bytes>,
    pub errors: Vec<Errno>,
}

impl Intake {
    pub fn new(server: &Server, device: OwnedFd) -> Self {
        let buffers = server.client.scheduler().borrow().account().budget_bytes() / SHARE_OF_BUDGET / REQUEST_BYTES;
        let widest = if server.client.copy_threads().is_some() { buffers.min(WIDEST_ROUND) } else { 0 };
        Self { device: Arc::new(device), buffers: Vec::new(), width: 0, widest }
    }

    pub const fn is_on(&self) -> bool {
        self.width > 0
    }

    /// So many large requests have come, in a round or to the client's thread.
    pub fn note_large(&mut self, count: usize) {
        self.width = self.widest.min(2 * count);
    }

    pub async fn round(&mut self, server: &Server) -> Round {
        let Some(threads) = server.client.copy_threads() else { return Round::default() };
        let room_bytes = {
            let scheduler = server.client.scheduler().borrow();
            scheduler.account().budget_bytes().saturating_sub(scheduler.account().used_bytes())
        };
        let begin = |_| {
            let (device, buffer) = (Arc::clone(&self.device), self.buffers.pop());
            threads.run(Rank::Memory, move || read_one(&device, buffer.unwrap_or_else(new_buffer)))
        };
        let reads: Vec<_> = (0..self.width.min(1 + room_bytes / REQUEST_BYTES)).map(begin).collect();
        let mut round = Round::default();
        for read in reads {
            // After a panic nobody would answer what that thread has read.
            let (read, buffer) = read.await.map_or((Err(Errno::IO), None), |(read, buffer)| (read, Some(buffer)));
            self.buffers.extend(buffer);
            match read {
                Ok(request) => round.requests.push(request),
                Err(errno) => round.errors.push(errno),
            }
        }
        round.requests.sort_by_key(|request| place_in_queue(request));
        if !round.requests.is_empty() {
            self.note_large(round.requests.iter().filter(|request| request.len() >= LARGE_BYTES).count());
        }
        round
    }
}

/// # Errors
/// `WouldBlock` while the kernel has no request.
pub fn look(device: &OwnedFd) -> io::Result<()> {
    match poll(&mut [PollFd::new(device, PollFlags::IN)], Some(&Timespec::default())) {
        Ok(0) => Err(io::ErrorKind::WouldBlock.into()),
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn read_one(device: &OwnedFd, mut buffer: Vec<u8>) -> (Result<Bytes, Errno>, Vec<u8>) {
    let request = rustix::io::read(device, &mut *buffer).map(|length| Bytes::copy_from_slice(&buffer[..length]));
    (request, buffer)
}

/// The kernel numbers its requests as it queues them. An interrupt has the number of its request, plus one.
fn place_in_queue(request: &[u8]) -> impl Ord + use<> {
    let unique = request.get(UNIQUE).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_ne_bytes);
    (kernel_request(unique), unique & 1)
}
