//! Volumes: creation with its placement, another number of replicas, deletion in bounded steps.

use crate::balance::Loads;
use crate::cluster::check_label;
use crate::command::CommandReply;
use crate::features::feature_level;
use crate::groups::{self, Leavers, Liveness, Reign, minimum};
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::placement::{self, Candidate, PrimaryLoad};
use crate::records::{Balancing, NodeEntry, SessionRecord};
use crate::replay;
use crate::replay::acts_as_protocol_4;
use crate::txn::{Fault, Txn};
use crate::wishes::wishes;
use crate::{provisioning, quota, space};
use weft_proto::provisioning::NewVolume;
use weft_types::devices::{ClassRule, VolumePolicy};
use weft_types::limits::{MAX_PGS_PER_VOLUME, MAX_REPLICAS, MAX_VOLUMES};
use weft_types::map::{DiskRecord, Member, MemberState, NodeRecord, PgRecord, VolumeRecord, VolumeState};
use weft_types::{
    DiskId, Epoch, ErrorKind, EventKind, FeatureLevel, LossGeneration, MapVersion, NodeId, PgId, SetVersion, VolumeId,
};

pub(crate) fn create(txn: &mut Txn<'_>, wish: &NewVolume) -> Result<CommandReply, Fault> {
    check(txn, wish)?;
    let nodes: Vec<NodeRecord> = txn.all::<NodeEntry>(keys::NODES)?.into_iter().map(|n| n.record).collect();
    let disks: Vec<DiskRecord> = txn.all(keys::DISKS)?;
    let mut candidates = placement::candidates(&nodes, &disks);
    let mut wishes = wishes(txn)?;
    candidates.retain(|c| wishes.welcomes(c.disk, c.node));
    if let Some(shortage) = wishes.policies.supply(wish.policy, wish.replicas, &candidates).shortage() {
        return Err(ErrorKind::Invalid(shortage).into());
    }
    let id = VolumeId(u32::try_from(txn.count_up(keys::LAST_VOLUME)?).map_err(|_| ErrorKind::NoSpace)?);
    let record = VolumeRecord {
        id,
        name: wish.name.clone(),
        replicas: wish.replicas,
        min_in_sync: minimum(wish.replicas),
        chunk_size: wish.chunk_size,
        ack: wish.ack,
        pg_count: wish.pg_count,
        state: VolumeState::Active,
    };
    let groups: Vec<PgRecord> = txn.all(keys::GROUPS)?;
    let version = txn.touch_map()?;
    let mut load = PrimaryLoad::of(groups.iter());
    let mut loads = Loads::of(groups.iter());
    let balancing = if acts_as_protocol_4(txn)? { Balancing::Off } else { wishes.balancing };
    let of_disk = |disk: DiskId| candidates.iter().find(|c| c.disk == disk).map(|c| c.node);
    wishes.policies.volumes.insert(id, wish.policy);
    let supply = wishes.policies.supply(wish.policy, wish.replicas, &candidates);
    let admits = |chosen: &[&Candidate], next: &Candidate| supply.admits(chosen, next);
    let mut too_small = crate::balance::too_small(&record, wish.policy, &wishes.policies, &candidates);
    if feature_level(txn)? < FeatureLevel::SAFE_DEFAULTS {
        too_small.clear();
    }
    for index in 0..wish.pg_count {
        let pg = PgId { volume: id, index };
        let chosen = match balancing {
            Balancing::Automatic => loads.place(&supply.candidates, pg, wish.replicas, &too_small, admits),
            Balancing::Off => placement::choose_admitted(&supply.candidates, pg, wish.replicas, admits),
        };
        let placed: Vec<(DiskId, NodeId)> = chosen.iter().filter_map(|d| Some((*d, of_disk(*d)?))).collect();
        let mut leaders = placed.clone();
        leaders.retain(|(disk, _)| wishes.policies.may_lead(id, *disk));
        let group = new_group(&record, pg, &placed, &nodes, load.take(pg, &leaders));
        txn.put(keys::group(pg), &PgRecord { epoch_since: version, ..group })?;
    }
    txn.put(keys::volume(id), &record)?;
    txn.put(keys::volume_name(&wish.name), &id)?;
    space::make_root(txn, id)?;
    txn.record_event(NodeId(0), EventKind::VolumeCreated, format!("volume {} is created", wish.name))?;
    provisioning::store_policy(txn, id, wish.policy)?;
    quota::set(txn, &record, wish.quota)?;
    Ok(CommandReply::Volume(record))
}

