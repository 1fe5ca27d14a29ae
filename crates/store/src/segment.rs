//! A place that holds blocks which no checkpoint has applied: a segment of the journal or an incoming slot.
//!
//! Must not know: records, and which blocks these are.

use crate::disk::DiskFile;
use crate::error::{IoContext, Result, StoreError};
use crate::region::Region;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A segment with more unreadable pages or blocks than this is on a failed disk.
pub(crate) const MAX_UNREADABLE: usize = 256;

/// No lap has this bit.
pub(crate) const TAG_BIT: u32 = 1 << 31;

/// Names an incoming slot in memory, wherever a lap names a segment.
pub(crate) type Tag = u32;

pub(crate) const fn is_tag(lap: u32) -> bool {
    lap & TAG_BIT != 0
}

/// Readers check `lap` after they read: a segment may be recycled under them.
pub(crate) struct Segment<F> {
    pub file: Region<F>,
    pub lap: AtomicU64,
    pub bad: BadSectors,
}

/// What is known of the unreadable sectors of one segment.
#[derive(Default)]
pub(crate) struct BadSectors {
    /// The lap in which a read failed. No lap is 0.
    lap: AtomicU64,
    /// Good copies of blocks, by lap and offset.
    patches: Mutex<BTreeMap<(u64, u32), Bytes>>,
    /// Another replica needs an entry of it that is not committed, so no checkpoint can get past it.
    pub blocks_log: AtomicBool,
}

impl<F> Segment<F> {
    pub(crate) fn new(file: Region<F>, lap: u64) -> Self {
        Self { file, lap: AtomicU64::new(lap), bad: BadSectors::default() }
    }

    pub(crate) fn note_unreadable(&self) {
        self.bad.lap.store(self.lap.load(Ordering::Acquire), Ordering::Release);
    }

    /// Its lap, if a read has failed in it.
    pub(crate) fn unreadable_lap(&self) -> Option<u64> {
        Some(self.bad.lap.load(Ordering::Acquire)).filter(|lap| *lap != 0 && *lap == self.lap.load(Ordering::Acquire))
    }

    pub(crate) fn note_blocks_log(&self) {
        self.bad.blocks_log.store(true, Ordering::Release);
    }

    /// The good copy of the block at this offset.
    pub(crate) fn patch_at(&self, offset: u32) -> Option<Bytes> {
        let lap = self.unreadable_lap()?;
        self.patches().get(&(lap, offset)).cloned()
    }

    pub(crate) fn patches(&self) -> MutexGuard<'_, BTreeMap<(u64, u32), Bytes>> {
        self.bad.patches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads a record's header and body, or its data, from a segment.
pub(crate) fn read_segment<F: DiskFile>(segment: &Segment<F>, offset: u32, length: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    let read = segment.file.read_direct_exact_at(&mut bytes, u64::from(offset)).during("reading the journal");
    if read.as_ref().is_err_and(StoreError::is_device_failure) {
        segment.note_unreadable();
    }
    read.map(|()| bytes)
}
