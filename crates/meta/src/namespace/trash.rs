//! The trash of a volume: a queue of deleted files whose inodes stay (design 17.2).
//!
//! Guarantees: its files take no quota, and leave it oldest first. Must not know: how full the disks are, which the leader judges.

mod age;
mod space;

pub use space::{Candidate, Shortage, candidates};

use super::delete::store_or_drop;
use super::deleted::{self, Deletion};
use super::snapshots::record_event;
use crate::codec::{self, fetch, fetch_all};
use crate::features::feature_level;
use crate::leader::TrashFact;
use crate::mutants::{Mutant, planted};
use crate::replay;
use crate::space::Space;
use crate::txn::Fault;
use crate::view::{StateError, View};
use crate::{keys, layers, quota};
use age::Age;
use serde::{Deserialize, Serialize};
use weft_proto::trash::Trash;
use weft_types::limits::MAX_LAYERS;
use weft_types::quota::Quota;
use weft_types::{EventKind, InodeNumber, ObjectId, Timestamp, VolumeId};

/// From so many files on, each small one displaces the oldest small one. That bounds the metadata, and they never displace an image.
pub const MANY_FILES: u64 = 20_000;
/// How far into the queue the oldest small file is looked for: mostly it is among the first.
const SEARCHED_FILES: [usize; 2] = [16, 4096];
const DISPLACEMENT_PAUSE_SECONDS: u64 = 24 * 3600;
const SMALL_BYTES: u64 = 1 << 20;
const SHORT_QUOTA_PERCENT: u64 = 90;
const FILES_PER_PURGE: usize = 1024;
/// So many layers of a long lineage may stay for the sake of the trash.
const MOST_BRANCHES: usize = 8;
/// Below the warning of health.
const OLD_BRANCHES_GO_FROM_LAYERS: usize = MAX_LAYERS * 3 / 4;
/// Folding takes a moment.
const RECENT_BRANCHES_GO_FROM_LAYERS: usize = MAX_LAYERS - 12;
const BRANCHES_PER_LAYER: usize = 2;
/// Between two events about early purges, so that they do not displace all others.
const REPORT_PAUSE_SECONDS: u64 = 60;
const SHORT_OF_SPACE: &str = "a disk is short of free space";

#[derive(Clone, Copy, Serialize, Deserialize)]
struct TrashRecord {
    volume: VolumeId,
    keep_seconds: u64,
    files: u64,
    /// Sparse files can add up to more than 64 bits.
    size_bytes: u128,
    last_number: u64,
    reported_seconds: Option<i64>,
}

impl TrashRecord {
    fn trash(self) -> Trash {
        let size_bytes = u64::try_from(self.size_bytes).unwrap_or(u64::MAX);
        Trash { keep_seconds: self.keep_seconds, files: self.files, size_bytes }
    }
}

pub(crate) fn of(view: &dyn View, volume: VolumeId) -> Result<Trash, StateError> {
    Ok(fetch(view, &keys::trash(volume))?.map(TrashRecord::trash).unwrap_or_default())
}

pub(super) fn all_bytes(view: &dyn View) -> Result<u64, StateError> {
    let all: Vec<TrashRecord> = fetch_all(view, keys::TRASHES, usize::MAX)?;
    Ok(all.iter().fold(0, |sum, record| sum.saturating_add(record.trash().size_bytes)))
}

pub(crate) fn holds(view: &dyn View, volume: VolumeId, inode: InodeNumber) -> Result<bool, StateError> {
    Ok(deleted::find(view, volume, inode)?.is_some_and(|it| it.number.is_some()) && !planted(Mutant::DropFileInTrash))
}

/// The first files, each with its size.
fn first(view: &dyn View, volume: VolumeId, count: usize) -> Result<Vec<(InodeNumber, u64, Deletion)>, StateError> {
    let (prefix, mut files) = (keys::trash_queue(volume), Vec::new());
    for (key, bytes) in view.scan(&prefix, &keys::after_prefix(&prefix), count)? {
        let (inode, size_bytes) = codec::decode(&key, &bytes)?;
        files.extend(deleted::find(view, volume, inode)?.map(|deletion| (inode, size_bytes, deletion)));
    }
    Ok(files)
}

