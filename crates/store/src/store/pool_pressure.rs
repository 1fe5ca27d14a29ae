//! What the pool below a disk asks of the primaries that write to it (design 6.11).

use super::Store;
use crate::disk::Disk;
use crate::pool::PoolUse;
use weft_types::devices::PoolPressure;

/// A fill takes a few bytes in the journal, but its zeros keep a checkpoint as long as data would. This share of the journal's size may wait.
const UNWRITTEN_ZEROS_PARTS: u64 = 4;

impl<D: Disk> Store<D> {
    #[must_use]
    pub fn pool_pressure(&self) -> Option<PoolPressure> {
        let pool = self.disk.pool()?;
        if !pool.allows(PoolUse::Admission) {
            return Some(PoolPressure::Full);
        }
        let has_backlog = self.ledger.fills_owed_bytes() >= self.journal_bytes() / UNWRITTEN_ZEROS_PARTS;
        (pool.stores_zeros() && has_backlog).then_some(PoolPressure::Zeroing)
    }
}
