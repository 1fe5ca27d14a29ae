//! Ranges without data of their own: discard, zeros, reservations, a longer file.

use super::errors::worse;
use super::{OpenFile, PARTS_AT_A_TIME, end_of};
use crate::core::{Life, Operation};
use crate::files::chunk_walk::{ChunkWalk, Purpose};
use crate::files::requests::settle;
use crate::mutants::{Mutant, planted};
use crate::options::{Durability, SizeEffect};
use crate::session::Session;
use std::collections::VecDeque;
use std::ops::Range;
use weft_types::geometry::ChunkPart;
use weft_types::limits::{FILLS_AT_A_TIME, MAX_FILL_BYTES};
use weft_types::{BLOCK_SIZE, ChunkId, ErrorKind, PresentBlocks};

impl<S: Session> OpenFile<S> {
    /// Makes a range read as zeros and frees its whole blocks. The size stays.
    ///
    /// # Errors
    /// As `write`.
    pub async fn discard(&self, range: Range<u64>) -> Result<(), ErrorKind> {
        self.discard_with(range, Durability::Volume).await
    }

    /// # Errors
    /// As `write`.
    pub async fn discard_with(&self, range: Range<u64>, durability: Durability) -> Result<(), ErrorKind> {
        self.with_space(|| self.try_discard(range.clone(), durability)).await
    }

    async fn try_discard(&self, range: Range<u64>, durability: Durability) -> Result<(), ErrorKind> {
        self.before_write().await?;
        let _shared = self.file.gate.read().await;
        loop {
            let life = self.life()?;
            match self.discard_once(range.clone(), life, durability).await {
                Err(ErrorKind::Stale) => self.file.known.refresh_past(life).await?,
                result => {
                    self.contents_changed();
                    return result;
                }
            }
        }
    }

    async fn discard_once(&self, range: Range<u64>, life: Life, durability: Durability) -> Result<(), ErrorKind> {
        self.session().check_fence()?;
        if range.end > self.size_bytes() {
            // Somebody else may have made it longer.
            self.file.refresh().await?;
        }
        let lineage = self.file.known.lineage(life).await?;
        let chunk_bytes = u64::from(self.session().volume().chunk_size.bytes());
        let end = range.end.min(self.size_bytes().next_multiple_of(chunk_bytes));
        let bytes = range.start.min(end)..end;
        let mut walk = ChunkWalk::new(self.session(), life.object, &lineage, &bytes, Purpose::Discard);
        if walk.may_skip() {
            // A write whose caller was told of a timeout may yet create a chunk.
            settle(self.session(), Some(self.inode())).await?;
        }
        while let batch = walk.next(PARTS_AT_A_TIME).await?
            && !batch.is_empty()
        {
            let answers: Vec<_> = batch
                .iter()
                .flat_map(|visited| {
                    self.session().volume().chunk_size.split(life.object, walk.bytes_of(visited.chunk, &bytes))
                })
                .map(|part| {
                    let operation = Operation::Discard {
                        chunk: part.chunk,
                        offset_bytes: part.bytes.start,
                        length_bytes: part.bytes.end - part.bytes.start,
                        generation: life.generation,
                        ack: self.ack(durability),
                    };
                    self.session().submit(Some(self.inode()), operation.on(&lineage))
                })
                .collect();
            for answer in answers {
                answer.await?;
            }
        }
        // The time of the change; the size is covered already.
        self.file.wrote(life, 0).await
    }

    /// FALLOC_FL_ZERO_RANGE: the range reads as zeros, and later writes into it find room. When there is not enough, what was
    /// zeroed and reserved by then stays so, as on ext4.
    ///
    /// # Errors
    /// As `write`.
    pub async fn zero(&self, range: Range<u64>, size: SizeEffect) -> Result<(), ErrorKind> {
        self.zero_with(range, size, Durability::Volume).await
    }

    /// # Errors
    /// As `write`.
    pub async fn zero_with(
        &self,
        range: Range<u64>,
        size: SizeEffect,
        durability: Durability,
    ) -> Result<(), ErrorKind> {
        self.with_space(|| self.fill(range.clone(), size, PresentBlocks::Zero, durability)).await
    }

