//! The newest map that a node had applied, which it keeps on its disks, and how a recovery merges it into older metadata.
//!
//! Without it a node would delete the data of a volume that was made after the backup, a group that has moved would begin again empty on
//! its former disks, and revoked keys would work. Guarantees: nothing that the new history has done is undone; a map that does not decode is
//! refused whole. Must not know: where the map is kept.

use super::leap::{LEAP, leap_in_volume};
use super::record::RecoveryRecord;
use crate::codec::{fetch, fetch_all};
use crate::features::map_version;
use crate::mutants::{Mutant, planted};
use crate::policy::Policies;
use crate::records::{ClusterRecord, IdentityRecord, NodeEntry, OtherAuthority, Succession};
use crate::txn::{Fault, Txn};
use crate::view::{MemoryView, StateError, View};
use crate::{cluster, groups, keys, nodes, provisioning, space};
use std::collections::BTreeMap;
use weft_proto::check::SavedMap;
use weft_types::access::{ListedKey, ListedMember};
use weft_types::map::{DiskRecord, DiskState, MemberState, NodeState, PgRecord, VolumeRecord, VolumeState};
use weft_types::{ClusterId, Epoch, ErrorKind, EventKind, Incarnation, MapVersion, NodeId, SetVersion, StartId};

const PREFIXES: [&[u8]; 12] = [
    keys::MAP_VERSION,
    keys::CLUSTER,
    keys::OTHER_AUTHORITY,
    keys::NODES,
    keys::DISKS,
    keys::VOLUMES,
    keys::GROUPS,
    keys::LISTED,
    keys::IDENTITIES,
    keys::SUCCESSIONS,
    keys::POLICIES,
    keys::DISK_TRAITS,
];

/// It lacks the private key of the certificate authority.
///
/// # Errors
/// When the state cannot be read.
pub fn of(view: &dyn View) -> Result<SavedMap, StateError> {
    let mut records = Vec::new();
    for prefix in PREFIXES {
        records.append(&mut view.scan(prefix, &keys::after_prefix(prefix), usize::MAX)?);
    }
    for (key, value) in &mut records {
        if let Some(public) = crate::authority::without_private_key(key, value) {
            *value = public;
        }
    }
    Ok(SavedMap { records })
}

/// Whose map it is, and its version; `None` when it does not decode.
#[must_use]
pub fn describe(saved: &SavedMap) -> Option<(ClusterId, MapVersion)> {
    Contents::of(saved).ok().map(|contents| (contents.cluster.id, contents.version))
}

pub(super) struct Contents {
    version: MapVersion,
    cluster: ClusterRecord,
    other_authority: Option<OtherAuthority>,
    nodes: Vec<NodeEntry>,
    disks: Vec<DiskRecord>,
    volumes: Vec<VolumeRecord>,
    groups: Vec<PgRecord>,
    listed: Vec<ListedMember>,
    identities: Vec<(IdentityRecord, Option<Succession>)>,
    policies: Policies,
}

impl Contents {
    pub(super) fn of(saved: &SavedMap) -> Result<Self, ErrorKind> {
        let mut view = MemoryView::new();
        view.write(saved.records.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect());
        Self::read(&view).map_err(|error| ErrorKind::Invalid(format!("the saved map does not decode: {error}")))
    }

    fn read(view: &MemoryView) -> Result<Self, StateError> {
        let with_succession = |identity: IdentityRecord| {
            fetch(view, &keys::succession(identity.key)).map(|succession| (identity, succession))
        };
        let identities = fetch_all(view, keys::IDENTITIES, usize::MAX)?.into_iter().map(with_succession);
        Ok(Self {
            version: map_version(view)?,
            cluster: fetch(view, keys::CLUSTER)?
                .ok_or_else(|| StateError::Missing { key: keys::text(keys::CLUSTER) })?,
            other_authority: fetch(view, keys::OTHER_AUTHORITY)?,
            nodes: fetch_all(view, keys::NODES, usize::MAX)?,
            disks: fetch_all(view, keys::DISKS, usize::MAX)?,
            volumes: fetch_all(view, keys::VOLUMES, usize::MAX)?,
            groups: fetch_all(view, keys::GROUPS, usize::MAX)?,
            listed: fetch_all(view, keys::LISTED, usize::MAX)?,
            identities: identities.collect::<Result<_, _>>()?,
            policies: provisioning::policies(view)?,
        })
    }

    pub(super) fn last_incarnation(&self) -> u64 {
        self.nodes.iter().map(|entry| entry.record.incarnation.0).max().unwrap_or(0)
    }

    fn is_news(&self, txn: &Txn<'_>, record: &RecoveryRecord) -> Result<bool, Fault> {
        let own: Option<ClusterRecord> = txn.fetch(keys::CLUSTER)?;
        let is_newer = self.version > record.merged && !planted(Mutant::IgnoreSavedMap);
        Ok(is_newer && own.is_some_and(|own| own.id == self.cluster.id))
    }
}

