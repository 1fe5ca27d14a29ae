//! The settings of a volume's schedules, replications and backups, which clients address as extended attributes of its root.
//!
//! Guarantees: clients of every release find them under the same names before and after they have moved. Must not know: what they say.

use crate::codec::{self, fetch};
use crate::features::feature_level;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::replay;
use crate::space::Space;
use crate::txn::Fault;
use crate::view::{Key, StateError, View};
use serde::{Deserialize, Serialize};
use weft_proto::job_settings::{PREFIX, is_job_setting};
use weft_types::limits::{MAX_JOB_SETTINGS, MAX_JOB_SETTINGS_BYTES};
use weft_types::{ErrorKind, InodeNumber, VolumeId};

const PAGE_RECORDS: usize = 1024;
const PAGE_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub records: u64,
    pub bytes: u64,
}

pub(crate) fn usage(view: &dyn View, volume: VolumeId) -> Result<Usage, StateError> {
    Ok(fetch(view, &keys::job_setting(volume, b""))?.unwrap_or_default())
}

/// The key of its record, if that extended attribute is such a setting.
pub(super) fn key_of(
    view: &dyn View,
    volume: VolumeId,
    inode: InodeNumber,
    name: &[u8],
) -> Result<Option<Key>, StateError> {
    let is_one = inode == InodeNumber::ROOT && is_job_setting(name) && feature_level(view)? >= replay::LONG_HISTORY;
    Ok(is_one.then(|| keys::job_setting(volume, name)))
}

/// `None` removes it.
pub(super) fn store(space: &mut Space<'_, '_>, name: &[u8], value: Option<&[u8]>) -> Result<(), Fault> {
    let (key, before) = (keys::job_setting(space.volume, name), usage(space.txn, space.volume)?);
    let old: Option<Vec<u8>> = space.txn.fetch(&key)?;
    let cost = |value: Option<&[u8]>| value.map_or(0, |value| (name.len() + value.len()) as u64);
    let after = Usage {
        records: (before.records + u64::from(value.is_some())).saturating_sub(old.is_some().into()),
        bytes: (before.bytes + cost(value)).saturating_sub(cost(old.as_deref())),
    };
    if after.records > MAX_JOB_SETTINGS || after.bytes > MAX_JOB_SETTINGS_BYTES {
        return Err(ErrorKind::NoSpace.into());
    }
    match value {
        Some(value) => space.txn.put(key, &value.to_vec())?,
        None => space.txn.remove(key),
    }
    Ok(space.txn.put(keys::job_setting(space.volume, b""), &after)?)
}

pub(super) fn names(view: &dyn View, volume: VolumeId) -> Result<Vec<Vec<u8>>, StateError> {
    let (start, head) = (keys::job_setting(volume, PREFIX.as_bytes()), keys::job_setting(volume, b"").len());
    let pairs = view.scan(&start, &keys::after_prefix(&start), usize::MAX)?;
    Ok(pairs.into_iter().map(|(key, _)| key[head..].to_vec()).collect())
}

type Named = (Vec<u8>, Vec<u8>);

pub(super) fn page(view: &dyn View, volume: VolumeId, prefix: &[u8], after: &[u8]) -> Result<Vec<Named>, StateError> {
    let (first, head) = (keys::job_setting(volume, prefix), keys::job_setting(volume, b"").len());
    let (end, start) = (keys::after_prefix(&first), first.max(keys::job_setting(volume, &[after, b"\0"].concat())));
    let (mut page, mut bytes) = (Vec::new(), 0);
    if start >= end {
        return Ok(page);
    }
    for (key, value) in view.scan(&start, &end, PAGE_RECORDS)? {
        page.push((key[head..].to_vec(), codec::decode(&key, &value)?));
        bytes += key.len() + value.len();
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    Ok(page)
}

/// With the command that raises the feature level.
pub(crate) fn move_out_of_root(space: &mut Space<'_, '_>) -> Result<(), Fault> {
    let (prefix, mut root) = (keys::xattrs_of(space.volume, InodeNumber::ROOT), space.load(InodeNumber::ROOT)?);
    for (key, bytes) in space.txn.scan(&prefix, &keys::after_prefix(&prefix), usize::MAX)? {
        let name = &key[prefix.len()..];
        if is_job_setting(name) && !planted(Mutant::LeaveSettingsBehind) {
            let value: Vec<u8> = codec::decode(&key, &bytes)?;
            store(space, name, Some(&value))?;
            root.xattrs = root.xattrs.saturating_sub(1);
            root.xattr_bytes = root.xattr_bytes.saturating_sub(super::xattrs::cost(name, &value));
            space.txn.remove(key);
        }
    }
    space.store(InodeNumber::ROOT, &root)
}
