//! Pages that a buffered read has left in the page cache while a direct write changed the disk.
//!
//! Model: buffered reads see such a page until it is written, dropped, or lost with the power. Direct reads never do.

use super::{PAGE, Sim, SimDisk, lock};
use std::ops::RangeInclusive;

fn pages_of(inode: u64, offset: u64, length: u64) -> RangeInclusive<(u64, u64)> {
    (inode, offset / PAGE as u64)..=(inode, (offset + length.max(1) - 1) / PAGE as u64)
}

impl SimDisk {
    /// The page cache shows zeros for the page at this offset, as if it had been read before its first write. False without such a file.
    #[must_use]
    pub fn leave_stale_page(&self, path: &str, offset: u64) -> bool {
        let mut sim = lock(&self.sim);
        let Some(inode) = sim.names.get(path).copied() else { return false };
        sim.stale.insert((inode, offset / PAGE as u64), Box::new([0; PAGE]));
        true
    }

    #[must_use]
    pub fn stale_pages(&self) -> usize {
        lock(&self.sim).stale.len()
    }
}

impl Sim {
    pub(super) fn show_stale(&self, inode: u64, buffer: &mut [u8], offset: u64) {
        for ((_, page), stale) in self.stale.range(pages_of(inode, offset, buffer.len() as u64)) {
            let start = page * PAGE as u64;
            let (shown, skipped) = (start.saturating_sub(offset) as usize, offset.saturating_sub(start) as usize);
            buffer[shown..].iter_mut().zip(&stale[skipped..]).for_each(|(byte, stale)| *byte = *stale);
        }
    }

    pub(super) fn drop_stale(&mut self, inode: u64, offset: u64, length: u64) {
        self.stale.extract_if(pages_of(inode, offset, length), |_, _| true).for_each(drop);
    }
}