pub(crate) fn facts(view: &dyn View) -> Result<Vec<TrashFact>, StateError> {
    let (mut facts, hour) = (Vec::new(), fetch(view, keys::HOUR)?.unwrap_or(0));
    for TrashRecord { volume, keep_seconds, .. } in fetch_all(view, keys::TRASHES, usize::MAX)? {
        if let Some((_, _, Deletion { number: Some(oldest), at, .. })) = first(view, volume, 1)?.pop() {
            facts.push(TrashFact { volume, keep_seconds, oldest, oldest_seconds: at.seconds, hour });
        }
    }
    Ok(facts)
}

fn update<T>(space: &mut Space<'_, '_>, change: impl FnOnce(&mut TrashRecord) -> T) -> Result<T, Fault> {
    let (key, volume) = (keys::trash(space.volume), space.volume);
    let empty =
        TrashRecord { volume, keep_seconds: 0, files: 0, size_bytes: 0, last_number: 0, reported_seconds: None };
    let mut record = space.txn.fetch(&key)?.unwrap_or(empty);
    let result = change(&mut record);
    space.txn.touch_work();
    space.txn.put(key, &record)?;
    Ok(result)
}

pub(crate) fn set(space: &mut Space<'_, '_>, keep_seconds: u64) -> Result<(), Fault> {
    update(space, |record| record.keep_seconds = keep_seconds)?;
    let what = match keep_seconds {
        0 => "the trash is off".to_owned(),
        seconds => format!("the trash keeps deleted files for {seconds} s"),
    };
    record_event(space, Some(EventKind::VolumePolicyChanged), &what)
}

pub(super) fn takes(space: &Space<'_, '_>, size_bytes: u64) -> Result<bool, Fault> {
    let trash = of(space.txn, space.volume)?;
    let has_room = trash.files < MANY_FILES || size_bytes >= SMALL_BYTES;
    Ok(trash.keep_seconds > 0 && (has_room || to_displace(space)?.is_some()))
}

fn to_displace(space: &Space<'_, '_>) -> Result<Option<(InodeNumber, Deletion)>, Fault> {
    if feature_level(space.txn)? < replay::LONG_HISTORY || planted(Mutant::FullTrashRefuses) {
        return Ok(None);
    }
    let prefix = keys::trash_queue(space.volume);
    for count in SEARCHED_FILES {
        for (key, bytes) in space.txn.scan(&prefix, &keys::after_prefix(&prefix), count)? {
            let (inode, size_bytes): (InodeNumber, u64) = codec::decode(&key, &bytes)?;
            if size_bytes < SMALL_BYTES
                && let Some(deletion) = deleted::find(space.txn, space.volume, inode)?
                && deletion.is_settled(space)?
            {
                return Ok(Some((inode, deletion)));
            }
        }
    }
    Ok(None)
}

/// Whether no event about an early purge was recorded for so long. If so, the caller records one.
fn is_news(space: &mut Space<'_, '_>, pause_seconds: u64) -> Result<bool, Fault> {
    let now_seconds = space.now().seconds;
    update(space, |record| {
        let is_news = record.reported_seconds.is_none_or(|at| at.abs_diff(now_seconds) >= pause_seconds);
        if is_news {
            record.reported_seconds = Some(now_seconds);
        }
        is_news
    })
}

/// The files in the trash that each keep one layer below the object from being folded, the lowest last.
fn branches(space: &Space<'_, '_>, object: ObjectId) -> Result<Vec<(InodeNumber, Deletion)>, Fault> {
    let mut branches = Vec::new();
    for file in layers::side_branches(space, object)?.into_iter().filter(|_| !planted(Mutant::TrashKeepsLayers)) {
        let deletion = deleted::find(space.txn, space.volume, file)?;
        branches.extend(deletion.filter(|it| it.number.is_some()).map(|deletion| (file, deletion)));
    }
    Ok(branches)
}

