//! One placement group on this disk: its log's index, its overlay, its chunks, its state.
//!
//! Responsible for: keeping the four consistent when entries are appended, cut, committed and applied. Guarantees: pure
//! memory; the caller journals first and calls here afterwards. Must not know: files, the journal's layout.

mod archiving;
mod lookup;

use crate::chunk_entry::{ChunkBase, Chunks, Occupancy, span_of};
use crate::cuts::{Cuts, Truncation};
use crate::entry_ref::{EffectKind, EntryRef, LongEffects};
use crate::layer_maps::LayerMaps;
use crate::layout::{HASH_BYTES, PAGE_BYTES};
use crate::mutants::{Mutant, planted};
use crate::overlay::{ChunkOverlay, JournalBlock, Summary};
use crate::removal_archive::Archived;
use crate::state::{
    Completeness, DedupeTable, GroupSnapshot, JournalPosition, MAX_REMOVED_PER_GROUP, RemovedChunks, ReplicaState,
};
use crate::totals::Totals;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use weft_types::limits::MAX_HISTORY_EPOCHS;
use weft_types::{BLOCK_SIZE, ChunkId, ChunkIndex, ChunkSize, Effect, EntryHeader, LogPosition, ObjectId, PgId};

/// So many chunks are searched for one that makes an empty chunk unnecessary.
const MOST_WITNESSES: usize = 256;

pub(crate) struct Group {
    pub pg: PgId,
    /// Tells this replica from one of the same group that was removed before.
    pub birth: u64,
    pub chunk_size: ChunkSize,
    pub entries: VecDeque<EntryRef>,
    pub long_effects: LongEffects,
    /// Some entries were copied forward: their laps are out of order.
    pub has_relocated: bool,
    pub start: LogPosition,
    pub end: LogPosition,
    pub committed: LogPosition,
    pub committed_journalled: LogPosition,
    pub applied: LogPosition,
    pub durable: LogPosition,
    /// What the running sync will have made durable, as far as it was not cut since.
    pub syncing: LogPosition,
    /// The same for the sync inside the running checkpoint.
    pub checkpointing: LogPosition,
    pub history: Vec<LogPosition>,
    pub state: ReplicaState,
    pub dedupe: DedupeTable,
    pub removed: Vec<RemovedChunks>,
    pub removed_floor: LogPosition,
    archived: Archived,
    /// Shared with the running checkpoint or trim job, and changed only between those.
    pub chunks: Arc<Chunks>,
    pub totals: Totals,
    pub cuts: Cuts,
    /// A truncation of an object with more stored chunks than this becomes a cut.
    pub cuts_above: usize,
    /// The stored chunks that hold no block.
    pub empty: BTreeSet<ChunkId>,
    pub overlay: BTreeMap<ChunkId, ChunkOverlay>,
    /// Space that fills and new chunks have yet to take, by entry, in log order.
    pub fills: VecDeque<(LogPosition, u64)>,
    pub layer_maps: RefCell<LayerMaps>,
}

impl Group {
    pub(crate) fn new(pg: PgId, birth: u64, chunk_size: ChunkSize, snapshot: GroupSnapshot) -> Self {
        Self {
            pg,
            birth,
            chunk_size,
            entries: VecDeque::new(),
            long_effects: LongEffects::default(),
            has_relocated: false,
            start: snapshot.start,
            end: snapshot.end,
            committed: snapshot.committed,
            committed_journalled: snapshot.committed,
            applied: snapshot.applied,
            durable: snapshot.end,
            syncing: snapshot.end,
            checkpointing: snapshot.end,
            history: snapshot.history,
            state: snapshot.state,
            dedupe: snapshot.dedupe,
            removed: snapshot.removed,
            removed_floor: snapshot.removed_floor,
            archived: Archived::default(),
            chunks: Arc::default(),
            totals: Totals::default(),
            cuts: Cuts::default(),
            cuts_above: usize::MAX,
            empty: BTreeSet::new(),
            overlay: BTreeMap::new(),
            fills: VecDeque::new(),
            layer_maps: RefCell::default(),
        }
    }

    /// For the state file. `archived` is what an archive has of its removals by then.
    pub(crate) fn snapshot(&self, archived: Option<&Archived>) -> GroupSnapshot {
        let (removed, removed_floor) = self.unarchived(archived.unwrap_or(&self.archived));
        GroupSnapshot {
            state: self.state.clone(),
            start: self.start,
            end: self.end,
            committed: self.committed,
            applied: self.applied,
            history: self.history.clone(),
            dedupe: self.dedupe.clone(),
            removed,
            removed_floor,
        }
    }

