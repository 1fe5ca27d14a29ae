//! What one checkpoint has to apply, in any disk format: the committed entries, sorted by chunk.
//!
//! Guarantees: a job reads the store's chunks through shared maps, which the owner does not change while the job runs. Must not know: how chunks
//! are stored.

mod next_chunk;

pub(crate) use next_chunk::{NextChunk, Op, runs};

use crate::chunk_entry::{ChunkBase, Chunks};
use crate::config::StoreConfig;
use crate::disk::Disk;
use crate::entry_ref::EntryRef;
use crate::error::{Result, StoreError};
use crate::incoming::Offered;
use crate::mutants::{Mutant, planted};
use crate::overlay::{end_in_chunk, keep_in_chunk};
use crate::removals::PendingRemovals;
use crate::segment::{Segment, Tag};
use crate::shared_syncs::SharedDisk;
use crate::state::DiskState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use weft_types::{ChunkId, ChunkIndex, ChunkSize, Effect, LogPosition, ObjectId, PgId};

/// Above this many files one syncfs is cheaper than a sync of each.
pub(crate) const FILES_SYNCED_ONE_BY_ONE: usize = 8;
/// A checkpoint waits for the disk after so many blocks. Syncs of journals, which guests wait for, queue behind no more than that.
pub(crate) const QUEUED_BLOCKS: usize = 1024;

pub(crate) struct Plan<D: Disk> {
    pub disk: SharedDisk<D>,
    pub config: StoreConfig,
    /// Grows with what is taken for fills.
    pub fills_taken: Arc<AtomicU64>,
    /// Every replica, in the order of `state.groups`.
    pub groups: Vec<GroupPlan<D>>,
    pub incoming: BTreeMap<Tag, Offered<D>>,
    pub removals: PendingRemovals,
    /// The state file once the entries are applied.
    pub state: DiskState,
    pub first_live_before: u64,
}

pub(crate) struct GroupPlan<D: Disk> {
    pub pg: PgId,
    pub birth: u64,
    pub size: ChunkSize,
    pub applied_before: LogPosition,
    pub applied: LogPosition,
    pub entries: Vec<PlannedEntry<D>>,
    pub chunks: Arc<Chunks>,
    /// How many of them have a file of their own.
    pub chunk_files: usize,
}

pub(crate) struct PlannedEntry<D: Disk> {
    pub entry: EntryRef,
    pub long_effect: Option<Arc<Effect>>,
    pub segment: Arc<Segment<D::File>>,
}

pub(crate) type Work<D> = BTreeMap<(PgId, ChunkId), ChunkWork<D>>;

/// What is to be done to one chunk.
pub(crate) struct ChunkWork<D: Disk> {
    pub size: ChunkSize,
    /// `None`: it is not stored yet.
    pub base: Option<ChunkBase>,
    pub ops: Vec<Op<D>>,
    /// The incoming slots or files of its writes.
    pub incoming: BTreeSet<Tag>,
}

impl<D: Disk> ChunkWork<D> {
    pub(crate) fn only_frees(&self) -> bool {
        matches!(self.ops.last(), Some(Op::Delete { .. }))
            || self.ops.iter().all(|op| matches!(op, Op::Discard { .. } | Op::Truncate { .. }))
    }
}

/// What a checkpoint has made of one chunk.
pub(crate) struct ChunkResult {
    pub pg: PgId,
    pub chunk: ChunkId,
    /// `None`: it is removed.
    pub base: Option<ChunkBase>,
}

impl<D: Disk> Plan<D> {
    /// The state file of a checkpoint that applies its entries to only some chunks: the journal keeps them all.
    pub(crate) fn unapplied_state(&self) -> DiskState {
        let mut state = DiskState { first_live: self.first_live_before, ..self.state.clone() };
        state
            .groups
            .iter_mut()
            .zip(&self.groups)
            .for_each(|((_, snapshot), group)| snapshot.applied = group.applied_before);
        state
    }

