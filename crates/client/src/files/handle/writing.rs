//! Writes and appends: when they are answered, and what they do to the size.
//!
//! Guarantees: a write is carried out whole or fails; one that fails makes the file no longer, and says "no space" only when
//! nothing worse happened (decision 0039).

use super::errors::worse;
use super::{OpenFile, end_of};
use crate::core::{Life, Operation};
use crate::options::Durability;
use crate::session::Session;
use bytes::Bytes;
use std::ops::Range;
use weft_proto::namespace::AttributeChange;
use weft_types::checksum::block_hashes;
use weft_types::geometry::ChunkPart;
use weft_types::{BLOCK_SIZE, BlockHash, BlockIndex, BlockRange, ErrorKind, VolumeId};

/// Less is hashed in the time that two threads take to wake each other.
const HASHED_ELSEWHERE_BYTES: usize = 128 << 10;

impl<S: Session> OpenFile<S> {
    /// Writes all of `data` at `offset`. Returns how much that is. The kernel makes an I/O error of a short asynchronous
    /// write, so there is none.
    ///
    /// # Errors
    /// `NoSpace`, `FileTooLarge`, `Io`, `TimedOut`, `Fenced`. A part of it may have been written within the file.
    pub async fn write(&self, offset: u64, data: Bytes, durability: Durability) -> Result<usize, ErrorKind> {
        self.before_write().await?;
        let durability = if self.flushes.write_begins() { Durability::Disk } else { durability };
        let written = self
            .with_space(|| async {
                let written = {
                    let _shared = self.file.gate.read().await;
                    self.write_in_gate(offset, data.clone(), durability).await
                };
                self.told(written).await
            })
            .await;
        self.flushes.write_answered(|| self.session().now());
        written
    }

    /// Somebody without the right to keep them is about to write: takes the set-id bits and the capabilities away, as
    /// a local file system does.
    ///
    /// # Errors
    /// What the metadata group refuses.
    pub async fn drop_set_id(&self) -> Result<(), ErrorKind> {
        self.drop_capabilities().await?;
        let mode = self.file.known.mode();
        let kept = without_set_id(mode);
        if kept == mode {
            return Ok(());
        }
        let change = AttributeChange { mode: Some(kept), ..AttributeChange::default() };
        Box::pin(self.files.change_attributes(self.inode(), change)).await.map(drop)
    }

    /// Writes at the end of the file, whichever host made it so long. Returns where that was. Only the holder of the
    /// size cap knows the end, so the cap is waited for.
    ///
    /// # Errors
    /// As `write`.
    pub async fn append(&self, data: Bytes, durability: Durability) -> Result<(u64, usize), ErrorKind> {
        self.before_write().await?;
        let _one = self.file.appending.lock().await;
        self.with_space(|| async {
            let appended = {
                let _shared = self.file.gate.read().await;
                self.append_in_gate(data.clone(), durability).await
            };
            self.told(appended).await
        })
        .await
    }

    async fn append_in_gate(&self, data: Bytes, durability: Durability) -> Result<(u64, usize), Failure> {
        let length = data.len() as u64;
        if let Some((generation, offset)) = self.session().earlier_append() {
            if generation != self.life()?.generation {
                let why = "the file was truncated while the mount restarted, so an append may or may not have happened";
                return Err(ErrorKind::Io(why.to_owned()).into());
            }
            return self.write_in_gate(offset, data, durability).await.map(|written| (offset, written));
        }
        loop {
            let end = || self.size_bytes().saturating_add(length);
            let extending = self.file.cap.begin_extending(&self.file.known, end).await?;
            let (life, offset) = (self.life()?, self.size_bytes());
            self.session().log_append(self.inode(), life.generation, offset);
            match self.write_once(offset, data.clone(), durability).await {
                // Truncated meanwhile: the end is elsewhere.
                Err(Failure { error: ErrorKind::Stale, .. }) => {
                    drop(extending);
                    self.file.known.refresh_past(life).await?;
                }
                result => return result.map(|written| (offset, written)),
            }
        }
    }