    /// Takes an entry into the log and everything that derives from it.
    pub(crate) fn append(&mut self, header: &EntryHeader, entry: EntryRef) {
        self.append_log(header);
        self.entries.push_back(entry);
        self.overlay_entry(&header.effect, &entry);
    }

    /// What an entry changes apart from blocks: end, history, dedupe, removals.
    pub(crate) fn append_log(&mut self, header: &EntryHeader) {
        self.end = header.position;
        self.note_history(header.position);
        if let Some(origin) = &header.origin {
            self.dedupe.note(origin, header.position);
        }
        let removed = |object: ObjectId, range: RangeInclusive<u32>| RemovedChunks {
            position: header.position,
            object,
            first: ChunkIndex(*range.start()),
            last: ChunkIndex(*range.end()),
        };
        match &header.effect {
            Effect::DeleteObject { object } => self.removed.push(removed(*object, 0..=u32::MAX)),
            Effect::DeleteChunk { chunk } => self.removed.push(removed(chunk.object, chunk.index.0..=chunk.index.0)),
            Effect::Truncate { object, keep_blocks, .. } => {
                let first = keep_blocks.div_ceil(u64::from(self.chunk_size.blocks()));
                if let Ok(first) = u32::try_from(first) {
                    self.removed.push(removed(*object, first..=u32::MAX));
                }
            }
            Effect::Nothing
            | Effect::Write { .. }
            | Effect::Discard { .. }
            | Effect::Cover { .. }
            | Effect::Fill { .. } => {}
        }
        self.forget_old_removals();
    }

    fn forget_old_removals(&mut self) {
        if self.removed.len() > MAX_REMOVED_PER_GROUP {
            let drop = self.removed.len() - MAX_REMOVED_PER_GROUP;
            if let Some(last) = self.removed.drain(..drop).next_back() {
                self.removed_floor = self.removed_floor.max(last.position);
            }
        }
    }

    /// Takes the chunks that an opening has found.
    pub(crate) fn set_chunks(&mut self, chunks: Chunks) {
        self.empty =
            chunks.iter().filter(|(_, base)| base.occupancy == Occupancy::Empty).map(|(chunk, _)| *chunk).collect();
        self.totals = Totals::default();
        chunks.iter().for_each(|(chunk, base)| self.totals.replace(*chunk, None, Some(base)));
        self.chunks = Arc::new(chunks);
    }

    /// Takes what a checkpoint has stored of a chunk.
    pub(crate) fn put_chunk(&mut self, chunk: ChunkId, base: ChunkBase) {
        if base.occupancy == Occupancy::Empty {
            self.empty.insert(chunk);
        } else {
            self.empty.remove(&chunk);
        }
        self.totals.replace(chunk, self.chunks.get(&chunk), Some(&base));
        Arc::make_mut(&mut self.chunks).insert(chunk, base);
    }

    pub(crate) fn drop_chunk(&mut self, chunk: ChunkId) {
        self.empty.remove(&chunk);
        let old = Arc::make_mut(&mut self.chunks).remove(&chunk);
        self.totals.replace(chunk, old.as_ref(), None);
    }

    /// Takes leave of the chunks that hold no block, as if they had been deleted, and names them.
    pub(crate) fn leave_empty(&mut self) -> Vec<(ChunkId, ChunkBase)> {
        let mut left = Vec::new();
        for chunk in std::mem::take(&mut self.empty) {
            let summary = self.base_summary(chunk);
            match self.base(chunk).filter(|base| summary.version <= self.applied.max(base.version)).cloned() {
                Some(base) if !self.overlay.contains_key(&chunk) && self.others_know(chunk, &summary) => {
                    self.drop_chunk(chunk);
                    // Whoever missed that it became empty has to hear of it.
                    let (position, index) = (summary.version, chunk.index);
                    let removal = RemovedChunks { position, object: chunk.object, first: index, last: index };
                    self.removed.push(removal);
                    self.archived.late.extend((position <= self.archived.to).then_some(removal));
                    left.push((chunk, base));
                }
                _ => drop(self.empty.insert(chunk)),
            }
        }
        if !left.is_empty() {
            self.removed.sort_by_key(|removed| removed.position);
            self.forget_old_removals();
        }
        left
    }

