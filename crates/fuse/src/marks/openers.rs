//! Whether the handles of one file on one mount call for a mark (design 4.8). Pure.

use super::mutants::{Mutant, planted};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// As the kernel numbers it for the mount's process.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ProcessId(pub u32);

/// What a handle means for the mark. Most mean nothing, and have no role.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Role {
    /// It may write, and its program has used no lock on the file.
    Guest(Option<ProcessId>),
    /// A program has asked through it for an exclusive lock that the mark would keep from it.
    Excludes,
}

/// What a program asks of a file's locks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockUse {
    /// A test, or a lock that goes with the mark.
    Harmless,
    AgainstMark,
}

/// By the number of the handle.
#[derive(Default, Debug)]
pub struct Openers(BTreeMap<u64, Role>);

impl Openers {
    pub fn add(&mut self, handle: u64, role: Role) {
        self.0.insert(handle, role);
    }

    pub fn remove(&mut self, handle: u64) {
        self.0.remove(&handle);
    }

    pub fn role_of(&self, handle: u64) -> Option<Role> {
        self.0.get(&handle).copied()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A program that uses locks needs no mark, and would take its own for another guest's. QEMU tests through one handle what it has opened
    /// for writing through another, so all handles of the process count. Returns the handles whose role has changed.
    pub fn locks_used(&mut self, handle: u64, process: Option<ProcessId>, lock_use: LockUse) -> Vec<u64> {
        let is_its_own = |number: &u64, role: &Role| match *role {
            Role::Guest(_) if planted(Mutant::AnyLockUnmarks) => true,
            Role::Guest(opener) => *number == handle || opener.is_some() && opener == process,
            Role::Excludes => false,
        };
        let own = self.0.iter().filter(|(number, role)| is_its_own(number, role));
        let mut changed: Vec<u64> = own.map(|(number, _)| *number).collect();
        self.0.retain(|number, _| !changed.contains(number));
        if lock_use == LockUse::AgainstMark && self.0.insert(handle, Role::Excludes).is_none() {
            changed.push(handle);
        }
        changed
    }

    /// The handles that the mark is for, with their processes. Empty when there is to be no mark.
    pub fn guests(&self) -> Vec<(u64, Option<ProcessId>)> {
        let guests = self.0.iter().map(|(number, role)| match role {
            Role::Guest(process) => Some((*number, *process)),
            Role::Excludes => None,
        });
        guests.collect::<Option<_>>().unwrap_or_default()
    }
}
