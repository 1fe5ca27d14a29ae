//! Orders of events in which a mount, or its kernel, could answer with what another host has changed (design 9.1, 9.4).
//!
//! In each, one name first leads to `OLD` and then to `NEW`, or the mode of its directory changes. The test plays the leader and the clock.

use super::*;
use crate::core::{Borrower, KernelThread};
use crate::mutants::without_and_with;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use weft_proto::namespace::{RenameMode, SizeKnowledge};
use weft_types::limits::NAME_LEASE_MARGIN;
use weft_types::{Attributes, ObjectId, Timestamp, TruncateGeneration};

const DIRECTORY: InodeNumber = InodeNumber(2);
const OLD: InodeNumber = InodeNumber(3);
const NEW: InodeNumber = InodeNumber(4);
const NAME: &[u8] = b"disk";
const OPEN: u16 = 0o755;
const CLOSED: u16 = 0o700;
const THREAD: KernelThread = KernelThread(7);
const START: BootTime = BootTime::from_millis(10_000);

fn after(milliseconds: u64) -> BootTime {
    START + Duration::from_millis(milliseconds)
}

/// From then on the leader answers changes without a word of the mount that it gave a lease at `START`.
fn leader_stops_waiting() -> BootTime {
    START + NAME_LEASE + NAME_LEASE_MARGIN
}

fn record(inode: InodeNumber) -> FileRecord {
    let time = Timestamp::default();
    let attributes = Attributes {
        inode,
        kind: if inode == DIRECTORY { FileKind::Directory } else { FileKind::Regular },
        size_bytes: 0,
        allocated_bytes: 0,
        mode: OPEN,
        links: 1,
        uid: 0,
        gid: 0,
        device: 0,
        accessed: time,
        modified: time,
        changed: time,
        created: time,
    };
    FileRecord {
        attributes,
        object: ObjectId(inode.0),
        generation: TruncateGeneration(0),
        knowledge: SizeKnowledge::Exact,
    }
}

fn fact_of(inode: InodeNumber) -> Fact {
    Fact::Inode { record: record(inode), has_xattrs: false, is_empty_directory: false }
}

fn leased(term: u64, changes: u64, facts: Vec<Fact>) -> ControlReply {
    let lease = NameLease { since: NamesVersion { term, changes: 0 }, version: NamesVersion { term, changes }, facts };
    ControlReply::Leased { lease, reply: Box::new(Ok(NamespaceReply::Record(record(DIRECTORY)))) }
}

/// The first leader's answer while the name leads to this file.
fn leads_to(file: InodeNumber) -> ControlReply {
    let name = Fact::Name { parent: DIRECTORY, name: NAME.into(), inode: Some(file) };
    leased(1, if file == OLD { 1 } else { 2 }, vec![fact_of(DIRECTORY), fact_of(file), name])
}

fn hear(cache: &mut NameCache, reply: ControlReply, now: BootTime) {
    cache.answered(cache.asked(now), reply).unwrap();
}

/// What a program finds after the change: the cache answers if it can, and otherwise the leader.
fn look_up(cache: &NameCache, now: BootTime) -> InodeNumber {
    match cache.find(&Query::Lookup { parent: DIRECTORY, name: NAME.into() }, now) {
        Some(Ok(NamespaceReply::Record(found))) => found.attributes.inode,
        None => NEW,
        other => panic!("{other:?}"),
    }
}

fn with_the_old_name() -> NameCache {
    let mut cache = NameCache::default();
    hear(&mut cache, leads_to(OLD), START);
    assert_eq!(look_up(&cache, START), OLD, "the name is not cached");
    cache
}

#[test]
fn a_mount_that_is_cut_off_stops_answering_before_the_leader_stops_waiting() {
    let found = || look_up(&with_the_old_name(), leader_stops_waiting());
    assert_eq!(without_and_with(Mutant::NamesForEver, found), [NEW, OLD]);
}

#[test]
fn a_lease_that_its_recall_has_overtaken_does_not_count() {
    let found = || {
        let mut cache = NameCache::default();
        let asked = cache.asked(START);
        cache.recall();
        cache.answered(asked, leads_to(OLD)).unwrap();
        look_up(&cache, after(10))
    };
    assert_eq!(without_and_with(Mutant::LeaseOutlivesRecall, found), [NEW, OLD]);
}

#[test]
fn an_answer_that_a_later_one_has_overtaken_brings_no_old_name_back() {
    let found = || {
        let mut cache = NameCache::default();
        let asked = cache.asked(START);
        hear(&mut cache, leads_to(NEW), after(5));
        cache.answered(asked, leads_to(OLD)).unwrap();
        look_up(&cache, after(10))
    };
    assert_eq!(without_and_with(Mutant::TakeOlderLease, found), [NEW, OLD]);
}

