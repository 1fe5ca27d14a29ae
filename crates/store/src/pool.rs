//! The space of a thin or deduplicating pool below a disk's file system, and what may be written as it runs out (design 6.11).
//!
//! A full pool blocks and then fails writes that the file system has accepted, and can shut that file system down. So the store stops short of
//! it, with the ENOSPC that a full file system would give. Guarantees: a pool that cannot be measured limits nothing. Must not know: the device
//! mapper.

use crate::mutants::{Mutant, planted};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The margin is one part in so many of the pool, within the next two limits.
const MARGIN_PARTS: u64 = 100;
const LEAST_MARGIN_BYTES: u64 = 256 << 20;
const MOST_MARGIN_BYTES: u64 = 16 << 30;
/// The least free space for each [`PoolUse`] but the first. They do not grow with the pool, because the ballast has to make up for them.
const BLOCKS_FLOOR_BYTES: u64 = 128 << 20;
const METADATA_FLOOR_BYTES: u64 = 32 << 20;
const RELEASE_FLOOR_BYTES: u64 = 8 << 20;
/// With more than this to spare, the periodic measurement is recent enough for a write.
const AMPLE_BYTES: u64 = 4 << 30;
/// dm-thin fails a write a minute after it has run out of space, and the file system reports the consequences later still.
const ERRORS_FOLLOW_FOR: Duration = Duration::from_secs(300);

/// Freed space is remembered in zones of the file system. dm-vdo discards block by block, so a discard of all free space would take hours.
const ZONE_BYTES: u64 = 32 << 20;
const ZONES_PER_DISCARD: usize = 64;

/// How a pool allocates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PoolKind {
    /// A block keeps its space from its first write on, also one of zeros.
    Thin,
    /// Every write may need new space, and zeros take none.
    Deduplicating,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PoolSpace {
    pub total_bytes: u64,
    pub free_bytes: u64,
}

impl PoolSpace {
    /// For the file system's and the pool's own metadata, and for overwrites that need new space.
    pub(crate) fn margin_bytes(self) -> u64 {
        (self.total_bytes / MARGIN_PARTS).clamp(LEAST_MARGIN_BYTES, MOST_MARGIN_BYTES)
    }
}

/// What is to be written. Each kind stops at less free space than the one before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PoolUse {
    /// Writes of clients, overwrites included.
    Admission,
    /// The blocks of a checkpoint, the ballast, and copies of the cluster's metadata.
    Blocks,
    /// Hashes, index and state, which a deletion needs too.
    Metadata,
    /// The file system's own changes when space is freed.
    Release,
}

/// Access to a pool. Both calls block.
pub trait PoolDevice: Send + Sync {
    /// `None` when the pool cannot be read.
    fn measure(&self) -> Option<PoolSpace>;
    /// Returns the free blocks in these byte ranges of the file system to the pool.
    ///
    /// # Errors
    /// When a layer passes no discards, or the pool is out of reach.
    fn discard(&self, ranges: &[Range<u64>]) -> io::Result<()>;
}

#[derive(Clone, Copy, Default)]
struct Reading {
    space: Option<PoolSpace>,
    exhausted_at: Option<Instant>,
}

pub struct Pool {
    kind: PoolKind,
    device: Box<dyn PoolDevice>,
    last: Mutex<Reading>,
    freed_zones: Mutex<BTreeSet<u64>>,
}

impl std::fmt::Debug for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pool").field("kind", &self.kind).field("space", &self.space()).finish_non_exhaustive()
    }
}

impl Pool {
    /// Blocking. The owner calls [`Self::measure`] several times a second from now on, and [`Self::discard`] every few seconds.
    #[must_use]
    pub fn new(kind: PoolKind, device: Box<dyn PoolDevice>) -> Self {
        let pool = Self { kind, device, last: Mutex::default(), freed_zones: Mutex::default() };
        pool.measure();
        pool
    }

    fn last(&self) -> MutexGuard<'_, Reading> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As last measured.
    #[must_use]
    pub fn space(&self) -> Option<PoolSpace> {
        self.last().space
    }

    /// Blocking.
    pub fn measure(&self) {
        let space = self.device.measure();
        self.last().space = space;
        if !self.allows(PoolUse::Metadata) {
            self.last().exhausted_at = Some(Instant::now());
        }
    }

    /// Negative when the pool is too full for this use.
    fn spare_bytes(&self, purpose: PoolUse) -> Option<i128> {
        let space = self.space().filter(|_| !planted(Mutant::WriteIntoFullPool))?;
        let floor_bytes = match (purpose, self.kind) {
            (PoolUse::Admission, _) => space.margin_bytes(),
            (PoolUse::Blocks, _) => BLOCKS_FLOOR_BYTES,
            (PoolUse::Metadata, _) => METADATA_FLOOR_BYTES,
            (PoolUse::Release, PoolKind::Deduplicating) => RELEASE_FLOOR_BYTES,
            (PoolUse::Release, PoolKind::Thin) => 0,
        };
        Some(i128::from(space.free_bytes) - i128::from(floor_bytes))
    }

    /// By the last measurement.
    #[must_use]
    pub fn allows(&self, purpose: PoolUse) -> bool {
        self.spare_bytes(purpose).is_none_or(|bytes| bytes >= 0)
    }

    /// Blocking: a pool that is nearly too full is measured again.
    ///
    /// # Errors
    /// ENOSPC when it is too full.
    pub fn require(&self, purpose: PoolUse) -> io::Result<()> {
        if self.spare_bytes(purpose).is_some_and(|bytes| (0..AMPLE_BYTES.into()).contains(&bytes)) {
            self.measure();
        }
        if self.allows(purpose) { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }

    /// Whether a full pool explains an I/O error that was just reported. Blocking.
    #[must_use]
    pub fn explains_errors(&self) -> bool {
        self.measure();
        self.last().exhausted_at.is_some_and(|at| at.elapsed() < ERRORS_FOLLOW_FOR)
            && !planted(Mutant::FullPoolFailsDisk)
    }

    /// Whether written zeros reserve space. The file system's own preallocation never does.
    #[must_use]
    pub fn stores_zeros(&self) -> bool {
        self.kind == PoolKind::Thin && !planted(Mutant::FillReservesNothingInPool)
    }

    fn freed_zones(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.freed_zones.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// These byte ranges of the file system have become free.
    pub(crate) fn note_freed(&self, ranges: &[Range<u64>]) {
        let zones = ranges.iter().flat_map(|range| range.start / ZONE_BYTES..range.end.div_ceil(ZONE_BYTES));
        self.freed_zones().extend(zones);
    }

    /// Returns what was freed so far to the pool. What fails is left for the next call. Blocking.
    pub fn discard(&self) {
        if !self.allows(PoolUse::Release) {
            return;
        }
        let zones = Vec::from_iter(std::mem::take(&mut *self.freed_zones()));
        for (at, some) in zones.chunks(ZONES_PER_DISCARD).enumerate() {
            let ranges: Vec<_> = some.iter().map(|zone| zone * ZONE_BYTES..(zone + 1) * ZONE_BYTES).collect();
            if self.device.discard(&ranges).is_err() {
                return self.freed_zones().extend(&zones[at * ZONES_PER_DISCARD..]);
            }
            self.measure();
        }
    }
}

/// Passes where a disk has no pool.
pub(crate) fn require(pool: Option<&std::sync::Arc<Pool>>, purpose: PoolUse) -> io::Result<()> {
    pool.map_or(Ok(()), |pool| pool.require(purpose))
}
