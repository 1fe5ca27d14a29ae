//! The block tables that a mount holds: which of their entries are still true, and when one is worth fetching (design 15.2).
//!
//! Guarantees: an entry that is returned under a [`Basis`] is true at some moment since that basis held; memory is bounded, and no table that
//! is in use is evicted. Must not know: local disks, how a table is fetched.

use super::fallback::Fallback;
use super::operation::Ticket;
use crate::mutants::{Mutant, planted};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use weft_proto::names::NamesVersion;
use weft_types::block_table::{BlockEntry, BlockTable};
use weft_types::{BlockIndex, BlockRange, BootTime, ChunkId, ChunkSize, Epoch, LossGeneration, TruncateGeneration};

/// Written blocks reach their slot only with a checkpoint, so an earlier fetch would find them unknown again.
const REFRESH_AFTER: Duration = Duration::from_secs(2);
/// A fetch costs about as much as three small reads from the primary.
const REFRESH_AFTER_MISSED_BLOCKS: u32 = 8;
const IDLE_AFTER: Duration = Duration::from_secs(20);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Beside a read of this size a fetch is cheap, so a scan's tables make way after one sweep.
const LARGE_READ_BLOCKS: u16 = 64;
/// Where more chunks are read than there are tables, a second read is mostly chance.
const READS_FOR_TABLE: u8 = 2;
const READS_FOR_SCARCE_TABLE: u8 = 4;
const SCARCE_FOR: Duration = Duration::from_secs(60);
/// The memory of a table beside its entries, with its part of `reads`.
const OVERHEAD_BYTES: usize = 384;

/// While this stays the same, only the mount's own changes alter the chunk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Basis {
    pub unshared_since: NamesVersion,
    pub generation: TruncateGeneration,
    /// A forced replica and an outvoted primary both begin a new epoch.
    pub group: (Epoch, LossGeneration),
}

impl Basis {
    fn is_same(&self, other: &Self) -> bool {
        self.has_same_file(other) && (self.group == other.group || planted(Mutant::TableOutlivesLoss))
    }

    fn has_same_file(&self, other: &Self) -> bool {
        (self.unshared_since == other.unshared_since || planted(Mutant::TableOutlivesWriter))
            && (self.generation == other.generation || planted(Mutant::TableOutlivesTruncation))
    }
}

#[derive(Debug)]
struct Held {
    basis: Basis,
    table: BlockTable,
    fetch: Option<Fetch>,
    fetched_at: BootTime,
    idle_at: BootTime,
    missed_blocks: u32,
}

#[derive(Debug)]
struct Fetch {
    ticket: Ticket,
    /// The table may show these blocks from before or after a change.
    changed: BTreeSet<BlockIndex>,
}

#[derive(Debug)]
pub(super) struct BlockTables {
    size: ChunkSize,
    most_tables: usize,
    held: BTreeMap<ChunkId, Held>,
    /// Reads of chunks without a table.
    reads: BTreeMap<ChunkId, u8>,
    scarce_until: BootTime,
    swept_at: BootTime,
}

impl BlockTables {
    pub fn new(size: ChunkSize, memory_bytes: usize) -> Self {
        let most_tables = memory_bytes / (BlockTable::length_bytes(size) + OVERHEAD_BYTES);
        Self {
            size,
            most_tables,
            held: BTreeMap::new(),
            reads: BTreeMap::new(),
            scarce_until: BootTime::ZERO,
            swept_at: BootTime::ZERO,
        }
    }

    /// The table, if it knows all these blocks.
    pub fn look_up(
        &mut self,
        chunk: ChunkId,
        blocks: BlockRange,
        basis: &Basis,
        now: BootTime,
    ) -> Result<&BlockTable, Fallback> {
        let absent = if self.held.len() < self.most_tables && self.scarce_until <= now {
            Fallback::NoChecksums
        } else {
            Fallback::ChecksumsFull
        };
        let held = self.held.get_mut(&chunk).ok_or(absent)?;
        if !held.basis.is_same(basis) {
            return Err(Fallback::OldChecksums);
        }
        held.idle_at = now + if blocks.count >= LARGE_READ_BLOCKS { SWEEP_INTERVAL } else { IDLE_AFTER };
        if blocks.blocks().all(|block| held.table.get(block) != BlockEntry::Unknown) {
            return Ok(&held.table);
        }
        held.missed_blocks = held.missed_blocks.saturating_add(blocks.count.into());
        Err(if held.fetch.is_some() { Fallback::NoChecksums } else { Fallback::Written })
    }

