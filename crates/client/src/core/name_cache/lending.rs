//! What the kernel may use of the cache, and for how long (design 9.4).
//!
//! Guarantees: attributes are lent only within the lease, and taken back before anybody is told that the lease is over. Who waits as
//! [`NameCache::old_names_end`] says lets nobody get to an old name. Must not know: how a kernel is told.

use super::NameCache;
use crate::core::loans::{Borrower, KernelThread, Loans, Place};
use crate::mutants::{Mutant, planted};
use std::rc::Rc;
use std::time::Duration;
use weft_proto::namespace::{Mutation, RenameMode, SizeKnowledge};
use weft_types::limits::KERNEL_TICKS;
use weft_types::{Attributes, BootTime, InodeNumber};

impl NameCache {
    pub fn lend_to(&mut self, borrower: Rc<dyn Borrower>) {
        self.loans = Some(Loans::new(borrower));
    }

    /// How long the kernel may use these attributes, which it gets at once. They are not those of a file that is open here.
    pub fn lend_attributes(&mut self, shown: &Attributes, now: BootTime) -> Duration {
        let is_cached = self.inode(shown.inode).is_some_and(|cached| {
            let kept = &cached.record.attributes;
            !cached.had_xattrs
                && cached.record.knowledge == SizeKnowledge::Exact
                && *kept == Attributes { allocated_bytes: kept.allocated_bytes, ..shown.clone() }
        });
        let (Some(time), Some(loans)) = (self.time_to_lend(now).filter(|_| is_cached), &mut self.loans) else {
            return Duration::ZERO;
        };
        loans.lend_attributes(shown.inode);
        time
    }

    /// How long the kernel may use this name, which `thread` gets at once.
    pub fn lend_name(&mut self, place: Place, inode: InodeNumber, thread: KernelThread, now: BootTime) -> Duration {
        let is_cached = self.name(place.0, &place.1) == Some(Some(inode))
            && self.inode(inode).is_some_and(|cached| !cached.had_xattrs);
        let (Some(time), Some(loans)) = (self.time_to_lend(now).filter(|_| is_cached), &mut self.loans) else {
            return Duration::ZERO;
        };
        if loans.lend_name(place, inode, thread, time, now) { time } else { Duration::ZERO }
    }

    /// Whether the kernel may still use this name without asking.
    #[must_use]
    pub fn is_name_lent(&self, place: &Place, now: BootTime) -> bool {
        self.loans.as_ref().is_some_and(|loans| loans.has_name(place, now))
    }

    /// This thread waits for an answer, so it has taken over the one before.
    pub fn heard_from(&mut self, thread: KernelThread, now: BootTime) {
        self.loans.iter_mut().for_each(|loans| loans.heard_from(thread, now));
    }

    /// The kernel gets no attributes of this directory before then: they would let programs get to a name that has changed.
    pub fn old_names_end(&mut self, directory: InodeNumber, now: BootTime) -> Option<BootTime> {
        let loans = self.loans.as_mut().filter(|_| !planted(Mutant::WalkToOldName))?;
        let end = loans.old_names_end(directory, now)?;
        if !self.changing.contains(&directory) {
            loans.contended(now);
        }
        Some(end)
    }

    /// Takes attributes back when the lease is over: a thread that was held up may count their time from much later. Says when to call again;
    /// `None` while nothing is lent.
    pub fn end_loans_with_lease(&mut self, now: BootTime) -> Option<BootTime> {
        let is_leased = self.is_leased(now);
        let loans = self.loans.as_mut()?;
        if !is_leased && !planted(Mutant::KernelIsPrompt) {
            loans.take_all_back();
        }
        loans.has_attributes().then_some(self.lease_end)
    }

    /// Lends nothing more, and says from when on the kernel has nothing.
    pub fn stop_lending(&mut self) -> BootTime {
        self.stops_lending = true;
        self.loans.iter_mut().for_each(Loans::take_all_back);
        self.loans.as_ref().map_or(BootTime::ZERO, Loans::names_end)
    }

    pub const fn lend_again(&mut self) {
        self.stops_lending = false;
    }

    fn time_to_lend(&self, now: BootTime) -> Option<Duration> {
        let end = now + KERNEL_TICKS;
        (end < self.lease_end && !self.stops_lending).then(|| self.lease_end.since(end))
    }

    pub(super) fn take_back(&mut self, inode: InodeNumber) {
        self.loans.iter_mut().for_each(|loans| loans.take_back(inode));
    }

    /// What the kernel does to its names when it hears that its own request was carried out.
    pub(super) fn follow_kernel(&mut self, mutation: &Mutation) {
        let Some(loans) = &mut self.loans else { return };
        match mutation {
            Mutation::Unlink { parent, name } | Mutation::RemoveDirectory { parent, name } => {
                loans.removed(&(*parent, name.clone()));
            }
            Mutation::Rename { parent, name, new_parent, new_name, mode } => {
                let (from, to) = ((*parent, name.clone()), (*new_parent, new_name.clone()));
                if *mode != RenameMode::Exchange {
                    loans.removed(&to);
                }
                loans.exchanged(&from, &to);
                for place in [from, to] {
                    loans.compare(&place, self.names.get(&place).copied().flatten());
                }
            }
            _ => {}
        }
    }
}
