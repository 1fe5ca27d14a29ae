//! Making an empty directory a disk.
//!
//! Guarantees: the superblock is written last.

use crate::config::StoreConfig;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::{IoContext, Result, StoreError};
use crate::journal_home::{FIRST_GENERATION, JournalHome};
use crate::sealed;
use crate::state::DiskState;
use crate::superblock::{
    Identity, JOURNAL_DIR, LOCK_FILE, SUPERBLOCK, Superblock, create_ballast, take_lock, write_state,
};

/// Makes an empty directory a disk, with its journal in a directory below `journal_location` if that is given.
pub(crate) fn format<D: Disk>(
    disk: &D,
    identity: Identity,
    config: &StoreConfig,
    journal_location: Option<&str>,
) -> Result<()> {
    let found = disk.list("").during("listing the directory")?;
    if found.iter().any(|e| e.name == SUPERBLOCK.path) {
        return Err(StoreError::NotEmpty { disk: disk.describe() });
    }
    if found.iter().any(|e| e.name == JOURNAL_DIR) {
        return Err(StoreError::HalfFormatted { disk: disk.describe() });
    }
    if found.iter().any(|e| e.name != "lost+found" && e.name != LOCK_FILE) {
        return Err(StoreError::NotEmpty { disk: disk.describe() });
    }
    let _lock = take_lock(disk)?;
    let home = JournalHome::new(disk, identity.disk, journal_location, FIRST_GENERATION)?;
    // Also beside an external journal: it marks a formatting that has begun.
    disk.make_dirs(JOURNAL_DIR).during("creating the journal")?;
    home.device.make_dirs(&home.dir).during("creating the journal")?;
    for index in 0..config.segments {
        fill(&home.device, &home.segment_path(index), u64::from(config.segment_bytes))?;
    }
    create_ballast(disk, config.ballast_bytes)?;
    home.complete(identity.disk)?;
    home.write_link(disk)?;
    let slots = crate::slots::format(disk, config)?;
    write_state(disk, &DiskState { first_live: 1, ..DiskState::default() }, slots)?;
    let superblock = Superblock { identity, segment_bytes: config.segment_bytes, segments: config.segments };
    sealed::write(disk, SUPERBLOCK, &superblock)
}

/// Written with zeros, not only allocated: an fdatasync of a record then changes no metadata.
fn fill<D: Disk>(disk: &D, path: &str, bytes: u64) -> Result<()> {
    const STEP: u64 = 1 << 20;
    let file = disk.open(path, OpenMode::Truncate).during(path)?;
    let zeros = vec![0; STEP.min(bytes) as usize];
    let mut at = 0;
    while at < bytes {
        let step = STEP.min(bytes - at);
        file.write_at(&zeros[..step as usize], at).during(path)?;
        at += step;
    }
    file.sync_data().during(path)
}
