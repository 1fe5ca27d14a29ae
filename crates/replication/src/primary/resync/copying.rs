//! The contents of a resync's target, chunk by chunk.
//!
//! Why a comparison needs no lock and a copy does: the target applies every entry of the stream. If its block is equal to
//! ours at some moment, it stays equal. If not, the copy must be what our block is at the copy's own place in the log, so
//! nothing may change the block between the read and that place.
//!
//! Owns: what is still to be compared and copied, and how much is under way. Guarantees: it keeps to the pace, and to what the
//! target has room for. Must not know: how the target joined, and what comes after the contents.

use super::compare::{Difference, adds_blocks, compare};
use crate::core::Context;
use crate::events::{BadBlock, ReadOutcome};
use crate::layers::{CopyRun, runs_to_copy};
use crate::mutants::{Mutant, planted};
use crate::primary::log::{LockId, Log};
use crate::primary::members::Peer;
use crate::primary::store_reads::{ReadPurpose, StoreReads};
use crate::scope::Scope;
use crate::tuning::{
    RESYNC_COMPARISON_BYTES, RESYNC_COPY_BYTES, RESYNC_LEAST_PIECE_BYTES, RESYNC_PARALLEL_CHUNKS,
    RESYNC_PIECES_PER_SECOND, RESYNC_RETRY, RESYNC_UNPACED_COMPARISONS, RESYNC_WINDOW_BYTES, RESYNC_WINDOWS_PER_SECOND,
};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use weft_proto::replication::{ChunkDigest, Message};
use weft_types::{
    BLOCK_SIZE, BlockIndex, BlockRange, BootTime, ChunkId, DiskId, Effect, Epoch, LogPosition, RunKind, checksum,
};

pub(super) struct Copying {
    todo: BTreeSet<ChunkId>,
    active: BTreeMap<ChunkId, ChunkCopy>,
    /// Copies of chunks that were begun, to tell them apart.
    attempts: u64,
    /// Copies sequenced and not yet on the target.
    sent: VecDeque<(LogPosition, usize)>,
    under_way_bytes: usize,
    allowance_bytes: u64,
    /// The most that is under way, whatever the target takes.
    window_bytes: usize,
    refilled: BootTime,
    /// Our own hashes of a chunk to copy do not verify.
    pub has_met_damage: bool,
    /// Since then it has met such chunks, and has compared or copied no other.
    pub blocked_since: Option<BootTime>,
    /// Some chunk has more blocks here than on the target.
    pub adds_blocks: bool,
    pub chunks_total: u64,
    pub bytes_copied: u64,
    pub bytes_equal: u64,
}

enum ChunkCopy {
    /// Asked for the target's hashes.
    Hashing {
        asked: BootTime,
    },
    /// Has the target's hashes, and waits for a load of its own.
    Loading {
        theirs: Option<ChunkDigest>,
    },
    Copying {
        attempt: u64,
        ranges: VecDeque<BlockRange>,
        reading: usize,
        last: LogPosition,
    },
}

/// A read for a copy. It may come back when its chunk is compared or copied anew, and is of no use then.
pub(crate) struct CopyRead {
    pub run: u64,
    pub chunk: ChunkId,
    attempt: u64,
    range: BlockRange,
    lock: Option<LockId>,
}

impl CopyRead {
    pub fn unlock(&self, log: &mut Log) {
        if let Some(lock) = self.lock {
            log.unlock(Scope::Blocks(self.chunk, self.range), lock);
        }
    }
}

impl Copying {
    pub const fn new(now: BootTime) -> Self {
        Self {
            todo: BTreeSet::new(),
            active: BTreeMap::new(),
            attempts: 0,
            sent: VecDeque::new(),
            under_way_bytes: 0,
            allowance_bytes: RESYNC_COPY_BYTES as u64,
            window_bytes: RESYNC_WINDOW_BYTES,
            refilled: now,
            has_met_damage: false,
            blocked_since: None,
            adds_blocks: false,
            chunks_total: 0,
            bytes_copied: 0,
            bytes_equal: 0,
        }
    }

