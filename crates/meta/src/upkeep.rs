//! What the metadata say of limits that are near, and of routine work that is overdue (design 20).
//!
//! Guarantees: a report reads no inode or layer but those that were noted at a snapshot or clone. Must not know: what to do about either.

use crate::codec::{self, fetch, fetch_all};
use crate::command::CommandReply;
use crate::features::feature_level;
use crate::namespace::{job_settings, trash};
use crate::records::{IdentityRecord, InodeRecord, NodeEntry, Succession, TokenRecord};
use crate::replay;
use crate::space::Space;
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use crate::{keys, layers};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weft_proto::programs::Process;
use weft_proto::snapshots::Snapshot;
use weft_proto::upkeep::{Limit, NearLimit, Report, Upkeep};
use weft_types::limits::{KEY_RENEWED_AFTER_HOURS, MAX_NODES};
use weft_types::map::{NodeState, VolumeRecord, VolumeState};
use weft_types::{InodeNumber, ObjectId, Timestamp, VolumeId};

const DAY_HOURS: u64 = 24;
/// Nodes renew their keys up to 30 days after they are due.
const KEY_OVERDUE_HOURS: u64 = KEY_RENEWED_AFTER_HOURS + 60 * DAY_HOURS;
const KEY_IN_USE_HOURS: u64 = 7 * DAY_HOURS;
/// A process that has renewed its key may use the former one on open connections for a while.
const KEY_HANDOVER_HOURS: u64 = 30 * DAY_HOURS;
/// The machine of a monitor that is no node may be gone for good.
const MONITOR_MISSED_HOURS: u64 = 30 * DAY_HOURS;
/// Of one volume. Each costs the walk through a lineage.
const MOST_NOTES_READ: usize = 256;
const MOST_BLOCKED_MOUNTS: usize = 64;

#[derive(Serialize, Deserialize)]
enum Crowded {
    File { path: String },
    Snapshot { path: String, names: u64 },
}

/// When a file is held. `path` is asked for only if the file is near a limit.
pub(crate) fn note_file(
    space: &mut Space<'_, '_>,
    (file, object): (InodeNumber, ObjectId),
    depth: usize,
    path: impl FnOnce() -> String,
) -> Result<(), Fault> {
    let key = keys::crowded(space.volume, file);
    let is_near = Limit::Layers.is_near(depth as u64 + 1) || Limit::LayerNumbers.is_near(object.layer().0.into());
    if is_near && feature_level(space.txn)? >= replay::LONG_HISTORY {
        return Ok(space.txn.put(key, &Crowded::File { path: path() })?);
    }
    Ok(space.txn.remove_if_there(key)?)
}

/// The note of an earlier snapshot of the same path goes, so a warning ends with the first snapshot after its remedy.
pub(crate) fn note_snapshot(space: &mut Space<'_, '_>, snapshot: &Snapshot, names: usize) -> Result<(), Fault> {
    if feature_level(space.txn)? < replay::LONG_HISTORY {
        return Ok(());
    }
    let path = format!("/{}", String::from_utf8_lossy(&snapshot.path.join(&b'/')).replace(char::is_control, "?"));
    for (inode, note) in notes(space.txn, space.volume)? {
        if matches!(note, Crowded::Snapshot { path: other, .. } if other == path) {
            space.txn.remove(keys::crowded(space.volume, inode));
        }
    }
    if Limit::SnapshotNames.is_near(names as u64) {
        let note = Crowded::Snapshot { path, names: names as u64 };
        space.txn.put(keys::crowded(space.volume, snapshot.directory), &note)?;
    }
    Ok(())
}

fn notes(view: &dyn View, volume: VolumeId) -> Result<Vec<(InodeNumber, Crowded)>, StateError> {
    let prefix = keys::crowded_of(volume);
    let pairs = view.scan(&prefix, &keys::after_prefix(&prefix), MOST_NOTES_READ)?;
    pairs.iter().map(|(key, bytes)| Ok((InodeNumber(keys::last_u64(key)), codec::decode(key, bytes)?))).collect()
}