    /// Whether other chunks tell what an object's size and its cuts are asked for: where its writes ended, which its highest chunk
    /// with an end tells, and its generation, which each of its chunks does.
    fn others_know(&self, chunk: ChunkId, base: &Summary) -> bool {
        let tells = |other: &ChunkId| {
            let summary = self.summary(*other);
            *other != chunk
                && summary.exists
                && summary.generation >= base.generation
                && (base.end_bytes == 0 || summary.end_bytes > 0)
        };
        let first = ChunkId { index: ChunkIndex(0), ..chunk };
        let last = ChunkId { index: ChunkIndex(u32::MAX), ..chunk };
        let from = if base.end_bytes == 0 { first } else { chunk };
        self.stored_in(from..=last).take(MOST_WITNESSES).any(|other| tells(&other))
    }

    fn note_history(&mut self, position: LogPosition) {
        match self.history.last_mut() {
            Some(last) if last.epoch == position.epoch => *last = position,
            _ => self.history.push(position),
        }
        if self.history.len() > MAX_HISTORY_EPOCHS {
            self.history.remove(0);
        }
    }

    fn overlay_of(&mut self, chunk: ChunkId) -> &mut ChunkOverlay {
        self.cuts.note_change(chunk);
        let base = self.base_summary(chunk);
        self.overlay.entry(chunk).or_insert_with(|| ChunkOverlay::new(base))
    }

    /// Forgets all that [`Self::overlay_entry`] has made.
    pub(crate) fn clear_overlay(&mut self) {
        self.overlay.clear();
        self.cuts.forget_after(self.applied);
        self.layer_maps = RefCell::default();
        self.fills.clear();
        self.long_effects = LongEffects::default();
    }

    /// Shows an entry's blocks in the overlay, and keeps its effect for the checkpoint.
    pub(crate) fn overlay_entry(&mut self, effect: &Effect, entry: &EntryRef) {
        self.long_effects.keep(entry, effect);
        self.drop_layer_maps(effect);
        let position = entry.position;
        match effect {
            Effect::Nothing => {}
            Effect::Write { chunk, range, hashes, end_bytes, generation } => {
                // Its data count with the journal. A chunk that is not stored yet takes more than they: many small ones are
                // several times of what the journal has of them.
                if !self.summary(*chunk).exists {
                    self.fills.push_back((position, new_chunk_bytes(self.chunk_size)));
                }
                let overlay = self.overlay_of(*chunk);
                for (at, (block, hash)) in range.blocks().zip(hashes).enumerate() {
                    let offset = entry.data_offset() + (at * BLOCK_SIZE) as u32;
                    overlay.put(block.0, JournalBlock { position, hash: *hash, lap: entry.data_lap(), offset });
                }
                overlay.summary.write(position, *generation, *end_bytes);
            }
            Effect::Discard { chunk, range, generation } => {
                // Nothing to discard of a chunk that does not exist.
                if self.summary(*chunk).exists {
                    let overlay = self.overlay_of(*chunk);
                    overlay.clear(position, u32::from(range.first.0), range.end());
                    overlay.summary.discard(position, *generation);
                }
            }
            Effect::Cover { chunk, range, generation } => {
                if !self.summary(*chunk).exists {
                    self.fills.push_back((position, new_chunk_bytes(self.chunk_size)));
                }
                let overlay = self.overlay_of(*chunk);
                overlay.cover(position, u32::from(range.first.0), range.end());
                overlay.summary.fill(position, *generation);
            }
            Effect::Fill { chunk, range, generation, present, .. } => {
                let own_bytes = if self.summary(*chunk).exists { 0 } else { new_chunk_bytes(self.chunk_size) };
                self.fills.push_back((position, effect.filled_bytes() as u64 + own_bytes));
                let overlay = self.overlay_of(*chunk);
                overlay.fill(position, u32::from(range.first.0), range.end(), *present);
                overlay.summary.fill(position, *generation);
            }
            Effect::Truncate { .. } | Effect::DeleteObject { .. } => {
                if let Some(truncation) = Truncation::of(effect, self.chunk_size) {
                    self.overlay_truncation(&truncation, position);
                }
            }
            Effect::DeleteChunk { chunk } => {
                if self.summary(*chunk).exists {
                    self.overlay_delete(*chunk, position);
                }
            }
        }
    }