    /// Sorts the entries' effects by chunk, each chunk's in log order.
    pub(crate) fn collect(&self) -> Result<Work<D>> {
        let mut work: Work<D> = BTreeMap::new();
        for group in &self.groups {
            let mut seen: BTreeMap<ObjectId, BTreeSet<ChunkId>> = BTreeMap::new();
            for planned in &group.entries {
                let effect = planned.entry.effect(planned.long_effect.as_deref()).ok_or(StoreError::Malformed {
                    pg: group.pg,
                    position: planned.entry.position,
                    what: "its effect was forgotten before it was applied",
                })?;
                self.sort_entry(group, planned, effect, &mut seen, &mut work);
            }
        }
        Ok(work)
    }

    fn sort_entry(
        &self,
        group: &GroupPlan<D>,
        planned: &PlannedEntry<D>,
        effect: Effect,
        seen: &mut BTreeMap<ObjectId, BTreeSet<ChunkId>>,
        work: &mut Work<D>,
    ) {
        let position = planned.entry.position;
        let begun = |chunk: ChunkId| {
            let base = group.chunks.get(&chunk).cloned();
            // Where there are very many chunks, most have one entry.
            ChunkWork { size: group.size, base, ops: Vec::with_capacity(1), incoming: BTreeSet::new() }
        };
        let mut put = |chunk: ChunkId, op: Op<D>| {
            let work = work.entry((group.pg, chunk)).or_insert_with(|| begun(chunk));
            work.ops.push(op);
            work.incoming.extend(planned.entry.incoming);
        };
        match effect {
            Effect::Nothing => {}
            Effect::Write { chunk, range, hashes, end_bytes, generation } => {
                seen.entry(chunk.object).or_default().insert(chunk);
                let incoming = planned.entry.incoming.and_then(|tag| self.incoming.get(&tag));
                let segment = Arc::clone(incoming.map_or(&planned.segment, |offered| &offered.file.segment));
                let data_offset = planned.entry.data_offset();
                let first = range.first.0;
                put(chunk, Op::Write { position, first, hashes, end_bytes, generation, segment, data_offset });
            }
            Effect::Discard { chunk, range, generation } => {
                put(chunk, Op::Discard { position, from: u32::from(range.first.0), to: range.end(), generation });
            }
            Effect::Cover { chunk, range, generation } => {
                seen.entry(chunk.object).or_default().insert(chunk);
                put(chunk, Op::Cover { position, from: u32::from(range.first.0), to: range.end(), generation });
            }
            Effect::DeleteChunk { chunk } => put(chunk, Op::Delete { position }),
            Effect::Fill { chunk, range, generation, present, .. } => {
                seen.entry(chunk.object).or_default().insert(chunk);
                let (from, to) = (u32::from(range.first.0), range.end());
                put(chunk, Op::Fill { position, from, to, generation, present });
            }
            Effect::Truncate { object, keep_blocks, size_bytes, generation } => {
                for chunk in group.chunks_of(object, seen) {
                    let keep = keep_in_chunk(keep_blocks, chunk, group.size);
                    let end_bytes = end_in_chunk(size_bytes, chunk, group.size);
                    let truncate = Op::Truncate { position, keep, end_bytes, generation };
                    put(chunk, if keep == 0 { Op::Delete { position } } else { truncate });
                }
            }
            Effect::DeleteObject { object } => {
                for chunk in group.chunks_of(object, seen) {
                    put(chunk, Op::Delete { position });
                }
            }
        }
    }
}

impl<D: Disk> GroupPlan<D> {
    /// Chunks that exist at this point of the log: stored, or written by earlier entries of this checkpoint.
    fn chunks_of(&self, object: ObjectId, seen: &BTreeMap<ObjectId, BTreeSet<ChunkId>>) -> BTreeSet<ChunkId> {
        let [first, last] = [0, u32::MAX].map(|index| ChunkId { object, index: ChunkIndex(index) });
        let stored = self.chunks.range(first..=last).map(|(chunk, _)| chunk);
        stored.chain(seen.get(&object).into_iter().flatten()).copied().collect()
    }
}

/// Whether an incoming slot or file can become the chunk's: all its blocks are wanted as they are, and none of the old ones is.
pub(crate) fn can_adopt<D: Disk>(next: &NextChunk<D>, offered: &Offered<D>) -> bool {
    let wanted = next.sources.values().filter(|(segment, _)| Arc::ptr_eq(segment, &offered.file.segment));
    offered.is_spent
        && offered.blocks == Some(wanted.count())
        && (next.fresh || next.needs_nothing_old() || planted(Mutant::AdoptPart))
}