/// Without the monitors and their reports, of which the leader knows more.
///
/// # Errors
/// When the state cannot be read.
pub fn read(view: &dyn View, now: Timestamp) -> Result<Upkeep, StateError> {
    let count = |prefix| Ok::<_, StateError>(view.scan(prefix, &keys::after_prefix(prefix), usize::MAX)?.len());
    let nodes: Vec<NodeEntry> = fetch_all(view, keys::NODES, usize::MAX)?;
    let removed = nodes.iter().filter(|node| node.record.state == NodeState::Removed).count();
    let identities: Vec<IdentityRecord> = fetch_all(view, keys::IDENTITIES, usize::MAX)?;
    let mut tokens: Vec<TokenRecord> = fetch_all(view, keys::TOKENS, usize::MAX)?;
    tokens.retain(|token| !token.used && token.expires_at_seconds > now.seconds);
    let volumes: Vec<VolumeRecord> = fetch_all(view, keys::VOLUMES, usize::MAX)?;
    let of_cluster = [
        (Limit::Nodes, nodes.len() - removed),
        (Limit::RemovedNodes, removed),
        (Limit::Disks, count(keys::DISKS)?),
        (Limit::Volumes, volumes.len()),
        (Limit::Sessions, count(keys::SESSIONS)?),
        (Limit::Keys, identities.len()),
        (Limit::Members, count(keys::LISTED)?),
        (Limit::Tokens, tokens.len()),
    ];
    let used_of = |limit, used: usize, of: &str| NearLimit {
        limit,
        used: used as u64,
        volume: None,
        of: of.to_owned(),
        inode: None,
    };
    let mut upkeep = Upkeep { old_keys: old_keys(view, &identities)?, ..Upkeep::default() };
    upkeep.near_limits.extend(of_cluster.map(|(limit, used)| used_of(limit, used, "")));
    let mut members = BTreeMap::<&str, usize>::new();
    identities.iter().for_each(|identity| *members.entry(&identity.member).or_default() += 1);
    upkeep.near_limits.extend(members.into_iter().map(|(member, used)| used_of(Limit::KeysOfMember, used, member)));
    for volume in volumes.iter().filter(|volume| volume.state == VolumeState::Active) {
        upkeep.near_limits.append(&mut used_in(view, volume.id)?);
        upkeep.overdue_trashes.extend(trash::is_overdue(view, volume.id, now)?.then_some(volume.id));
    }
    let blocked = blocked_mounts(view)?.into_keys();
    upkeep.reports.extend(blocked.map(|(host, mount_point)| Report::BlockedMount { host, mount_point }));
    upkeep.near_limits.retain(|near| near.limit.is_near(near.used));
    Ok(upkeep)
}

fn used_in(view: &dyn View, volume: VolumeId) -> Result<Vec<NearLimit>, StateError> {
    let of = |limit, used, of: &str, inode| NearLimit { limit, used, volume: Some(volume), of: of.to_owned(), inode };
    let settings = job_settings::usage(view, volume)?;
    let mut all = vec![
        of(Limit::Snapshots, fetch(view, &keys::snapshot_count(volume))?.unwrap_or(0), "", None),
        of(Limit::JobSettings, settings.records, "", None),
        of(Limit::JobSettingsBytes, settings.bytes, "", None),
    ];
    for (inode, note) in notes(view, volume)? {
        match note {
            Crowded::Snapshot { path, names } => all.push(of(Limit::SnapshotNames, names, &path, Some(inode))),
            Crowded::File { path } => {
                let file: Option<InodeRecord> = fetch(view, &keys::inode(volume, inode))?;
                let Some(InodeRecord { object, links: 1.., .. }) = file else { continue };
                all.push(of(Limit::Layers, layers::lineage(view, volume, object)?.0.len() as u64, &path, Some(inode)));
                all.push(of(Limit::LayerNumbers, layers::numbers_used(view, volume, object)?, &path, Some(inode)));
            }
        }
    }
    Ok(all)
}

