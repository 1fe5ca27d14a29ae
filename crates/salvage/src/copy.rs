//! Writes a whole file out, several chunks at a time, and reports its flawed ranges in order.
//!
//! Guarantees: blocks of zeros are not written. While every group has a current replica, the cost follows the file's data and not its length.

use crate::assembly::{Assembled, ZEROS, assemble};
use crate::volume::{Volume, flaw_of};
use crate::{Flaw, SavedFile};
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use weft_store::Disk;
use weft_types::{BLOCK_SIZE, BlockIndex, BlockRange, ChunkIndex};

/// The threads wait for each other after so many chunks, which bounds the ranges that wait to be reported.
const BATCH_CHUNKS: usize = 256;

/// A sparse file that has its length already.
pub trait Output: Sync {
    /// # Errors
    /// When it cannot be written, which ends the copy.
    fn write_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()>;
    /// So many more bytes of the file's length are done.
    fn advance(&self, bytes: u64);
}

type Flawed = Vec<(Range<u64>, Flaw)>;

impl<D: Disk> Volume<'_, D> {
    /// Each of `threads` has a buffer of one chunk. Neighbouring ranges of one kind are reported as one.
    ///
    /// # Errors
    /// Those of `output` and `report`.
    pub fn copy(
        &self,
        file: &SavedFile,
        threads: usize,
        output: &impl Output,
        report: &mut dyn FnMut(Range<u64>, Flaw) -> io::Result<()>,
    ) -> io::Result<()> {
        let chunk_bytes = u64::from(self.chunk_size.bytes());
        let count = file.size_bytes.div_ceil(chunk_bytes);
        let mut indexes: Box<dyn Iterator<Item = u64>> = if self.is_current_for(file) {
            let mut stored: Vec<u32> = self.chunks_of(file).map(|(index, ..)| index.0).collect();
            stored.sort_unstable();
            stored.dedup();
            Box::new(stored.into_iter().map(u64::from).take_while(move |index| *index < count))
        } else {
            Box::new(0..count)
        };
        let mut buffers = vec![vec![0; chunk_bytes as usize]; threads.clamp(1, count.max(1) as usize)];
        let mut ranges =
            Ranges { of_file: flaw_of(file), certain_bytes: file.certain_bytes, open: None, done_bytes: 0, report };
        let mut advanced_bytes = 0;
        loop {
            let batch: Vec<u64> = indexes.by_ref().take(BATCH_CHUNKS).collect();
            let Some(last) = batch.last() else { break };
            for (range, flaw) in self.copy_batch(file, &batch, &mut buffers, output)? {
                ranges.add(range, flaw)?;
            }
            let end_bytes = ((last + 1) * chunk_bytes).min(file.size_bytes);
            let copied_bytes: u64 =
                batch.iter().map(|index| self.bytes_of(file, *index)).map(|it| it.end - it.start).sum();
            output.advance(end_bytes - advanced_bytes - copied_bytes);
            advanced_bytes = end_bytes;
        }
        output.advance(file.size_bytes - advanced_bytes);
        ranges.finish(file.size_bytes)
    }

    fn bytes_of(&self, file: &SavedFile, index: u64) -> Range<u64> {
        let chunk_bytes = u64::from(self.chunk_size.bytes());
        index * chunk_bytes..((index + 1) * chunk_bytes).min(file.size_bytes)
    }

    fn copy_batch(
        &self,
        file: &SavedFile,
        batch: &[u64],
        buffers: &mut [Vec<u8>],
        output: &impl Output,
    ) -> io::Result<Flawed> {
        let next = AtomicUsize::new(0);
        let work = |buffer: &mut Vec<u8>| {
            let mut flawed = Flawed::new();
            while let Some(index) = batch.get(next.fetch_add(1, Ordering::Relaxed)) {
                flawed.append(&mut self.copy_chunk(file, *index, buffer, output)?);
            }
            io::Result::Ok(flawed)
        };
        let mut flawed = std::thread::scope(|scope| {
            let (own, others) = buffers.split_at_mut(1);
            let threads: Vec<_> = others.iter_mut().map(|buffer| scope.spawn(|| work(buffer))).collect();
            let mut flawed = work(&mut own[0])?;
            for thread in threads {
                flawed.append(&mut thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
            }
            io::Result::Ok(flawed)
        })?;
        flawed.sort_by_key(|(range, _)| range.start);
        Ok(flawed)
    }

    fn copy_chunk(&self, file: &SavedFile, index: u64, buffer: &mut [u8], output: &impl Output) -> io::Result<Flawed> {
        let bytes = self.bytes_of(file, index);
        let in_file =
            |run: BlockRange| bytes.start + run.byte_range().start..(bytes.start + run.byte_range().end).min(bytes.end);
        let blocks = || (0..(bytes.end - bytes.start).div_ceil(BLOCK_SIZE as u64) as u16).map(BlockIndex);
        let flawed = match assemble(self, file, ChunkIndex(index as u32), buffer) {
            Assembled::Nothing(flaw) => flaw.map(|flaw| (bytes.clone(), flaw)).into_iter().collect(),
            Assembled::Blocks(flaws) => {
                let with_data = blocks().zip(buffer.as_chunks::<BLOCK_SIZE>().0).filter(|(_, bytes)| **bytes != ZEROS);
                for (run, ()) in BlockRange::runs(with_data.map(|(block, _)| (block, ()))) {
                    let Range { start, end } = in_file(run);
                    output.write_at(&buffer[(start - bytes.start) as usize..(end - bytes.start) as usize], start)?;
                }
                let runs = BlockRange::runs(blocks().zip(flaws).filter_map(|(block, flaw)| Some((block, flaw?))));
                runs.into_iter().map(|(run, flaw)| (in_file(run), flaw)).collect()
            }
        };
        output.advance(bytes.end - bytes.start);
        Ok(flawed)
    }
}

/// Joins ranges, and gives what lies between them the flaw of the whole file.
struct Ranges<'r> {
    of_file: Option<Flaw>,
    /// The flaw of the file begins here.
    certain_bytes: u64,
    open: Option<(Range<u64>, Flaw)>,
    done_bytes: u64,
    report: &'r mut dyn FnMut(Range<u64>, Flaw) -> io::Result<()>,
}

impl Ranges<'_> {
    fn add(&mut self, range: Range<u64>, flaw: Flaw) -> io::Result<()> {
        self.cover_to(range.start, None)?;
        self.cover_to(range.end, Some(flaw))
    }

    fn cover_to(&mut self, end_bytes: u64, flaw: Option<Flaw>) -> io::Result<()> {
        self.extend_to(self.certain_bytes.min(end_bytes).max(self.done_bytes), flaw)?;
        self.extend_to(end_bytes, self.of_file.max(flaw))
    }

    fn extend_to(&mut self, end_bytes: u64, flaw: Option<Flaw>) -> io::Result<()> {
        let start_bytes = std::mem::replace(&mut self.done_bytes, end_bytes);
        match &mut self.open {
            _ if start_bytes == end_bytes => {}
            Some((range, open)) if Some(*open) == flaw => range.end = end_bytes,
            open => {
                let closed = std::mem::replace(open, flaw.map(|flaw| (start_bytes..end_bytes, flaw)));
                closed.map_or(Ok(()), |(range, flaw)| (self.report)(range, flaw))?;
            }
        }
        Ok(())
    }

    fn finish(mut self, size_bytes: u64) -> io::Result<()> {
        self.cover_to(size_bytes, None)?;
        self.open.map_or(Ok(()), |(range, flaw)| (self.report)(range, flaw))
    }
}