    /// These may differ.
    pub fn add(&mut self, chunks: impl IntoIterator<Item = ChunkId>) {
        self.todo.extend(chunks);
    }

    pub fn open_chunks(&self) -> u64 {
        (self.todo.len() + self.active.len()) as u64
    }

    /// Asks the target for the hashes of the next chunks. False when no chunk is left.
    pub fn ask_hashes(&mut self, cx: &mut Context<'_>, epoch: Epoch, run: u64, target: &Peer) -> bool {
        let now = cx.clock.now;
        for (chunk, copy) in &mut self.active {
            if let ChunkCopy::Hashing { asked } = copy
                && now.since(*asked) >= RESYNC_RETRY
            {
                *asked = now;
                cx.send(target.disk, target.incarnation, Message::HashChunk { epoch, run, chunk: *chunk });
            }
        }
        let cost_bytes = if self.attempts < RESYNC_UNPACED_COMPARISONS { 0 } else { RESYNC_COMPARISON_BYTES };
        while self.active.len() < RESYNC_PARALLEL_CHUNKS && self.allowance_bytes >= cost_bytes {
            let Some(chunk) = self.todo.pop_first() else { break };
            self.allowance_bytes -= cost_bytes;
            self.active.insert(chunk, ChunkCopy::Hashing { asked: now });
            cx.send(target.disk, target.incarnation, Message::HashChunk { epoch, run, chunk });
        }
        self.open_chunks() > 0
    }

    /// Compares the chunks whose hashes have come.
    pub fn on_loaded(&mut self, cx: &mut Context<'_>, log: &mut Log, target: DiskId) {
        let loaded = self.active.iter_mut().filter_map(|(chunk, copy)| {
            let ChunkCopy::Loading { theirs } = copy else { return None };
            let theirs = cx.view.has_hashes(&[*chunk]).then(|| theirs.take())?;
            *copy = ChunkCopy::Hashing { asked: cx.clock.now };
            Some((*chunk, theirs))
        });
        for (chunk, theirs) in loaded.collect::<Vec<_>>() {
            self.on_hashes(cx, log, target, chunk, theirs.as_ref());
        }
    }

    pub fn is_loading(&self) -> bool {
        self.active.values().any(|copy| matches!(copy, ChunkCopy::Loading { .. }))
    }

    /// What of one chunk has to be copied.
    pub fn on_hashes(
        &mut self,
        cx: &mut Context<'_>,
        log: &mut Log,
        target: DiskId,
        chunk: ChunkId,
        theirs: Option<&ChunkDigest>,
    ) {
        if !matches!(self.active.get(&chunk), Some(ChunkCopy::Hashing { .. })) {
            return;
        }
        if !cx.view.has_hashes(&[chunk]) {
            self.active.insert(chunk, ChunkCopy::Loading { theirs: theirs.cloned() });
            return;
        }
        let ours = cx.view.chunk_digest(chunk);
        let (difference, equal_blocks) = compare(ours.as_ref(), theirs);
        self.adds_blocks |= adds_blocks(ours.as_ref(), theirs);
        self.bytes_equal += equal_blocks * BLOCK_SIZE as u64;
        self.blocked_since = (difference == Difference::Unknown).then(|| self.blocked_since.unwrap_or(cx.clock.now));
        match difference {
            Difference::Unknown => {
                // Our own hashes do not verify. Ask again later: a rewrite may have restored them.
                self.has_met_damage = true;
                self.active.insert(chunk, ChunkCopy::Hashing { asked: cx.clock.now });
            }
            Difference::Blocks(ranges) => self.begin(chunk, ranges, LogPosition::ZERO),
            Difference::DeleteThen(ranges) if ranges.is_empty() && planted(Mutant::KeepAbsent) => {
                self.begin(chunk, ranges, LogPosition::ZERO);
            }
            Difference::DeleteThen(ranges) => {
                // What is deleted and what is copied must be the chunk as of one place in the log.
                let scope = Scope::Blocks(chunk, BlockRange::new(BlockIndex(0), u16::MAX));
                if log.is_locked(scope) || log.window.touches(cx.view.log_end(), chunk.object) {
                    self.active.remove(&chunk);
                    self.todo.insert(chunk);
                    return;
                }
                let last = log.sequence_copy(cx, target, Effect::DeleteChunk { chunk }, Bytes::new());
                self.begin(chunk, ranges, last);
            }
        }
    }

