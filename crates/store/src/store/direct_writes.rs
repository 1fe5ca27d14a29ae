//! Which writes go to incoming slots, and putting them there.
//!
//! Guarantees: every write can go to the journal instead, and does after any doubt or error. Bounded: slots, their bytes, and the slots that one
//! sync has to wait for. Must not know: replay.

use crate::backlog::Write;
use crate::config::DeviceSpeed;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::mutants::{Mutant, planted};
use crate::segment::Tag;
use crate::store::{Readers, Store};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use weft_types::io_route::IoRoute;
use weft_types::{BLOCK_SIZE, BlockRange, ChunkId, ChunkSize, Effect, Entry, PgId};

const MAX_SLOTS: usize = 256;
/// Full slots that were written directly do not count, because they add nothing to the time of a sync.
const MAX_UNSYNCED_SLOTS: usize = 32;
/// Over a chunk that is stored, a stream begins with a write that is so many times larger.
const OVERWRITE_FACTOR: u16 = 4;
/// After so many awaited syncs in a row that did not pay, large writes go to the journal for a while: somebody flushes often, and waits for each slot.
const POOR_SYNCS: u32 = 2;
/// One flush reaches a disk group by group, and on flash each group may get a sync of its own. So earlier bytes pay for up to so many syncs.
const SAVED_SYNCS: u64 = 16;
/// The pause, in units of `direct_sync_bytes`.
const PAUSE_FACTOR: u64 = 32;
/// All writes of a disk wait behind a batch of direct ones. After a batch that took longer, the page cache takes the next `BUFFERED_BYTES`.
const SLOW_BATCH: Duration = Duration::from_millis(100);
const BUFFERED_BYTES: u64 = 1 << 30;
/// A write of 1 MiB is direct even while no other one is in flight.
const LONE_DIRECT_BLOCKS: u16 = 256;
/// The largest folio of the page cache. One that spans a buffered and a direct slot can make the file's next sync fail (decision 0076).
const FOLIO_BYTES: u32 = 2 << 20;

impl<D: Disk> Store<D> {
    /// The route of the incoming slot that a write of this range begins. `None`: the journal has to take the write.
    fn incoming_route(&mut self, file: &D::File, size: ChunkSize, range: BlockRange) -> Option<IoRoute> {
        if self.journal.backlog.take_longest_batch() > SLOW_BATCH && self.config.device_speed == DeviceSpeed::Measured {
            self.incoming.pace.buffered_bytes = BUFFERED_BYTES;
        }
        // A slow device limits a stream before the page cache does, and acknowledgements must not wait for its seeks.
        let is_slow = self.incoming.pace.buffered_bytes > 0 || self.has_slow_seeks();
        // A program such as `cp` waits for each write, and the page cache takes a short one sooner than any device.
        let is_lone = range.count < LONE_DIRECT_BLOCKS && !self.journal.backlog.has_slot_writes();
        let fits_folios = size.bytes() >= FOLIO_BYTES || planted(Mutant::BufferSmallSlot);
        match (file.direct_descriptor(), file.descriptor()) {
            (None, Some(_)) => Some(IoRoute::PageCache),
            // A simulated disk has neither descriptors nor folios.
            (None, None) if is_slow => Some(IoRoute::PageCache),
            _ if (is_slow || is_lone) && fits_folios => Some(IoRoute::PageCache),
            _ => (!is_slow).then_some(IoRoute::Direct),
        }
    }

    /// What lies in incoming slots may need its room twice.
    fn has_room_for_incoming(&self) -> bool {
        self.space().writable_bytes().saturating_sub(self.ledger.unmeasured_bytes()) >= 2 * self.journal.total_bytes()
    }

