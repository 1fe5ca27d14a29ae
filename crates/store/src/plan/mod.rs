//! What one checkpoint has to apply: the committed entries, sorted by chunk.
//!
//! Guarantees: a job reads the store's chunks through shared maps, which the owner does not change while the job runs. Must not know: how chunks
//! are stored.

mod next_chunk;

pub(crate) use next_chunk::{NextChunk, Op, runs};

use crate::chunk_entry::{ChunkBase, Chunks, span_of};
use crate::config::StoreConfig;
use crate::cuts::{CutLists, Truncation};
use crate::disk::Disk;
use crate::entry_ref::EntryRef;
use crate::error::{Result, StoreError};
use crate::incoming::Offered;
use crate::mutants::{Mutant, planted};
use crate::removals::PendingRemovals;
use crate::segment::{Segment, Tag};
use crate::shared_syncs::SharedDisk;
use crate::space::TakenBytes;
use crate::state::DiskState;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;
use weft_types::{ChunkId, ChunkSize, Effect, LogPosition, PgId};

/// Above this many files one syncfs is cheaper than a sync of each.
pub(crate) const FILES_SYNCED_ONE_BY_ONE: usize = 8;
/// A checkpoint waits for the disk after so many blocks. Syncs of journals, which guests wait for, queue behind no more than that.
pub(crate) const QUEUED_BLOCKS: usize = crate::batch::BATCH_BLOCKS;
/// A checkpoint looks at so many dead chunks of each group for each one that it may remove.
const DEAD_CANDIDATES_PER_REMOVAL: usize = 4;

pub(crate) struct Plan<D: Disk> {
    pub disk: SharedDisk<D>,
    pub config: StoreConfig,
    pub taken: Arc<TakenBytes>,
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
    /// Also those of entries that a later checkpoint applies.
    pub cuts: CutLists,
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
    /// The incoming slots of its writes.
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
            for planned in &group.entries {
                let effect = planned.entry.effect(planned.long_effect.as_deref()).ok_or(StoreError::Malformed {
                    pg: group.pg,
                    position: planned.entry.position,
                    what: "its effect was forgotten before it was applied",
                })?;
                self.sort_entry(group, planned, effect, &mut work);
            }
        }
        for (group, chunk) in self.next_dead_chunks() {
            work.entry((group.pg, chunk)).or_insert_with(|| group.begin_work(chunk, |cut| cut <= group.applied));
        }
        Ok(work)
    }

    /// Those in the lowest slots. The groups of an image interleave in the data files, so group by group, the punches would dirty all of
    /// the file system's extent tree once for each group, and its writeback would stall a hard disk.
    fn next_dead_chunks(&self) -> impl Iterator<Item = (&GroupPlan<D>, ChunkId)> {
        let (most, mut lowest) = (self.config.dead_chunks_per_checkpoint, BinaryHeap::new());
        for (at, group) in self.groups.iter().enumerate() {
            for (chunk, base) in group.dead_chunks().take(most.saturating_mul(DEAD_CANDIDATES_PER_REMOVAL)) {
                let candidate = (group.pg.volume, base.home.slot, at, *chunk);
                if lowest.len() < most {
                    lowest.push(candidate);
                } else if let Some(mut highest) = lowest.peek_mut().filter(|highest| candidate < **highest) {
                    *highest = candidate;
                }
            }
        }
        lowest.into_iter().map(|(_, _, at, chunk)| (&self.groups[at], chunk))
    }

    fn sort_entry(&self, group: &GroupPlan<D>, planned: &PlannedEntry<D>, effect: Effect, work: &mut Work<D>) {
        let position = planned.entry.position;
        let truncation =
            Truncation::of(&effect, group.size).map(|it| (it, group.chunks_changed_by(&it, position, work)));
        let mut put = |chunk: ChunkId, op: Op<D>| {
            let work = work.entry((group.pg, chunk)).or_insert_with(|| group.begin_work(chunk, |cut| cut < position));
            work.ops.push(op);
            work.incoming.extend(planned.entry.incoming);
        };
        match effect {
            Effect::Nothing => {}
            Effect::Write { chunk, range, hashes, end_bytes, generation } => {
                let incoming = planned.entry.incoming.and_then(|tag| self.incoming.get(&tag));
                let segment = Arc::clone(incoming.map_or(&planned.segment, |offered| &offered.segment));
                let data_offset = planned.entry.data_offset();
                let first = range.first.0;
                put(chunk, Op::Write { position, first, hashes, end_bytes, generation, segment, data_offset });
            }
            Effect::Discard { chunk, range, generation } => {
                put(chunk, Op::Discard { position, from: u32::from(range.first.0), to: range.end(), generation });
            }
            Effect::Cover { chunk, range, generation } => {
                put(chunk, Op::Cover { position, from: u32::from(range.first.0), to: range.end(), generation });
            }
            Effect::DeleteChunk { chunk } => put(chunk, Op::Delete { position }),
            Effect::Fill { chunk, range, generation, present, .. } => {
                let (from, to) = (u32::from(range.first.0), range.end());
                put(chunk, Op::Fill { position, from, to, generation, present });
            }
            Effect::Truncate { .. } | Effect::DeleteObject { .. } => {
                let Some((truncation @ Truncation { generation, .. }, chunks)) = truncation else { return };
                for chunk in chunks {
                    let truncate = |(keep, end_bytes)| Op::Truncate { position, keep, end_bytes, generation };
                    put(chunk, truncation.kept_of(chunk).map_or(Op::Delete { position }, truncate));
                }
            }
        }
    }
}

