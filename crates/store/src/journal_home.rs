//! Where a disk's journal is: in its own directory, or on another device (design 12.2, `docs/internals/ON-DISK.md`).
//!
//! Guarantees: a disk opens only with the journal that it last used, never with an empty mount point, another disk's journal, or a copy from
//! before its last opening or clean stop; a move that is interrupted leaves the old journal or the new one in use. Must not know: the records.

use crate::ballast::Ballast;
use crate::config::StoreConfig;
use crate::disk::{Disk, DiskFile, OpenMode, read_file};
use crate::error::{IoContext, Result, StoreError, is_device_failure};
use crate::mutants::{Mutant, planted};
use crate::sealed::{self, FORMAT_VERSION, Seal, Unsealed};
use crate::superblock::{self, Expected, JOURNAL_DIR, LOCK_FILE, Superblock, VERSION_WITH_EXTERNAL_JOURNAL};
use serde::{Deserialize, Serialize};
use std::io;
use weft_types::DiskId;

const LINK: Seal = Seal { path: "journal-link", magic: *b"WEFTJLNK", version: 4, oldest: 4 };
/// One sector that is overwritten in place, so that a full journal device still opens.
const OWNER_FILE: &str = "owner";
const OWNER_BYTES: usize = 512;
const OWNER_MAGIC: &[u8] = b"WEFTJOWN";
const COPY_BYTES: usize = 1 << 20;
pub(crate) const FIRST_GENERATION: u64 = 1;

/// On the data device.
#[derive(Clone, Serialize, Deserialize, Debug)]
struct Link {
    location: String,
    /// Another one after each move.
    generation: u64,
    /// Rises with each opening and each clean stop.
    stamp: u64,
}

fn owner_sector(disk: DiskId, generation: u64, stamp: u64) -> Vec<u8> {
    let mut sector = [OWNER_MAGIC, &disk.0.to_le_bytes(), &generation.to_le_bytes(), &stamp.to_le_bytes()].concat();
    sector.resize(OWNER_BYTES, 0);
    sector
}

fn read_link<D: Disk>(disk: &D) -> Result<Option<Link>> {
    match sealed::read(disk, LINK)? {
        Unsealed::Absent => Ok(None),
        Unsealed::Value(link) => Ok(Some(link)),
        Unsealed::OtherVersion(found) => {
            Err(StoreError::OtherVersion { disk: disk.describe(), found, supported: FORMAT_VERSION })
        }
    }
}

/// The directory of a journal's segments.
pub(crate) struct JournalHome<D: Disk> {
    pub device: D,
    pub dir: String,
    link: Option<Link>,
}

impl<D: Disk> JournalHome<D> {
    /// For a journal that is yet to be written.
    pub fn new(disk: &D, id: DiskId, location: Option<&str>, generation: u64) -> Result<Self> {
        Self::at(disk, id, location.map(|location| Link { location: location.to_owned(), generation, stamp: 0 }))
    }

    fn at(disk: &D, id: DiskId, link: Option<Link>) -> Result<Self> {
        let Some(Link { location, .. }) = &link else {
            return Ok(Self { device: disk.clone(), dir: JOURNAL_DIR.to_owned(), link });
        };
        let device = disk.elsewhere(location).during(&format!("the journal directory {location}"))?;
        Ok(Self { device, dir: format!("journal-{id}"), link })
    }

    /// The journal that the disk last used. Changes nothing.
    pub fn find(disk: &D, id: DiskId) -> Result<Self> {
        let home = Self::at(disk, id, read_link(disk)?)?;
        let Some(link) = &home.link else { return Ok(home) };
        let path = home.path(OWNER_FILE);
        let found = read_file(&home.device, &path).during(&path)?;
        // The journal is stamped first, so after a crash it may be one ahead.
        let is_current = |found: &Vec<u8>| {
            [link.stamp, link.stamp + 1].iter().any(|stamp| *found == owner_sector(id, link.generation, *stamp))
        };
        let why = match found {
            Some(found) if is_current(&found) || planted(Mutant::AcceptOldJournal) => return Ok(home),
            Some(_) => "is not the one that this disk last used",
            None => "is not there",
        };
        Err(StoreError::JournalMissing { disk: disk.describe(), location: link.location.clone(), why })
    }