    /// Puts the blocks of an entry into an incoming slot if that pays.
    pub(crate) fn write_directly(&mut self, pg: PgId, entry: &Entry, readers: Readers) -> Option<Tag> {
        let Effect::Write { chunk, range, .. } = entry.header.effect else { return None };
        if range.count < self.config.direct_blocks || readers == Readers::ClientsAndLaggard {
            return None;
        }
        // Incoming slots lie on the data device, so each flush would wait for it.
        if self.has_external_journal() && !planted(Mutant::DirectWritesToSlowDisk) {
            return None;
        }
        let bytes = entry.data.len() as u64;
        self.incoming.pace.buffered_bytes = self.incoming.pace.buffered_bytes.saturating_sub(bytes);
        if self.incoming.pace.pause_bytes > 0 {
            self.incoming.pace.pause_bytes = self.incoming.pace.pause_bytes.saturating_sub(bytes);
            return None;
        }
        if self.incoming.bytes + bytes > self.journal.total_bytes() || !self.has_room_for_incoming() {
            return None;
        }
        let tag = self.slot_with_room(pg, chunk, range).or_else(|| self.begin_slot(pg, chunk, range))?;
        self.incoming.count_bytes(tag, bytes);
        self.incoming.pace.unsynced_bytes += bytes;
        let held = self.incoming.slots.get_mut(&tag)?;
        // Also after an error, for nobody knows what these blocks hold then.
        held.written.as_mut()?.extend(range.blocks().map(|block| block.0));
        held.written_at = self.journal.head();
        let segment = &held.segment;
        let offset = u32::from(range.first.0) * BLOCK_SIZE as u32;
        if self.journal.is_deferring {
            self.journal.backlog.push(Write {
                segment: Arc::clone(segment),
                lap: tag,
                offset,
                bytes: entry.data.clone(),
                padding_bytes: 0,
                behind: self.journal.flushed(),
                entry: Some((pg, entry.header.clone())),
            });
            return Some(tag);
        }
        let written = segment.file.write_at(&entry.data, offset.into());
        written.inspect_err(|error| self.pause_direct_writes(error)).ok().map(|()| tag)
    }

    pub(crate) fn pause_direct_writes(&mut self, error: &io::Error) {
        tracing::warn!(%error, disk = %self.disk.describe(), "an incoming slot cannot be written: the journal takes large writes for a while");
        self.incoming.pace.pause_bytes = PAUSE_FACTOR * self.config.direct_sync_bytes;
    }

    fn slot_with_room(&self, pg: PgId, chunk: ChunkId, range: BlockRange) -> Option<Tag> {
        let tag = *self.incoming.open.get(&(pg, chunk))?;
        let next = self.incoming.slots.get(&tag)?.written.as_ref()?.range(range.first.0..).next();
        next.is_none_or(|block| u32::from(*block) >= range.end()).then_some(tag)
    }

    fn begin_slot(&mut self, pg: PgId, chunk: ChunkId, range: BlockRange) -> Option<Tag> {
        let (incoming, synced) = (&self.incoming, self.journal.synced());
        let is_first = self.group(pg).ok()?.base(chunk).is_none() && !incoming.open.contains_key(&(pg, chunk));
        let begins_stream = range.first.0 == 0 && range.count / OVERWRITE_FACTOR >= self.config.direct_blocks;
        let unsynced = incoming
            .slots
            .values()
            .filter(|held| held.written_at >= synced && !(held.is_full() && held.segment.file.is_direct()));
        if !(is_first || begins_stream) || incoming.slots.len() >= MAX_SLOTS || unsynced.count() >= MAX_UNSYNCED_SLOTS {
            return None;
        }
        let tag = self.take_slot(pg, range)?;
        self.incoming.open.insert((pg, chunk), tag);
        Some(tag)
    }

    fn take_slot(&mut self, pg: PgId, range: BlockRange) -> Option<Tag> {
        let data = &self.slots().files.data;
        let place = data.take(pg.volume, self.group(pg).ok()?.chunk_size)?;
        let open =
            || data.opens_at_once(place).then(|| data.open(place.file, place.size, OpenMode::Existing).ok()?)?;
        let Some(file) = self.incoming.descriptor_of(place.file).or_else(open).filter(|_| !data.is_lost(place)) else {
            data.give_back(place);
            data.want_spares();
            return None;
        };
        let Some(route) = self.incoming_route(file.file(), place.size, range) else {
            self.slots().files.data.give_back(place);
            return None;
        };
        Some(self.incoming.hold(place, (&file, route), Some(BTreeSet::new()), self.journal.head()))
    }

    /// A sync begins that a client waits for. Periodic syncs do not count, or a slow stream would be written twice.
    pub fn note_awaited_sync(&mut self) {
        let (pace, worth_bytes) = (&mut self.incoming.pace, self.config.direct_sync_bytes);
        let bytes = std::mem::take(&mut pace.unsynced_bytes);
        if bytes == 0 {
            return;
        }
        let saved_bytes = (pace.saved_bytes + bytes).min(SAVED_SYNCS * worth_bytes);
        pace.saved_bytes = saved_bytes.saturating_sub(worth_bytes);
        pace.poor_syncs = if saved_bytes >= worth_bytes { 0 } else { pace.poor_syncs + 1 };
        if pace.poor_syncs == POOR_SYNCS {
            (pace.poor_syncs, pace.pause_bytes) = (0, PAUSE_FACTOR * worth_bytes);
        }
    }
}
