//! Holds, and the trees of snapshots. `mutants` runs the scenarios, with their planted bugs and without.

use super::world::{World, create};
use super::{Outcome, must};
use weft_meta::leader::{Leader, LeaderAction, LeaderEvent};
use weft_meta::{Command, CommandReply, internals, read};
use weft_proto::namespace::{
    AttributeChange, Mutation, NamespaceReply, NewInode, Notice, Query, RenameMode, XattrMode,
};
use weft_proto::snapshots::{NamePath, NewName, NewSnapshot, SealInto, SnapshotChange, SnapshotMark};
use weft_types::limits::{HOLD_LIMIT, MAX_LAYERS, MAX_SNAPSHOT_NAMES, MAX_SNAPSHOTS};
use weft_types::{BootTime, ErrorKind, HoldId, InodeNumber, RequestNumber, SessionId, SnapshotId, VolumeId};

pub(super) const ROOT: InodeNumber = InodeNumber::ROOT;
pub(super) const VOLUME: VolumeId = VolumeId(1);
type Done = Result<(), ErrorKind>;

/// A volume with `vm/disk`, and the session of whoever takes snapshots.
pub(super) struct Shop {
    pub w: World,
    pub admin: SessionId,
    pub disk: InodeNumber,
}

fn names(path: &str) -> NamePath {
    path.split_terminator('/').map(Vec::from).collect()
}

pub(super) fn snapshot(name: &str) -> SealInto {
    SealInto::Snapshot(NewSnapshot { name: name.to_owned(), id: SnapshotId(1), taken: None })
}

pub(super) fn resize(inode: InodeNumber, size_bytes: u64) -> Mutation {
    Mutation::SetAttributes {
        inode,
        change: AttributeChange { size_bytes: Some(size_bytes), ..AttributeChange::default() },
    }
}

impl Shop {
    pub fn new() -> Self {
        let mut w = World::with_group(3, 3);
        let admin = w.session();
        let vm = w.make(admin, ROOT, "vm", NewInode::Directory).unwrap();
        let disk = w.make(admin, vm, "disk", NewInode::Regular).unwrap();
        w.mutate(admin, resize(disk, 1000)).unwrap();
        Self { w, admin, disk }
    }

    pub fn ask(&mut self, mutation: Mutation) -> Done {
        self.w.mutate(self.admin, mutation).map(drop)
    }

    pub fn change(&mut self, change: SnapshotChange) -> Done {
        self.ask(Mutation::Snapshots(change))
    }

    pub fn hold(&mut self, path: &str, into: SealInto) -> Result<HoldId, ErrorKind> {
        match self
            .w
            .mutate(self.admin, Mutation::Snapshots(SnapshotChange::Hold { base: ROOT, path: names(path), into }))?
        {
            NamespaceReply::Hold(Some(state)) => Ok(state.id),
            other => panic!("no hold: {other:?}"),
        }
    }

    pub fn take(&mut self, name: &str) -> Done {
        self.hold("vm", snapshot(name)).and_then(|hold| self.change(SnapshotChange::Seal { hold }))
    }

    pub fn clone_disk(&mut self, name: &str) {
        let hold = self.hold("vm/disk", SealInto::Clone(NewName { parent: ROOT, name: name.into() })).unwrap();
        self.change(SnapshotChange::Seal { hold }).unwrap();
    }

    pub fn delete(&mut self, name: &str) -> Done {
        self.change(SnapshotChange::Delete { name: name.to_owned() })
    }

    pub fn find(&self, path: &str) -> Result<InodeNumber, ErrorKind> {
        names(path).into_iter().try_fold(ROOT, |parent, name| match self.w.query(Query::Lookup { parent, name })? {
            NamespaceReply::Record(record) => Ok(record.attributes.inode),
            other => panic!("no record: {other:?}"),
        })
    }

    pub fn roll_back(&mut self, name: &str, path: &str) -> Done {
        self.change(SnapshotChange::RollBack { name: name.to_owned(), path: names(path) })
    }
}