/// Only before the new history begins: afterwards a node with a certificate of another authority cannot connect.
pub(super) fn merge_authority(txn: &mut Txn<'_>, record: &RecoveryRecord, saved: &Contents) -> Result<(), Fault> {
    if saved.is_news(txn, record)? {
        txn.put(keys::CLUSTER.to_vec(), &saved.cluster)?;
        match &saved.other_authority {
            Some(other) => txn.put(keys::OTHER_AUTHORITY.to_vec(), other)?,
            None => txn.remove(keys::OTHER_AUTHORITY.to_vec()),
        }
    }
    Ok(())
}

pub(super) fn merge(txn: &mut Txn<'_>, record: &mut RecoveryRecord, saved: &Contents) -> Result<(), Fault> {
    if !saved.is_news(txn, record)? {
        return Ok(());
    }
    record.merged = saved.version;
    txn.touch_map()?;
    merge_nodes(txn, record, saved)?;
    merge_volumes(txn, record, saved)?;
    merge_groups(txn, record, saved)?;
    merge_identities(txn, record, saved)
}

fn raise(txn: &mut Txn<'_>, counter: &[u8], at_least: u64) -> Result<(), StateError> {
    txn.put(counter.to_vec(), &txn.counter(counter)?.max(at_least))
}

/// What a node has registered in the new history stays.
fn merge_nodes(txn: &mut Txn<'_>, record: &RecoveryRecord, saved: &Contents) -> Result<(), Fault> {
    for theirs in &saved.nodes {
        let (id, key) = (theirs.record.id, keys::node(theirs.record.id));
        let mut entry = match txn.fetch::<NodeEntry>(&key)? {
            Some(ours) if ours.record.state == NodeState::Removed => continue,
            Some(ours) if ours.record.state == NodeState::Live && record.began.is_some() => continue,
            Some(ours) => ours,
            None => {
                raise(txn, keys::LAST_NODE, id.0)?;
                txn.record_event(
                    id,
                    EventKind::RecoveryFoundNode,
                    format!("node {id} ({}) joined after the metadata were saved", theirs.record.name),
                )?;
                let mut entry = theirs.clone();
                (entry.record.state, entry.record.voter) = (NodeState::Down, false);
                entry.record.incarnation = Incarnation(txn.count_up(keys::LAST_INCARNATION)?);
                NodeEntry { registered_from: Incarnation(0), registered_start: StartId::default(), ..entry }
            }
        };
        if entry.record.state == NodeState::Joined && theirs.record.state != NodeState::Joined {
            entry.record.state = NodeState::Down;
            entry.record.incarnation = Incarnation(txn.count_up(keys::LAST_INCARNATION)?);
        }
        entry.record.control_address = theirs.record.control_address;
        entry.record.data_address = theirs.record.data_address;
        for disk in saved.disks.iter().filter(|disk| disk.node == id) {
            let ours: Option<DiskRecord> = txn.fetch(&keys::disk(disk.id))?;
            if ours.is_none_or(|ours| ours.state != DiskState::Removed && ours.node == id) {
                txn.put(keys::disk(disk.id), disk)?;
                if let Some(traits) = saved.policies.disks.get(&disk.id) {
                    txn.put(keys::disk_traits(disk.id), &(disk.id, traits))?;
                }
            }
        }
        if theirs.record.state == NodeState::Removed {
            nodes::retire(txn, entry)?;
        } else {
            txn.put(key, &entry)?;
        }
    }
    Ok(())
}

fn merge_volumes(txn: &mut Txn<'_>, record: &mut RecoveryRecord, saved: &Contents) -> Result<(), Fault> {
    for ours in txn.all::<VolumeRecord>(keys::VOLUMES)? {
        let is_untouched = record.began.is_none() || record.unchecked.contains(&ours.id);
        match saved.volumes.iter().find(|theirs| theirs.id == ours.id) {
            Some(theirs) if is_untouched => {
                let volume = VolumeRecord { replicas: theirs.replicas, min_in_sync: theirs.min_in_sync, ..ours };
                txn.put(keys::volume(volume.id), &volume)?;
                provisioning::store_policy(txn, volume.id, saved.policies.of(volume.id))?;
            }
            // Its data went with it, and a newer volume may have its name.
            None if is_untouched || (ours.state == VolumeState::Deleting && record.volumes.contains(&ours.id)) => {
                txn.record_event(
                    NodeId(0),
                    EventKind::RecoveryDroppedVolume,
                    format!("volume {} was deleted after the metadata were saved", ours.name),
                )?;
                txn.remove(keys::volume_name(&ours.name));
                record.unchecked.remove(&ours.id);
                let name = format!("deleted/{}", ours.id);
                txn.put(keys::volume(ours.id), &VolumeRecord { name, state: VolumeState::Deleting, ..ours })?;
            }
            _ => {}
        }
    }
    for theirs in saved.volumes.iter().filter(|theirs| theirs.state == VolumeState::Active) {
        if !record.volumes.insert(theirs.id) || txn.get(&keys::volume(theirs.id))?.is_some() {
            continue;
        }
        let mut volume = theirs.clone();
        while txn.get(&keys::volume_name(&volume.name))?.is_some() {
            volume.name = format!("{}-{}", volume.name, volume.id);
        }
        raise(txn, keys::LAST_VOLUME, volume.id.0.into())?;
        txn.put(keys::volume(volume.id), &volume)?;
        txn.put(keys::volume_name(&volume.name), &volume.id)?;
        space::make_root(txn, volume.id)?;
        provisioning::store_policy(txn, volume.id, saved.policies.of(volume.id))?;
        if record.began.is_some() {
            leap_in_volume(txn, volume.id, record.leaps)?;
        }
        record.unchecked.insert(volume.id);
        let what = format!("volume {} was made after the metadata were saved: its files go to lost+found", volume.name);
        txn.record_event(NodeId(0), EventKind::RecoveryFoundVolume, what)?;
    }
    Ok(())
}