    pub const fn is_external(&self) -> bool {
        self.link.is_some()
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.dir)
    }

    pub fn segment_path(&self, index: u32) -> String {
        self.path(&format!("{index:04}"))
    }

    /// Keeps a copy of the data directory from using the same journal.
    pub fn lock(&self) -> Result<Option<D::Lock>> {
        if !self.is_external() {
            return Ok(None);
        }
        let lock = self.device.try_lock(&self.path(LOCK_FILE)).during("locking the journal")?;
        lock.map(Some).ok_or_else(|| StoreError::Locked { disk: self.device.describe() })
    }

    /// The data device is synced by its own callers.
    pub fn sync_external(&self) -> Result<()> {
        if self.is_external() && !planted(Mutant::SyncDataDeviceOnly) {
            self.device.sync_all().during("syncing the journal's device")?;
        }
        Ok(())
    }

    fn write_owner(&self, id: DiskId, link: &Link) -> Result<()> {
        let path = self.path(OWNER_FILE);
        let file = self.device.open(&path, OpenMode::Create).during(&path)?;
        file.write_at(&owner_sector(id, link.generation, link.stamp), 0).and_then(|()| file.sync_data()).during(&path)
    }

    /// Makes a new journal durable, whose segments are written and synced.
    pub fn complete(&self, id: DiskId) -> Result<()> {
        if let Some(link) = &self.link {
            self.write_owner(id, link)?;
            self.device.sync_dir("").during("syncing the journal's name")?;
        }
        self.device.sync_dir(&self.dir).during("syncing the journal's directory")
    }

    pub fn write_link(&self, disk: &D) -> Result<()> {
        self.link.as_ref().map_or(Ok(()), |link| sealed::write(disk, LINK, link))
    }

    /// Makes every earlier copy of an external journal unusable. Blocks.
    pub fn stamp(&mut self, disk: &impl Disk, id: DiskId, ballast: &mut Ballast, config: &StoreConfig) -> Result<()> {
        let Some(link) = self.link.clone().map(|link| Link { stamp: link.stamp + 1, ..link }) else {
            return Ok(());
        };
        self.write_owner(id, &link)?;
        ballast.lend_to(disk, config, || sealed::write(disk, LINK, &link))?;
        self.link = Some(link);
        Ok(())
    }

    /// What a formatting or an interrupted move has left in the disk's own directory.
    pub fn remove_unused(&self, disk: &D) {
        if self.is_external() && disk.list(JOURNAL_DIR).is_ok() {
            Self { device: disk.clone(), dir: JOURNAL_DIR.to_owned(), link: None }.remove();
        }
    }

    /// Fails when a file system of the disk is shut down or read-only, or its files are gone.
    pub fn probe_devices(&self, disk: &D) -> Result<()> {
        let data = self.is_external().then(|| (disk, LINK.path.to_owned()));
        for (device, path) in [(&self.device, self.segment_path(0))].into_iter().chain(data) {
            match device.probe(&path) {
                Err(error) if is_device_failure(&error) || error.kind() == io::ErrorKind::NotFound => {
                    return Err(error).during(&path);
                }
                // A lack of memory or descriptors says nothing about the disk.
                _ => {}
            }
        }
        Ok(())
    }

    fn remove(&self) {
        if let Err(error) = self.device.remove_tree(&self.dir) {
            tracing::warn!(%error, directory = %self.device.describe(), "the unused {} stays", self.dir);
        }
    }
}