    /// Another host may have truncated the file since this session looked: then the placement groups refuse, nothing
    /// was done, and it is done again under the new generation.
    async fn write_in_gate(&self, offset: u64, data: Bytes, durability: Durability) -> Result<usize, Failure> {
        let end = end_of(offset, data.len() as u64)?;
        loop {
            self.session().check_fence()?;
            let life = self.life()?;
            let extending = self.file.permission_to_reach(end).await?;
            match self.write_once(offset, data.clone(), durability).await {
                Err(Failure { error: ErrorKind::Stale, .. }) => {
                    drop(extending);
                    self.file.known.refresh_past(life).await?;
                }
                result => return result,
            }
        }
    }

    /// The parts go to their placement groups side by side, so any of them may have landed when another is refused.
    async fn write_once(&self, offset: u64, data: Bytes, durability: Durability) -> Result<usize, Failure> {
        let end = end_of(offset, data.len() as u64)?;
        let mut hashed = self.hash_elsewhere(offset..end, &data).await?;
        let life = self.life()?;
        let lineage = self.file.known.lineage(life).await?;
        let ack = self.ack(durability);
        let parts = self.parts(offset..end)?;
        let answers: Vec<_> = parts
            .iter()
            .map(|part| {
                let data = data_of(part, offset, &data);
                // The file may have become another object while they were computed.
                let ready = hashed.iter_mut().find(|(of, _)| of == part).map(|(_, hashes)| std::mem::take(hashes));
                let operation = Operation::Write {
                    chunk: part.chunk,
                    offset_bytes: part.bytes.start,
                    generation: life.generation,
                    ack,
                    hashes: ready.unwrap_or_else(|| whole_block_hashes(self.session().volume().id, part, &data)),
                    data,
                };
                self.session().submit(Some(self.inode()), operation.on(&lineage))
            })
            .collect();
        let (mut landed, mut failed) = (Vec::new(), None);
        for (part, answer) in parts.into_iter().zip(answers) {
            // Wait for all of them: a part that is still under way may not land after an error was reported.
            match answer.await {
                Ok(_) => landed.push(part),
                Err(error) => failed = Some(worse(failed, error)),
            }
        }
        if let Some(error) = failed {
            if !landed.is_empty() {
                // The time of the change; it claims no size, and the error stays what it is.
                self.file.wrote(life, 0).await.ok();
            }
            return Err(Failure { error, landed: Some((life, landed)) });
        }
        self.file.wrote(life, end).await?;
        Ok(data.len())
    }

    /// Nothing for a small write, or where the session has no other thread.
    async fn hash_elsewhere(
        &self,
        bytes: Range<u64>,
        data: &Bytes,
    ) -> Result<Vec<(ChunkPart, Vec<BlockHash>)>, ErrorKind> {
        if data.len() < HASHED_ELSEWHERE_BYTES {
            return Ok(Vec::new());
        }
        let (volume, offset, parts, data) = (self.session().volume().id, bytes.start, self.parts(bytes)?, data.clone());
        let length = data.len();
        let hash = move |part: ChunkPart| {
            let hashes = whole_block_hashes(volume, &part, &data_of(&part, offset, &data));
            (part, hashes)
        };
        Ok(self.session().elsewhere(length, move || parts.into_iter().map(hash).collect()).await.unwrap_or_default())
    }

    /// What the caller is told. When there was no room for all of a write, what landed of it behind the end of the file becomes
    /// zeros first: it would be read as soon as the file grows over it. After any other error nobody can say what lands yet.
    async fn told<T>(&self, result: Result<T, Failure>) -> Result<T, ErrorKind> {
        let Failure { error, landed } = match result {
            Ok(done) => return Ok(done),
            Err(failure) => failure,
        };
        if let (ErrorKind::NoSpace, Some((life, landed))) = (&error, landed)
            && let Err(why) = Box::pin(self.take_back(life, &landed)).await
        {
            tracing::warn!(inode = %self.inode(), %why, "part of a write that ran out of space remains beyond the end of the file");
        }
        Err(error)
    }

