//! The trash of a volume: a queue of deleted files whose inodes stay (design 17.2).
//!
//! Guarantees: its files take no quota, and leave it oldest first. Must not know: how full the disks are, which the leader judges.

use super::delete::store_or_drop;
use super::deleted::{self, Deletion};
use super::snapshots::record_event;
use crate::codec::{self, fetch, fetch_all};
use crate::features::feature_level;
use crate::leader::TrashFact;
use crate::mutants::{Mutant, planted};
use crate::space::Space;
use crate::txn::Fault;
use crate::view::{StateError, View};
use crate::{keys, layers, quota};
use serde::{Deserialize, Serialize};
use weft_proto::trash::Trash;
use weft_types::quota::Quota;
use weft_types::{EventKind, FeatureLevel, InodeNumber, ObjectId, VolumeId};

/// From so many files on, each small one displaces the oldest small one. That bounds the metadata, and they never displace an image.
pub(crate) const MANY_FILES: u64 = if cfg!(test) { 200 } else { 20_000 };
/// How far into the queue the oldest small file is looked for: mostly it is among the first.
const SEARCHED_FILES: [usize; 2] = [16, 4096];
const DISPLACEMENT_PAUSE_SECONDS: u64 = 24 * 3600;
const SMALL_BYTES: u64 = 1 << 20;
const SHORT_QUOTA_PERCENT: u64 = 90;
const FILES_PER_PURGE: usize = 1024;
/// So many layers of a long lineage may stay for the sake of the trash.
const MOST_BRANCHES: usize = 8;
/// Between two events about early purges, so that they do not displace all others.
const REPORT_PAUSE_SECONDS: u64 = 60;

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
    let mut facts = Vec::new();
    for TrashRecord { volume, keep_seconds, .. } in fetch_all(view, keys::TRASHES, usize::MAX)? {
        if let Some((_, _, Deletion { number: Some(oldest), at, .. })) = first(view, volume, 1)?.pop() {
            facts.push(TrashFact { volume, keep_seconds, oldest, oldest_seconds: at.seconds });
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
    if feature_level(space.txn)? < FeatureLevel::LONG_HISTORY || planted(Mutant::FullTrashRefuses) {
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

/// Returns the file's number in the queue.
pub(super) fn add(
    space: &mut Space<'_, '_>,
    inode: InodeNumber,
    object: ObjectId,
    size_bytes: u64,
) -> Result<u64, Fault> {
    // A job that clones or rolls back an image every minute would use up its layers, and its snapshots would fail.
    let mut branches = Vec::new();
    for file in layers::side_branches(space, object)?.into_iter().filter(|_| !planted(Mutant::TrashKeepsLayers)) {
        let deletion = deleted::find(space.txn, space.volume, file)?;
        branches.extend(deletion.filter(|it| it.number.is_some()).map(|deletion| (file, deletion)));
    }
    for (file, deletion) in branches.into_iter().skip(MOST_BRANCHES) {
        if deletion.is_settled(space)? {
            expel(space, file, deletion)?;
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
    Ok(number)
}

pub(super) fn remove(space: &mut Space<'_, '_>, number: u64) -> Result<(), Fault> {
    let (_, size_bytes): (InodeNumber, u64) = space.txn.require(&keys::in_trash(space.volume, number))?;
    space.txn.remove(keys::in_trash(space.volume, number));
    update(space, |record| {
        record.files = record.files.saturating_sub(1);
        record.size_bytes = record.size_bytes.saturating_sub(size_bytes.into());
    })
}

/// A file that is still open can be undeleted until it is closed.
fn expel(space: &mut Space<'_, '_>, inode: InodeNumber, mut deletion: Deletion) -> Result<(), Fault> {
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
    let (trash, now_seconds) = (of(space.txn, space.volume)?, space.now().seconds);
    let is_expired = |deletion: &Deletion| {
        u64::try_from(now_seconds.saturating_sub(deletion.at.seconds)).unwrap_or(0) >= trash.keep_seconds
            || planted(Mutant::PurgeBeforeItsTime)
    };
    let over_bytes =
        quota::of(space.txn, space.volume)?.map_or(0, |quota| trash.size_bytes.saturating_sub(allowed_bytes(quota)));
    let (mut due_bytes, mut early) = (wanted_bytes.max(over_bytes), 0);
    let head = first(space.txn, space.volume, 1)?.pop();
    if !head.is_some_and(|(.., it)| it.number == Some(oldest) && (due_bytes > 0 || is_expired(&it))) {
        return Ok(());
    }
    for (inode, size_bytes, deletion) in first(space.txn, space.volume, FILES_PER_PURGE)? {
        if due_bytes == 0 && !is_expired(&deletion) || !deletion.is_settled(space)? {
            break;
        }
        (due_bytes, early) = (due_bytes.saturating_sub(size_bytes), early + u32::from(!is_expired(&deletion)));
        expel(space, inode, deletion)?;
    }
    if early > 0 && is_news(space, REPORT_PAUSE_SECONDS)? {
        let cause = if wanted_bytes > 0 { "a disk is short of free space" } else { "they exceed the quota" };
        let what = format!("the oldest files leave the trash before their time, because {cause}");
        record_event(space, Some(EventKind::TrashPurged), &what)?;
    }
    Ok(())
}
