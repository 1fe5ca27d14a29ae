//! Unreadable sectors in the journal of an open store, and the probe for a file system that has died.
//!
//! Journalled blocks are not aligned to pages, so one on an unreadable page cannot be rewritten without destroying its neighbours. Its good
//! copy is held in memory instead, for reads and for the checkpoint. The next checkpoint also moves the log past that segment, and the ring
//! later overwrites the page whole, which makes the device remap it. Must not know: where good copies come from.

use crate::damage::UncopiedBlock;
use crate::disk::Disk;
use crate::error::{Result, StoreError};
use crate::journal::mark_body;
use crate::record::Kind;
use crate::segment::MAX_UNREADABLE;
use crate::store::Store;
use bytes::Bytes;
use std::sync::atomic::Ordering;
use weft_types::PgId;

impl<D: Disk> Store<D> {
    /// Holds the verified copy of a journalled block in memory if its segment has an unreadable sector. Says whether it does.
    pub(crate) fn patch_journalled(&self, lap: u32, offset: u32, bytes: &[u8]) -> Result<bool> {
        let segment = self.blocks_at(lap)?;
        // The blocks of an incoming slot are aligned, and are rewritten in place.
        let Some(lap) = segment.unreadable_lap().filter(|_| !crate::segment::is_tag(lap)) else { return Ok(false) };
        let mut patches = segment.patches();
        patches.retain(|(of, _), _| *of == lap);
        if patches.len() >= MAX_UNREADABLE {
            return Err(StoreError::JournalUnreadable {
                at: format!("more than {MAX_UNREADABLE} blocks of lap {lap}"),
            });
        }
        patches.insert((lap, offset), Bytes::copy_from_slice(bytes));
        Ok(true)
    }

    /// The blocks that need a repair since the last call. None while a checkpoint runs: their files may not be in place yet.
    pub fn take_uncopied_blocks(&self) -> Vec<UncopiedBlock> {
        if self.checkpoints.is_busy() {
            return Vec::new();
        }
        self.damage().take_uncopied()
    }

    /// Begins the next segment early if the current one has an unreadable sector, so that a checkpoint can free it.
    pub(crate) fn leave_unreadable_segment(&mut self) -> Result<()> {
        let is_bad = self.journal.last_unreadable_lap() == Some(self.journal.head().lap);
        // Primaries count on the free space that they were told of. A journal that is this full moves on soon anyway.
        if !is_bad || self.journal.room() * 2 <= self.journal.total_bytes() {
            return Ok(());
        }
        self.stop_deferring()?;
        self.write_staged()?;
        if self.journal.end_lap() {
            self.journal_record(Kind::SyncMark, PgId::default(), &mark_body(self.journal.synced()))?;
            self.journal.want_all_synced();
        }
        Ok(())
    }

    /// Looks whether the disk still works, without any I/O of the device. An idle disk would otherwise fail unnoticed.
    ///
    /// # Errors
    /// When its file system is shut down or read-only, its files are gone, or an entry that another replica needs is unreadable.
    pub fn probe(&self) -> Result<()> {
        let mut laps = self.journal.first_live()..=self.journal.head().lap;
        if let Some(lap) = laps.find(|lap| self.journal.segment(*lap).bad.blocks_log.load(Ordering::Acquire)) {
            return Err(StoreError::JournalUnreadable { at: format!("an uncommitted entry of lap {lap}") });
        }
        self.home.probe_devices(self.disk.plain())
    }
}