/// For tests that unpack a disk and its external journal at another path. A disk without such a journal stays as it is.
///
/// # Errors
/// When the link cannot be read or written.
#[cfg(any(test, feature = "simulated-disks"))]
pub fn relink_journal<D: Disk>(disk: &D, location: &str) -> Result<()> {
    read_link(disk)?.map_or(Ok(()), |link| sealed::write(disk, LINK, &Link { location: location.to_owned(), ..link }))
}

/// What a disk's own directory says of its journal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalFacts {
    pub bytes: u64,
    /// `None` when it is in the disk's own directory.
    pub location: Option<String>,
}

/// # Errors
/// When the directory is not a disk.
pub fn journal_facts<D: Disk>(disk: &D) -> Result<JournalFacts> {
    let Superblock { segments, segment_bytes, .. } = superblock::read_superblock(disk)?;
    let location = read_link(disk)?.map(|link| link.location);
    Ok(JournalFacts { bytes: u64::from(segments) * u64::from(segment_bytes), location })
}

/// Moves the journal of a disk that is not open below the directory `location`, or back into the disk's own. Calls `copied` with the bytes
/// so far. Does nothing if it is there.
///
/// # Errors
/// When the disk is open, its journal is missing, or the copy fails. The old journal is then still in use.
pub fn move_journal<D: Disk>(
    disk: &D,
    expected: Expected,
    location: Option<&str>,
    mut copied: impl FnMut(u64),
) -> Result<()> {
    let superblock = superblock::read_superblock(disk)?;
    let _lock = superblock::take_lock(disk)?;
    superblock::check(disk, &superblock, expected)?;
    let id = superblock.identity.disk;
    let old = JournalHome::find(disk, id)?;
    if old.link.as_ref().map(|link| link.location.as_str()) == location {
        return Ok(());
    }
    let _old_lock = old.lock()?;
    // An earlier move may have ended between its switch and its sync.
    disk.sync_all().during("syncing the disk")?;
    let after_old = old.link.as_ref().map_or(0, |link| link.generation + 1);
    let generation = after_old.max(u64::from(superblock::read_state(disk)?.life) << 32);
    let new = JournalHome::new(disk, id, location, generation)?;
    new.device.make_dirs(&new.dir).during("creating the new journal")?;
    // It fails if the new location is another name of the old one.
    let _new_lock = new.lock()?;
    let switch = || {
        // The version first: no earlier release may take the old journal for the current one.
        superblock::raise_version(disk, &superblock, VERSION_WITH_EXTERNAL_JOURNAL)?;
        if new.is_external() {
            return new.write_link(disk);
        }
        disk.remove(LINK.path).and_then(|()| disk.sync_dir("")).during(LINK.path)
    };
    if planted(Mutant::SwitchJournalFirst) {
        switch()?;
    }
    let mut copy = || {
        for index in 0..superblock.segments {
            copy_segment(&old, &new, index, superblock.segment_bytes as usize)?;
            copied(u64::from(index + 1) * u64::from(superblock.segment_bytes));
        }
        new.complete(id)?;
        new.device.sync_dir("").during("syncing the journal's name")
    };
    copy().inspect_err(|_| new.remove())?;
    if !planted(Mutant::SwitchJournalFirst) {
        switch()?;
    }
    old.remove();
    Ok(())
}

fn copy_segment<D: Disk>(from: &JournalHome<D>, to: &JournalHome<D>, index: u32, bytes: usize) -> Result<()> {
    let (source_path, target_path) = (from.segment_path(index), to.segment_path(index));
    let source = from.device.open(&source_path, OpenMode::ReadOnly).during(&source_path)?;
    let target = to.device.open(&target_path, OpenMode::Truncate).during(&target_path)?;
    let mut buffer = vec![0; COPY_BYTES.min(bytes)];
    for offset in (0..bytes).step_by(COPY_BYTES) {
        let piece = &mut buffer[..COPY_BYTES.min(bytes - offset)];
        source.read_exact_at(piece, offset as u64).during(&source_path)?;
        target.write_at(piece, offset as u64).during(&target_path)?;
    }
    target.sync_data().during(&target_path)
}