pub(super) fn files_are_sealed_when_everybody_stands_still() -> Outcome {
    let mut shop = Shop::new();
    let (writer, late, disk) = (shop.w.session(), shop.w.session(), shop.disk);
    shop.w.open(writer, disk, true).unwrap();
    let hold = shop.hold("vm", snapshot("a")).unwrap();
    let waits = Err(ErrorKind::WouldBlock);
    must!(shop.w.notices(writer) == [Notice::Hold { hold }] && shop.w.notices(late).is_empty(), "who is told");
    must!(shop.change(SnapshotChange::Seal { hold }) == waits, "sealed under a writer");
    must!(
        shop.w.open(late, disk, true).map(drop) == waits && shop.ask(resize(disk, 5)) == waits,
        "a held file can be used"
    );
    must!(
        shop.ask(create(shop.find("vm").unwrap(), "new", NewInode::Regular, 0)) == waits,
        "a file came that is not held"
    );
    must!(shop.w.mutate(writer, resize(disk, 500)).is_ok(), "who has yet to pause cannot end its truncation");
    shop.w.mutate(writer, Mutation::Snapshots(SnapshotChange::Paused { hold })).unwrap();
    must!(shop.change(SnapshotChange::Seal { hold }) == waits, "sealed before the cut is carried out");
    shop.ask(Mutation::FinishTruncate { inode: disk, generation: shop.w.record(disk).generation }).unwrap();
    shop.change(SnapshotChange::Seal { hold }).unwrap();
    must!(
        shop.w.size(shop.find(".snapshots/a/vm/disk").unwrap()) == 500 && shop.w.open(late, disk, true).is_ok(),
        "after the seal"
    );
    Ok(())
}

pub(super) fn a_new_leader_ends_the_hold_that_it_finds() -> Outcome {
    let mut shop = Shop::new();
    let dead = shop.w.session();
    shop.w.open(dead, shop.disk, true).unwrap();
    let hold = shop.hold("vm", snapshot("a")).unwrap();
    let mut leader = Leader::new();
    leader.step(LeaderEvent::BecameLeader { facts: read::facts(&shop.w.view).unwrap() }, BootTime::ZERO);
    for action in leader.step(LeaderEvent::Tick, BootTime::ZERO + HOLD_LIMIT) {
        if let LeaderAction::Propose(command) = action {
            shop.w.run(command);
        }
    }
    must!(shop.change(SnapshotChange::Seal { hold }) == Err(ErrorKind::Stale), "the hold goes on");
    must!(shop.w.wanted.contains(&dead), "the next hold waits for the dead host too");
    Ok(())
}

pub(super) fn nothing_changes_a_snapshot() -> Outcome {
    let mut shop = Shop::new();
    shop.take("a").unwrap();
    let [all, parent, inode] =
        [".snapshots", ".snapshots/a/vm", ".snapshots/a/vm/disk"].map(|path| shop.find(path).unwrap());
    let rename = |name: &str, new_parent, new_name: &str| Mutation::Rename {
        parent: ROOT,
        name: name.into(),
        new_parent,
        new_name: new_name.into(),
        mode: RenameMode::Replace,
    };
    for mutation in [
        Mutation::Open { inode, write: true, truncate: false },
        Mutation::Open { inode, write: false, truncate: true },
        resize(inode, 1),
        Mutation::Link { inode, parent: ROOT, name: "x".into() },
        Mutation::Unlink { parent, name: "disk".into() },
        Mutation::RemoveDirectory { parent: ROOT, name: ".snapshots".into() },
        create(all, "x", NewInode::Directory, 0),
        rename(".snapshots", ROOT, "x"),
        rename("vm", ROOT, ".snapshots"),
        rename("vm", parent, "x"),
        Mutation::Snapshots(SnapshotChange::Clone { source: inode, to: NewName { parent, name: "x".into() } }),
    ] {
        must!(shop.ask(mutation.clone()) == Err(ErrorKind::ReadOnly), "{mutation:?} is not refused");
    }
    must!(shop.w.open(shop.admin, inode, false).is_ok(), "it cannot be read");
    Ok(())
}

pub(super) fn an_earlier_mount_is_kept_from_layers() -> Outcome {
    let mut shop = Shop::new();
    shop.take("a").unwrap();
    let plain = shop.w.make(shop.admin, ROOT, "plain", NewInode::Regular).unwrap();
    for inode in [plain, shop.disk] {
        for mutation in [Mutation::Open { inode, write: false, truncate: false }, resize(inode, 1)] {
            let (session, request) = (shop.w.session(), RequestNumber(1));
            let command = Command::Mutate { session, request, low_water: request, volume: VOLUME, mutation };
            let reply = shop.w.run(Command::OfEarlierMount(Box::new(command)));
            must!(matches!(reply, CommandReply::Namespace(Ok(_))) == (inode == plain), "inode {inode}: {reply:?}");
        }
    }
    Ok(())
}