    /// fallocate(2) without a flag that says otherwise: absent blocks of the range become zeros that are there, so that later
    /// writes into it find room. When there is not enough, what was reserved by then stays so, as on ext4.
    ///
    /// # Errors
    /// As `write`.
    pub async fn reserve(&self, range: Range<u64>, size: SizeEffect) -> Result<(), ErrorKind> {
        self.with_space(|| self.fill(range.clone(), size, PresentBlocks::Keep, Durability::Volume)).await
    }

    async fn fill(
        &self,
        range: Range<u64>,
        size: SizeEffect,
        present: PresentBlocks,
        durability: Durability,
    ) -> Result<(), ErrorKind> {
        end_of(range.end, 0)?;
        self.before_write().await?;
        let _shared = self.file.gate.read().await;
        loop {
            let life = self.life()?;
            let filled = self.fill_and_extend(range.clone(), size, present, life, durability).await;
            self.contents_changed();
            match filled {
                // Another host has truncated it meanwhile, and cut off some of what was reserved.
                Err(ErrorKind::Stale) => self.file.known.refresh_past(life).await?,
                result => return result,
            }
        }
    }

    async fn fill_and_extend(
        &self,
        range: Range<u64>,
        size: SizeEffect,
        present: PresentBlocks,
        life: Life,
        durability: Durability,
    ) -> Result<(), ErrorKind> {
        let chunk_bytes = u64::from(self.session().volume().chunk_size.bytes());
        if range.end > chunk_bytes && self.session().names().borrow().is_used() && !planted(Mutant::ReserveWithoutRoom)
        {
            // The deletion of a file that never had room behind its first chunk would not find these blocks (design 9.2).
            drop(self.file.permission_to_reach(chunk_bytes + 1).await?);
        }
        match present {
            PresentBlocks::Keep => self.fill_once(range.clone(), life, durability).await?,
            PresentBlocks::Zero => self.zero_once(range.clone(), life, durability).await?,
        }
        if self.life()? != life {
            return Err(ErrorKind::Stale);
        }
        // The time of the change; it claims no size.
        self.file.wrote(life, 0).await?;
        match size {
            SizeEffect::Keep => Ok(()),
            SizeEffect::Extend => self.extend_in_gate(range.end).await,
        }
    }

    async fn fill_once(&self, range: Range<u64>, life: Life, durability: Durability) -> Result<(), ErrorKind> {
        self.submit_fills(life, self.fills(range, PresentBlocks::Keep, life, durability)).await
    }

    /// Whole blocks become zeros at once. Of a block at either end only a part may: it is zeroed as a discard does that, for a
    /// write would claim that the file reaches there (decision 0020), and reserved. Which of the two comes first makes no
    /// difference.
    pub(super) async fn zero_once(
        &self,
        range: Range<u64>,
        life: Life,
        durability: Durability,
    ) -> Result<(), ErrorKind> {
        let (generation, ack) = (life.generation, self.ack(durability));
        let (whole, ragged) = whole_and_ragged(&range);
        let parts = ragged.into_iter().flat_map(|part| {
            let zeroed = self.session().volume().chunk_size.split(life.object, part.clone()).map(move |part| {
                let (offset_bytes, length_bytes) = (part.bytes.start, part.bytes.end - part.bytes.start);
                Operation::Discard { chunk: part.chunk, offset_bytes, length_bytes, generation, ack }
            });
            zeroed.chain(self.fills(part, PresentBlocks::Keep, life, durability))
        });
        self.submit_fills(life, parts.chain(self.fills(whole, PresentBlocks::Zero, life, durability))).await
    }

    fn fills(
        &self,
        range: Range<u64>,
        present: PresentBlocks,
        life: Life,
        durability: Durability,
    ) -> impl Iterator<Item = Operation> + use<S> {
        let (generation, ack) = (life.generation, self.ack(durability));
        let parts = self.session().volume().chunk_size.split(life.object, range);
        parts.flat_map(|part| fill_pieces(&part)).map(move |(chunk, bytes)| {
            let (offset_bytes, length_bytes) = (bytes.start, bytes.end - bytes.start);
            Operation::Fill { chunk, offset_bytes, length_bytes, generation, ack, present }
        })
    }

