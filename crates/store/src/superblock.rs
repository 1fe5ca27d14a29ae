//! Whose disk this is (design 4.6): identity, format, lock, failure mark.
//!
//! Responsible for: refusing a foreign, swapped, half-formatted, other-version or failed disk. Guarantees: the
//! superblock is written last when formatting, so that its presence means a complete disk. Must not know: the journal's
//! records, chunks.

use crate::config::StoreConfig;
use crate::disk::{Disk, DiskFile, OpenMode, read_file, replace_file};
use crate::error::{IoContext, Result, StoreError};
use crate::mutants::{Mutant, planted};
use crate::pool::{self, PoolUse};
use crate::sealed::{self, FORMAT_VERSION, Seal, Unsealed};
use crate::state::{DiskState, SlotState};
use serde::{Deserialize, Serialize};
use weft_types::{ClusterId, DiskId, NodeId, codec};

/// Chunks are slots. The state file has this version too, and decides how the disk opens.
pub(crate) const VERSION_WITH_SLOTS: u32 = 5;
/// The first in which a journal may be on another device.
pub(crate) const VERSION_WITH_EXTERNAL_JOURNAL: u32 = 4;
/// The oldest that an opening migrates.
const OLDEST_VERSION: u32 = 1;

pub(crate) const LOCK_FILE: &str = "lock";
pub(crate) const FAILED_FILE: &str = "failed";
pub(crate) const BALLAST_FILE: &str = "ballast";
pub(crate) const JOURNAL_DIR: &str = "journal";
pub(crate) const SUPERBLOCK: Seal =
    Seal { path: "superblock", magic: *b"WEFTDISK", version: VERSION_WITH_SLOTS, oldest: OLDEST_VERSION };
pub(crate) const STATE: Seal =
    Seal { path: "state", magic: *b"WEFTSTAT", version: VERSION_WITH_SLOTS, oldest: OLDEST_VERSION };

/// Segments of a journal and bytes of each: no disk was ever formatted outside of these.
const MIN_SEGMENT_BYTES: u32 = 4 << 10;
const MAX_SEGMENT_BYTES: u32 = 1 << 30;
const MIN_SEGMENTS: u32 = 2;
const MAX_SEGMENTS: u32 = 4096;

/// Who a disk is.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Identity {
    pub cluster: ClusterId,
    pub disk: DiskId,
    /// The node that formatted it.
    pub node: NodeId,
}

/// Whom the caller expects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expected {
    pub cluster: ClusterId,
    /// `None` when any disk of the cluster will do.
    pub disk: Option<DiskId>,
    /// The node that formatted it; `None` when any node's disk will do.
    pub node: Option<NodeId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Superblock {
    pub identity: Identity,
    pub segment_bytes: u32,
    pub segments: u32,
}

impl Superblock {
    /// Refuses a ring that cannot be: whatever wrote it, it was not this program.
    fn checked(self) -> Result<Self> {
        let segment = (MIN_SEGMENT_BYTES..=MAX_SEGMENT_BYTES).contains(&self.segment_bytes);
        if segment && (MIN_SEGMENTS..=MAX_SEGMENTS).contains(&self.segments) {
            return Ok(self);
        }
        let what = format!("a journal of {} segments of {} bytes cannot be", self.segments, self.segment_bytes);
        Err(StoreError::Corrupt { file: SUPERBLOCK.path.to_owned(), what })
    }

    /// Goes into every journal checksum.
    pub(crate) fn salt(&self) -> u64 {
        salt_of(self.identity.disk)
    }
}

pub(crate) const fn salt_of(DiskId(id): DiskId) -> u64 {
    (id as u64) ^ ((id >> 64) as u64)
}

/// Of a journal in the disk's own directory.
#[cfg(test)]
pub(crate) fn segment_path(index: u32) -> String {
    format!("{JOURNAL_DIR}/{index:04}")
}

/// From here on no earlier release opens the disk.
pub(crate) fn raise_version<D: Disk>(disk: &D, superblock: &Superblock, version: u32) -> Result<()> {
    let version = version.max(sealed::version(disk, SUPERBLOCK)?);
    sealed::write(disk, Seal { version, ..SUPERBLOCK }, superblock)
}

/// Also gives the superblock of a migrated disk its version and its second copy.
pub(crate) fn repair_copies<D: Disk>(disk: &D, superblock: &Superblock) -> Result<()> {
    if sealed::has_both_copies(disk, SUPERBLOCK) {
        return Ok(());
    }
    raise_version(disk, superblock, VERSION_WITH_SLOTS)
        .or_else(|error| if error.is_no_space() { Ok(()) } else { Err(error) })
}

