//! Records the traits of disks and the policies of volumes (decision 0063).
//!
//! Guarantees: a policy is set only if the live disks can satisfy it; a volume that is wholly on SSDs stays there when another kind of disk
//! comes. Must not know: how replicas move (`crate::balance`).

use crate::codec::fetch_all;
use crate::command::CommandReply;
use crate::mutants::{Mutant, planted};
use crate::policy::Policies;
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use crate::{keys, quota, volumes};
use weft_proto::provisioning::{Provisioning, ProvisioningChange, VolumeChange};
use weft_types::devices::{ClassRule, Detected, DeviceClass, DiskTraits, VolumePolicy};
use weft_types::map::{DiskRecord, DiskState, PgRecord, VolumeRecord, VolumeState};
use weft_types::{DiskId, ErrorKind, EventKind, NodeId, VolumeId};

/// # Errors
/// When the state cannot be read.
pub fn policies(view: &dyn View) -> Result<Policies, StateError> {
    Ok(Policies {
        disks: fetch_all::<(DiskId, DiskTraits)>(view, keys::DISK_TRAITS, usize::MAX)?.into_iter().collect(),
        volumes: fetch_all::<(VolumeId, VolumePolicy)>(view, keys::POLICIES, usize::MAX)?.into_iter().collect(),
    })
}

/// # Errors
/// When the state cannot be read.
pub fn report(view: &dyn View) -> Result<Provisioning, StateError> {
    let Policies { disks, volumes } = policies(view)?;
    Ok(Provisioning { disks, policies: volumes, quotas: quota::all(view)? })
}

pub(crate) fn change(txn: &mut Txn<'_>, change: &ProvisioningChange) -> Result<CommandReply, Fault> {
    match change {
        ProvisioningChange::LabelDisk { disk, class } => {
            let record: Option<DiskRecord> = txn.fetch(&keys::disk(*disk))?;
            let record = record.filter(|record| record.state != DiskState::Removed).ok_or(ErrorKind::NotFound)?;
            update_traits(txn, record.node, *disk, |traits| DiskTraits { label: *class, ..traits })
        }
        ProvisioningChange::SetTrash { name, keep_seconds } => {
            let volume = volumes::by_name(txn, name)?;
            let mut space = crate::space::Space::of_active(txn, volume.id)?.ok_or(ErrorKind::NotFound)?;
            crate::namespace::trash::set(&mut space, *keep_seconds).map(|()| CommandReply::Volume(volume))
        }
        ProvisioningChange::CreateVolume(new) => volumes::create(txn, new),
        ProvisioningChange::ChangeVolume(change) => change_volume(txn, change),
    }
}

pub(crate) fn describe_disk(
    txn: &mut Txn<'_>,
    node: NodeId,
    disk: DiskId,
    detected: Detected,
    label: Option<DeviceClass>,
) -> Result<CommandReply, Fault> {
    if txn.fetch::<DiskRecord>(&keys::disk(disk))?.is_some_and(|record| record.node != node) {
        return Err(ErrorKind::Refused(format!("disk {disk} belongs to another node")).into());
    }
    update_traits(txn, node, disk, |traits| DiskTraits { detected, label: label.or(traits.label) })
}

fn update_traits(
    txn: &mut Txn<'_>,
    node: NodeId,
    disk: DiskId,
    update: impl FnOnce(DiskTraits) -> DiskTraits,
) -> Result<CommandReply, Fault> {
    let before = txn.fetch::<(DiskId, DiskTraits)>(&keys::disk_traits(disk))?.map(|(_, traits)| traits);
    let after = update(before.unwrap_or_default());
    if before == Some(after) {
        return Ok(CommandReply::Done);
    }
    txn.put(keys::disk_traits(disk), &(disk, after))?;
    txn.touch_map()?;
    if before.is_some() {
        let class = after.class().map_or_else(|| "unknown".to_owned(), |class| class.to_string());
        let encryption = if after.detected.encrypted { "encrypted" } else { "not encrypted" };
        txn.record_event(
            node,
            EventKind::DiskTraitsChanged,
            format!("disk {disk} has class {class} and is {encryption}"),
        )?;
    }
    if after.class() != Some(DeviceClass::Ssd) && before.is_none_or(|before| before.class() != after.class()) {
        pin_to_ssds(txn)?;
    }
    Ok(CommandReply::Done)
}

/// Balancing goes by capacity, and would move most replicas to the large, slow disk.
fn pin_to_ssds(txn: &mut Txn<'_>) -> Result<(), Fault> {
    let policies = policies(txn)?;
    for volume in txn.all::<VolumeRecord>(keys::VOLUMES)? {
        let policy = policies.of(volume.id);
        if volume.state == VolumeState::Active
            && policies.is_to_be_pinned(volume.id, txn.all::<PgRecord>(&keys::groups_of(volume.id))?.iter())
            && !planted(Mutant::LeaveFlashForHardDisk)
        {
            store_policy(txn, volume.id, VolumePolicy { classes: ClassRule::PreferSsd, ..policy })?;
            let what = format!(
                "volume {0} stays on SSDs; `weft volume set {0} --class any` lets it use all disks",
                volume.name
            );
            txn.record_event(NodeId(0), EventKind::VolumePolicyChanged, what)?;
        }
    }
    Ok(())
}

pub(crate) fn store_policy(txn: &mut Txn<'_>, volume: VolumeId, policy: VolumePolicy) -> Result<(), StateError> {
    if policy != VolumePolicy::default() {
        return txn.put(keys::policy(volume), &(volume, policy));
    }
    if txn.get(&keys::policy(volume))?.is_some() {
        txn.remove(keys::policy(volume));
    }
    Ok(())
}

fn change_volume(txn: &mut Txn<'_>, change: &VolumeChange) -> Result<CommandReply, Fault> {
    let volume = volumes::by_name(txn, &change.name)?;
    if volume.state != VolumeState::Active {
        return Err(ErrorKind::Invalid(format!("volume {} is being deleted", volume.name)).into());
    }
    if let Some(limit) = change.quota {
        quota::set(txn, &volume, limit)?;
    }
    let before = policies(txn)?.of(volume.id);
    let (after, replicas) = (change.applied_to(before), change.replicas.unwrap_or(volume.replicas));
    store_policy(txn, volume.id, after)?;
    let reply = volumes::set_replicas(txn, &change.name, replicas)?;
    if after != before {
        // A policy that only admits more disks is the way out of a shortage.
        if after.classes != ClassRule::Any && after.classes != before.classes || after.encrypted && !before.encrypted {
            volumes::check_supply(txn, after, replicas)?;
        }
        txn.touch_map()?;
        let encrypted = if after.encrypted { ", on encrypted disks" } else { "" };
        let what = format!("volume {} is to have class {}{encrypted}", volume.name, after.classes.text(replicas));
        txn.record_event(NodeId(0), EventKind::VolumePolicyChanged, what)?;
    }
    Ok(reply)
}