fn check(txn: &Txn<'_>, wish: &NewVolume) -> Result<(), Fault> {
    check_label(&wish.name, "a volume name")?;
    let invalid = |text: String| Err(Fault::Refused(ErrorKind::Invalid(text)));
    if wish.replicas == 0 {
        return invalid("a volume has at least 1 replica, not 0".to_owned());
    }
    if wish.replicas > MAX_REPLICAS {
        return invalid(format!("a volume has at most {MAX_REPLICAS} replicas, not {}", wish.replicas));
    }
    if wish.pg_count == 0 || wish.pg_count > MAX_PGS_PER_VOLUME {
        return invalid(format!("a volume has 1 to {MAX_PGS_PER_VOLUME} placement groups, not {}", wish.pg_count));
    }
    if txn.fetch::<VolumeId>(&keys::volume_name(&wish.name))?.is_some() {
        return Err(ErrorKind::Exists.into());
    }
    if txn.all::<VolumeRecord>(keys::VOLUMES)?.len() >= MAX_VOLUMES {
        return Err(ErrorKind::Refused(format!("a cluster has at most {MAX_VOLUMES} volumes")).into());
    }
    Ok(())
}

/// All members of a new group are level: they are empty. Its primary peers like any other before it serves.
fn new_group(
    volume: &VolumeRecord,
    pg: PgId,
    placed: &[(DiskId, NodeId)],
    nodes: &[NodeRecord],
    primary: Option<DiskId>,
) -> PgRecord {
    let incarnation = |node: NodeId| nodes.iter().find(|n| n.id == node).map(|n| n.incarnation).unwrap_or_default();
    let member = |(disk, node): &(DiskId, NodeId)| Member {
        disk: *disk,
        node: *node,
        incarnation: incarnation(*node),
        state: MemberState::InSync { lossy: false, behind: false },
    };
    PgRecord {
        pg,
        epoch: Epoch(1),
        epoch_since: MapVersion(0),
        primary,
        levelled_epoch: Epoch(0),
        set_version: SetVersion(1),
        members: placed.iter().map(member).collect(),
        loss_generation: LossGeneration(0),
        min_in_sync: volume.min_in_sync,
        replicas: volume.replicas,
        pending_move: None,
    }
}

/// More replicas are made one group after the other, by the leader (`crate::balance`). Until a group has them, as many as before have to be
/// level for a write. Fewer are enough from now on.
pub(crate) fn set_replicas(txn: &mut Txn<'_>, name: &str, replicas: u8) -> Result<CommandReply, Fault> {
    let mut volume = by_name(txn, name)?;
    if volume.state != VolumeState::Active {
        return Err(ErrorKind::Invalid(format!("volume {name} is being deleted")).into());
    }
    if replicas == 0 || replicas > MAX_REPLICAS {
        return Err(ErrorKind::Invalid(format!("a volume has 1 to {MAX_REPLICAS} replicas, not {replicas}")).into());
    }
    if replicas > volume.replicas {
        check_supply(txn, provisioning::policies(txn)?.of(volume.id), replicas)?;
    }
    let before = std::mem::replace(&mut volume.replicas, replicas);
    if before == replicas {
        return Ok(CommandReply::Volume(volume));
    }
    volume.min_in_sync = minimum(replicas);
    let (live, leavers) = (Liveness::load(txn)?, Leavers::load(txn)?);
    let is_careful = feature_level(txn)? >= replay::REPLICA_COUNTS && !planted(Mutant::ShrinkBlindly);
    for before in txn.all::<PgRecord>(&keys::groups_of(volume.id))? {
        // Of members that are all away, the one would leave that alone may come back.
        let is_down = !before.members.iter().any(|member| member.is_level() && live.is_live(member));
        if is_careful && is_down && volume.min_in_sync < before.min_in_sync {
            let why = format!(
                "no good copy of placement group {} is up, and the last one could be deleted: start a node that has \
                 one",
                before.pg
            );
            return Err(ErrorKind::Busy(why).into());
        }
        let mut after = PgRecord { replicas, ..before.clone() };
        after.min_in_sync = after.min_in_sync.min(volume.min_in_sync);
        // A member that is away may be one too many now.
        if !planted(Mutant::KeepSurplusReplica) {
            groups::settle(&mut after, &live, leavers.of(before.pg), Reign::Keep);
        }
        groups::store(txn, &before, after)?;
    }
    txn.put(keys::volume(volume.id), &volume)?;
    txn.touch_map()?;
    txn.record_event(
        NodeId(0),
        EventKind::VolumeReplicasChanged,
        format!("volume {name} is to have {replicas} replicas instead of {before}"),
    )?;
    Ok(CommandReply::Volume(volume))
}

