//! What people want of disks and nodes: that replicas leave them, that nobody takes the place of who is away for a while, that replicas move by themselves.
//!
//! Guarantees: only notes it; the leader carries it out (`crate::balance`). Must not know: where replicas are.

use crate::balance::Wishes;
use crate::codec::{fetch, fetch_all};
use crate::command::CommandReply;
use crate::groups::{self, Liveness, Reign};
use crate::keys;
use crate::records::{Balancing, Leaving, NodeEntry};
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use weft_types::map::{DiskRecord, DiskState, NodeState, PgRecord};
use weft_types::{DiskId, ErrorKind, EventKind, NodeId};

/// All of them.
///
/// # Errors
/// When the state cannot be read.
pub(crate) fn wishes(view: &dyn View) -> Result<Wishes, StateError> {
    Ok(Wishes {
        space: crate::balance::DiskSpace::default(),
        leaving: fetch_all::<Leaving>(view, keys::LEAVING, usize::MAX)?.iter().map(|l| (l.pg, l.disk)).collect(),
        drained: fetch_all::<DiskId>(view, keys::DRAINED, usize::MAX)?.into_iter().collect(),
        in_maintenance: fetch_all::<NodeId>(view, keys::IN_MAINTENANCE, usize::MAX)?.into_iter().collect(),
        quarantined: crate::quarantine::disks(view)?,
        balancing: fetch(view, keys::BALANCING)?.unwrap_or_default(),
        policies: crate::provisioning::policies(view)?,
    })
}

pub(crate) fn drain(txn: &mut Txn<'_>, disks: &[DiskId], drain: bool) -> Result<CommandReply, Fault> {
    for disk in disks {
        let record: DiskRecord = txn.fetch(&keys::disk(*disk))?.ok_or(ErrorKind::NotFound)?;
        if record.state == DiskState::Removed {
            return Err(ErrorKind::Invalid(format!("disk {disk} was removed")).into());
        }
        if txn.fetch::<DiskId>(&keys::drained(*disk))?.is_some() == drain {
            continue;
        }
        if drain {
            txn.put(keys::drained(*disk), disk)?;
            txn.record_event(
                record.node,
                EventKind::DiskDrainBegan,
                format!("replicas leave disk {disk} of node {}", record.node),
            )?;
        } else {
            txn.remove(keys::drained(*disk));
            stay(txn, *disk)?;
            txn.record_event(
                record.node,
                EventKind::DiskDrainCancelled,
                format!("disk {disk} of node {} takes replicas again", record.node),
            )?;
        }
    }
    txn.touch_map()?;
    Ok(CommandReply::Done)
}

/// Replicas that have not left yet stay, and those that were to take their places do not come.
fn stay(txn: &mut Txn<'_>, disk: DiskId) -> Result<(), Fault> {
    let live = Liveness::load(txn)?;
    let leaving: Vec<Leaving> = txn.all(keys::LEAVING)?;
    for Leaving { pg, .. } in leaving.into_iter().filter(|leaving| leaving.disk == disk) {
        txn.remove(keys::leaving(pg));
        let Some(before) = txn.fetch::<PgRecord>(&keys::group(pg))? else { continue };
        let mut after = before.clone();
        groups::settle(&mut after, &live, None, Reign::Keep);
        groups::store(txn, &before, after)?;
    }
    Ok(())
}

pub(crate) fn set_maintenance(txn: &mut Txn<'_>, node: NodeId, on: bool) -> Result<CommandReply, Fault> {
    let entry: NodeEntry = txn.fetch(&keys::node(node))?.ok_or(ErrorKind::NotFound)?;
    if entry.record.state == NodeState::Removed {
        return Err(ErrorKind::Invalid(format!("node {node} was removed")).into());
    }
    if txn.fetch::<NodeId>(&keys::in_maintenance(node))?.is_some() == on {
        return Ok(CommandReply::Done);
    }
    let name = &entry.record.name;
    if on {
        txn.put(keys::in_maintenance(node), &node)?;
        txn.record_event(
            node,
            EventKind::MaintenanceBegan,
            format!("node {node} ({name}) is in maintenance: its replicas are not rebuilt elsewhere"),
        )?;
    } else {
        txn.remove(keys::in_maintenance(node));
        txn.record_event(
            node,
            EventKind::MaintenanceEnded,
            format!("the maintenance of node {node} ({name}) is over"),
        )?;
    }
    txn.touch_map()?;
    Ok(CommandReply::Done)
}

pub(crate) fn set_balancing(txn: &mut Txn<'_>, balancing: Balancing) -> Result<CommandReply, Fault> {
    txn.put(keys::BALANCING.to_vec(), &balancing)?;
    txn.touch_work();
    Ok(CommandReply::Done)
}