/// The leader recalls nothing for it, so other hosts see the rename while its answer is still on the way.
#[test]
fn a_mount_does_not_answer_with_a_name_that_it_is_replacing() {
    let found = || {
        let mut cache = with_the_old_name();
        cache.change_begins(&Mutation::Rename {
            parent: DIRECTORY,
            name: b"next".into(),
            new_parent: DIRECTORY,
            new_name: NAME.into(),
            mode: RenameMode::Replace,
        });
        look_up(&cache, after(10))
    };
    assert_eq!(without_and_with(Mutant::CacheBesideOwnChange, found), [NEW, OLD]);
}

/// The new leader does not know that the name is cached, so it says nothing of its change.
#[test]
fn the_lease_of_a_new_leader_does_not_cover_names_of_the_one_before() {
    let found = || {
        let mut cache = with_the_old_name();
        hear(&mut cache, leased(2, 1, vec![fact_of(DIRECTORY)]), after(1000));
        look_up(&cache, after(1010))
    };
    assert_eq!(without_and_with(Mutant::KeepUnfollowedNames, found), [NEW, OLD]);
}

/// Until when a kernel uses the directory's attributes, and the name, without asking.
#[derive(Default)]
struct Kernel {
    attributes_end: Cell<BootTime>,
    name_end: Cell<BootTime>,
}

impl Borrower for Kernel {
    fn forget_attributes(&self, inode: InodeNumber) {
        if inode == DIRECTORY {
            self.attributes_end.set(BootTime::ZERO);
        }
    }
}

impl Kernel {
    /// It is lent both at `START`, and counts their time from when the asking thread `runs` again.
    fn borrowing(runs: BootTime) -> (Rc<Self>, NameCache) {
        let (kernel, mut cache) = (Rc::new(Self::default()), with_the_old_name());
        cache.lend_to(Rc::clone(&kernel) as _);
        kernel.attributes_end.set(runs + cache.lend_attributes(&record(DIRECTORY).attributes, START));
        kernel.name_end.set(runs + cache.lend_name((DIRECTORY, NAME.into()), OLD, THREAD, START));
        assert!(runs < kernel.attributes_end.get().min(kernel.name_end.get()), "nothing is lent");
        cache.heard_from(THREAD, runs);
        (kernel, cache)
    }

    /// What a program sees after another host has closed the directory.
    fn mode(&self, now: BootTime) -> u16 {
        if now < self.attributes_end.get() { OPEN } else { CLOSED }
    }

    /// Where a path leads right after another host has changed the name. The walk needs the attributes of the directory first.
    fn walk_after_change(&self, cache: &mut NameCache, now: BootTime) -> InodeNumber {
        cache.recall();
        hear(cache, leads_to(NEW), now);
        assert!(self.attributes_end.get() <= now, "the kernel would not ask");
        let goes_on = cache.old_names_end(DIRECTORY, now).unwrap_or(now);
        if goes_on < self.name_end.get() { OLD } else { look_up(cache, goes_on) }
    }
}

#[test]
fn the_kernel_loses_its_attributes_with_the_recall() {
    let mode = || {
        let (kernel, mut cache) = Kernel::borrowing(START);
        cache.recall();
        kernel.mode(after(10))
    };
    assert_eq!(without_and_with(Mutant::KernelOutlivesRecall, mode), [CLOSED, OPEN]);
}

#[test]
fn a_path_is_not_walked_while_the_kernel_has_an_old_name_on_it() {
    let found = || {
        let (kernel, mut cache) = Kernel::borrowing(START);
        kernel.walk_after_change(&mut cache, after(10))
    };
    assert_eq!(without_and_with(Mutant::WalkToOldName, found), [NEW, OLD]);
}

#[test]
fn a_thread_that_was_held_up_does_not_keep_attributes_past_the_lease() {
    let mode = || {
        let (kernel, mut cache) = Kernel::borrowing(after(200));
        let lease_end = cache.end_loans_with_lease(after(200)).unwrap();
        cache.end_loans_with_lease(lease_end);
        kernel.mode(leader_stops_waiting())
    };
    assert_eq!(without_and_with(Mutant::KernelIsPrompt, mode), [CLOSED, OPEN]);
}

#[test]
fn an_old_name_is_waited_for_longer_when_its_thread_was_held_up() {
    let found = || {
        let (kernel, mut cache) = Kernel::borrowing(after(200));
        kernel.walk_after_change(&mut cache, after(300))
    };
    assert_eq!(without_and_with(Mutant::KernelIsPrompt, found), [NEW, OLD]);
}