/// Refuses a policy that the live disks cannot satisfy.
pub(crate) fn check_supply(txn: &Txn<'_>, mut policy: VolumePolicy, replicas: u8) -> Result<(), Fault> {
    if policy.classes == ClassRule::PreferSsd {
        policy.classes = ClassRule::Any;
    }
    let nodes: Vec<NodeRecord> = txn.all::<NodeEntry>(keys::NODES)?.into_iter().map(|n| n.record).collect();
    let candidates = placement::candidates(&nodes, &txn.all::<DiskRecord>(keys::DISKS)?);
    let shortage = provisioning::policies(txn)?.supply(policy, replicas, &candidates).shortage();
    shortage.map_or(Ok(()), |shortage| Err(ErrorKind::Invalid(shortage).into()))
}

/// A volume by its name.
pub(crate) fn by_name(txn: &Txn<'_>, name: &str) -> Result<VolumeRecord, Fault> {
    let id: VolumeId = txn.fetch(&keys::volume_name(name))?.ok_or(ErrorKind::NotFound)?;
    Ok(txn.require(&keys::volume(id))?)
}

pub(crate) fn delete(txn: &mut Txn<'_>, name: &str) -> Result<CommandReply, Fault> {
    let mut volume = by_name(txn, name)?;
    if volume.state == VolumeState::Deleting {
        return Ok(CommandReply::Done);
    }
    if feature_level(txn)? >= FeatureLevel::SAFE_DEFAULTS
        && let Some(refusal) = crate::dry_run::refusal_for_protected_snapshot(txn, name)?
    {
        return Err(refusal.into());
    }
    let mut sessions: Vec<SessionRecord> = txn.all(keys::SESSIONS)?;
    sessions.retain(|session| session.volume == volume.id);
    sessions.iter().for_each(|session| txn.want_session(session.id));
    if let Some(session) = sessions.first() {
        let text = format!("volume {name} is mounted on {} at {}", session.host, session.mount_point);
        return Err(ErrorKind::Busy(text).into());
    }
    volume.state = VolumeState::Deleting;
    crate::recovery::stop_waiting(txn, volume.id)?;
    txn.put(keys::volume(volume.id), &volume)?;
    txn.record_event(NodeId(0), EventKind::VolumeDeletionBegan, format!("volume {name} is being deleted"))?;
    txn.touch_map()?;
    Ok(CommandReply::Done)
}

pub(crate) fn purge(txn: &mut Txn<'_>, volume: VolumeId, max_records: u32) -> Result<CommandReply, Fault> {
    let Some(record) = txn.fetch::<VolumeRecord>(&keys::volume(volume))? else {
        return Ok(CommandReply::VolumePurge { finished: true });
    };
    if record.state != VolumeState::Deleting {
        return Err(ErrorKind::Refused(format!("volume {} is not being deleted", record.name)).into());
    }
    txn.touch_work();
    let mut room = (max_records as usize).max(1);
    let skipped = planted(Mutant::PurgeForgetsLayers).then(|| keys::layers_of(volume)[0]);
    for letter in keys::OF_VOLUME.iter().filter(|letter| skipped != Some(**letter)) {
        room -= txn.remove_all(&keys::of_volume(*letter, volume), room)?;
        if room == 0 {
            return Ok(CommandReply::VolumePurge { finished: false });
        }
    }
    // Members of a group that is not in the map delete what they hold of it.
    txn.remove_all(&keys::groups_of(volume), usize::from(MAX_PGS_PER_VOLUME))?;
    txn.remove(keys::usage(volume));
    txn.remove(keys::volume_name(&record.name));
    txn.remove(keys::volume(volume));
    txn.record_event(NodeId(0), EventKind::VolumeDeleted, format!("volume {} is deleted", record.name))?;
    txn.touch_map()?;
    Ok(CommandReply::VolumePurge { finished: true })
}
