//! Members that come and go while everything is well: from disk to disk, one more, one fewer (decision 0044).
//!
//! Guarantees: who is to leave stays a member, and counts for every acknowledgement, until as many others are level as the volume has replicas. Must not
//! know: why somebody is to leave, or who is to come (`crate::balance`).

use super::rules::Liveness;
use super::settle::{Reign, settle};
use super::{load, store};
use crate::command::{CommandReply, SetRefusal};
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::policy::Fit;
use crate::records::Leaving;
use crate::txn::{Fault, Txn};
use crate::view::StateError;
use std::collections::BTreeMap;
use weft_types::map::{Member, MemberState, PgRecord, VolumeRecord, VolumeState};
use weft_types::{DiskId, PgId, SetVersion};

/// Who is to leave, of all groups.
pub(crate) struct Leavers(BTreeMap<PgId, DiskId>);

impl Leavers {
    pub fn load(txn: &Txn<'_>) -> Result<Self, StateError> {
        Ok(Self(txn.all::<Leaving>(keys::LEAVING)?.into_iter().map(|leaving| (leaving.pg, leaving.disk)).collect()))
    }

    pub fn of(&self, pg: PgId) -> Option<DiskId> {
        self.0.get(&pg).copied()
    }

    /// Who is to leave this one.
    pub fn of_one(txn: &Txn<'_>, pg: PgId) -> Result<Option<DiskId>, StateError> {
        Ok(txn.fetch::<Leaving>(&keys::leaving(pg))?.map(|leaving| leaving.disk))
    }
}

pub(crate) fn relocate(
    txn: &mut Txn<'_>,
    pg: PgId,
    set_version: SetVersion,
    from: Option<DiskId>,
    to: Option<DiskId>,
) -> Result<CommandReply, Fault> {
    let before = load_at(txn, pg, set_version)?;
    if Leavers::of_one(txn, pg)?.is_some() {
        return Err(SetRefusal::Relocating.into());
    }
    let volume: VolumeRecord = txn.require(&keys::volume(pg.volume))?;
    if volume.state != VolumeState::Active {
        return Err(SetRefusal::VolumeGone(volume.state).into());
    }
    let live = Liveness::load(txn)?;
    let mut after = before.clone();
    if let Some(to) = to {
        let node = live.node_of(to).ok_or(SetRefusal::NotLive(to))?;
        let incarnation = live.incarnation(node).ok_or(SetRefusal::NotLive(to))?;
        // Two replicas on one node would die together; who leaves makes room.
        let shares_node = |m: &Member| m.node == node && Some(m.disk) != from && !planted(Mutant::TwoOnOneNode);
        if before.members.iter().any(|m| m.disk == to || shares_node(m)) {
            return Err(SetRefusal::UnfitSpare(to).into());
        }
        check_policy(txn, &before, to)?;
        after.members.push(Member { disk: to, node, incarnation, state: MemberState::Incomplete });
    }
    if let Some(from) = from {
        before.member(from).ok_or(SetRefusal::NotMember(from))?;
        txn.put(keys::leaving(pg), &Leaving { pg, disk: from })?;
        // Who watches for it to be gone may have nothing else to wake it.
        txn.touch_map()?;
    }
    settle(&mut after, &live, from, Reign::Keep);
    store(txn, &before, after)?;
    Ok(CommandReply::SetChanged { map_version: txn.pending_map_version()? })
}

/// The policy, or the disk's traits, may have changed since the leader chose the disk.
pub(super) fn check_policy(txn: &Txn<'_>, pg: &PgRecord, disk: DiskId) -> Result<(), Fault> {
    let fit = crate::provisioning::policies(txn)?.fit(pg, std::iter::empty(), disk);
    if fit == Fit::Never && !planted(Mutant::TrustStalePlan) {
        return Err(SetRefusal::UnfitSpare(disk).into());
    }
    Ok(())
}

pub(crate) fn keep_leaver(txn: &mut Txn<'_>, pg: PgId, set_version: SetVersion) -> Result<CommandReply, Fault> {
    let before = load_at(txn, pg, set_version)?;
    txn.remove(keys::leaving(pg));
    let mut after = before.clone();
    settle(&mut after, &Liveness::load(txn)?, None, Reign::Keep);
    store(txn, &before, after)?;
    Ok(CommandReply::SetChanged { map_version: txn.touch_map()? })
}

fn load_at(txn: &Txn<'_>, pg: PgId, set_version: SetVersion) -> Result<PgRecord, Fault> {
    let record = load(txn, pg)?;
    if record.set_version != set_version {
        return Err(SetRefusal::StaleSetVersion { have: record.set_version, got: set_version }.into());
    }
    Ok(record)
}