#[test]
fn a_roll_back_brings_back_names_links_and_attributes_and_waits_for_the_last_close() {
    let mut shop = Shop::new();
    let (vm, inode) = (shop.find("vm").unwrap(), shop.disk);
    shop.ask(Mutation::Link { inode, parent: vm, name: "twin".into() }).unwrap();
    shop.ask(Mutation::SetXattr { inode, name: "user.a".into(), value: vec![7], mode: XattrMode::Create }).unwrap();
    shop.take("a").unwrap();
    shop.ask(resize(inode, 0)).unwrap();
    shop.ask(create(vm, "later", NewInode::Directory, 0)).unwrap();
    shop.ask(create(ROOT, "beside", NewInode::Regular, 0)).unwrap();
    shop.w.open(shop.admin, inode, false).unwrap();
    assert!(matches!(shop.roll_back("a", "vm"), Err(ErrorKind::Busy(why)) if why.contains("/mnt on host")));
    shop.ask(Mutation::Close { inode }).unwrap();
    assert!(matches!(shop.roll_back("a", ""), Err(ErrorKind::Invalid(_))), "that would delete all that is beside it");
    shop.roll_back("a", "vm").unwrap();
    let inode = shop.find("vm/disk").unwrap();
    assert_eq!(
        [shop.find("vm"), shop.find("vm/twin"), shop.find("vm/later")],
        [Ok(vm), Ok(inode), Err(ErrorKind::NotFound)]
    );
    assert_eq!(
        (shop.w.size(inode), shop.w.record(inode).attributes.links, shop.w.record(vm).attributes.links),
        (1000, 2, 2)
    );
    assert_eq!(shop.w.query(Query::GetXattr { inode, name: "user.a".into() }), Ok(NamespaceReply::Xattr(vec![7])));
    shop.ask(Mutation::Rename {
        parent: ROOT,
        name: "vm".into(),
        new_parent: ROOT,
        new_name: "moved".into(),
        mode: RenameMode::Replace,
    })
    .unwrap();
    shop.roll_back("a", "vm/disk").unwrap();
    assert_eq!(["vm/disk", "vm/twin", "beside"].map(|path| shop.find(path).is_ok()), [true, false, true]);
}

#[test]
fn a_snapshot_stays_while_it_is_protected_or_kept() {
    let mut shop = Shop::new();
    shop.take("a").unwrap();
    for mark in [SnapshotMark::Protect, SnapshotMark::KeepFor("site".into()), SnapshotMark::Unprotect] {
        shop.change(SnapshotChange::Mark { name: "a".into(), mark }).unwrap();
        assert!(matches!(shop.delete("a"), Err(ErrorKind::Busy(_))));
    }
    shop.change(SnapshotChange::Mark { name: "a".into(), mark: SnapshotMark::ReleaseFor("site".into()) }).unwrap();
    shop.delete("a").unwrap();
    assert_eq!(shop.find(".snapshots/a"), Err(ErrorKind::NotFound));
}

#[test]
fn what_is_past_a_limit_is_refused_before_anybody_pauses() {
    let refused = |shop: &mut Shop, name, words| {
        let why = shop.hold("vm", snapshot(name)).unwrap_err();
        assert!(why.to_string().contains(words), "{words}");
        assert_eq!(weft_meta::dry_run::refusal_of_snapshot(&shop.w.view, "v", name, &names("vm")).unwrap(), Some(why));
    };
    let mut shop = Shop::new();
    assert_eq!(weft_meta::dry_run::refusal_of_snapshot(&shop.w.view, "v", "a", &names("vm")).unwrap(), None);
    for name in ["", "..", "-a", "a/b", "a b", "ä"] {
        refused(&mut shop, name, "the name of a snapshot");
    }
    (0..MAX_LAYERS).for_each(|number| shop.take(&number.to_string()).unwrap());
    refused(&mut shop, "0", "exists");
    refused(&mut shop, "a", "128 layers");
    let vm = shop.find("vm").unwrap();
    (0..MAX_SNAPSHOT_NAMES).for_each(|number| shop.ask(create(vm, &number.to_string(), NewInode::Regular, 0)).unwrap());
    refused(&mut shop, "a", "more than 2048 files");
    let mut shop = Shop::new();
    shop.ask(create(ROOT, ".snapshots", NewInode::Directory, 0)).unwrap();
    refused(&mut shop, "a", "of its own");
}