pub(crate) fn create_ballast<D: Disk>(disk: &D, bytes: u64) -> Result<()> {
    let file = disk.open(BALLAST_FILE, OpenMode::Create).during("creating the ballast")?;
    if let Some(pool) = disk.pool() {
        crate::pool_ballast::write_into_pool(&file, bytes, pool).during("writing the ballast")?;
    } else if bytes > 0 {
        file.allocate(0, bytes).during("allocating the ballast")?;
    }
    file.sync_data().during("syncing the ballast")
}

/// Whether the ballast is shorter than it should be, or sparse, or not there.
pub(crate) fn ballast_missing<D: Disk>(disk: &D, bytes: u64) -> Result<bool> {
    if bytes == 0 {
        return Ok(false);
    }
    let space = |file: D::File| {
        // Preallocated blocks count as holes, and have no space in a pool.
        if disk.pool().is_some() && !file.holes(0, bytes)?.is_empty() {
            return Ok(0);
        }
        let allocated_bytes = file.allocated_bytes()?.filter(|_| !planted(Mutant::TrustLength));
        Ok(file.len()?.min(allocated_bytes.unwrap_or(u64::MAX)))
    };
    match disk.open(BALLAST_FILE, OpenMode::Existing).and_then(space) {
        Ok(length) => Ok(length < bytes),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error).during("looking at the ballast"),
    }
}

/// What a checkpoint leaves of the ballast. It may fail for want of space and be tried again; an opening has to write a
/// state file, and a disk that does not open can have nothing deleted from it.
pub(crate) const fn kept_for_opening(ballast_bytes: u64) -> u64 {
    ballast_bytes / 2
}

/// Does what beginning to use a disk takes, and says whether it took of the ballast. On a full disk it takes the place of the
/// ballast's rest; what it replaces makes room for that again.
pub(crate) fn with_ballast<D: Disk>(disk: &D, config: &StoreConfig, write: impl Fn() -> Result<()>) -> Result<bool> {
    match write() {
        Err(error) if error.is_no_space() && !planted(Mutant::BeginWithoutBallast) => {}
        written => return written.map(|()| false),
    }
    release_ballast(disk, 0)?;
    with_ballast_inode(disk, write)?;
    // In a pool that would be a long write. A job makes it when there is space.
    if disk.pool().is_none()
        && let Err(error) = create_ballast(disk, kept_for_opening(config.ballast_bytes))
    {
        tracing::warn!(%error, "nothing could be kept of the ballast for the next opening");
    }
    Ok(true)
}

/// Replaces a file, which needs a second inode until the rename. If the disk has none, the empty ballast is removed for that time.
fn with_ballast_inode<D: Disk>(disk: &D, replace: impl Fn() -> Result<()>) -> Result<()> {
    // XFS counts inodes as free that its fragmented free space cannot hold. An empty ballast can be given up on suspicion.
    let may_help = || disk.usage().is_ok_and(|usage| usage.inodes.is_some());
    let full = match replace() {
        Err(error) if error.is_no_space() && may_help() && !planted(Mutant::BallastKeepsInode) => error,
        replaced => return replaced,
    };
    disk.remove(BALLAST_FILE).map_err(|_| full)?;
    disk.sync_all().during("syncing the disk")?;
    let replaced = replace();
    if let Err(error) = create_ballast(disk, 0).and_then(|()| disk.sync_dir("").during(BALLAST_FILE)) {
        tracing::warn!(%error, "the ballast could not be restored yet");
    }
    replaced
}

/// Gives up the ballast but for `keep_bytes` of it.
pub(crate) fn release_ballast<D: Disk>(disk: &D, keep_bytes: u64) -> Result<()> {
    let file = match disk.open(BALLAST_FILE, OpenMode::Existing) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        opened => opened.during("opening the ballast")?,
    };
    let length = file.len().during("looking at the ballast")?;
    pool::require(disk.pool(), PoolUse::Release).during("releasing the ballast")?;
    file.set_len(length.min(keep_bytes)).during("releasing the ballast")?;
    file.sync_data().during("syncing the ballast")?;
    disk.sync_all().during("syncing the disk")?;
    disk.pool().into_iter().for_each(|pool| pool.discard());
    Ok(())
}

pub(crate) fn take_lock<D: Disk>(disk: &D) -> Result<D::Lock> {
    disk.try_lock(LOCK_FILE).during("locking the disk")?.ok_or_else(|| StoreError::Locked { disk: disk.describe() })
}

