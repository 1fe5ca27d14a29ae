//! Gathers the blocks that a checkpoint writes, so that the device gets many requests at once (design 6.10).
//!
//! Guarantees: a batch is empty after it was submitted, also after an error. Must not know: chunks, syncs.

use crate::disk::DiskFile;
use crate::pool::{self, Pool, PoolUse};
use crate::region::Region;
use crate::region::block_io::{self, BlockWrite};
use bytes::BytesMut;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use weft_types::{BLOCK_SIZE, aligned};

/// 4 MiB. A hard disk without a write cache loses a rotation between two batches of a stream.
pub(crate) const BATCH_BLOCKS: usize = 1024;

pub(crate) struct Batch<F> {
    /// Aligned. It is allocated for the first block, and its pages are touched only as they are needed.
    buffer: BytesMut,
    /// A slot, the offset in it, and the place in the buffer.
    writes: Vec<(Region<F>, u64, Range<usize>)>,
    /// The time that `submit` has waited for the device since the checkpoint last took this value.
    pub waited: Duration,
    pub has_failed: bool,
    pub pool: Option<Arc<Pool>>,
}

impl<F: DiskFile> Batch<F> {
    pub(crate) fn new(pool: Option<Arc<Pool>>) -> Self {
        Self { buffer: BytesMut::new(), writes: Vec::new(), waited: Duration::ZERO, has_failed: false, pool }
    }

    /// Queues a write of at most [`BATCH_BLOCKS`], and returns its buffer for the caller to overwrite.
    ///
    /// # Errors
    /// Those of earlier writes, which have to make room.
    pub(crate) fn push(&mut self, slot: &Region<F>, offset: u64, blocks: usize) -> io::Result<&mut [u8]> {
        let length_bytes = blocks * BLOCK_SIZE;
        if self.buffer.capacity() == 0 {
            self.buffer = aligned::with_capacity(0, BATCH_BLOCKS * BLOCK_SIZE);
        }
        if self.used_bytes() + length_bytes > BATCH_BLOCKS * BLOCK_SIZE {
            self.submit()?;
        }
        let place = self.used_bytes()..self.used_bytes() + length_bytes;
        self.buffer.resize(self.buffer.len().max(place.end), 0);
        match self.writes.last_mut() {
            Some((last, at, of_last)) if last.is_same(slot) && *at + of_last.len() as u64 == offset => {
                of_last.end = place.end
            }
            _ => self.writes.push((slot.clone(), offset, place.clone())),
        }
        Ok(&mut self.buffer[place])
    }

    fn used_bytes(&self) -> usize {
        self.writes.last().map_or(0, |(.., place)| place.end)
    }

    /// Waits until all queued writes have completed.
    pub(crate) fn submit(&mut self) -> io::Result<()> {
        let (queued, began) = (std::mem::take(&mut self.writes), Instant::now());
        if !queued.is_empty() {
            pool::require(self.pool.as_ref(), PoolUse::Blocks).inspect_err(|_| self.has_failed = true)?;
        }
        let writes = queued.iter().map(|(slot, offset, place)| BlockWrite {
            slot,
            offset: *offset,
            bytes: &self.buffer[place.clone()],
        });
        let errors = block_io::write_all(&writes.collect::<Vec<_>>()).into_iter().filter_map(Result::err);
        // A lack of space is retried, so it must not hide a failing device.
        let worst = errors.min_by_key(crate::error::is_no_space);
        self.waited += began.elapsed();
        self.has_failed |= worst.is_some();
        worst.map_or(Ok(()), Err)
    }
}
