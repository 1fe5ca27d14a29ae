//! Quotas: counts a volume's provisioned bytes, and refuses what would take them past the limit (decision 0063).
//!
//! Guarantees: the count equals the sum over the files before its cursor; only a grant of space, a truncation, a clone and a rollback are
//! refused, so acknowledged appends are always committed. Must not know: what is allocated on disks.

use crate::codec::{self, fetch, fetch_all};
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::records::InodeRecord;
use crate::space::Space;
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weft_proto::provisioning::QuotaLimit;
use weft_types::map::VolumeRecord;
use weft_types::quota::Quota;
use weft_types::{ErrorKind, EventKind, FileKind, InodeNumber, NodeId, VolumeId};

/// Inodes that one command counts.
pub const COUNT_PAGE: u32 = 2048;
/// A mount is granted at most one part in so many of the free quota beyond what it asks for, so that others can grow their files too.
const SLACK_PARTS: u64 = 8;

#[derive(Clone, Copy, Serialize, Deserialize)]
struct QuotaRecord {
    volume: VolumeId,
    limit_bytes: u64,
    /// Sparse files can add up to more than 64 bits.
    used_bytes: u128,
    /// The first inode that is not counted yet.
    cursor: Option<InodeNumber>,
}

impl QuotaRecord {
    fn quota(self) -> Quota {
        let used_bytes = u64::try_from(self.used_bytes).unwrap_or(u64::MAX);
        Quota { limit_bytes: self.limit_bytes, used_bytes, is_counting: self.cursor.is_some() }
    }

    fn counts(self, inode: InodeNumber) -> bool {
        self.cursor.is_none_or(|cursor| inode < cursor) || planted(Mutant::CountAheadOfCursor)
    }
}

fn record(view: &dyn View, volume: VolumeId) -> Result<Option<QuotaRecord>, StateError> {
    fetch(view, &keys::quota(volume))
}

pub fn of(view: &dyn View, volume: VolumeId) -> Result<Option<Quota>, StateError> {
    Ok(record(view, volume)?.map(QuotaRecord::quota))
}

pub(crate) fn all(view: &dyn View) -> Result<BTreeMap<VolumeId, Quota>, StateError> {
    let records: Vec<QuotaRecord> = fetch_all(view, keys::QUOTAS, usize::MAX)?;
    Ok(records.into_iter().map(|record| (record.volume, record.quota())).collect())
}

/// A deleted file frees its share at once, unless a mount can still make it longer.
fn charge_bytes(
    view: &dyn View,
    volume: VolumeId,
    number: InodeNumber,
    inode: &InodeRecord,
) -> Result<u64, StateError> {
    let is_charged = inode.kind == FileKind::Regular
        && (inode.links > 0 || inode.size_cap.is_some())
        && view.get(&keys::frozen(volume, number))?.is_none();
    let granted_bytes = if planted(Mutant::GrantUncharged) { 0 } else { inode.max_size_bytes };
    Ok(if is_charged { inode.size_bytes.max(granted_bytes) } else { 0 })
}

fn stored_charge_bytes(space: &Space<'_, '_>, number: InodeNumber) -> Result<u64, Fault> {
    Ok(space.find(number)?.map_or(Ok(0), |inode| charge_bytes(space.txn, space.volume, number, &inode))?)
}

/// Call it before the inode is stored as `after`, or removed.
pub(crate) fn account(
    space: &mut Space<'_, '_>,
    number: InodeNumber,
    after: Option<&InodeRecord>,
) -> Result<(), Fault> {
    let Some(mut record) = record(space.txn, space.volume)?.filter(|record| record.counts(number)) else {
        return Ok(());
    };
    let before = stored_charge_bytes(space, number)?;
    let after = after.map_or(Ok(0), |inode| charge_bytes(space.txn, space.volume, number, inode))?;
    if before != after {
        record.used_bytes = (record.used_bytes + u128::from(after)).saturating_sub(before.into());
        space.txn.put(keys::quota(space.volume), &record)?;
    }
    Ok(())
}

/// Makes a change, and refuses it if it raises the count past the limit.
pub(crate) fn within<T>(
    space: &mut Space<'_, '_>,
    change: impl FnOnce(&mut Space<'_, '_>) -> Result<T, Fault>,
) -> Result<T, Fault> {
    let Some(before) = record(space.txn, space.volume)? else { return change(space) };
    let outcome = change(space)?;
    let after_bytes = record(space.txn, space.volume)?.map_or(0, |after| after.used_bytes);
    let has_risen = after_bytes > before.used_bytes || planted(Mutant::RefuseOverQuota);
    if has_risen && after_bytes > before.limit_bytes.into() {
        return Err(ErrorKind::NoSpace.into());
    }
    Ok(outcome)
}

