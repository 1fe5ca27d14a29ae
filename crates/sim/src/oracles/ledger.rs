//! The state that file workloads and their oracles share. Client tasks are futures that cannot borrow the world, so
//! they hold this handle.
//!
//! It has a random stream of its own, so file workloads do not shift the draws of the rest of a run. Guarantees: the
//! cluster sees none of it. Must not know: the protocol.

use super::file_sizes::Grown;
use super::lock_holders::Held;
use super::namespace_model::Named;
use super::snapshots::Taken;
use crate::failure::{Failure, Oracle};
use crate::pairs::files::FileWorks;
use crate::workloads::dentry_cache::Walked;
use crate::workloads::local_reads::LocalHistory;
use crate::workloads::read_ahead::Opens;
use crate::workloads::shared_flushes::FileChanges;
use std::cell::{RefCell, RefMut};
use std::collections::BTreeSet;
use std::rc::Rc;
use weft_store::fault::Random;
use weft_types::{InodeNumber, SessionId};

/// One for a run; clones are the same one.
#[derive(Clone)]
pub struct Ledger(Rc<RefCell<Pages>>);

pub struct Pages {
    pub random: Random,
    /// No more faults: what is begun ends, nothing new begins.
    pub quiet: bool,
    /// Sessions that were struck off although their clocks say that they live.
    pub evicted: BTreeSet<SessionId>,
    /// Sessions that act on nothing that others want.
    pub stuck: BTreeSet<SessionId>,
    /// Somebody who made a file longer has waited in vain for a host that reads it.
    pub silent_readers: bool,
    /// When unflushed writes of some group may have been lost.
    pub last_loss: Option<u64>,
    /// Until when the only good copy of some block may have been on a replica that was out of sync.
    pub good_copy_away_until: Option<u64>,
    /// The file that clients make longer, once somebody has made it.
    pub growing: Option<InodeNumber>,
    /// Values that were written outside of the registers.
    values: u64,
    pub held: Held,
    pub grown: Grown,
    pub named: Named,
    /// The most subdirectories that any host has found in the race.
    pub raced: u32,
    pub walked: Walked,
    pub opens: Opens,
    pub local: LocalHistory,
    pub file_changes: FileChanges,
    pub taken: Taken,
    pub file_works: FileWorks,
    told_of_giving_up: bool,
    found: Option<Failure>,
    counted: Vec<&'static str>,
}

impl Ledger {
    pub fn new(seed: u64) -> Self {
        Self(Rc::new(RefCell::new(Pages {
            random: Random::new(seed.wrapping_mul(0x9e37_79b9) ^ 0x4c45_4447),
            quiet: false,
            evicted: BTreeSet::new(),
            stuck: BTreeSet::new(),
            silent_readers: false,
            last_loss: None,
            good_copy_away_until: None,
            growing: None,
            values: 1 << 40,
            held: Held::default(),
            grown: Grown::default(),
            named: Named::default(),
            raced: 0,
            walked: Walked::default(),
            opens: Opens::default(),
            local: LocalHistory::default(),
            file_changes: FileChanges::default(),
            taken: Taken::default(),
            file_works: FileWorks::default(),
            told_of_giving_up: false,
            found: None,
            counted: Vec::new(),
        })))
    }

    pub fn open(&self) -> RefMut<'_, Pages> {
        self.0.borrow_mut()
    }

    pub fn below(&self, bound: u64) -> u64 {
        self.open().random.below(bound)
    }

    pub fn chance(&self, percent: u64) -> bool {
        self.open().random.chance(percent)
    }

    pub fn count(&self, what: &'static str) {
        self.open().counted.push(what);
    }

    /// A value that nobody has written.
    pub fn new_value(&self) -> u64 {
        let mut pages = self.open();
        pages.values += 1;
        pages.values
    }

    pub fn is_quiet(&self) -> bool {
        self.open().quiet
    }

    pub fn fail(&self, oracle: Oracle, what: String) {
        self.open().fail(oracle, what);
    }
}

impl Pages {
    pub fn fail(&mut self, oracle: Oracle, what: String) {
        self.found.get_or_insert(Failure { oracle, what });
    }

    /// Unflushed writes may have been lost now.
    pub fn losses(&mut self, now: u64) {
        self.last_loss = Some(now);
        self.held.lost();
        self.local.lost(now);
        self.grown.lost();
    }

    /// What is to be told to the world.
    pub fn take_news(&mut self) -> (Option<Failure>, Vec<&'static str>) {
        if self.named.gave_up && !self.told_of_giving_up {
            self.told_of_giving_up = true;
            self.counted.push("runs with too many possible namespaces");
        }
        (self.found.take(), std::mem::take(&mut self.counted))
    }
}
