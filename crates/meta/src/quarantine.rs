//! The replicated records of sick disks and nodes: which are in quarantine, and how often they were (decision 0064).
//!
//! Guarantees: only notes it; the leader decides on a quarantine and carries it out (`crate::leader`). A change of leader forgets no
//! relapse. Must not know: latencies, and where replicas are.

use crate::codec::{fetch, fetch_all};
use crate::command::CommandReply;
use crate::features::feature_level;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::nodes::Why;
use crate::records::NodeEntry;
use crate::replay;
use crate::txn::{Fault, Txn};
use crate::view::{StateError, View};
use std::collections::BTreeSet;
use std::time::Duration;
use weft_proto::sickness::{Outages, Quarantine, QuarantineStage, Suspect, Symptom};
use weft_types::map::{DiskRecord, DiskState, NodeState};
use weft_types::{DiskId, ErrorKind, EventKind, NodeId};

/// A quarantine within this time of an earlier one is a relapse.
const RELAPSE_WITHIN_SECONDS: i64 = 24 * 3600;
/// A node flaps when it goes down `FLAPPING_OUTAGES` times within this time.
pub const FLAPPING_WITHIN_SECONDS: i64 = 3600;
pub const FLAPPING_OUTAGES: usize = 3;
const MOST_REMEMBERED: usize = 16;
const FIRST_WAIT: Duration = Duration::from_secs(10);
const LONGEST_WAIT: Duration = Duration::from_secs(1800);

/// For how long the suspect has to be well before its release.
#[must_use]
pub fn wait_of(record: &Quarantine) -> Duration {
    let relapses =
        if planted(Mutant::SameWaitAfterRelapse) { 0 } else { record.began_at_seconds.len().saturating_sub(1) };
    (FIRST_WAIT * (1 << relapses.min(MOST_REMEMBERED))).min(LONGEST_WAIT)
}

/// # Errors
/// When the state cannot be read.
pub fn quarantines(view: &dyn View) -> Result<Vec<Quarantine>, StateError> {
    fetch_all(view, keys::QUARANTINES, usize::MAX)
}

/// # Errors
/// When the state cannot be read.
pub fn outages(view: &dyn View) -> Result<Vec<Outages>, StateError> {
    fetch_all(view, keys::OUTAGES, usize::MAX)
}

/// # Errors
/// When the state cannot be read.
pub fn is_on(view: &dyn View) -> Result<bool, StateError> {
    Ok(fetch(view, keys::QUARANTINE_IS_ON)?.unwrap_or(true))
}

/// Those that are in quarantine now.
///
/// # Errors
/// When the state cannot be read.
pub fn suspects(view: &dyn View) -> Result<BTreeSet<Suspect>, StateError> {
    Ok(quarantines(view)?.iter().filter(|record| record.stage.is_some()).map(|record| record.suspect).collect())
}

/// The disks that are in quarantine, by themselves or with their nodes.
pub(crate) fn disks(view: &dyn View) -> Result<BTreeSet<DiskId>, StateError> {
    let suspects = suspects(view)?;
    if suspects.is_empty() {
        return Ok(BTreeSet::new());
    }
    let is_sick =
        |disk: &DiskRecord| suspects.contains(&Suspect::Disk(disk.id)) || suspects.contains(&Suspect::Node(disk.node));
    Ok(fetch_all(view, keys::DISKS, usize::MAX)?.into_iter().filter(is_sick).map(|disk| disk.id).collect())
}

fn remember(times: &mut Vec<i64>, now: i64, within_seconds: i64) {
    times.retain(|at| now.saturating_sub(*at) < within_seconds);
    times.push(now);
    times.drain(..times.len().saturating_sub(MOST_REMEMBERED));
}

/// The suspect's node, and what events call the suspect.
fn identify(txn: &Txn<'_>, suspect: Suspect) -> Result<(NodeId, String), Fault> {
    let (node, disk) = match suspect {
        Suspect::Node(node) => (node, String::new()),
        Suspect::Disk(id) => {
            let disk = txn.fetch::<DiskRecord>(&keys::disk(id))?.filter(|disk| disk.state != DiskState::Removed);
            (disk.ok_or(ErrorKind::NotFound)?.node, format!("disk {id} of "))
        }
    };
    let entry = txn.fetch::<NodeEntry>(&keys::node(node))?.filter(|entry| entry.record.state != NodeState::Removed);
    Ok((node, format!("{disk}node {node} ({})", entry.ok_or(ErrorKind::NotFound)?.record.name)))
}

pub(crate) fn impose(
    txn: &mut Txn<'_>,
    suspect: Suspect,
    symptom: Symptom,
    stage: QuarantineStage,
) -> Result<CommandReply, Fault> {
    // The leader may have proposed it before the administrator turned quarantine off.
    if !is_on(txn)? && !planted(Mutant::QuarantineWhileOff) {
        return Ok(CommandReply::Done);
    }
    let (node, name) = identify(txn, suspect)?;
    let key = keys::quarantine(suspect);
    let mut record =
        txn.fetch(&key)?.unwrap_or(Quarantine { suspect, symptom, stage: None, began_at_seconds: Vec::new() });
    if let (Suspect::Node(_), Some(outages)) = (suspect, txn.fetch::<Outages>(&keys::outages(node))?) {
        txn.put(keys::outages(node), &Outages { awaits_quarantine: false, ..outages })?;
    }
    txn.touch_map()?;
    if record.stage >= Some(stage) {
        return Ok(CommandReply::Done);
    }
    if record.stage.is_none() {
        remember(&mut record.began_at_seconds, txn.at.seconds, RELAPSE_WITHIN_SECONDS);
    }
    (record.stage, record.symptom) = (Some(stage), symptom);
    let cause = match symptom {
        Symptom::HungDisk => "hangs",
        Symptom::SlowDisk => "is slow",
        Symptom::LateProbes => "loses packets or answers late",
        Symptom::Flapping => "flaps",
    };
    let effect = match stage {
        QuarantineStage::Demoted => "its primaries move elsewhere".to_owned(),
        QuarantineStage::Excluded if feature_level(txn)? >= replay::SAFEGUARDS => format!(
            "groups that can spare it do not wait for it until it has been well for {} s",
            wait_of(&record).as_secs()
        ),
        QuarantineStage::Excluded => {
            format!("it leaves the write path until it has been well for {} s", wait_of(&record).as_secs())
        }
    };
    txn.record_event(node, EventKind::QuarantineBegan, format!("{name} {cause}: {effect}"))?;
    txn.put(key, &record)?;
    Ok(CommandReply::Done)
}

