//! What only looks at a silent host's files leaves its guests alone (design 4.4). `mutants` runs the scenarios.

use super::leading::Clock;
use super::pins::unlink;
use super::snapshots::{ROOT, Shop, VOLUME, resize, snapshot};
use super::{Outcome, must};
use weft_meta::Command;
use weft_meta::guests::{self, Verdict};
use weft_meta::leader::{LeaderAction, LeaderEvent};
use weft_proto::namespace::{LockChange, LockWait, Mutation, NamespaceReply, NewInode, Query, RenameMode};
use weft_proto::snapshots::SnapshotChange;
use weft_types::{ErrorKind, InodeNumber, LockKind, LockOwner, LockRange, SessionId};

fn start_guest(shop: &mut Shop, host: SessionId, inode: InodeNumber) {
    shop.w.open(host, inode, true).unwrap();
    let range = LockRange::new(100, 101).unwrap();
    let change =
        LockChange::Set { owner: LockOwner(1), range, kind: LockKind::Shared, process_id: 1, wait: LockWait::No };
    shop.w.mutate(host, Mutation::Lock { inode, change }).unwrap();
}

fn file(shop: &mut Shop, name: &str) -> InodeNumber {
    shop.w.make(shop.admin, ROOT, name, NewInode::Regular).unwrap()
}

pub(super) fn a_snapshot_waits_half_an_hour_for_a_host_with_guests() -> Outcome {
    let mut shop = Shop::new();
    let (host, disk) = (shop.w.session(), shop.disk);
    // Its guest is elsewhere, behind more open files than one page has.
    shop.w.open(host, disk, true).unwrap();
    for number in 0..70 {
        let other = file(&mut shop, &format!("file-{number}"));
        shop.w.open(host, other, false).unwrap();
    }
    let image = file(&mut shop, "image");
    start_guest(&mut shop, host, image);
    file(&mut shop, "idle");
    let hold = shop.hold("vm", snapshot("a")).unwrap();
    shop.w.run(Command::EndHold { volume: VOLUME, hold });
    must!(!shop.w.wanted.contains(&host), "the end of a hold wants the host");

    let judge = |name: &str, seconds: u64| {
        let hold =
            Mutation::Snapshots(SnapshotChange::Hold { base: ROOT, path: vec![name.into()], into: snapshot("a") });
        guests::judge(&shop.w.view, (VOLUME, shop.admin), &hold, || [(host, seconds * 1000)].into()).unwrap()
    };
    let goes_on = Verdict::Propose { wanted: Vec::new() };
    must!(
        judge("vm", 9) == goes_on && judge("idle", 60) == goes_on && judge("idle", 1800) == goes_on,
        "it waits in vain"
    );
    for seconds in [10, 1799] {
        let evict = format!("`weft client evict {host}`");
        let verdict = judge("vm", seconds);
        must!(
            matches!(&verdict, Verdict::Refuse(ErrorKind::TimedOut { why, .. }) if why.contains(&evict)),
            "{verdict:?}"
        );
    }
    must!(judge("vm", 1800) == Verdict::Propose { wanted: vec![host] }, "a dead host holds snapshots back for ever");
    Ok(())
}

pub(super) fn only_a_writer_asks_after_the_hosts_of_an_image() -> Outcome {
    let mut shop = Shop::new();
    shop.w = shop.w.with_all_features();
    let ([one, two, asker], inode) = ([(); 3].map(|()| shop.w.session()), shop.disk);
    start_guest(&mut shop, one, inode);
    start_guest(&mut shop, two, inode);
    let range = LockRange::new(101, 101).unwrap();
    let test = Query::LockConflict { inode, session: asker, owner: LockOwner(2), range, kind: LockKind::Exclusive };
    for (writes, asked) in [(false, vec![]), (true, vec![one, two])] {
        // The second open is the first use.
        (0..2).for_each(|_| drop(shop.w.open(asker, inode, writes)));
        let found = guests::holders_to_ask(&shop.w.view, VOLUME, &test).unwrap();
        must!(found == Some(asked), "writes: {writes}, asked: {found:?}");
        let from_groups = guests::size_for_reader(&shop.w.view, (VOLUME, inode), asker, one).unwrap();
        must!(from_groups.is_some() != writes, "writes: {writes}, {from_groups:?}");
    }
    Ok(())
}

