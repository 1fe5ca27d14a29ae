//! Snapshots whose open files are sealed first, and whose other files are copied while guests run.

use super::snapshots::{ROOT, Shop, VOLUME, resize, snapshot};
use super::world::create;
use super::{Outcome, must};
use std::cell::Cell;
use weft_meta::internals::doubt_snapshots;
use weft_meta::view::{Key, StateError, Value, View};
use weft_meta::{Command, CommandReply, Stamped, apply, keys, read};
use weft_proto::namespace::{Mutation, NamespaceReply, NewInode, Query, XattrMode};
use weft_proto::snapshots::{Snapshot, SnapshotChange};
use weft_types::{ErrorKind, HoldId, InodeNumber, RequestNumber, SessionId, Timestamp};

const WAITS: Result<(), ErrorKind> = Err(ErrorKind::WouldBlock);

/// Counts the records that are read.
pub(super) struct Counting<'v>(pub &'v dyn View, pub Cell<usize>);

impl View for Counting<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Value>, StateError> {
        self.1.set(self.1.get() + 1);
        self.0.get(key)
    }

    fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Key, Value)>, StateError> {
        let pairs = self.0.scan(start, end, limit)?;
        self.1.set(self.1.get() + 1 + pairs.len());
        Ok(pairs)
    }
}

/// Beside `vm/disk` it has `vm-N/disk` of N bytes for each N below `images`.
pub(super) fn shop_with(images: u64) -> Shop {
    let mut shop = Shop::new();
    shop.w = shop.w.with_all_features();
    for number in 0..images {
        let directory = shop.w.make(shop.admin, ROOT, &format!("vm-{number}"), NewInode::Directory).unwrap();
        let image = shop.w.make(shop.admin, directory, "disk", NewInode::Regular).unwrap();
        shop.ask(resize(image, number)).unwrap();
    }
    shop
}

fn label(inode: InodeNumber) -> Mutation {
    Mutation::SetXattr { inode, name: "user.a".into(), value: vec![7], mode: XattrMode::Create }
}

impl Shop {
    /// A guest has `vm/disk` open, and has paused for a snapshot of the volume.
    fn pause_guest(&mut self, name: &str) -> (SessionId, HoldId) {
        let guest = self.w.session();
        self.w.open(guest, self.disk, true).unwrap();
        let hold = self.hold("", snapshot(name)).unwrap();
        self.w.mutate(guest, Mutation::Snapshots(SnapshotChange::Paused { hold })).unwrap();
        (guest, hold)
    }

    fn step(&mut self, hold: HoldId) -> Result<NamespaceReply, ErrorKind> {
        self.w.mutate(self.admin, Mutation::Snapshots(SnapshotChange::SealInSteps { hold }))
    }

    fn finish(&mut self, hold: HoldId) -> Result<Snapshot, ErrorKind> {
        loop {
            if let NamespaceReply::Snapshots(mut made) = self.step(hold)? {
                return Ok(made.remove(0));
            }
        }
    }

    /// The records that the next step would read, and those that it would write.
    fn cost_of_step(&mut self, hold: HoldId) -> (usize, usize) {
        let (session, request) = (self.w.session(), RequestNumber(1));
        let mutation = Mutation::Snapshots(SnapshotChange::SealInSteps { hold });
        let command = Command::Mutate { session, request, low_water: request, volume: VOLUME, mutation };
        let view = Counting(&self.w.view, Cell::new(0));
        let applied = apply(&view, &Stamped { at: Timestamp::default(), command }).unwrap();
        assert!(matches!(applied.reply, CommandReply::Namespace(Ok(_))), "{:?}", applied.reply);
        (view.1.get(), applied.batch.len())
    }

    fn is_held(&self) -> bool {
        !read::facts(&self.w.view).unwrap().layers.holds.is_empty()
    }

    fn count(&self, letter: u8) -> usize {
        self.w.view.pairs().filter(|(key, _)| key.starts_with(&keys::of_volume(letter, VOLUME))).count()
    }

    /// Every name below a directory, with what a program can see of it.
    fn tree(&self, directory: InodeNumber) -> Vec<String> {
        let page = self.w.query(Query::ReadDirectory { inode: directory, after: 0, max_entries: 2048 });
        let Ok(NamespaceReply::Directory { entries, .. }) = page else { return Vec::new() };
        let describe = |entry: weft_proto::namespace::DirectoryEntry| {
            let (name, found) = (String::from_utf8(entry.name).unwrap(), entry.record.attributes);
            let xattrs = self.w.query(Query::ListXattrs { inode: found.inode });
            let seen = (found.kind, found.size_bytes, found.links, found.mode, found.modified);
            format!("{name} {seen:?} {xattrs:?} {:?}", self.tree(found.inode))
        };
        entries.into_iter().map(describe).collect()
    }
}

#[test]
fn what_the_leader_does_while_a_guest_is_paused_does_not_grow_with_the_other_images() {
    let cost_with = |images| {
        let mut shop = shop_with(images);
        let (guest, hold) = shop.pause_guest("a");
        let view = Counting(&shop.w.view, Cell::new(0));
        weft_meta::namespace::query(&view, VOLUME, &Query::Hold { session: guest }).unwrap().unwrap();
        let (look, seal) = (view.1.get(), shop.cost_of_step(hold));
        assert_eq!(shop.step(hold), Ok(NamespaceReply::Done));
        assert_eq!(shop.w.query(Query::Hold { session: guest }), Ok(NamespaceReply::Hold(None)), "the guest resumes");
        while shop.is_held() {
            let (_, written) = shop.cost_of_step(hold);
            // Ten for each of 32 files, and a few for the step itself.
            assert!(written < 330, "one step writes {written} records");
            shop.step(hold).unwrap();
        }
        assert_eq!(shop.tree(shop.find(".snapshots/a").unwrap()), shop.tree(ROOT));
        (look, seal)
    };
    assert_eq!(cost_with(500), cost_with(1));
}