    /// A bounded number at a time: the kernel holds the inode meanwhile, so none waits for another.
    async fn submit_fills(&self, life: Life, mut operations: impl Iterator<Item = Operation>) -> Result<(), ErrorKind> {
        self.session().check_fence()?;
        let lineage = self.file.known.lineage(life).await?;
        let mut under_way = VecDeque::new();
        let mut failed = None;
        loop {
            while under_way.len() < FILLS_AT_A_TIME && failed.is_none() {
                let Some(operation) = operations.next() else { break };
                under_way.push_back(self.session().submit(Some(self.inode()), operation.on(&lineage)));
            }
            // All of them are waited for: one that is under way may not land after an error was reported.
            let Some(answer) = under_way.pop_front() else { return failed.map_or(Ok(()), Err) };
            if let Err(error) = answer.await {
                failed = Some(worse(failed, error));
            }
        }
    }

    /// The file reaches to `end`, without more room than it has.
    ///
    /// # Errors
    /// As `write`.
    pub async fn extend_to(&self, end: u64) -> Result<(), ErrorKind> {
        end_of(end, 0)?;
        let _shared = self.file.gate.read().await;
        self.extend_in_gate(end).await
    }

    async fn extend_in_gate(&self, end: u64) -> Result<(), ErrorKind> {
        self.session().check_fence()?;
        let Some(_extending) = self.file.permission_to_reach(end).await? else { return Ok(()) };
        let life = self.life()?;
        self.file.wrote(life, end).await?;
        // No placement group knows of an end without data: only the metadata group can keep it.
        self.file.commit_if_grown().await
    }
}

/// The blocks that a range covers whole, and its bytes before and behind them; either may be empty.
fn whole_and_ragged(range: &Range<u64>) -> (Range<u64>, [Range<u64>; 2]) {
    let block = BLOCK_SIZE as u64;
    let first = range.start.next_multiple_of(block).min(range.end);
    let last = (range.end / block * block).max(first);
    (first..last, [range.start..first, last..range.end])
}

/// A part of a chunk in pieces that one fill may have, each to the end of a block.
fn fill_pieces(part: &ChunkPart) -> impl Iterator<Item = (ChunkId, Range<u32>)> + use<> {
    let (chunk, bytes) = (part.chunk, part.bytes.clone());
    let first = bytes.start / MAX_FILL_BYTES;
    let last = (bytes.end - 1) / MAX_FILL_BYTES;
    (first..=last).map(move |piece| {
        let from = bytes.start.max(piece * MAX_FILL_BYTES);
        (chunk, from..bytes.end.min((piece + 1) * MAX_FILL_BYTES))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::ObjectId;

    #[test]
    fn a_large_chunk_is_filled_in_pieces() {
        let chunk = ChunkId { object: ObjectId(3), index: weft_types::ChunkIndex(0) };
        let most = MAX_FILL_BYTES;
        let pieces = |bytes: Range<u32>| {
            let part = ChunkPart { chunk, bytes, file_offset: 0 };
            fill_pieces(&part).map(|(_, piece)| (piece.start, piece.end)).collect::<Vec<_>>()
        };
        assert_eq!(pieces(5..6), [(5, 6)]);
        assert_eq!(pieces(0..most), [(0, most)]);
        assert_eq!(pieces(7..2 * most + 1), [(7, most), (most, 2 * most), (2 * most, 2 * most + 1)]);
    }

    #[test]
    fn zeros_are_made_of_whole_blocks_and_of_the_ragged_ends_that_there_are() {
        let cut = |range: Range<u64>| {
            let (whole, [head, tail]) = whole_and_ragged(&range);
            assert_eq!((head.start, head.end, whole.end, tail.end), (range.start, whole.start, tail.start, range.end));
            (head.end - head.start, whole.end - whole.start, tail.end - tail.start)
        };
        assert_eq!(cut(0..8192), (0, 8192, 0));
        assert_eq!(cut(1..8191), (4095, 0, 4095));
        assert_eq!(cut(4095..8193), (1, 4096, 1));
        assert_eq!(cut(10..20), (10, 0, 0));
        assert_eq!(cut(4096..4100), (0, 0, 4));
        assert_eq!(cut(4000..8192), (96, 4096, 0));
        assert_eq!(cut(7..7), (0, 0, 0));
    }
}
