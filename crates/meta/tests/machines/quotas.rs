//! Quotas: what is charged, and what a full one refuses (design 12.4).

use super::leading::Clock;
use super::world::World;
use super::{Outcome, must};
use weft_meta::leader::LeaderAction;
use weft_meta::{Command, quota};
use weft_proto::namespace::{AttributeChange, Mutation, NamespaceReply, NewInode};
use weft_proto::provisioning::{ProvisioningChange, QuotaLimit, VolumeChange};
use weft_proto::snapshots::{NewName, NewSnapshot, SealInto, SnapshotChange};
use weft_types::quota::Quota;
use weft_types::{ErrorKind, InodeNumber, SessionId, SnapshotId, VolumeId};

const GIB: u64 = 1 << 30;
const ROOT: InodeNumber = InodeNumber::ROOT;

struct Shop {
    w: World,
    session: SessionId,
}

impl Shop {
    fn new() -> Self {
        let mut w = World::with_group(3, 3).with_all_features();
        let session = w.session();
        Self { w, session }
    }

    fn limit(&mut self, bytes: u64) {
        let change =
            VolumeChange { name: "v".to_owned(), quota: Some(QuotaLimit::Bytes(bytes)), ..VolumeChange::default() };
        self.w.run(Command::Provision(ProvisioningChange::ChangeVolume(change)));
    }

    fn quota(&self) -> Quota {
        quota::of(&self.w.view, VolumeId(1)).unwrap().unwrap()
    }

    fn resize(&mut self, inode: InodeNumber, bytes: u64) -> Result<(), ErrorKind> {
        let change = AttributeChange { size_bytes: Some(bytes), ..AttributeChange::default() };
        self.w.mutate(self.session, Mutation::SetAttributes { inode, change }).map(drop)
    }

    fn file(&mut self, name: &str, bytes: u64) -> InodeNumber {
        let inode = self.w.make(self.session, ROOT, name, NewInode::Regular).unwrap();
        self.resize(inode, bytes).unwrap();
        inode
    }

    fn seal(&mut self, name: &str, into: SealInto) -> Result<(), ErrorKind> {
        let hold = SnapshotChange::Hold { base: ROOT, path: vec![name.into()], into };
        let NamespaceReply::Hold(Some(hold)) = self.w.mutate(self.session, Mutation::Snapshots(hold))? else {
            panic!()
        };
        self.w.mutate(self.session, Mutation::Snapshots(SnapshotChange::Seal { hold: hold.id })).map(drop)
    }

    fn audit(&self) -> Outcome {
        quota::audit(&self.w.view).unwrap().map_or(Ok(()), Err)
    }
}

pub(super) fn two_hosts_cannot_both_have_the_last_bytes() -> Outcome {
    let mut shop = Shop::new();
    shop.limit(GIB);
    let (a, b, other) = (shop.file("a", 0), shop.file("b", 0), shop.w.session());
    shop.w.open(shop.session, a, true).unwrap();
    shop.w.open(other, b, true).unwrap();
    must!(shop.w.acquire(shop.session, a, GIB / 4 * 3) == Ok(true), "the first host is refused");
    must!(shop.w.acquire(other, b, GIB / 2) == Err(ErrorKind::NoSpace), "both hosts have the same bytes");
    shop.w.give_up(shop.session, a, GIB / 2).unwrap();
    must!(shop.w.acquire(other, b, GIB / 2) == Ok(true), "the last byte cannot be used");
    shop.audit()
}

pub(super) fn a_full_quota_stops_only_growth() -> Outcome {
    let mut shop = Shop::new();
    let (raw, growing, session) = (shop.file("raw", 8 * GIB), shop.file("growing", 0), shop.session);
    shop.w.open(session, growing, true).unwrap();
    shop.w.acquire(session, growing, GIB).unwrap();
    shop.limit(GIB);
    must!(shop.w.give_up(session, growing, GIB).is_ok(), "acknowledged appends are lost");
    must!(shop.w.acquire(session, growing, GIB + 1) == Err(ErrorKind::NoSpace), "a file grows");
    must!(shop.resize(raw, 9 * GIB) == Err(ErrorKind::NoSpace), "a truncation grows a file");
    must!(shop.w.acquire(session, growing, GIB) == Ok(true), "an overwrite is refused");
    must!(shop.resize(raw, 4 * GIB).is_ok(), "a file cannot shrink");
    for name in ["raw", "growing"] {
        shop.w.mutate(session, Mutation::Unlink { parent: ROOT, name: name.into() }).unwrap();
    }
    shop.w.mutate(session, Mutation::Close { inode: growing }).unwrap();
    must!(shop.quota().used_bytes == 0, "deleted files count: {:?}", shop.quota());
    shop.audit()
}

pub(super) fn files_that_change_during_the_count_are_counted_once() -> Outcome {
    let mut shop = Shop::new();
    let files: Vec<InodeNumber> = (0..quota::COUNT_PAGE + 5).map(|n| shop.file(&format!("f{n}"), 1)).collect();
    shop.limit(GIB);
    must!(shop.quota().is_counting, "one command has read all files");
    for file in [files[0], files[files.len() - 1]] {
        shop.resize(file, 1001).unwrap();
    }
    let mut clock = Clock::lead(&shop.w);
    clock.pass(100);
    for action in clock.tick() {
        if let LeaderAction::Propose(command @ Command::CountQuota { .. }) = action {
            shop.w.run(command);
        }
    }
    let used_bytes = files.len() as u64 + 2000;
    must!(shop.quota() == Quota { limit_bytes: GIB, used_bytes, is_counting: false }, "{:?}", shop.quota());
    Ok(())
}

#[test]
fn snapshots_are_free_and_clones_and_rollbacks_are_charged() {
    let mut shop = Shop::new();
    shop.limit(3 * GIB);
    let image = shop.file("image", 2 * GIB);
    let snapshot = NewSnapshot { name: "s".to_owned(), id: SnapshotId(1), taken: None };
    shop.seal("image", SealInto::Snapshot(snapshot)).unwrap();
    assert_eq!(shop.quota().used_bytes, 2 * GIB);
    let clone = || SealInto::Clone(NewName { parent: ROOT, name: b"clone".to_vec() });
    assert_eq!(shop.seal("image", clone()), Err(ErrorKind::NoSpace));
    assert!(weft_meta::read::facts(&shop.w.view).unwrap().layers.holds.is_empty(), "guests pause for a refused clone");

    shop.resize(image, 0).unwrap();
    let filler = shop.file("filler", 2 * GIB);
    let path = vec![b"image".to_vec()];
    let roll_back = || Mutation::Snapshots(SnapshotChange::RollBack { name: "s".to_owned(), path: path.clone() });
    assert_eq!(shop.w.mutate(shop.session, roll_back()), Err(ErrorKind::NoSpace));
    assert_eq!(
        weft_meta::dry_run::refusal_of_rollback(&shop.w.view, "v", "s", &path).unwrap(),
        Some(ErrorKind::NoSpace)
    );
    shop.resize(filler, 0).unwrap();
    shop.w.mutate(shop.session, roll_back()).unwrap();
    shop.limit(4 * GIB);
    shop.seal("image", clone()).unwrap();
    assert_eq!((shop.quota().used_bytes, shop.audit()), (4 * GIB, Ok(())));
}
