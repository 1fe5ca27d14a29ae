//! Takes the space of the journal, the hashes and the index again, after a copy of the disk has made these files sparse (design 6.8).
//!
//! Guarantees: it changes no byte that a read would see. Must not know: what the files hold.

use crate::disk::{Disk, DiskFile, OpenMode, unless_gone};
use crate::error::is_no_space;
use crate::mutants::{Mutant, planted};
use std::io;

const ZEROS_BYTES: u64 = 1 << 20;

/// A file whose start has to keep its space.
#[derive(Clone)]
pub(crate) struct Reserved<D> {
    pub device: D,
    pub path: String,
    pub bytes: u64,
    pub holes: Holes,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holes {
    Allocate,
    /// An fdatasync of a later write then changes no metadata. Only while nothing else writes to the file.
    WriteZeros,
}

impl<D: Disk> Reserved<D> {
    /// False when the file system lacks the space. Blocking.
    pub(crate) fn restore(&self) -> io::Result<bool> {
        match self.take_space() {
            Err(error) if is_no_space(&error) => Ok(false),
            taken => taken.map(|()| true),
        }
    }

    fn take_space(&self) -> io::Result<()> {
        let Some(file) = unless_gone(self.device.open(&self.path, OpenMode::Existing))? else { return Ok(()) };
        // A file that is too short has lost data, and has to go on showing that.
        let bytes = self.bytes.min(file.len()?);
        if file.allocated_bytes()?.is_some_and(|allocated| allocated < bytes) && !planted(Mutant::TrustLength) {
            tracing::info!(disk = self.device.describe(), file = self.path, "a sparse file gets its space back");
            let holes = if self.holes == Holes::WriteZeros { file.holes(0, bytes)? } else { Vec::new() };
            file.allocate(0, bytes)?;
            let zeros = vec![0; if holes.is_empty() { 0 } else { ZEROS_BYTES.min(bytes) as usize }];
            for hole in holes {
                for at in hole.clone().step_by(ZEROS_BYTES as usize) {
                    file.write_at(&zeros[..ZEROS_BYTES.min(hole.end - at) as usize], at)?;
                }
            }
            file.sync_data()?;
        }
        // XFS wants free space for the call itself, also where nothing is shared.
        file.unshare().or_else(|error| if is_no_space(&error) { Ok(()) } else { Err(error) })
    }
}