    fn overlay_truncation(&mut self, truncation: &Truncation, position: LogPosition) {
        let (object, all) = (truncation.object, span_of(truncation.object, 0..=u32::MAX));
        let is_cut =
            self.cuts.lists().contains_key(&object) || self.chunks.range(all.clone()).nth(self.cuts_above).is_some();
        let stored = self.stored_in(if is_cut { truncation.edge() } else { all.clone() });
        let journalled = self.overlay.range(all).filter(|(_, overlay)| overlay.summary.exists).map(|(chunk, _)| *chunk);
        for chunk in stored.chain(journalled).collect::<BTreeSet<_>>() {
            let Some((keep, end_bytes)) = truncation.kept_of(chunk) else {
                self.overlay_delete(chunk, position);
                continue;
            };
            let blocks = u32::from(self.chunk_size.blocks());
            let overlay = self.overlay_of(chunk);
            overlay.clear(position, keep, blocks);
            overlay.summary.truncate(position, truncation.generation, end_bytes);
        }
        if is_cut {
            self.cuts.add(object, truncation.cut_at(position));
        }
    }

    fn drop_layer_maps(&mut self, effect: &Effect) {
        let maps = self.layer_maps.get_mut();
        match effect {
            _ if planted(Mutant::StaleLayerMap) => {}
            Effect::Nothing => {}
            Effect::Write { chunk, .. }
            | Effect::Discard { chunk, .. }
            | Effect::Cover { chunk, .. }
            | Effect::Fill { chunk, .. }
            | Effect::DeleteChunk { chunk } => maps.chunk_changed(*chunk),
            Effect::Truncate { object, .. } | Effect::DeleteObject { object } => maps.object_changed(*object),
        }
    }

    fn overlay_delete(&mut self, chunk: ChunkId, position: LogPosition) {
        let blocks = u32::from(self.chunk_size.blocks());
        let overlay = self.overlay_of(chunk);
        overlay.clear(position, 0, blocks);
        overlay.summary.delete(position);
    }

    /// Index of the first entry behind a position.
    pub(crate) fn first_after(&self, position: LogPosition) -> usize {
        match self.entries.back() {
            // The usual answer for a group at rest, and all of a disk's groups are asked several times a second.
            Some(last) if last.position > position => self.entries.partition_point(|e| e.position <= position),
            _ => self.entries.len(),
        }
    }

    /// The entries from this index on that fit the limits, and at least one.
    pub(crate) fn entries_within(
        &self,
        first: usize,
        max_entries: usize,
        max_bytes: usize,
    ) -> impl Iterator<Item = &EntryRef> {
        let mut bytes = 0;
        self.entries.range(first..).take(max_entries).take_while(move |entry| {
            let is_first = bytes == 0;
            bytes += usize::from(entry.data_at) + entry.range_bytes();
            is_first || bytes <= max_bytes
        })
    }

    /// Whether a position lies on this log, by the history: every epoch's last position is known.
    pub(crate) fn contains(&self, position: LogPosition) -> bool {
        if position == LogPosition::ZERO {
            return true;
        }
        let at = self.history.partition_point(|last| last.epoch < position.epoch);
        let Some(last) = self.history.get(at).filter(|last| last.epoch == position.epoch) else { return false };
        let before = at.checked_sub(1).and_then(|b| self.history.get(b));
        position.sequence <= last.sequence && before.is_none_or(|b| position.sequence > b.sequence)
    }

    /// Forgets the log after a position. The overlay has to be rebuilt by the caller.
    pub(crate) fn cut_log(&mut self, after: LogPosition) {
        while self.entries.back().is_some_and(|e| e.position > after) {
            self.entries.pop_back();
        }
        self.end = after;
        self.start = self.start.min(after);
        self.durable = self.durable.min(after);
        self.syncing = self.syncing.min(after);
        self.checkpointing = self.checkpointing.min(after);
        while self.history.last().is_some_and(|last| *last > after) {
            self.history.pop();
        }
        if after != LogPosition::ZERO && self.history.last().is_none_or(|last| *last < after) {
            self.note_history(after);
        }
        self.dedupe.cut(after);
        self.removed.retain(|r| r.position <= after);
    }

    /// Lets the log go on elsewhere. What it holds counts as committed and is still applied.
    pub(crate) fn reset_log(&mut self, at: LogPosition, history: Vec<LogPosition>) {
        self.committed = self.end.max(at);
        self.start = at;
        self.end = at;
        self.durable = self.durable.min(at);
        self.syncing = self.syncing.min(at);
        self.checkpointing = self.checkpointing.min(at);
        self.history = history;
        while self.history.last().is_some_and(|last| *last > at) {
            self.history.pop();
        }
        if at != LogPosition::ZERO && self.history.last().is_none_or(|last| *last < at) {
            self.note_history(at);
        }
    }