fn merge_groups(txn: &mut Txn<'_>, record: &RecoveryRecord, saved: &Contents) -> Result<(), Fault> {
    let entries: Vec<NodeEntry> = txn.all(keys::NODES)?;
    let nodes: BTreeMap<_, _> = entries.iter().map(|entry| (entry.record.id, &entry.record)).collect();
    for theirs in &saved.groups {
        let volume: Option<VolumeRecord> = txn.fetch(&keys::volume(theirs.pg.volume))?;
        if volume.is_none_or(|volume| volume.state != VolumeState::Active) {
            continue;
        }
        let ours: Option<PgRecord> = txn.fetch(&keys::group(theirs.pg))?;
        // Its epoch has leapt, and no primary has peered since.
        let has_not_served =
            |ours: &PgRecord| ours.primary.is_none() && ours.levelled_epoch.0 + LEAP / 2 < ours.epoch.0;
        if record.began.is_some() && !ours.as_ref().is_none_or(has_not_served) {
            continue;
        }
        let ours = ours.unwrap_or_else(|| theirs.clone());
        let leap = if record.began.is_some() { LEAP } else { 0 };
        let before =
            PgRecord { set_version: SetVersion(ours.set_version.0.max(theirs.set_version.0 + leap)), ..ours.clone() };
        let mut after = PgRecord {
            epoch: Epoch(ours.epoch.0.max(theirs.epoch.0 + leap) + 1),
            set_version: before.set_version,
            loss_generation: ours.loss_generation.max(theirs.loss_generation),
            primary: None,
            pending_move: None,
            ..theirs.clone()
        };
        for member in &mut after.members {
            let node = nodes.get(&member.node);
            let is_back = record.began.is_some() && node.is_some_and(|node| node.state == NodeState::Live);
            let is_gone = node.is_none_or(|node| node.state == NodeState::Removed);
            // As its registration would have made it.
            member.state = match member.state {
                MemberState::InSync { lossy, behind } => {
                    MemberState::InSync { lossy: lossy || is_back || is_gone, behind: behind || is_gone }
                }
                MemberState::Syncing => MemberState::Incomplete,
                state => state,
            };
            member.incarnation = node.filter(|_| is_back).map_or(member.incarnation, |node| node.incarnation);
        }
        txn.remove(keys::recovery(after.pg));
        txn.remove(keys::leaving(after.pg));
        groups::store(txn, &PgRecord { primary: None, ..before }, after)?;
    }
    Ok(())
}

/// A member is listed once one of its keys was revoked, and then only the listed keys work.
fn merge_identities(txn: &mut Txn<'_>, record: &mut RecoveryRecord, saved: &Contents) -> Result<(), Fault> {
    for (identity, succession) in &saved.identities {
        if record.keys.insert(identity.key) && txn.get(&keys::identity(identity.key))?.is_none() {
            txn.put(keys::identity(identity.key), identity)?;
            succession.map_or(Ok(()), |succession| txn.put(keys::succession(identity.key), &succession))?;
        }
    }
    let mut by_owner = BTreeMap::<_, Vec<IdentityRecord>>::new();
    for identity in txn.all::<IdentityRecord>(keys::IDENTITIES)? {
        by_owner.entry(cluster::owner_of(txn, &identity.member)?).or_default().push(identity);
    }
    for theirs in &saved.listed {
        // An unlisted member's key is written down as soon as it is used, so there a new record proves nothing.
        let was_listed = txn.get(&keys::listed(theirs.member))?.is_some();
        let mut listed = ListedMember { member: theirs.member, keys: Vec::new() };
        for IdentityRecord { key, rights, .. } in by_owner.remove(&theirs.member).unwrap_or_default() {
            if theirs.keys.iter().any(|known| known.key == key) || (was_listed && !record.keys.contains(&key)) {
                listed.keys.push(ListedKey { key, rights });
            } else {
                record.keys.insert(key);
                txn.remove(keys::identity(key));
                txn.remove(keys::succession(key));
            }
        }
        txn.put(keys::listed(listed.member), &listed)?;
    }
    Ok(())
}
