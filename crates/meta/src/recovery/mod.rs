//! Makes metadata that went back in time agree with the disks again (`docs/RECOVERY.md`).
//!
//! | file | subject |
//! |---|---|
//! | `record` | what the state records about the last recovery |
//! | `leap` | how far counters skip ahead |
//! | `saved_map` | the newest map that a node had applied, and merging it into the recovered state |
//! | `unfinished` | keeping the temporary files of work that may have ended since |
//! | `examine` | comparing the files of a volume with what its groups hold |
//! | `judge` | what follows from that for one file, or for one family of layers |
//! | `repair` | carrying that out |
//! | `salvage` | the same findings as a list of files, for disks without a cluster |
//! | `notes` | listing and accepting the findings about files (`crate::findings`) |
//!
//! Guarantees: until a volume is checked it has no new session and none of its data are deleted, cut, pruned or folded; its groups get no
//! primary while a node that is absent may be the only one with their newest data. Must not know: how groups are asked.

mod examine;
mod judge;
mod leap;
pub mod notes;
mod record;
mod repair;
pub mod salvage;
pub mod saved_map;
pub(crate) mod unfinished;

pub use crate::command::recovery::{Adoption, Attach, FileRepair, FoundLayer, Repair, Step};
pub use examine::{Examination, Survey};
pub(crate) use leap::{LEAP, leap, leap_in_volume};
pub use record::{RecoveryRecord, last};

use crate::codec::fetch_all;
use crate::command::CommandReply;
use crate::features::{feature_level, map_version};
use crate::mutants::{Mutant, planted};
use crate::records::{IdentityRecord, NodeEntry};
use crate::replay;
use crate::space::Space;
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use crate::{keys, layers};
use std::collections::{BTreeMap, BTreeSet};
use weft_proto::check::SavedMap;
use weft_types::map::{DiskRecord, DiskState, NodeState, VolumeRecord, VolumeState};
use weft_types::{ErrorKind, EventKind, Incarnation, MapVersion, NodeId, VolumeId};

/// Layer numbers have room for about this many leaps.
const MAX_LEAPS: u64 = 250;

pub(crate) fn apply(txn: &mut Txn<'_>, step: &Step) -> Result<CommandReply, Fault> {
    match step {
        Step::Prepare { last_incarnation, saved } => prepare(txn, *last_incarnation, saved.as_ref())?,
        Step::Offer { node, had_map, saved } => offer(txn, *node, *had_map, saved.as_ref())?,
        Step::Repair { volume, repairs } => repair::apply(&mut active(txn, *volume)?, repairs)?,
        Step::RestoreAuthority { signer, announced } => crate::authority::restore(txn, signer, announced.as_ref())?,
        Step::Checked { volume } => checked(txn, *volume)?,
        Step::Accept { volume, inodes } => notes::accept(&mut active(txn, *volume)?, inodes)?,
    }
    Ok(CommandReply::Done)
}

fn active<'s, 'v>(txn: &'s mut Txn<'v>, volume: VolumeId) -> Result<Space<'s, 'v>, Fault> {
    Ok(Space::of_active(txn, volume)?.ok_or(ErrorKind::NotFound)?)
}

/// Of the state as it is before anything leaps.
fn new_record(txn: &Txn<'_>) -> Result<RecoveryRecord, Fault> {
    // A state that was saved before its own check had ended is still as old as the one before.
    let unfinished = last(txn)?.filter(|earlier| !earlier.unchecked.is_empty());
    let now = (layers::number_offset(txn)?, feature_level(txn)? >= replay::CHECKED_RECOVERY);
    let (layer_offset, has_tidy_marks) = unfinished.map_or(now, |old| (old.layer_offset, old.has_tidy_marks));
    Ok(RecoveryRecord {
        began: None,
        leaps: 1,
        merged: map_version(txn)?,
        has_witness: false,
        heard: BTreeMap::new(),
        volumes: txn.all::<VolumeRecord>(keys::VOLUMES)?.iter().map(|volume| volume.id).collect(),
        keys: txn.all::<IdentityRecord>(keys::IDENTITIES)?.iter().map(|identity| identity.key).collect(),
        unchecked: BTreeSet::new(),
        layer_offset,
        has_tidy_marks,
    })
}

fn prepare(txn: &mut Txn<'_>, last_incarnation: Incarnation, saved: Option<&SavedMap>) -> Result<(), Fault> {
    let mut record = new_record(txn)?;
    let saved = saved.map(saved_map::Contents::of).transpose()?;
    // Incarnations leap with every recovery, and otherwise count slowly.
    let seen = saved.as_ref().map_or(0, saved_map::Contents::last_incarnation).max(last_incarnation.0);
    if !planted(Mutant::SameLeapTwice) {
        record.leaps += (seen / LEAP).saturating_sub(txn.counter(keys::LAST_INCARNATION)? / LEAP);
    }
    if record.leaps > MAX_LEAPS {
        return Err(ErrorKind::Refused(format!("a cluster can be recovered at most {MAX_LEAPS} times")).into());
    }
    if let Some(saved) = saved {
        record.has_witness = true;
        saved_map::merge_authority(txn, &record, &saved)?;
        saved_map::merge(txn, &mut record, &saved)?;
    }
    Ok(txn.put(keys::RECOVERY.to_vec(), &record)?)
}

