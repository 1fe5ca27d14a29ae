//! What a mount has lent to its kernel: attributes and names that the kernel uses for a time without asking (design 9.4).
//!
//! Guarantees: attributes can be taken back at once. A name cannot, so it is known until when the kernel may have it. Bounded. Must not know:
//! leases, and what is true.

use crate::mutants::{Mutant, planted};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use weft_types::limits::{KERNEL_THREAD_DELAY, KERNEL_TICKS, MAX_LENT_INODES, MAX_LENT_NAMES};
use weft_types::{BootTime, InodeNumber};

/// After programs had to wait for an old name, no name is lent for so long.
const CONTENDED_FOR: Duration = Duration::from_secs(10);

/// A kernel that keeps attributes.
pub trait Borrower {
    /// It uses none of this inode from now on, also none from an answer that it has yet to take over. Does not wait.
    fn forget_attributes(&self, inode: InodeNumber);
}

/// A thread that asks through the kernel.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct KernelThread(pub u32);

/// A directory and a name in it.
pub type Place = (InodeNumber, Vec<u8>);

pub struct Loans {
    borrower: Rc<dyn Borrower>,
    /// Lent attributes with the number of their last loan, and the same by that number.
    attributes: BTreeMap<InodeNumber, u64>,
    by_age: BTreeMap<u64, InodeNumber>,
    names: BTreeMap<Place, LentName>,
    /// Lent names that are wrong by now, or may be.
    old: BTreeSet<Place>,
    /// The kernel counts a name's time from when the asking thread runs again. These threads may not have run yet.
    unconfirmed: BTreeMap<KernelThread, Unconfirmed>,
    no_names_until: BootTime,
    /// Until then a wait for an old name says nothing of other hosts.
    excused_until: BootTime,
    tidied: BootTime,
}

struct LentName {
    inode: InodeNumber,
    /// Without what is unconfirmed.
    until: BootTime,
}

struct Unconfirmed {
    place: Place,
    time: Duration,
    until: BootTime,
}

impl Loans {
    pub fn new(borrower: Rc<dyn Borrower>) -> Self {
        Self {
            borrower,
            attributes: BTreeMap::new(),
            by_age: BTreeMap::new(),
            names: BTreeMap::new(),
            old: BTreeSet::new(),
            unconfirmed: BTreeMap::new(),
            no_names_until: BootTime::ZERO,
            excused_until: BootTime::ZERO,
            tidied: BootTime::ZERO,
        }
    }

    pub fn lend_attributes(&mut self, inode: InodeNumber) {
        let number = self.by_age.last_key_value().map_or(0, |(last, _)| last + 1);
        if let Some(before) = self.attributes.insert(inode, number) {
            self.by_age.remove(&before);
        }
        self.by_age.insert(number, inode);
        if self.attributes.len() > MAX_LENT_INODES {
            // The oldest loan goes. The directories that a program walks through are lent again with each lease, so they stay.
            self.by_age.values().next().copied().inspect(|oldest| self.take_back(*oldest));
        }
    }

    pub fn take_back(&mut self, inode: InodeNumber) {
        if let Some(number) = self.attributes.remove(&inode) {
            self.by_age.remove(&number);
            self.borrower.forget_attributes(inode);
        }
    }

    /// The attributes of all inodes. Nobody gets to a lent name then, for the kernel first asks whether he may search its directory.
    pub fn take_all_back(&mut self) {
        self.by_age.clear();
        std::mem::take(&mut self.attributes).into_keys().for_each(|inode| self.borrower.forget_attributes(inode));
    }

    pub fn has_attributes(&self) -> bool {
        !self.attributes.is_empty()
    }

    /// Whether the name is lent.
    pub fn lend_name(
        &mut self,
        place: Place,
        inode: InodeNumber,
        thread: KernelThread,
        time: Duration,
        now: BootTime,
    ) -> bool {
        self.tidy(now);
        let is_full = self.names.len().max(self.unconfirmed.len()) >= MAX_LENT_NAMES;
        if is_full || now < self.no_names_until || self.old.contains(&place) {
            return false;
        }
        self.heard_from(thread, now);
        self.names.entry(place.clone()).or_insert(LentName { inode, until: now });
        let delay = if planted(Mutant::KernelIsPrompt) { Duration::ZERO } else { KERNEL_THREAD_DELAY };
        self.unconfirmed.insert(thread, Unconfirmed { place, time, until: now + delay + time + KERNEL_TICKS });
        true
    }