pub(crate) fn read_superblock<D: Disk>(disk: &D) -> Result<Superblock> {
    match sealed::read::<D, Superblock>(disk, SUPERBLOCK)? {
        Unsealed::Value(superblock) => superblock.checked(),
        Unsealed::OtherVersion(found) => {
            Err(StoreError::OtherVersion { disk: disk.describe(), found, supported: FORMAT_VERSION })
        }
        Unsealed::Absent => {
            let found = disk.list("").during("listing the directory")?;
            let begun = found.iter().any(|e| e.name == JOURNAL_DIR);
            let disk = disk.describe();
            Err(if begun { StoreError::HalfFormatted { disk } } else { StoreError::NotFormatted { disk } })
        }
    }
}

pub(crate) fn write_state<D: Disk>(disk: &D, state: &DiskState, slots: SlotState) -> Result<()> {
    sealed::write(disk, STATE, &(state, slots, &state.cuts))
}

pub(crate) fn read_state<D: Disk>(disk: &D) -> Result<DiskState> {
    let decode = |version: u32, body: &[u8]| match version {
        VERSION_WITH_SLOTS.. => codec::decode(body)
            .map(|(state, slots, cuts)| DiskState { slots: Some(slots), cuts, ..state })
            .or_else(|_| codec::decode(body).map(|(state, slots)| DiskState { slots: Some(slots), ..state })),
        _ => codec::decode(body),
    };
    match sealed::read_with(disk, STATE, decode)? {
        Unsealed::Value(state) => match state.impossible() {
            None => Ok(state),
            Some(what) => Err(StoreError::Corrupt { file: STATE.path.to_owned(), what: what.to_owned() }),
        },
        Unsealed::OtherVersion(found) => {
            Err(StoreError::OtherVersion { disk: disk.describe(), found, supported: FORMAT_VERSION })
        }
        Unsealed::Absent => Err(StoreError::Corrupt { file: STATE.path.to_owned(), what: "it is missing".to_owned() }),
    }
}

/// Refuses a disk that is not the expected one, or that failed, and changes nothing.
///
/// # Errors
/// What is wrong with it, as opening it would say.
pub fn check_disk<D: Disk>(disk: &D, expected: Expected) -> Result<()> {
    check(disk, &read_superblock(disk)?, expected)
}

/// Who a disk is, whatever has become of it.
///
/// # Errors
/// When it has no readable superblock.
pub fn identity_of<D: Disk>(disk: &D) -> Result<Identity> {
    Ok(read_superblock(disk)?.identity)
}

pub(crate) fn check<D: Disk>(disk: &D, superblock: &Superblock, expected: Expected) -> Result<()> {
    let Identity { cluster, disk: id, node } = superblock.identity;
    let any = Expected { cluster, disk: None, node: None };
    let expected = if planted(Mutant::AnyDisk) { any } else { expected };
    if cluster != expected.cluster {
        return Err(StoreError::ForeignCluster { disk: disk.describe(), found: cluster, expected: expected.cluster });
    }
    if let Some(expected) = expected.disk.filter(|expected| *expected != id) {
        return Err(StoreError::ForeignDisk { disk: disk.describe(), found: id, expected });
    }
    if let Some(expected) = expected.node.filter(|expected| *expected != node) {
        return Err(StoreError::OtherNode { disk: disk.describe(), found: node, expected });
    }
    let failed = read_file(disk, FAILED_FILE).during("reading the failure mark")?;
    if let Some(reason) = failed.filter(|_| !planted(Mutant::ForgetFailure)) {
        let reason = String::from_utf8_lossy(&reason).into_owned();
        return Err(StoreError::MarkedFailed { disk: disk.describe(), reason });
    }
    Ok(())
}

/// Records that the disk failed, as far as a failed disk lets itself be written to.
pub(crate) fn mark_failed<D: Disk>(disk: &D, reason: &str) {
    if let Err(error) = replace_file(disk, FAILED_FILE, reason.as_bytes()) {
        tracing::error!(%error, disk = %disk.describe(), "the disk failed and the failure could not be recorded on it");
    }
}

/// Reads a few bytes past the page cache, and so returns only when the device has answered.
///
/// # Errors
/// When they cannot be read.
pub fn read_from_device<D: Disk>(disk: &D) -> std::io::Result<()> {
    let file = disk.open(SUPERBLOCK.path, OpenMode::ReadOnly)?;
    file.drop_cached_pages();
    file.read_at(&mut [0; 8], 0).map(drop)
}