    /// `last` is where in the log the chunk's last copy so far lies.
    fn begin(&mut self, chunk: ChunkId, ranges: VecDeque<BlockRange>, last: LogPosition) {
        self.attempts += 1;
        self.active.insert(chunk, ChunkCopy::Copying { attempt: self.attempts, ranges, reading: 0, last });
    }

    /// Reads what is to be copied, as much as the pace and the target allow.
    pub fn read(&mut self, cx: &mut Context<'_>, log: &mut Log, store_reads: &mut StoreReads, run: u64, target: &Peer) {
        let lock_free = planted(Mutant::CopyWithoutLock);
        // Half of what the target takes: a copy that finds no place beside ordinary entries has to be made again.
        let window = self.window_bytes.min(target.stream_bytes() / 2);
        for (chunk, copy) in &mut self.active {
            let ChunkCopy::Copying { attempt, ranges, reading, .. } = copy else { continue };
            while let Some(whole) = ranges.front().copied() {
                let range = BlockRange::new(whole.first, whole.count.min((self.window_bytes / BLOCK_SIZE) as u16));
                let bytes = range.byte_len();
                let full = self.under_way_bytes + bytes > window && self.under_way_bytes > 0;
                let scope = Scope::Blocks(*chunk, range);
                if full || self.allowance_bytes < bytes as u64 || (!lock_free && log.is_locked(scope)) {
                    break;
                }
                ranges.pop_front();
                if range != whole {
                    ranges.push_front(BlockRange::new(
                        BlockIndex(range.first.0 + range.count),
                        whole.count - range.count,
                    ));
                }
                *reading += 1;
                self.under_way_bytes += bytes;
                self.allowance_bytes -= bytes as u64;
                let lock = (!lock_free).then(|| log.lock(scope));
                let read = CopyRead { run, chunk: *chunk, attempt: *attempt, range, lock };
                store_reads.read_blocks(cx, log, ReadPurpose::Copy(read), *chunk, range);
            }
        }
    }

    /// The blocks are in hand and were locked until now: gives the copy its place in the log. Returns one that has to be repaired
    /// before it can be copied.
    pub fn on_read(
        &mut self,
        cx: &mut Context<'_>,
        log: &mut Log,
        target: DiskId,
        read: &CopyRead,
        outcome: ReadOutcome,
    ) -> Option<(ChunkId, BadBlock)> {
        let any_attempt = planted(Mutant::CountLateReads);
        self.under_way_bytes -= read.range.byte_len();
        let (ranges, reading) = match self.active.get_mut(&read.chunk) {
            Some(ChunkCopy::Copying { attempt, ranges, reading, .. }) if *attempt == read.attempt || any_attempt => {
                (ranges, reading)
            }
            // The copies were lost in the meantime; what this one was for is found again by comparing.
            _ => return None,
        };
        *reading -= 1;
        let bytes = match outcome {
            ReadOutcome::Done { bytes, bad } if bad.is_empty() && bytes.len() == read.range.byte_len() => bytes,
            ReadOutcome::Done { bad, .. } => {
                ranges.push_back(read.range);
                return bad.first().map(|bad| (read.chunk, *bad));
            }
            ReadOutcome::Failed => {
                ranges.push_back(read.range);
                return None;
            }
        };
        // Nothing of these blocks is in the open batch (they were locked), so the store's presence is that of now.
        let digest = cx.view.chunk_digest(read.chunk);
        if let Some((digest, runs)) = digest.as_ref().and_then(|it| Some((it, runs_to_copy(it, read.range.blocks())?)))
        {
            self.sequence(cx, log, target, read, (&bytes, digest, runs));
        } else {
            // The chunk has gone, or has lost hashes since the read.
            self.active.remove(&read.chunk);
            self.todo.insert(read.chunk);
        }
        None
    }