impl<D: Disk> GroupPlan<D> {
    /// It begins with the earlier cuts that the chunk has missed, because its next version hides them.
    fn begin_work(&self, chunk: ChunkId, is_earlier: impl Fn(LogPosition) -> bool) -> ChunkWork<D> {
        // Where there are very many chunks, most have one entry.
        let (base, mut ops) = (self.chunks.get(&chunk).cloned(), Vec::with_capacity(1));
        let cuts = self
            .cuts
            .get(&chunk.object)
            .into_iter()
            .flatten()
            .filter(|cut| is_earlier(cut.position) && !planted(Mutant::WriteHidesCut));
        for cut in cuts.filter(|cut| base.as_ref().is_some_and(|base| cut.concerns(base))) {
            let (position, generation, keep) = (cut.position, cut.generation, self.size.blocks().into());
            if cut.removes(chunk) {
                ops.push(Op::Delete { position });
                break;
            }
            ops.push(Op::Truncate { position, keep, end_bytes: u32::MAX, generation });
        }
        ChunkWork { size: self.size, base, ops, incoming: BTreeSet::new() }
    }

    /// Those that earlier entries of this checkpoint change, and the stored ones for which no cut stands.
    fn chunks_changed_by(&self, truncation: &Truncation, position: LogPosition, work: &Work<D>) -> BTreeSet<ChunkId> {
        let all = span_of(truncation.object, 0..=u32::MAX);
        let begun = work.range((self.pg, *all.start())..=(self.pg, *all.end())).map(|((_, chunk), _)| *chunk);
        let is_cut = self.cuts.get(&truncation.object).into_iter().flatten().any(|cut| cut.position == position);
        self.chunks.range(if is_cut { truncation.edge() } else { all }).map(|(chunk, _)| *chunk).chain(begun).collect()
    }

    fn dead_chunks(&self) -> impl Iterator<Item = (&ChunkId, &ChunkBase)> {
        self.cuts.iter().flat_map(|(object, cuts)| {
            cuts.iter()
                .filter(|cut| cut.position <= self.applied)
                .flat_map(|cut| cut.dead_chunks(*object, &self.chunks))
        })
    }
}

/// Whether an incoming slot can become the chunk's: all its blocks are wanted as they are, and none of the old ones is.
pub(crate) fn can_adopt<D: Disk>(next: &NextChunk<D>, offered: &Offered<D>) -> bool {
    let wanted = next.sources.values().filter(|(segment, _)| Arc::ptr_eq(segment, &offered.segment));
    offered.is_spent
        && offered.blocks == Some(wanted.count())
        && (next.fresh || next.needs_nothing_old() || planted(Mutant::AdoptPart))
}