    pub(crate) fn take_state(&mut self, state: ReplicaState) {
        let completed =
            self.state.completeness == Completeness::Partial && state.completeness == Completeness::Complete;
        if completed && !planted(Mutant::CopyKnowsAll) {
            self.forget_until_complete();
        }
        self.state = state;
    }

    /// A copy that is complete now has taken over what others had, and knows of what came until now only what that changed here: a
    /// chunk that went meanwhile and never was here left no trace, in what was copied nor in the log that it followed beside it, nor
    /// did one that was written back to what it was. So it has nothing to tell to whoever parted from the log before.
    fn forget_until_complete(&mut self) {
        self.removed_floor = self.removed_floor.max(self.end);
    }

    /// Drops entries whose segment may be overwritten.
    pub(crate) fn drop_before_lap(&mut self, lap: u64) {
        // Entries that were copied forward may stand before ones that were not; the log has to stay contiguous, so it
        // begins behind the last entry that goes.
        let gone = |e: &EntryRef| u64::from(e.lap) < lap;
        let applied = self.first_after(self.applied);
        let drop = if self.has_relocated {
            self.entries.range(..applied).rposition(gone).map_or(0, |last| last + 1)
        } else {
            self.entries.range(..applied).take_while(|e| gone(e)).count()
        };
        if let Some(last) = self.entries.drain(..drop).next_back() {
            self.start = self.start.max(last.position);
        }
        self.note_order();
    }

    /// Drops the entries up to one that is applied.
    pub(crate) fn drop_through(&mut self, position: LogPosition) {
        self.entries.drain(..self.first_after(position));
        self.start = self.start.max(position);
    }

    /// Direct entries cannot be sent to anybody once they are applied, for their incoming slots are gone.
    pub(crate) fn drop_applied_direct(&mut self) {
        let applied = self.entries.range(..self.first_after(self.applied));
        if let Some(last) = applied.rev().find(|entry| entry.incoming.is_some()).map(|entry| entry.position) {
            self.drop_through(last);
        }
    }

    /// Finds out whether laps rise along the log.
    pub(crate) fn note_order(&mut self) {
        if self.has_relocated {
            let laps = self.entries.iter().map(|e| e.lap);
            self.has_relocated = laps.clone().zip(laps.skip(1)).any(|(a, b)| a > b);
        }
    }

    /// Drops the oldest entry if it is applied.
    pub(crate) fn drop_applied_front(&mut self) -> bool {
        let Some(front) = self.entries.front().copied().filter(|e| e.position <= self.applied) else { return false };
        self.start = self.start.max(front.position);
        self.entries.pop_front();
        true
    }

    /// Follows an entry that was copied forward.
    pub(crate) fn relocate(&mut self, position: LogPosition, at: JournalPosition) {
        let Ok(found) = self.entries.binary_search_by_key(&position, |e| e.position) else { return };
        let Some(entry) = self.entries.get_mut(found) else { return };
        entry.lap = at.lap as u32;
        entry.offset = at.offset;
        entry.incoming = None;
        let entry = *entry;
        self.has_relocated = true;
        if entry.kind == EffectKind::Write
            && let Some(overlay) = self.overlay.get_mut(&entry.chunk())
        {
            overlay.relocate(position, entry.range, entry.lap, entry.data_offset());
        }
    }

    /// Bytes that fills and new chunks have yet to take.
    pub(crate) fn fills_owed(&self) -> u64 {
        self.fills.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Drops from the overlay what is in the data files now.
    pub(crate) fn forget_applied_overlay(&mut self) {
        let applied = self.applied;
        self.fills.retain(|(position, _)| *position > applied);
        self.cuts.settle(applied, &self.chunks);
        self.long_effects.forget_through(applied);
        self.overlay.retain(|_, overlay| {
            overlay.applied(applied);
            !overlay.is_empty() || overlay.summary.version > applied
        });
    }

    /// The earliest lap that holds an entry not yet applied.
    pub(crate) fn pinned_lap(&self, applied: LogPosition) -> Option<u64> {
        let mut unapplied = self.entries.range(self.first_after(applied)..).map(|e| u64::from(e.lap));
        // Laps rise along the log unless entries were copied forward.
        if self.has_relocated { unapplied.min() } else { unapplied.next() }
    }
}

/// A generous estimate of what a new chunk takes besides its blocks: pages of hashes, their replacements, and its share of the index.
const fn new_chunk_bytes(size: ChunkSize) -> u64 {
    let pages = size.blocks() as usize * HASH_BYTES / PAGE_BYTES + 1;
    ((2 * pages + 1) * PAGE_BYTES) as u64
}
