//! What must hold of snapshots (design 8), and the record of them that all clients share.
//!
//! Must not know: how layers work.

use super::ledger::Ledger;
use crate::cluster::Cluster;
use crate::failure::Oracle;
use crate::report::Report;
use crate::world::{MS, SECOND, World};
use std::collections::BTreeMap;
use std::rc::Rc;
use weft_meta::{namespace, read};
use weft_proto::namespace::{NamespaceReply, Query};
use weft_types::InodeNumber;

/// In a healthy cluster every deletion, prune and fold is done by then.
const TIDY_WITHIN: u64 = 120 * SECOND;

/// A file of a snapshot, and what it has to read as for ever.
pub struct Saved {
    pub snapshot: String,
    pub path: Vec<Vec<u8>>,
    pub inode: InodeNumber,
    pub bytes: Vec<u8>,
}

/// One of the shared files, and a place in it that one session writes rising values to.
pub type Slot = (usize, u64);

pub struct SlotWrite {
    pub slot: Slot,
    pub began: u64,
    pub answered: Option<u64>,
}

#[derive(Default)]
pub struct Taken {
    /// Of the snapshots that nobody has begun to delete.
    pub saved: Vec<Rc<Saved>>,
    /// By value.
    pub writes: BTreeMap<u64, SlotWrite>,
    /// A stale replica was forced: any block may be older than it was.
    pub doubtful: bool,
    pub flattens: bool,
    /// The cluster began on a release that cannot flatten.
    pub is_upgraded: bool,
}

impl Taken {
    /// What was seen in some slots has every write that was answered before `moment`, unless a loss may have taken it.
    pub fn has_all_before(
        &self,
        seen: &BTreeMap<Slot, u64>,
        moment: u64,
        last_loss: Option<u64>,
    ) -> Result<(), String> {
        let counts = |write: &SlotWrite| write.answered.is_some_and(|at| at < moment) && last_loss < Some(write.began);
        let missed = self
            .writes
            .iter()
            .find(|(value, write)| counts(write) && seen.get(&write.slot).is_some_and(|seen| seen < *value));
        missed.map_or(Ok(()), |(value, write)| {
            Err(format!("slot {:?} has {}, and {value} was written before", write.slot, seen[&write.slot]))
        })
    }

    /// When the last of these writes began. A snapshot that has it is of a moment after that.
    pub fn last_begun(&self, seen: &BTreeMap<Slot, u64>) -> u64 {
        seen.values().filter_map(|value| self.writes.get(value)).map(|write| write.began).max().unwrap_or(0)
    }
}

/// A stale replica was forced, so every snapshot must be marked as doubtful. Their contents are not checked from
/// now on.
pub fn check_marked_doubtful(cluster: &Cluster, ledger: &Ledger, report: &mut Report) {
    ledger.open().taken.doubtful = true;
    let Some(volume) = cluster.map().volumes.first() else { return };
    let listed = namespace::query(cluster.view(), volume.id, &Query::Snapshots { after: String::new() });
    if !matches!(listed, Ok(Ok(NamespaceReply::Snapshots(all))) if all.iter().all(|snapshot| snapshot.doubtful)) {
        report.fail(Oracle::Snapshots, "a snapshot is believed after a stale replica was forced".to_owned());
    }
}

/// After the faults no hold stays, and the work on layers comes to an end.
pub fn await_layer_cleanup(world: &mut World) {
    let by = world.now() + TIDY_WITHIN;
    while world.report.failure().is_none() && world.cluster.is_fully_replicated() {
        let Ok(facts) = read::facts(world.cluster.view()) else { return };
        let rests = !matches!(facts.unnamed, weft_meta::leader::Unnamed::Waiting { .. }) && facts.reclaims.is_empty();
        if rests && facts.layers.holds.is_empty() && facts.layers.to_forget.is_empty() {
            return;
        }
        if world.now() >= by {
            return world.report.fail(
                Oracle::Snapshots,
                format!("work on layers does not end: {:?} {:?}", facts.reclaims, facts.layers),
            );
        }
        world.run(world.now() + 200 * MS, |_| false);
    }
}