pub(super) fn a_deleted_file_costs_a_host_its_guests_only_when_the_volume_is_full() -> Outcome {
    let mut shop = Shop::new();
    let (session, disk, iso) = (shop.w.session(), shop.disk, file(&mut shop, "iso"));
    shop.w.open(session, iso, false).unwrap();
    shop.ask(unlink(ROOT, "iso")).unwrap();
    start_guest(&mut shop, session, disk);
    let (mut clock, eviction) = (Clock::lead(&shop.w), LeaderAction::Propose(Command::StrikeSession { session }));
    for second in 1..=240 {
        clock.pass(1000);
        must!(!clock.heartbeat_all(&shop.w).contains(&eviction), "evicted after {second} s");
    }
    must!(clock.step(LeaderEvent::RoomWanted { volume: VOLUME }).contains(&eviction), "the volume stays full");
    Ok(())
}

fn shop_with_guest() -> (Shop, SessionId) {
    let mut shop = Shop::new();
    shop.w = shop.w.with_all_features();
    let (host, disk) = (shop.w.session(), shop.disk);
    start_guest(&mut shop, host, disk);
    (shop, host)
}

pub(super) fn only_the_use_of_an_open_image_asks_after_its_host() -> Outcome {
    let (mut shop, host) = shop_with_guest();
    let (other, disk) = (shop.w.session(), shop.disk);
    shop.w.acquire(host, disk, 2000).unwrap();
    for is_use in [false, true] {
        shop.w.open(other, disk, true).unwrap();
        let from_groups = guests::size_for_reader(&shop.w.view, (VOLUME, disk), other, host).unwrap();
        must!(shop.w.wanted.contains(&host) == is_use && from_groups.is_none() == is_use, "is it a use: {is_use}");
    }
    Ok(())
}

pub(super) fn no_other_mount_takes_a_guests_image_away() -> Outcome {
    let (mut shop, host) = shop_with_guest();
    let (disk, vm) = (shop.disk, shop.find("vm").unwrap());
    file(&mut shop, "new");
    let (name, new_name) = (b"new".to_vec(), b"disk".to_vec());
    let replace = Mutation::Rename { parent: ROOT, name, new_parent: vm, new_name, mode: RenameMode::Replace };
    let empty = Mutation::Open { inode: disk, write: true, truncate: true };
    for mutation in [resize(disk, 999), empty, replace, unlink(vm, "disk")] {
        let reply = shop.ask(mutation.clone());
        must!(matches!(reply, Err(ErrorKind::Busy(_))), "{mutation:?}: {reply:?}");
    }
    let judge = |mutation: &Mutation, seconds: u64| {
        guests::judge(&shop.w.view, (VOLUME, shop.admin), mutation, || [(host, seconds * 1000)].into()).unwrap()
    };
    let awaits = [(resize(disk, 0), 20), (unlink(vm, "disk"), 1799), (unlink(vm, "disk"), 1800)]
        .map(|(mutation, seconds)| judge(&mutation, seconds) == Verdict::Await(host));
    must!(awaits == [true, false, true], "a silent host is wanted: {awaits:?}");
    must!(shop.ask(resize(disk, 2000)).is_ok(), "the image cannot grow");
    must!(shop.w.mutate(host, unlink(vm, "disk")).is_ok(), "its own mount cannot delete it");
    Ok(())
}

pub(super) fn the_source_of_a_migration_may_truncate_its_image() -> Outcome {
    let (mut shop, source) = shop_with_guest();
    let (destination, inode, range) = (shop.w.session(), shop.disk, LockRange::new(100, 100).unwrap());
    shop.w.open(destination, inode, true).unwrap();
    let change =
        LockChange::Set { owner: LockOwner(1), range, kind: LockKind::Shared, process_id: 1, wait: LockWait::No };
    shop.w.mutate(destination, Mutation::Lock { inode, change }).unwrap();
    must!(shop.w.mutate(destination, resize(inode, 500)).is_err(), "the destination shrinks it");
    must!(shop.w.mutate(source, resize(inode, 500)).is_ok(), "the source cannot shrink it");
    Ok(())
}

#[test]
fn an_image_that_a_mount_writes_to_without_a_lock_is_listed() {
    let mut shop = Shop::new();
    shop.w = shop.w.with_all_features();
    let host = shop.w.session();
    let [unlocked, locked, read] = ["unlocked", "locked", "read"].map(|name| file(&mut shop, name));
    [unlocked, locked, read].into_iter().for_each(|inode| shop.ask(resize(inode, 1 << 20)).unwrap());
    start_guest(&mut shop, host, locked);
    for (inode, writes) in [(unlocked, true), (read, false), (shop.disk, true)] {
        shop.w.open(host, inode, writes).unwrap();
    }
    assert_eq!(shop.w.query(Query::UnlockedImages), Ok(NamespaceReply::Inodes(vec![unlocked])));
}