/// Refuses new files of so many bytes in advance.
pub(crate) fn check_free(space: &Space<'_, '_>, bytes: u64) -> Result<(), Fault> {
    match of(space.txn, space.volume)? {
        Some(quota) if bytes > quota.free_bytes() => Err(ErrorKind::NoSpace.into()),
        _ => Ok(()),
    }
}

/// The most that a mount is granted when it asks to extend the file to `end_bytes`.
pub(crate) fn max_grant_bytes(space: &Space<'_, '_>, number: InodeNumber, end_bytes: u64) -> Result<u64, Fault> {
    let Some(quota) = of(space.txn, space.volume)? else { return Ok(u64::MAX) };
    let needed_bytes = end_bytes.saturating_sub(stored_charge_bytes(space, number)?);
    Ok(end_bytes.saturating_add(quota.free_bytes().saturating_sub(needed_bytes) / SLACK_PARTS))
}

pub(crate) fn set(txn: &mut Txn<'_>, volume: &VolumeRecord, limit: QuotaLimit) -> Result<(), Fault> {
    let (key, known) = (keys::quota(volume.id), record(txn, volume.id)?);
    let what = match limit {
        QuotaLimit::None if known.is_none() => return Ok(()),
        QuotaLimit::None => {
            txn.remove(key);
            "no quota".to_owned()
        }
        QuotaLimit::Bytes(limit_bytes) => {
            let new = QuotaRecord { volume: volume.id, limit_bytes, used_bytes: 0, cursor: Some(InodeNumber(0)) };
            txn.put(key, &QuotaRecord { limit_bytes, ..known.unwrap_or(new) })?;
            count(txn, volume.id, COUNT_PAGE)?;
            format!("a quota of {} MiB", limit_bytes >> 20)
        }
    };
    Ok(txn.record_event(NodeId(0), EventKind::VolumeQuotaChanged, format!("volume {} has {what}", volume.name))?)
}

/// The charges of at most `max_files` inodes from `from` on, and the next inode.
fn sum(
    view: &dyn View,
    volume: VolumeId,
    from: InodeNumber,
    max_files: usize,
) -> Result<(u128, Option<InodeNumber>), StateError> {
    let end = keys::after_prefix(&keys::of_volume(b'i', volume));
    let mut pairs = view.scan(&keys::inode(volume, from), &end, max_files.saturating_add(1))?;
    let next = if pairs.len() > max_files { pairs.pop() } else { None };
    let mut bytes = 0;
    for (key, value) in pairs {
        let number = InodeNumber(keys::last_u64(&key));
        bytes += u128::from(charge_bytes(view, volume, number, &codec::decode(&key, &value)?)?);
    }
    Ok((bytes, next.map(|(key, _)| InodeNumber(keys::last_u64(&key)))))
}

pub(crate) fn count(txn: &mut Txn<'_>, volume: VolumeId, max_files: u32) -> Result<(), Fault> {
    let Some(record @ QuotaRecord { cursor: Some(from), .. }) = record(txn, volume)? else { return Ok(()) };
    let (bytes, cursor) = sum(txn, volume, from, max_files.max(1) as usize)?;
    txn.touch_work();
    Ok(txn.put(keys::quota(volume), &QuotaRecord { used_bytes: record.used_bytes + bytes, cursor, ..record })?)
}

/// Compares each finished count with a sum over all files, and describes the first that differs. For tests: it reads every inode.
///
/// # Errors
/// When the state cannot be read.
pub fn audit(view: &dyn View) -> Result<Option<String>, StateError> {
    for record in fetch_all::<QuotaRecord>(view, keys::QUOTAS, usize::MAX)? {
        let (bytes, _) = sum(view, record.volume, InodeNumber(0), usize::MAX)?;
        if record.cursor.is_none() && bytes != record.used_bytes {
            let QuotaRecord { volume, used_bytes, .. } = record;
            return Ok(Some(format!("the quota of volume {volume} counts {used_bytes} bytes, its files have {bytes}")));
        }
    }
    Ok(None)
}