    /// A thread that asks again has taken over its last answer.
    pub fn heard_from(&mut self, thread: KernelThread, now: BootTime) {
        if let Some(loan) = self.unconfirmed.remove(&thread)
            && let Some(lent) = self.names.get_mut(&loan.place)
        {
            let counted = if planted(Mutant::KernelIsPrompt) { loan.until } else { now + loan.time + KERNEL_TICKS };
            lent.until = lent.until.max(counted.min(loan.until));
        }
    }

    /// What a name stands for now.
    pub fn compare(&mut self, place: &Place, inode: Option<InodeNumber>) {
        if self.names.get(place).is_some_and(|lent| Some(lent.inode) != inode) {
            self.old.insert(place.clone());
            self.take_back(place.0);
        }
    }

    /// The kernel has to look this inode up again, by whatever name.
    pub fn doubt_names_of(&mut self, inode: InodeNumber) {
        let places: Vec<Place> =
            self.names.iter().filter(|(_, lent)| lent.inode == inode).map(|(place, _)| place.clone()).collect();
        places.iter().for_each(|place| self.compare(place, None));
    }

    /// Nobody says any more which of them have changed.
    pub fn doubt_all(&mut self) {
        self.take_all_back();
        self.old = self.names.keys().cloned().collect();
    }

    /// The kernel drops a name by itself when it has removed it.
    pub fn removed(&mut self, place: &Place) {
        self.names.remove(place);
        self.old.remove(place);
        self.unconfirmed.retain(|_, loan| loan.place != *place);
    }

    /// A name that the kernel moves keeps its time. Both have to be compared again.
    pub fn exchanged(&mut self, one: &Place, other: &Place) {
        let moved = [(self.names.remove(one), other), (self.names.remove(other), one)];
        for (lent, place) in moved {
            self.old.remove(place);
            self.names.extend(lent.map(|lent| (place.clone(), lent)));
        }
        for loan in self.unconfirmed.values_mut().filter(|loan| loan.place == *one || loan.place == *other) {
            loan.place.clone_from(if loan.place == *one { other } else { one });
        }
    }

    pub fn has_name(&self, place: &Place, now: BootTime) -> bool {
        self.names.get(place).is_some_and(|lent| now < lent.until)
            || self.unconfirmed.values().any(|loan| loan.place == *place && now < loan.until)
    }

    /// Until when the kernel may have an old name in this directory.
    pub fn old_names_end(&self, directory: InodeNumber, now: BootTime) -> Option<BootTime> {
        let within = self.old.range((directory, Vec::new())..).take_while(|place| place.0 == directory);
        let confirmed = within.filter_map(|place| self.names.get(place)).map(|lent| lent.until);
        let is_old = |loan: &&Unconfirmed| loan.place.0 == directory && self.old.contains(&loan.place);
        let first = confirmed.max()?;
        let end = self.unconfirmed.values().filter(is_old).map(|loan| loan.until).fold(first, Ord::max);
        (now < end).then_some(end)
    }

    /// Programs wait because another host changes names that they use.
    pub fn contended(&mut self, now: BootTime) {
        if now >= self.excused_until {
            self.no_names_until = now + CONTENDED_FOR;
        }
    }

    /// The names that are lent now are in doubt only because the cache is full. A walk through a large tree fills it again and again.
    pub fn excuse_waits(&mut self) {
        self.excused_until = self.names_end();
    }

    /// From then on the kernel has no name.
    pub fn names_end(&self) -> BootTime {
        let ends = self.names.values().map(|lent| lent.until).chain(self.unconfirmed.values().map(|loan| loan.until));
        ends.max().unwrap_or(BootTime::ZERO)
    }