pub(super) fn a_snapshot_that_is_copied_in_steps_shows_the_moment_of_its_seal() -> Outcome {
    let mut shop = shop_with(50);
    let [directory, last] = ["vm-49", "vm-49/disk"].map(|path| shop.find(path).unwrap());
    shop.ask(Mutation::Link { inode: shop.disk, parent: directory, name: "twin".into() }).unwrap();
    shop.ask(label(shop.find("vm-48/disk").unwrap())).unwrap();
    let (guest, hold) = shop.pause_guest("a");
    must!(shop.w.open(guest, last, true).map(drop) == WAITS, "an idle file is opened under the hold");
    let (before, object) = (shop.tree(ROOT), shop.w.record(shop.disk).object);
    shop.step(hold).unwrap();
    must!(shop.w.record(shop.disk).object != object, "the guest goes on writing to the snapshot's object");
    must!(shop.w.mutate(guest, resize(shop.disk, 5000)).is_ok(), "the guest still waits");
    shop.ask(label(shop.disk)).unwrap();
    for change in [resize(last, 1), label(last), label(directory), create(directory, "new", NewInode::Regular, 0)] {
        must!(shop.ask(change.clone()) == WAITS, "{change:?} comes before the copy");
    }
    must!(shop.w.open(guest, last, true).map(drop) == WAITS, "a file is opened before its copy");
    must!(shop.find(".snapshots/a") == Err(ErrorKind::NotFound), "a part of the snapshot can be seen");
    must!(shop.change(SnapshotChange::Seal { hold }) == Err(ErrorKind::Stale), "it is sealed twice");
    let made = shop.finish(hold).unwrap();
    must!(shop.tree(made.directory) == before, "the snapshot shows another moment");
    must!((made.files, made.size_bytes) == (52, 2000 + 49 * 25), "{made:?}");
    must!(shop.w.record(shop.find(".snapshots/a/vm/disk").unwrap()).object == object, "it has another object");
    must!(shop.w.open(guest, last, true).is_ok() && shop.count(b'0') == 0, "the hold goes on");
    Ok(())
}

#[test]
fn the_leader_completes_a_snapshot_whose_client_stops_after_the_seal() {
    let mut shop = shop_with(50);
    let (_, hold) = shop.pause_guest("a");
    shop.step(hold).unwrap();
    for _ in 0..10 {
        shop.w.run(Command::EndHold { volume: VOLUME, hold });
    }
    assert!(!shop.is_held());
    assert_eq!(shop.step(hold), Err(ErrorKind::Stale));
    assert_eq!(shop.tree(shop.find(".snapshots/a").unwrap()), shop.tree(ROOT));
    shop.delete("a").unwrap();
}

#[test]
fn a_snapshot_in_steps_of_a_directory_or_a_file_has_only_that() {
    let mut shop = shop_with(3);
    for (name, path) in [("directory", "vm-2"), ("file", "vm-2/disk")] {
        let hold = shop.hold(path, snapshot(name)).unwrap();
        let made = shop.finish(hold).unwrap();
        assert_eq!((made.files, made.size_bytes), (1, 2));
        assert_eq!(shop.tree(made.directory), shop.tree(ROOT)[3..]);
    }
}

#[test]
fn below_its_feature_level_a_hold_has_the_records_that_earlier_nodes_know() {
    let mut shop = Shop::new();
    let hold = shop.hold("vm", snapshot("a")).unwrap();
    assert_eq!(shop.count(b'0'), 0);
    shop.w = shop.w.with_all_features();
    assert_eq!(shop.finish(hold).unwrap().files, 1, "the level rose under the hold");
}

#[test]
fn a_client_of_an_earlier_release_seals_all_files_with_one_command() {
    let mut shop = shop_with(50);
    let (_, hold) = shop.pause_guest("a");
    shop.change(SnapshotChange::Seal { hold }).unwrap();
    assert_eq!(shop.tree(shop.find(".snapshots/a").unwrap()), shop.tree(ROOT));
    assert_eq!(shop.count(b'0'), 0);
}

pub(super) fn an_unfinished_snapshot_is_given_up_after_a_loss() -> Outcome {
    let mut shop = shop_with(50);
    let (_, hold) = shop.pause_guest("a");
    let inodes = shop.count(b'i');
    // The directories are copied by then, and a few of the files.
    for _ in 0..3 {
        shop.step(hold).unwrap();
    }
    let batch = doubt_snapshots(&shop.w.view, VOLUME).unwrap();
    shop.w.view.write(batch);
    must!(shop.finish(hold) == Err(ErrorKind::Stale) && !shop.is_held(), "it is completed");
    shop.w.run(Command::EndGrace { up_to: u64::MAX, max_files: 100 });
    must!((shop.count(b'i'), shop.count(b'E'), shop.count(b'0')) == (inodes, 1, 0), "records are left");
    let hold = shop.hold("", snapshot("a")).unwrap();
    must!(shop.change(SnapshotChange::Seal { hold }) == WAITS, "the guest need not pause again");
    Ok(())
}