    /// Counts a read of the chunk, and says whether to fetch its table. A chunk that is read only once is not worth it.
    pub fn wants_fetch(&mut self, chunk: ChunkId, basis: &Basis, now: BootTime) -> bool {
        if let Some(held) = self.held.get(&chunk) {
            let is_due =
                held.missed_blocks >= REFRESH_AFTER_MISSED_BLOCKS && now.since(held.fetched_at) >= REFRESH_AFTER;
            return held.fetch.is_none() && (is_due || !held.basis.is_same(basis));
        }
        if self.held.len() >= self.most_tables && now.since(self.swept_at) >= SWEEP_INTERVAL {
            self.swept_at = now;
            self.held.retain(|_, held| now < held.idle_at);
        }
        if self.reads.len() > self.most_tables {
            self.reads.clear();
            self.scarce_until = now + SCARCE_FOR;
        }
        let reads = self.reads.entry(chunk).or_default();
        *reads = reads.saturating_add(1);
        let needed = if now < self.scarce_until { READS_FOR_SCARCE_TABLE } else { READS_FOR_TABLE };
        *reads >= needed && self.held.len() < self.most_tables
    }

    /// `under_way`: the chunk's changes that have no answer yet, also those whose callers have given up.
    pub fn fetch_begins(
        &mut self,
        chunk: ChunkId,
        basis: Basis,
        ticket: Ticket,
        under_way: impl Iterator<Item = BlockRange>,
        now: BootTime,
    ) {
        self.reads.remove(&chunk);
        let before = self.held.remove(&chunk).filter(|held| held.basis.is_same(&basis));
        let table = before.map_or_else(|| BlockTable::unknown(self.size), |held| held.table);
        let changed = under_way.filter(|_| !planted(Mutant::TableOvertakesEarlierChange)).flat_map(BlockRange::blocks);
        let fetch = Some(Fetch { ticket, changed: changed.collect() });
        self.held
            .insert(chunk, Held { basis, table, fetch, fetched_at: now, idle_at: now + IDLE_AFTER, missed_blocks: 0 });
    }

    /// `bytes` is `None` when the fetch has failed.
    pub fn fetch_ended(&mut self, chunk: ChunkId, ticket: Ticket, bytes: Option<&[u8]>) {
        let Some(held) = self.held.get_mut(&chunk) else { return };
        let Some(fetch) = held.fetch.take_if(|fetch| fetch.ticket == ticket) else { return };
        let Some(mut table) = bytes.and_then(|bytes| BlockTable::decode(bytes, self.size)) else { return };
        fetch.changed.into_iter().for_each(|block| table.set(block, BlockEntry::Unknown));
        (held.table, held.missed_blocks) = (table, 0);
    }

    /// Before a change of these blocks is sent.
    pub fn change_begins(&mut self, chunk: ChunkId, blocks: BlockRange) {
        let Some(held) = self.held.get_mut(&chunk) else { return };
        if let Some(fetch) = held.fetch.as_mut().filter(|_| !planted(Mutant::TableOvertakesLaterChange)) {
            fetch.changed.extend(blocks.blocks());
        }
        if !planted(Mutant::KeepChangedHashes) {
            blocks.blocks().for_each(|block| held.table.set(block, BlockEntry::Unknown));
        }
    }

    /// The local replica does not have these blocks as the table describes them. They go to the primary until the next fetch.
    pub fn not_local(&mut self, chunk: ChunkId, blocks: BlockRange) {
        let Some(held) = self.held.get_mut(&chunk) else { return };
        blocks.blocks().for_each(|block| held.table.set(block, BlockEntry::Unknown));
        held.missed_blocks = held.missed_blocks.saturating_add(blocks.count.into());
    }

    pub const fn all_blocks(&self) -> BlockRange {
        BlockRange::new(BlockIndex(0), self.size.blocks())
    }
}