/// The first thing that a new history does. Returns how often its counters have to leap.
pub(crate) fn begin(txn: &mut Txn<'_>) -> Result<u64, Fault> {
    let mut record = match last(txn)? {
        Some(prepared) if prepared.began.is_none() => prepared,
        _ => new_record(txn)?,
    };
    // The check cannot wait until every node is back to say what it knows.
    if feature_level(txn)? < replay::CHECKED_RECOVERY {
        txn.use_features(replay::CHECKED_RECOVERY)?;
    }
    let known = map_version(txn)?.0;
    let step = record.merged.0.saturating_sub(known) + LEAP * record.leaps;
    record.began = Some(MapVersion(known + step));
    txn.leap_map(if planted(Mutant::CountOnAfterLoss) { 0 } else { step })?;
    let volumes: Vec<VolumeRecord> = txn.all(keys::VOLUMES)?;
    let active = volumes.iter().filter(|volume| volume.state == VolumeState::Active);
    record.unchecked = active.map(|volume| volume.id).collect();
    txn.put(keys::RECOVERY.to_vec(), &record)?;
    Ok(record.leaps)
}

fn offer(txn: &mut Txn<'_>, node: NodeId, had_map: bool, saved: Option<&SavedMap>) -> Result<(), Fault> {
    let mut record = last(txn)?.ok_or(ErrorKind::NotFound)?;
    if record.heard.contains_key(&node) {
        return Ok(());
    }
    txn.fetch::<NodeEntry>(&keys::node(node))?.ok_or(ErrorKind::NotFound)?;
    record.has_witness |= had_map;
    if let Some(saved) = saved {
        saved_map::merge(txn, &mut record, &saved_map::Contents::of(saved)?)?;
    }
    record.heard.insert(node, txn.touch_map()?);
    Ok(txn.put(keys::RECOVERY.to_vec(), &record)?)
}

/// The volume waits for its check no more. Returns whether it did.
pub(crate) fn stop_waiting(txn: &mut Txn<'_>, id: VolumeId) -> Result<bool, Fault> {
    let Some(mut record) = last(txn)?.filter(|record| record.unchecked.contains(&id)) else { return Ok(false) };
    record.unchecked.remove(&id);
    txn.put(keys::RECOVERY.to_vec(), &record)?;
    txn.touch_work();
    Ok(true)
}

fn checked(txn: &mut Txn<'_>, id: VolumeId) -> Result<(), Fault> {
    let waited = stop_waiting(txn, id)?;
    let Some(volume) = txn.fetch::<VolumeRecord>(&keys::volume(id))?.filter(|_| waited) else { return Ok(()) };
    let (kind, outcome) = match notes::count_blocked(txn, id)? {
        0 => (EventKind::VolumeChecked, "no file is blocked".to_owned()),
        files => (EventKind::VolumeHasBlockedFiles, format!("{files} files may be damaged and fail with EIO")),
    };
    let what = format!("volume {} is checked against the disks: {outcome}; see `weft cluster check`", volume.name);
    Ok(txn.record_event(NodeId(0), kind, what)?)
}

/// The volumes that wait for their check.
///
/// # Errors
/// When the state cannot be read.
pub fn unchecked(view: &dyn View) -> Result<BTreeSet<VolumeId>, StateError> {
    Ok(last(view)?.filter(|_| !planted(Mutant::UseBeforeCheck)).map(|record| record.unchecked).unwrap_or_default())
}

/// The volumes whose groups may get no primary yet, each with the names of the nodes that it waits for. An acknowledged write is on at least
/// `min_in_sync` nodes, so with fewer absent one of the others has it, and knows where the group was.
///
/// # Errors
/// When the state cannot be read.
pub fn awaited_nodes(view: &dyn View) -> Result<BTreeMap<VolumeId, Vec<String>>, StateError> {
    let waiting = last(view)?.filter(|record| !record.unchecked.is_empty() && !planted(Mutant::PlaceByOldMap));
    let Some(record) = waiting else { return Ok(BTreeMap::new()) };
    let disks: Vec<DiskRecord> = fetch_all(view, keys::DISKS, usize::MAX)?;
    let is_usable = |disk: &&DiskRecord| matches!(disk.state, DiskState::Active | DiskState::Missing);
    let absent: Vec<String> = fetch_all::<NodeEntry>(view, keys::NODES, usize::MAX)?
        .into_iter()
        .map(|entry| entry.record)
        .filter(|node| node.state != NodeState::Removed && !record.heard.contains_key(&node.id))
        .filter(|node| disks.iter().filter(is_usable).any(|disk| disk.node == node.id))
        .map(|node| node.name)
        .collect();
    let volumes: Vec<VolumeRecord> = fetch_all(view, keys::VOLUMES, usize::MAX)?;
    let waits = |volume: &&VolumeRecord| {
        record.unchecked.contains(&volume.id) && absent.len() >= usize::from(volume.min_in_sync)
    };
    Ok(volumes.iter().filter(waits).map(|volume| (volume.id, absent.clone())).collect())
}