    /// Makes zeros of what lies behind the end of the file of these parts. No write of this host is under way meanwhile, and no
    /// other host makes the file longer, so nothing there was ever acknowledged. The blocks stay: they may have been reserved,
    /// and a write that is tried again needs them.
    async fn take_back(&self, life: Life, landed: &[ChunkPart]) -> Result<(), ErrorKind> {
        let behind_now = || landed.iter().filter_map(|part| behind_the_end(part, self.size_bytes()));
        let Some(end) = behind_now().map(|range| range.end).max() else { return Ok(()) };
        let _alone = self.file.gate.write().await;
        let _extending = self.file.cap.begin_extending(&self.file.known, || end).await?;
        let now = self.life()?;
        if now.generation != life.generation {
            // A truncation has cut it off.
            return Ok(());
        }
        for range in behind_now() {
            self.zero_once(range, now, Durability::Volume).await?;
        }
        Ok(())
    }
}

/// A write that was not carried out whole.
struct Failure {
    error: ErrorKind,
    /// Parts of it that were, and the contents that they were written to.
    landed: Option<(Life, Vec<ChunkPart>)>,
}

impl From<ErrorKind> for Failure {
    fn from(error: ErrorKind) -> Self {
        Self { error, landed: None }
    }
}

/// The bytes of a part that lie behind the end of a file of this size.
fn behind_the_end(part: &ChunkPart, size_bytes: u64) -> Option<Range<u64>> {
    let end = part.file_offset + u64::from(part.bytes.end - part.bytes.start);
    let start = part.file_offset.max(size_bytes);
    (start < end).then_some(start..end)
}

/// The set-group-id bit of a file that its group may not execute means something else, and stays.
fn without_set_id(mode: u16) -> u16 {
    let set_gid = if mode & 0o010 != 0 { 0o2000 } else { 0 };
    mode & !(0o4000 | set_gid)
}

/// Of a write of `data` at `offset`.
fn data_of(part: &ChunkPart, offset: u64, data: &Bytes) -> Bytes {
    let start = usize::try_from(part.file_offset - offset).unwrap_or(usize::MAX);
    data.slice(start..start + (part.bytes.end - part.bytes.start) as usize)
}

/// Hashes of the blocks that a part covers whole, in order.
fn whole_block_hashes(volume: VolumeId, part: &ChunkPart, data: &Bytes) -> Vec<BlockHash> {
    let block = BLOCK_SIZE as u32;
    let first = part.bytes.start.div_ceil(block);
    let end = part.bytes.end / block;
    if first >= end {
        return Vec::new();
    }
    // A chunk has at most 2^15 blocks.
    let range = BlockRange::new(BlockIndex(first as u16), (end - first) as u16);
    let skipped = (first * block - part.bytes.start) as usize;
    block_hashes(volume, part.chunk, range, &data[skipped..skipped + range.byte_len()])
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::{ChunkId, ObjectId, block_hash};

    #[test]
    fn only_blocks_that_a_part_covers_whole_are_hashed() {
        let chunk = ChunkId { object: ObjectId(3), index: weft_types::ChunkIndex(0) };
        let data = Bytes::from((0..10_000u32).map(|n| n as u8).collect::<Vec<_>>());
        let part = ChunkPart { chunk, bytes: 4_000..14_000, file_offset: 4_000 };
        let hashes = whole_block_hashes(VolumeId(1), &part, &data);
        // Bytes 4,000 to 14,000 cover blocks 1 and 2 whole.
        let expected: Vec<_> = [(1u16, 96usize), (2, 4_192)]
            .map(|(block, at)| block_hash(VolumeId(1), chunk, BlockIndex(block), &data[at..at + BLOCK_SIZE]))
            .to_vec();
        assert_eq!(hashes, expected);
        let inside = ChunkPart { chunk, bytes: 10..4_000, file_offset: 10 };
        assert!(whole_block_hashes(VolumeId(1), &inside, &data.slice(0..3_990)).is_empty());
    }

    #[test]
    fn only_what_lies_behind_the_end_is_taken_back() {
        let chunk = ChunkId { object: ObjectId(3), index: weft_types::ChunkIndex(1) };
        let part = ChunkPart { chunk, bytes: 100..500, file_offset: 10_100 };
        assert_eq!(behind_the_end(&part, 0), Some(10_100..10_500));
        assert_eq!(behind_the_end(&part, 10_100), Some(10_100..10_500));
        assert_eq!(behind_the_end(&part, 10_300), Some(10_300..10_500));
        assert_eq!(behind_the_end(&part, 10_500), None);
        assert_eq!(behind_the_end(&part, u64::MAX), None);
    }
}