fn old_keys(view: &dyn View, identities: &[IdentityRecord]) -> Result<Vec<(String, u64)>, StateError> {
    let (hour, mut old) = (fetch::<u64>(view, keys::HOUR)?.unwrap_or(0), BTreeMap::new());
    for identity in identities.iter().filter(|identity| hour.saturating_sub(identity.heard_hour) < KEY_IN_USE_HOURS) {
        let Some(Succession { made_hour, next }) = fetch(view, &keys::succession(identity.key))? else { continue };
        let next: Option<Succession> = next.map_or(Ok(None), |next| fetch(view, &keys::succession(next)))?;
        let is_handed_over = next.is_some_and(|next| identity.heard_hour < next.made_hour + KEY_HANDOVER_HOURS);
        if hour.saturating_sub(made_hour) >= KEY_OVERDUE_HOURS && !is_handed_over {
            old.insert(identity.member.clone(), hour - made_hour);
        }
    }
    Ok(old.into_iter().collect())
}

fn monitors(view: &dyn View) -> Result<BTreeMap<Process, u64>, StateError> {
    let hour: u64 = fetch(view, keys::HOUR)?.unwrap_or(0);
    let mut expected = BTreeMap::new();
    for (monitor, heard_hour) in fetch::<Vec<(Process, u64)>>(view, keys::MONITORS)?.unwrap_or_default() {
        let is_expected = match &monitor {
            Process::MonitorOf(node) => {
                fetch::<NodeEntry>(view, &keys::node(*node))?.is_some_and(|it| it.record.state != NodeState::Removed)
            }
            _ => hour.saturating_sub(heard_hour) < MONITOR_MISSED_HOURS,
        };
        expected.extend(is_expected.then_some((monitor, heard_hour)));
    }
    Ok(expected)
}

/// Those that had a receiver for alarms when they last reported.
///
/// # Errors
/// When the state cannot be read.
pub fn expected_monitors(view: &dyn View) -> Result<Vec<Process>, StateError> {
    Ok(monitors(view)?.into_keys().collect())
}

/// Whether a monitor's report is worth a [`crate::Command::ExpectMonitor`].
///
/// # Errors
/// When the state cannot be read.
pub fn is_news(view: &dyn View, monitor: &Process, has_receivers: bool) -> Result<bool, StateError> {
    let (hour, known) = (fetch::<u64>(view, keys::HOUR)?.unwrap_or(0), monitors(view)?);
    Ok(match known.get(monitor) {
        Some(heard_hour) => !has_receivers || hour.saturating_sub(*heard_hour) >= DAY_HOURS,
        None => has_receivers && known.len() < 2 * MAX_NODES,
    })
}

pub(crate) fn expect_monitor(txn: &mut Txn<'_>, monitor: &Process, has_receivers: bool) -> Result<CommandReply, Fault> {
    let mut known = monitors(txn)?;
    known.remove(monitor);
    known.extend(has_receivers.then_some((monitor.clone(), txn.counter(keys::HOUR)?)));
    txn.put(keys::MONITORS.to_vec(), &Vec::from_iter(known))?;
    Ok(CommandReply::Done)
}

/// By host and mount point, the hour of the last attempt.
fn blocked_mounts(view: &dyn View) -> Result<BTreeMap<(String, String), u64>, StateError> {
    let hour: u64 = fetch(view, keys::HOUR)?.unwrap_or(0);
    let mut all: BTreeMap<_, u64> = fetch(view, keys::BLOCKED_MOUNTS)?.unwrap_or_default();
    all.retain(|_, tried_hour| hour.saturating_sub(*tried_hour) < DAY_HOURS);
    Ok(all)
}

/// Whether a failed mount is worth a [`crate::Command::NoteBlockedMount`]: an automount tries at every access.
///
/// # Errors
/// When the state cannot be read.
pub fn is_newly_blocked(view: &dyn View, mount: &(String, String)) -> Result<bool, StateError> {
    let (hour, known) = (fetch::<u64>(view, keys::HOUR)?.unwrap_or(0), blocked_mounts(view)?);
    Ok(known.get(mount).map_or(known.len() < MOST_BLOCKED_MOUNTS, |tried_hour| *tried_hour < hour))
}

pub(crate) fn note_blocked_mount(
    txn: &mut Txn<'_>,
    mount: (String, String),
    is_blocked: bool,
) -> Result<CommandReply, Fault> {
    let mut known = blocked_mounts(txn)?;
    known.remove(&mount);
    known.extend(is_blocked.then_some((mount, txn.counter(keys::HOUR)?)));
    txn.put(keys::BLOCKED_MOUNTS.to_vec(), &known)?;
    Ok(CommandReply::Done)
}
