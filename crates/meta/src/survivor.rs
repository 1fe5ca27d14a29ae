//! The cluster goes on from what one node knows, for most of those who voted are gone for good, or from what was saved (decision 0046).
//!
//! What that node had not heard of yet may have been acknowledged: files, sessions, epochs, maps. Guarantees: no number is given that may have been
//! given before; nobody goes on with a right from before; who is gone comes back only as somebody new. Must not know: how the group came to have
//! one voter.

use crate::command::CommandReply;
use crate::groups;
use crate::mutants::{Mutant, planted};
use crate::namespace::snapshots;
use crate::records::{NodeEntry, SessionRecord, TokenRecord};
use crate::recovery::{self, LEAP, leap, leap_in_volume};
use crate::space::Space;
use crate::txn::{Fault, Txn};
use crate::{cluster, keys, nodes, sessions};
use std::collections::BTreeSet;
use weft_types::map::{MemberState, NodeRecord, NodeState, PgRecord, VolumeRecord};
use weft_types::{Epoch, ErrorKind, EventKind, Incarnation, NodeId, SetVersion, StartId};

/// As `LEAP`, for nodes and volumes, whose numbers people read.
const LEAP_OF_FEW: u64 = 100;

pub(crate) fn go_on(txn: &mut Txn<'_>, gone: &BTreeSet<NodeId>) -> Result<CommandReply, Fault> {
    let nodes: Vec<NodeEntry> = txn.all(keys::NODES)?;
    check_known(&nodes, gone)?;
    check_majority_gone(&nodes, gone)?;
    begin(txn, nodes, gone)
}

/// Whoever is left has nothing to go on from, so it does not matter how many they are.
pub(crate) fn go_on_from_saved(txn: &mut Txn<'_>, gone: &BTreeSet<NodeId>) -> Result<CommandReply, Fault> {
    let nodes: Vec<NodeEntry> = txn.all(keys::NODES)?;
    check_known(&nodes, gone)?;
    for volume in txn.all::<VolumeRecord>(keys::VOLUMES)? {
        if let Some(mut space) = Space::of_active(txn, volume.id)? {
            crate::namespace::mark_restored(&mut space)?;
        }
    }
    begin(txn, nodes, gone)
}

fn begin(txn: &mut Txn<'_>, nodes: Vec<NodeEntry>, gone: &BTreeSet<NodeId>) -> Result<CommandReply, Fault> {
    let leaps = recovery::begin(txn)?;
    for counter in [keys::LAST_INCARNATION, keys::LAST_SESSION, keys::LAST_NOTICE, keys::LAST_CUT] {
        txn.put(counter.to_vec(), &(txn.counter(counter)? + leap(LEAP * leaps)))?;
    }
    for counter in [keys::LAST_NODE, keys::LAST_VOLUME] {
        txn.put(counter.to_vec(), &(txn.counter(counter)? + leap(LEAP_OF_FEW * leaps)))?;
    }
    for volume in txn.all::<VolumeRecord>(keys::VOLUMES)? {
        crate::layers::stale::forget_departures(txn, volume.id)?;
        leap_in_volume(txn, volume.id, leaps)?;
        if let Some(mut space) = Space::of_active(txn, volume.id)? {
            recovery::unfinished::keep(&mut space)?;
        }
        // It removes the record of a flattening.
        snapshots::doubt_all(&mut Space::new(txn, volume.id))?;
    }
    // Any of them may have been used or revoked since.
    for token in txn.all::<TokenRecord>(keys::TOKENS)?.into_iter().filter(|token| !token.used) {
        cluster::revoke_token(txn, &token.id)?;
    }
    for entry in nodes {
        if gone.contains(&entry.record.id) {
            let what = format!("node {} ({}) is permanently lost", entry.record.id, entry.record.name);
            nodes::retire(txn, entry)?;
            txn.record_event(NodeId(0), EventKind::NodeLost, what)?;
        } else if matches!(entry.record.state, NodeState::Live | NodeState::Down) {
            expect_back(txn, entry)?;
        }
    }
    let rights_end = !planted(Mutant::KeepRightsAfterLoss);
    for session in txn.all::<SessionRecord>(keys::SESSIONS)?.into_iter().filter(|_| rights_end) {
        sessions::strike(txn, session.id)?;
    }
    begin_new_epochs(txn, gone, leap(LEAP * leaps))?;
    Ok(CommandReply::Done)
}

fn there(nodes: &[NodeEntry]) -> impl Iterator<Item = &NodeRecord> {
    nodes.iter().map(|entry| &entry.record).filter(|node| node.state != NodeState::Removed)
}

fn check_known(nodes: &[NodeEntry], gone: &BTreeSet<NodeId>) -> Result<(), ErrorKind> {
    match gone.iter().find(|id| there(nodes).all(|node| node.id != **id)) {
        Some(unknown) => Err(ErrorKind::Invalid(format!("node {unknown} is no node of the cluster"))),
        None => Ok(()),
    }
}

/// With a majority left nothing has to be given up.
fn check_majority_gone(nodes: &[NodeEntry], gone: &BTreeSet<NodeId>) -> Result<(), ErrorKind> {
    let voters = there(nodes).filter(|node| node.voter).count();
    let left = there(nodes).filter(|node| node.voter && !gone.contains(&node.id)).count();
    if left > voters / 2 && !planted(Mutant::GiveUpInVain) {
        let text =
            format!("{left} of {voters} nodes that vote are left, and that is enough: start them, and nothing is lost");
        return Err(ErrorKind::Refused(text));
    }
    Ok(())
}

/// The node may have registered since, so it may come with an incarnation that was never heard of here. What its disks have proves nothing.
fn expect_back(txn: &mut Txn<'_>, mut entry: NodeEntry) -> Result<(), Fault> {
    entry.record.state = NodeState::Down;
    entry.record.incarnation = Incarnation(txn.count_up(keys::LAST_INCARNATION)?);
    entry.registered_start = StartId::default();
    txn.put(keys::node(entry.record.id), &entry)?;
    Ok(())
}

/// Nobody leads until nodes have registered. Replicas of who is gone count no more, so that those that are left do not give way to them.
fn begin_new_epochs(txn: &mut Txn<'_>, gone: &BTreeSet<NodeId>, leap: u64) -> Result<(), Fault> {
    for known in txn.all::<PgRecord>(keys::GROUPS)? {
        let before = PgRecord { set_version: SetVersion(known.set_version.0 + leap), ..known };
        let epoch = Epoch(before.epoch.0 + leap + 1);
        let mut after = PgRecord { epoch, primary: None, pending_move: None, ..before.clone() };
        for member in after.members.iter_mut().filter(|member| member.is_in_sync() && gone.contains(&member.node)) {
            member.state = MemberState::InSync { lossy: true, behind: true };
        }
        groups::store(txn, &before, after)?;
    }
    Ok(())
}