    fn sequence(
        &mut self,
        cx: &mut Context<'_>,
        log: &mut Log,
        target: DiskId,
        read: &CopyRead,
        (bytes, digest, runs): (&Bytes, &ChunkDigest, Vec<CopyRun>),
    ) {
        let volume = cx.core.config.pg.volume;
        let (chunk, generation, end_bytes) = (read.chunk, digest.generation, digest.end_bytes);
        let mut last = LogPosition::ZERO;
        let mut sent_bytes = 0;
        for (range, kind) in runs {
            let (effect, data) = if kind == Some(RunKind::Data) {
                let start = usize::from(range.first.0 - read.range.first.0) * BLOCK_SIZE;
                let data = bytes.slice(start..start + range.byte_len());
                let hashes = checksum::block_hashes(volume, chunk, range, &data);
                (Effect::Write { chunk, range, hashes, end_bytes, generation }, data)
            } else if kind.is_some() && !planted(Mutant::HolesNotCopied) {
                (Effect::Cover { chunk, range, generation }, Bytes::new())
            } else {
                (Effect::Discard { chunk, range, generation }, Bytes::new())
            };
            sent_bytes += data.len();
            last = log.sequence_copy(cx, target, effect, data);
        }
        self.blocked_since = None;
        self.bytes_copied += sent_bytes as u64;
        self.under_way_bytes += sent_bytes;
        self.sent.push_back((last, sent_bytes));
        if let Some(ChunkCopy::Copying { last: chunk_last, .. }) = self.active.get_mut(&chunk) {
            *chunk_last = last;
        }
    }

    /// What was being copied is compared again.
    pub fn lost(&mut self) {
        let lost: Vec<ChunkId> = self.active.keys().copied().collect();
        self.todo.extend(lost);
        self.active.clear();
        let landed: usize = self.sent.drain(..).map(|(_, bytes)| bytes).sum();
        self.under_way_bytes -= landed;
    }

    /// The target stands at `acked`. True when something is finished by that.
    pub fn landed(&mut self, acked: LogPosition) -> bool {
        let before = (self.sent.len(), self.active.len());
        while self.sent.front().is_some_and(|(last, _)| *last <= acked) {
            self.under_way_bytes -= self.sent.pop_front().map_or(0, |(_, bytes)| bytes);
        }
        self.active.retain(|_, copy| match copy {
            ChunkCopy::Hashing { .. } | ChunkCopy::Loading { .. } => true,
            ChunkCopy::Copying { ranges, reading, last, .. } => !ranges.is_empty() || *reading > 0 || *last > acked,
        });
        (self.sent.len(), self.active.len()) != before
    }

    /// A bucket that fills at the rate and holds a quarter of a second, but always at least one copy. True while it has less than
    /// that: waiting for the pace is no stall.
    pub fn refill(&mut self, now: BootTime, bytes_per_second: u64, yields: bool) -> bool {
        let piece_bytes = (bytes_per_second / RESYNC_PIECES_PER_SECOND) as usize;
        self.window_bytes = if yields {
            piece_bytes.clamp(RESYNC_LEAST_PIECE_BYTES, RESYNC_WINDOW_BYTES)
        } else {
            ((bytes_per_second / RESYNC_WINDOWS_PER_SECOND) as usize).clamp(RESYNC_COPY_BYTES, RESYNC_WINDOW_BYTES)
        };
        let elapsed = now.since(self.refilled).as_micros().min(1_000_000) as u64;
        let gained = bytes_per_second.saturating_mul(elapsed) / 1_000_000;
        if gained > 0 {
            self.refilled = now;
            let most = (bytes_per_second / 4).max(RESYNC_COPY_BYTES as u64);
            self.allowance_bytes = (self.allowance_bytes + gained).min(most);
        }
        self.allowance_bytes < RESYNC_COPY_BYTES as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_that_share_a_pace_share_what_is_under_way() {
        let of_all = |groups: usize| {
            let mut copying = Copying::new(BootTime::default());
            copying.refill(BootTime::default(), (200 << 20) / groups as u64, false);
            groups * copying.window_bytes
        };
        assert_eq!([1, 4, 16].map(of_all), [1 << 20, 4 << 20, 4 << 20]);
    }
}
