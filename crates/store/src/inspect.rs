//! Looking at a disk without opening it: for `weft debug disk`, `weft debug journal`, `weft debug chunk`.
//!
//! Responsible for: descriptions that serialise. Guarantees: writes nothing, takes no lock, and goes on where something
//! is damaged, so that it can be used on a disk that does not open or is in use (the picture may then be torn). Must not
//! know: the store's memory.

mod chunks;

pub use chunks::{ChunkDescription, EntryDescription, StoredChunks};

use crate::disk::{Disk, Filesystem, Usage, read_file};
use crate::error::{IoContext, Result, StoreError};
use crate::journal::{Journal, Verdict};
use crate::journal_home::{JournalHome, journal_facts};
use crate::record::Kind;
use crate::state::{DiskState, JournalPosition};
use crate::superblock::{self, FAILED_FILE, Identity};
use serde::Serialize;
use weft_types::{EntryHeader, LogPosition, PgId};

#[derive(Clone, Serialize, Debug)]
pub struct DiskDescription {
    pub identity: Identity,
    pub format_version: u32,
    pub filesystem: Filesystem,
    pub usage: Usage,
    pub segment_bytes: u32,
    pub segments: u32,
    /// The directory on another device that holds the journal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub journal_location: Option<String>,
    /// Why the disk was marked as failed.
    pub failed: Option<String>,
    pub openings: u32,
    pub first_live_lap: u64,
    pub synced_to: JournalPosition,
    pub groups: Vec<GroupDescription>,
}

#[derive(Clone, Serialize, Debug)]
pub struct GroupDescription {
    pub pg: PgId,
    /// All as of the last checkpoint.
    pub promised: u64,
    pub log_end: LogPosition,
    pub committed: LogPosition,
    pub applied: LogPosition,
    pub complete_to: LogPosition,
    pub sessions: usize,
}

#[derive(Clone, Serialize, Debug)]
pub struct JournalDescription {
    pub first_live_lap: u64,
    pub end: JournalPosition,
    /// Why the end is doubtful: the journal is corrupt before a sync mark.
    pub corruption: Option<String>,
    pub records: Vec<RecordDescription>,
    /// There were more records than asked for.
    pub truncated: bool,
}

#[derive(Clone, Serialize, Debug)]
pub struct RecordDescription {
    pub at: JournalPosition,
    pub kind: String,
    pub life: u32,
    pub pg: PgId,
    pub bytes: u64,
    /// Of an entry.
    pub entry: Option<EntryHeader>,
    /// Covered by a sync mark.
    pub synced: bool,
}

/// Describes a disk.
///
/// # Errors
/// When it has no readable superblock or state file.
pub fn describe_disk<D: Disk>(disk: &D) -> Result<DiskDescription> {
    let superblock = superblock::read_superblock(disk)?;
    let state = superblock::read_state(disk)?;
    let failed = read_file(disk, FAILED_FILE).during("reading the failure mark")?;
    let groups = state.groups.iter().map(|(pg, group)| GroupDescription {
        pg: *pg,
        promised: group.state.promised.0,
        log_end: group.end,
        committed: group.committed,
        applied: group.applied,
        complete_to: group.state.complete_to,
        sessions: group.dedupe.sessions.len(),
    });
    Ok(DiskDescription {
        identity: superblock.identity,
        format_version: crate::sealed::version(disk, superblock::SUPERBLOCK)?,
        filesystem: disk.filesystem().during("asking for the filesystem")?,
        usage: disk.usage().during("asking for free space")?,
        segment_bytes: superblock.segment_bytes,
        segments: superblock.segments,
        journal_location: journal_facts(disk)?.location,
        failed: failed.map(|reason| String::from_utf8_lossy(&reason).into_owned()),
        openings: state.life,
        first_live_lap: state.first_live,
        synced_to: state.as_of,
        groups: groups.collect(),
    })
}

/// Describes the journal's live records, the first `max_records` of them.
///
/// # Errors
/// When the disk has no readable superblock or state file, or a segment cannot be read.
pub fn describe_journal<D: Disk>(disk: &D, max_records: usize) -> Result<JournalDescription> {
    let superblock = superblock::read_superblock(disk)?;
    let state: DiskState = superblock::read_state(disk)?;
    let mut journal =
        Journal::open(&JournalHome::find(disk, superblock.identity.disk)?, &superblock, state.life, state.first_live)?;
    let mut records = Vec::new();
    let mut truncated = false;
    let recovered = journal.recover(state.as_of, &mut |found| {
        if records.len() == max_records {
            truncated = true;
            return Ok(Verdict::End);
        }
        let is_entry =
            matches!(found.header.kind, Kind::Entry | Kind::EntryAgain | Kind::DirectEntry | Kind::SlotEntry);
        records.push(RecordDescription {
            at: found.at,
            kind: format!("{:?}", found.header.kind),
            life: found.header.life,
            pg: found.pg(),
            bytes: found.header.record_bytes(),
            entry: is_entry.then(|| weft_types::codec::decode(found.body).ok()).flatten(),
            synced: found.synced,
        });
        Ok(Verdict::Good)
    });
    let corruption = match recovered {
        Ok(_) => None,
        Err(error @ StoreError::JournalCorrupt { .. }) => Some(error.to_string()),
        Err(error) => return Err(error),
    };
    Ok(JournalDescription { first_live_lap: state.first_live, end: journal.head(), corruption, records, truncated })
}