pub(crate) fn release(txn: &mut Txn<'_>, suspect: Suspect) -> Result<CommandReply, Fault> {
    let key = keys::quarantine(suspect);
    let Some(record) = txn.fetch::<Quarantine>(&key)?.filter(|record| record.stage.is_some()) else {
        return Ok(CommandReply::Done);
    };
    match identify(txn, suspect) {
        Ok((node, name)) => {
            txn.record_event(node, EventKind::QuarantineEnded, format!("{name} is out of quarantine"))?;
            txn.put(key, &Quarantine { stage: None, ..record })?;
        }
        Err(Fault::Refused(_)) => txn.remove(key),
        Err(fault) => return Err(fault),
    }
    txn.touch_map()?;
    Ok(CommandReply::Done)
}

fn suspects_of(txn: &Txn<'_>, node: NodeId) -> Result<Vec<Suspect>, StateError> {
    let disks = txn.all::<DiskRecord>(keys::DISKS)?.into_iter().filter(|disk| disk.node == node);
    Ok(disks.map(|disk| Suspect::Disk(disk.id)).chain([Suspect::Node(node)]).collect())
}

pub(crate) fn readmit(txn: &mut Txn<'_>, node: NodeId) -> Result<CommandReply, Fault> {
    identify(txn, Suspect::Node(node))?;
    for suspect in suspects_of(txn, node)? {
        release(txn, suspect)?;
    }
    forget(txn, node)?;
    txn.touch_map()?;
    Ok(CommandReply::Done)
}

pub(crate) fn turn_on(txn: &mut Txn<'_>) -> Result<CommandReply, Fault> {
    if !is_on(txn)? {
        txn.remove(keys::QUARANTINE_IS_ON.to_vec());
        txn.record_event(NodeId::default(), EventKind::QuarantineSwitched, "quarantine is turned on".to_owned())?;
        for outages in outages(txn)? {
            excuse_lapses(txn, outages.node)?;
        }
        txn.touch_map()?;
    }
    Ok(CommandReply::Done)
}

pub(crate) fn turn_off(txn: &mut Txn<'_>) -> Result<CommandReply, Fault> {
    if is_on(txn)? {
        txn.put(keys::QUARANTINE_IS_ON.to_vec(), &false)?;
        txn.record_event(NodeId::default(), EventKind::QuarantineSwitched, "quarantine is turned off".to_owned())?;
        for suspect in suspects(txn)? {
            release(txn, suspect)?;
        }
        txn.touch_map()?;
    }
    Ok(CommandReply::Done)
}

pub(crate) fn excuse_lapses(txn: &mut Txn<'_>, node: NodeId) -> Result<CommandReply, Fault> {
    if let Some(outages) = txn.fetch::<Outages>(&keys::outages(node))? {
        txn.put(keys::outages(node), &Outages { lapsed_at_seconds: Vec::new(), awaits_quarantine: false, ..outages })?;
        txn.touch_work();
    }
    Ok(CommandReply::Done)
}

/// Removes all records of a node and its disks.
pub(crate) fn forget(txn: &mut Txn<'_>, node: NodeId) -> Result<(), StateError> {
    if feature_level(txn)? >= replay::QUARANTINE {
        suspects_of(txn, node)?.into_iter().for_each(|suspect| txn.remove(keys::quarantine(suspect)));
        txn.remove(keys::outages(node));
    }
    Ok(())
}

pub(crate) fn note_outage(txn: &mut Txn<'_>, node: NodeId, why: Why) -> Result<(), StateError> {
    if feature_level(txn)? < replay::QUARANTINE || txn.fetch::<NodeId>(&keys::in_maintenance(node))?.is_some() {
        return Ok(());
    }
    if why == Why::Stopped && !planted(Mutant::CountCleanStops) {
        return Ok(());
    }
    let none = Outages { node, down_at_seconds: Vec::new(), lapsed_at_seconds: Vec::new(), awaits_quarantine: false };
    let mut outages = txn.fetch(&keys::outages(node))?.unwrap_or(none);
    remember(&mut outages.down_at_seconds, txn.at.seconds, FLAPPING_WITHIN_SECONDS);
    if matches!(why, Why::Lapsed) {
        remember(&mut outages.lapsed_at_seconds, txn.at.seconds, FLAPPING_WITHIN_SECONDS);
        outages.awaits_quarantine =
            outages.lapsed_at_seconds.len() >= FLAPPING_OUTAGES && !planted(Mutant::ForgetLapses);
    }
    txn.put(keys::outages(node), &outages)
}