/// Before the object gets another layer. A job that clones or rolls back an image every minute would use up its layers, and its
/// snapshots would fail. A deletion adds no layer, so however many clones are deleted at once, they all stay.
pub(super) fn give_layers_back(space: &mut Space<'_, '_>, object: ObjectId, depth: usize) -> Result<(), Fault> {
    if depth < OLD_BRANCHES_GO_FROM_LAYERS || feature_level(space.txn)? < replay::LONG_HISTORY {
        return Ok(());
    }
    for (file, deletion) in branches(space, object)?.into_iter().skip(MOST_BRANCHES).rev().take(BRANCHES_PER_LAYER) {
        let is_spared = Age::of(space.txn, space.volume, &deletion, space.now())?.is_recent()
            && depth < RECENT_BRANCHES_GO_FROM_LAYERS;
        if !is_spared && deletion.is_settled(space)? {
            expel(space, file, deletion)?;
            report_early(space, "the image that they were cloned from is short of layers")?;
        }
    }
    Ok(())
}

/// Returns the file's number in the queue.
pub(super) fn add(
    space: &mut Space<'_, '_>,
    inode: InodeNumber,
    object: ObjectId,
    size_bytes: u64,
) -> Result<u64, Fault> {
    if feature_level(space.txn)? < replay::LONG_HISTORY {
        for (file, deletion) in branches(space, object)?.into_iter().skip(MOST_BRANCHES) {
            if deletion.is_settled(space)? {
                expel(space, file, deletion)?;
            }
        }
    }
    if size_bytes < SMALL_BYTES
        && of(space.txn, space.volume)?.files >= MANY_FILES
        && let Some((oldest, deletion)) = to_displace(space)?
    {
        expel(space, oldest, deletion)?;
        if is_news(space, DISPLACEMENT_PAUSE_SECONDS)? {
            let what = format!(
                "the oldest files below 1 MiB leave the trash before their time, because it has {MANY_FILES} files"
            );
            record_event(space, Some(EventKind::TrashPurged), &what)?;
        }
    }
    let number = update(space, |record| {
        (record.files, record.size_bytes) = (record.files + 1, record.size_bytes + u128::from(size_bytes));
        record.last_number += 1;
        record.last_number
    })?;
    space.txn.put(keys::in_trash(space.volume, number), &(inode, size_bytes))?;
    age::begin(space, number)?;
    Ok(number)
}

pub(super) fn remove(space: &mut Space<'_, '_>, number: u64) -> Result<(), Fault> {
    let (_, size_bytes): (InodeNumber, u64) = space.txn.require(&keys::in_trash(space.volume, number))?;
    space.txn.remove(keys::in_trash(space.volume, number));
    space.txn.remove_if_there(keys::trash_hour(space.volume, number))?;
    update(space, |record| {
        record.files = record.files.saturating_sub(1);
        record.size_bytes = record.size_bytes.saturating_sub(size_bytes.into());
    })
}

/// The metadata went back in time. A file may have been undeleted since, and the operator needs the whole time to miss it.
pub(crate) fn restart_clocks(space: &mut Space<'_, '_>) -> Result<(), Fault> {
    for (inode, _, deletion) in first(space.txn, space.volume, usize::MAX)? {
        let Some(number) = deletion.number else { continue };
        space.txn.put(keys::deletion(space.volume, inode), &Deletion { at: space.now(), ..deletion })?;
        space.txn.remove_if_there(keys::trash_hour(space.volume, number))?;
        age::begin(space, number)?;
    }
    Ok(())
}