    fn tidy(&mut self, now: BootTime) {
        if now.since(self.tidied) < KERNEL_TICKS {
            return;
        }
        self.tidied = now;
        self.unconfirmed.retain(|_, loan| now < loan.until);
        let unconfirmed: BTreeSet<&Place> = self.unconfirmed.values().map(|loan| &loan.place).collect();
        self.names.retain(|place, lent| now < lent.until || unconfirmed.contains(place));
        self.old.retain(|place| self.names.contains_key(place));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    const DIRECTORY: InodeNumber = InodeNumber(2);
    const FILE: InodeNumber = InodeNumber(3);
    const TIME: Duration = Duration::from_millis(200);

    #[derive(Default)]
    struct Forgotten(RefCell<Vec<InodeNumber>>);

    impl Borrower for Forgotten {
        fn forget_attributes(&self, inode: InodeNumber) {
            self.0.borrow_mut().push(inode);
        }
    }

    fn place(name: &str) -> Place {
        (DIRECTORY, name.into())
    }

    fn with_a_name() -> Loans {
        let mut loans = Loans::new(Rc::new(Forgotten::default()));
        assert!(loans.lend_name(place("a"), FILE, KernelThread(7), TIME, BootTime::from_millis(1000)));
        loans
    }

    fn end_ms(loans: &Loans) -> Option<u64> {
        loans.old_names_end(DIRECTORY, BootTime::from_millis(1100)).map(|end| end.nanoseconds / 1_000_000)
    }

    #[test]
    fn an_old_name_is_waited_for_from_when_its_thread_has_shown_that_it_runs() {
        let mut loans = with_a_name();
        loans.compare(&place("a"), Some(FILE));
        assert_eq!(end_ms(&loans), None);
        loans.compare(&place("a"), None);
        assert_eq!(end_ms(&loans), Some(2225));
        loans.heard_from(KernelThread(8), BootTime::from_millis(1010));
        assert_eq!(end_ms(&loans), Some(2225), "another thread says nothing");
        loans.heard_from(KernelThread(7), BootTime::from_millis(1050));
        assert_eq!(end_ms(&loans), Some(1275));
        assert_eq!(loans.old_names_end(FILE, BootTime::ZERO), None);
    }

    #[test]
    fn a_loan_follows_what_the_kernel_does_to_its_name() {
        let mut loans = with_a_name();
        loans.compare(&place("a"), None);
        loans.exchanged(&place("a"), &place("b"));
        loans.compare(&place("b"), Some(FILE));
        assert_eq!(end_ms(&loans), None);
        loans.compare(&place("b"), None);
        assert_eq!(end_ms(&loans), Some(2225));
        loans.removed(&place("b"));
        assert_eq!((end_ms(&loans), loans.names_end()), (None, BootTime::ZERO));
    }

    #[test]
    fn attributes_that_find_no_room_push_others_out_of_the_kernel() {
        let forgotten = Rc::new(Forgotten::default());
        let mut loans = Loans::new(Rc::clone(&forgotten) as _);
        (0..MAX_LENT_INODES as u64 + 10).for_each(|number| loans.lend_attributes(InodeNumber(number)));
        assert_eq!(forgotten.0.borrow().len(), 10);
        loans.take_all_back();
        assert_eq!(forgotten.0.borrow().iter().collect::<BTreeSet<_>>().len(), MAX_LENT_INODES + 10);
    }

    #[test]
    fn names_are_lent_on_after_a_wait_that_a_full_cache_has_caused() {
        for (is_excused, waits_at_ms, lends) in [(false, 1100, false), (true, 1100, true), (true, 3000, false)] {
            let mut loans = with_a_name();
            loans.doubt_all();
            if is_excused {
                loans.excuse_waits();
            }
            assert_eq!(end_ms(&loans), Some(2225), "the wait itself is never spared");
            loans.contended(BootTime::from_millis(waits_at_ms));
            assert_eq!(loans.lend_name(place("b"), FILE, KernelThread(7), TIME, BootTime::from_millis(3100)), lends);
        }
    }

    /// `ls -lR` of a large tree.
    #[test]
    fn a_directory_that_is_in_use_stays_while_its_files_pass() {
        let forgotten = Rc::new(Forgotten::default());
        let mut loans = Loans::new(Rc::clone(&forgotten) as _);
        let most = MAX_LENT_INODES as u64;
        for directory in [InodeNumber(0), InodeNumber(u64::MAX)] {
            for file in 0..3 * most {
                if file % (most / 2) == 0 {
                    loans.lend_attributes(directory);
                }
                loans.lend_attributes(InodeNumber(1 + file));
            }
            assert!(!forgotten.0.borrow().contains(&directory));
            assert_eq!((loans.attributes.len(), loans.by_age.len()), (MAX_LENT_INODES, MAX_LENT_INODES));
        }
    }
}
