//! What must hold of snapshots (design 8), and what clients tell each other of them.
//!
//! Guarantees: seeds below [`FIRST_SEED`] have none. Must not know: layers.

use crate::failure::Oracle;
use crate::world::{MS, SECOND, World};
use std::collections::BTreeMap;
use std::rc::Rc;
use weft_meta::{Command, namespace, read};
use weft_proto::namespace::{NamespaceReply, Query};
use weft_types::InodeNumber;

pub const FIRST_SEED: u64 = 40_000;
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

impl World {
    /// What the leader does once an hour, which no run lasts.
    pub fn keep_pruning(&mut self) {
        if self.quiet {
            return;
        }
        if let Some(leader) = self.metadata.leader {
            self.propose(leader, self.metadata.term, Command::PruneAgain, Box::new(|_, _| {}));
        }
        self.after(700 * MS, "prune again", Self::keep_pruning);
    }

    /// A stale replica was forced. Snapshots are excused from now on, so each has to say that.
    pub fn doubt_snapshots(&mut self) {
        self.ledger.open().taken.doubtful = true;
        let Some(volume) = self.metadata.map.volumes.first() else { return };
        let listed = namespace::query(&self.metadata.view, volume.id, &Query::Snapshots { after: String::new() });
        if !matches!(listed, Ok(Ok(NamespaceReply::Snapshots(all))) if all.iter().all(|snapshot| snapshot.doubtful)) {
            self.fail(Oracle::Snapshots, "a snapshot is believed after a stale replica was forced".to_owned());
        }
    }

    /// After the faults no hold stays, and the work on layers comes to an end.
    pub fn finish_tidying(&mut self) {
        let by = self.now() + TIDY_WITHIN;
        while self.violation.is_none() && self.all_level() {
            let Ok(facts) = read::facts(&self.metadata.view) else { return };
            let rests =
                !matches!(facts.unnamed, weft_meta::leader::Unnamed::Waiting { .. }) && facts.reclaims.is_empty();
            if rests && facts.layers.holds.is_empty() && facts.layers.to_forget.is_empty() {
                return;
            }
            if self.now() >= by {
                return self.fail(
                    Oracle::Snapshots,
                    format!("work on layers does not end: {:?} {:?}", facts.reclaims, facts.layers),
                );
            }
            self.run(self.now() + 200 * MS, |_| false);
        }
    }
}