pub(super) fn a_deleted_volume_leaves_no_record_of_its_snapshots() -> Outcome {
    let mut shop = Shop::new();
    ["a", "b", "c"].into_iter().for_each(|name| shop.take(name).unwrap());
    ["a", "c"].into_iter().for_each(|name| shop.delete(name).unwrap());
    shop.hold("vm", snapshot("d")).unwrap();
    shop.w.run(Command::CloseSession { session: shop.admin });
    shop.w.run(Command::DeleteVolume { name: "v".into() });
    for _ in 0..100 {
        shop.w.run(Command::PurgeVolume { volume: VOLUME, max_records: 3 });
        shop.w.run(Command::PruneAgain);
        shop.do_the_work();
    }
    let left: Vec<_> =
        shop.w.view.pairs().map(|(key, _)| key).filter(|key| key[1..].starts_with(&VOLUME.0.to_be_bytes())).collect();
    must!(left.is_empty(), "{left:?}");
    Ok(())
}

#[test]
fn a_silent_host_holds_up_the_guests_of_others_only_once() {
    let mut shop = Shop::new();
    let (silent, other) = (shop.w.session(), shop.w.session());
    for session in [silent, other] {
        shop.w.open(session, shop.disk, true).unwrap();
    }
    let hold = shop.hold("vm", snapshot("a")).unwrap();
    shop.w.mutate(other, Mutation::Snapshots(SnapshotChange::Paused { hold })).unwrap();
    shop.w.run(Command::EndHold { volume: VOLUME, hold });
    let hold = shop.hold("vm", snapshot("a")).unwrap();
    assert_eq!(shop.w.notices(other), []);
    shop.ask(create(ROOT, "beside", NewInode::Regular, 0)).unwrap();
    assert_eq!(shop.ask(Mutation::RemoveDirectory { parent: ROOT, name: "vm".into() }), Err(ErrorKind::WouldBlock));
    shop.w.mutate(silent, Mutation::Snapshots(SnapshotChange::Paused { hold })).unwrap();
    assert_eq!(read::notices(&shop.w.view, other, hold.0).unwrap().1, [Notice::Hold { hold }]);
}

pub(super) fn a_protected_snapshot_keeps_its_volume() -> Outcome {
    let mut shop = Shop::new();
    shop.w = shop.w.with_all_features();
    shop.take("a").unwrap();
    let name = shop.w.map().volumes[0].name.clone();
    for (mark, is_kept) in [(SnapshotMark::Protect, true), (SnapshotMark::Unprotect, false)] {
        shop.change(SnapshotChange::Mark { name: "a".into(), mark }).unwrap();
        let reply = format!("{:?}", shop.w.run(Command::DeleteVolume { name: name.clone() }));
        must!(reply.contains("unprotect") == is_kept, "{reply}");
    }
    Ok(())
}

#[test]
fn a_volume_gets_more_than_4096_snapshots_only_when_every_node_allows_them() {
    let mut shop = Shop::new();
    let hold_beside = |w: &mut World, count: u64| {
        w.view.write(vec![(internals::snapshot_count(VOLUME), internals::encode(&count).ok())]);
        let hold = Mutation::Snapshots(SnapshotChange::Hold { base: ROOT, path: names("vm"), into: snapshot("a") });
        let (request, low_water) = (RequestNumber(1000 + count), RequestNumber(0));
        w.apply(Command::Mutate { session: shop.admin, request, low_water, volume: VOLUME, mutation: hold });
        w.view.write(vec![(internals::snapshot_count(VOLUME), None)]);
        matches!(w.query(Query::Hold { session: shop.admin }), Ok(NamespaceReply::Hold(Some(_))))
    };
    assert!(!hold_beside(&mut shop.w, 4096));
    let mut w = shop.w.with_all_features();
    assert_eq!([MAX_SNAPSHOTS, MAX_SNAPSHOTS - 1].map(|count| hold_beside(&mut w, count)), [false, true]);
}