/// A file that is still open can be undeleted until it is closed.
fn expel(space: &mut Space<'_, '_>, inode: InodeNumber, mut deletion: Deletion) -> Result<(), Fault> {
    deleted::purged::note(space, &deletion)?;
    deletion.number.take().map_or(Ok(()), |number| remove(space, number))?;
    space.txn.put(keys::deletion(space.volume, inode), &deletion)?;
    let record = space.load(inode)?;
    store_or_drop(space, inode, &record)
}

/// Until the quota runs short, the trash can take any one file, also one that was replaced by another of its size.
fn allowed_bytes(quota: Quota) -> u64 {
    if quota.used_percent() < SHORT_QUOTA_PERCENT { quota.limit_bytes } else { quota.free_bytes() }
}

/// As [`crate::Command::PurgeTrash`] says.
pub(crate) fn purge(space: &mut Space<'_, '_>, oldest: u64, wanted_bytes: u64) -> Result<(), Fault> {
    let (volume, trash, now) = (space.volume, of(space.txn, space.volume)?, space.now());
    let over_bytes =
        quota::of(space.txn, volume)?.map_or(0, |quota| trash.size_bytes.saturating_sub(allowed_bytes(quota)));
    let spares_recent = wanted_bytes == 0 && feature_level(space.txn)? >= replay::LONG_HISTORY;
    let (mut due_bytes, mut early) = (wanted_bytes.max(over_bytes), 0);
    let goes = |age: Age, due_bytes: u64| {
        age.is_over(trash.keep_seconds) || due_bytes > 0 && !(spares_recent && age.is_recent())
    };
    let Some((.., head)) = first(space.txn, volume, 1)?.pop().filter(|(.., it)| it.number == Some(oldest)) else {
        return Ok(());
    };
    let age = Age::of(space.txn, volume, &head, now)?;
    if !goes(age, due_bytes) {
        // Files that an earlier release has deleted lack the hour, which ends them if their date is in the future.
        let undated = if age.is_unknown() { first(space.txn, volume, FILES_PER_PURGE)? } else { Vec::new() };
        return undated.into_iter().filter_map(|(.., it)| it.number).try_for_each(|number| age::begin(space, number));
    }
    for (inode, size_bytes, deletion) in first(space.txn, volume, FILES_PER_PURGE)? {
        let age = Age::of(space.txn, volume, &deletion, now)?;
        if !goes(age, due_bytes) || !deletion.is_settled(space)? {
            break;
        }
        (due_bytes, early) =
            (due_bytes.saturating_sub(size_bytes), early + u32::from(!age.is_over(trash.keep_seconds)));
        expel(space, inode, deletion)?;
    }
    let cause = if wanted_bytes > 0 { SHORT_OF_SPACE } else { "they exceed the quota" };
    if early > 0 { report_early(space, cause) } else { Ok(()) }
}

/// As [`crate::Command::PurgeForSpace`] says.
pub(crate) fn purge_for_space(space: &mut Space<'_, '_>, last: u64) -> Result<(), Fault> {
    let mut has_purged = false;
    for (inode, _, deletion) in first(space.txn, space.volume, FILES_PER_PURGE)? {
        if deletion.number <= Some(last) && deletion.is_settled(space)? {
            expel(space, inode, deletion)?;
            has_purged = true;
        }
    }
    if has_purged { report_early(space, SHORT_OF_SPACE) } else { Ok(()) }
}

fn report_early(space: &mut Space<'_, '_>, cause: &str) -> Result<(), Fault> {
    if !is_news(space, REPORT_PAUSE_SECONDS)? {
        return Ok(());
    }
    let what = format!("the oldest files leave the trash before their time, because {cause}");
    record_event(space, Some(EventKind::TrashPurged), &what)
}

/// Whether its first file should have left long ago.
pub(crate) fn is_overdue(view: &dyn View, volume: VolumeId, now: Timestamp) -> Result<bool, StateError> {
    let Some((.., head)) = first(view, volume, 1)?.pop() else { return Ok(false) };
    Ok(Age::of(view, volume, &head, now)?.is_overdue(of(view, volume)?.keep_seconds))
}
