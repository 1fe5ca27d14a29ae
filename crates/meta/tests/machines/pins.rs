//! What the pins of a protected VM refuse. `mutants` runs the scenarios, with their planted bugs and without.

use super::served::{rename, session, upgraded};
use super::snapshots::{ROOT, Shop, resize};
use super::{Outcome, must};
use weft_proto::namespace::{LockChange, LockWait, Mutation, NamespaceReply, NewInode, Query, RenameMode, XattrMode};
use weft_proto::pins::{PinKind, Pins, RECORD_ATTRIBUTE, WriteLock};
use weft_types::{ErrorKind, FeatureLevel, InodeNumber, LockKind, LockOwner, LockRange, SessionId};

pub(super) fn unlink(parent: InodeNumber, name: &str) -> Mutation {
    Mutation::Unlink { parent, name: name.into() }
}

/// A VM's record as every release begins it, with `more` behind.
fn record(owner: SessionId, target: Option<SessionId>, more: &str) -> String {
    let holder = |session: SessionId| format!(r#"{{"host":"hv","session":{}}}"#, session.0);
    let (owner, target) = (holder(owner), target.map_or("null".to_owned(), holder));
    format!(r#"{{"wanted":"running","disks":["vm/disk"],"owner":{owner},"target":{target},"has_started":true{more}}}"#)
}

impl Shop {
    fn pin(&mut self, inodes: &[(InodeNumber, PinKind)]) {
        let (agent, record) =
            (session(self, "weft ha run"), self.w.make(self.admin, ROOT, "record", NewInode::Regular).unwrap());
        let pins = Pins { vm: "web".to_owned(), running: Some(self.admin), inodes: inodes.iter().copied().collect() };
        self.w.mutate(agent, Mutation::Pin { record, pins }).unwrap();
    }

    fn write_record(&mut self, json: &str) {
        let (inode, name) = (self.find("record").unwrap(), RECORD_ATTRIBUTE.to_vec());
        self.ask(Mutation::SetXattr { inode, name, value: json.into(), mode: XattrMode::CreateOrReplace }).unwrap();
    }

    /// As QEMU does.
    pub(super) fn attach(&mut self, inode: InodeNumber) {
        self.attach_in(inode, 1);
    }

    fn attach_in(&mut self, inode: InodeNumber, process_id: u32) {
        self.w.open(self.admin, inode, true).unwrap();
        let range = LockRange::new(100, 101).unwrap();
        let change =
            LockChange::Set { owner: LockOwner(1), range, kind: LockKind::Shared, process_id, wait: LockWait::No };
        self.ask(Mutation::Lock { inode, change }).unwrap();
    }
}

pub(super) fn a_protected_vm_keeps_its_files() -> Outcome {
    let mut shop = upgraded();
    let (vm, disk) = (shop.find("vm").unwrap(), shop.disk);
    for name in ["new", "tpm2-00.permall"] {
        shop.w.make(shop.admin, vm, name, NewInode::Regular).unwrap();
    }
    shop.take("monday").unwrap();
    shop.pin(&[
        (vm, PinKind::TpmState),
        (disk, PinKind::Image),
        (shop.find(".snapshots/monday").unwrap(), PinKind::Other),
    ]);
    for mutation in [
        unlink(vm, "disk"),
        unlink(vm, "tpm2-00.permall"),
        rename(vm, "tpm2-00.permall", "away", RenameMode::Replace),
        rename(vm, "new", "disk", RenameMode::Replace),
        rename(vm, "disk", "new", RenameMode::Exchange),
        rename(ROOT, "vm", "other", RenameMode::Replace),
        resize(disk, 999),
        Mutation::Open { inode: disk, write: true, truncate: true },
    ] {
        must!(
            matches!(shop.ask(mutation.clone()), Err(ErrorKind::Busy(why)) if why.contains("VM web")),
            "{mutation:?} is not refused"
        );
    }
    let events = weft_meta::internals::events(&shop.w.view, 0, 1000).unwrap();
    must!(
        events.iter().filter(|event| event.what.contains("VM web needs")).count() == 2,
        "one event for each inode: {events:?}"
    );
    must!(shop.delete("monday").is_err(), "a snapshot that it reads is deleted");
    must!(shop.ask(resize(disk, 2000)).is_ok(), "its disk cannot grow");
    must!(shop.ask(rename(vm, "new", "tpm2-00.permall", RenameMode::Replace)).is_ok(), "its TPM cannot save");
    must!(shop.roll_back("monday", "vm").is_ok(), "it cannot be rolled back while it is stopped");
    must!(shop.ask(unlink(vm, "disk")).is_err(), "the disk of the rollback is deleted");
    let disk = shop.find("vm/disk").unwrap();
    shop.attach(disk);
    must!(shop.ask(resize(disk, 1)).is_err(), "its own host shrinks its disk");
    shop.ask(unlink(ROOT, "record")).unwrap();
    must!(shop.ask(rename(ROOT, "vm", "other", RenameMode::Replace)).is_ok(), "a pin outlives its record");
    Ok(())
}

pub(super) fn an_overlay_can_be_deleted_as_soon_as_its_guest_lets_go() -> Outcome {
    let mut shop = upgraded();
    let images = [shop.w.make(shop.admin, ROOT, "overlay", NewInode::Regular).unwrap(), shop.disk];
    shop.pin(&images.map(|image| (image, PinKind::Image)));
    images.into_iter().for_each(|image| shop.attach(image));
    must!(shop.ask(unlink(ROOT, "overlay")).is_err(), "deleted under its guest");
    shop.ask(Mutation::Close { inode: images[0] }).unwrap();
    must!(shop.ask(unlink(ROOT, "overlay")).is_ok(), "kept after the commit");
    Ok(())
}

pub(super) fn only_its_host_writes_to_a_running_guests_image() -> Outcome {
    let mut shop = upgraded();
    let (disk, owner, standby) = (shop.disk, shop.admin, session(&mut shop, "/mnt/vms"));
    shop.pin(&[(disk, PinKind::Image)]);
    shop.write_record(&record(owner, None, ""));
    shop.attach(disk);
    let refusal = shop.w.open(standby, disk, true);
    must!(matches!(refusal, Err(ErrorKind::Busy(why)) if why.contains("VM web runs")), "a standby can wipe it");
    must!(shop.w.open(standby, disk, false).is_ok(), "a backup cannot read it");
    must!(shop.w.open(shop.admin, disk, true).is_ok(), "its own QEMU cannot open it again");
    let command = session(&mut shop, "weft image");
    must!(shop.w.mutate(command, resize(disk, 2000)).is_ok(), "`weft image resize` cannot grow it");
    shop.write_record(&record(owner, Some(standby), ""));
    must!(shop.w.open(standby, disk, true).is_ok(), "it cannot migrate");
    shop.write_record(&record(standby, None, ""));
    must!(shop.w.open(standby, disk, true).is_ok(), "its new host has to wait for the pins");
    shop.write_record(&record(owner, None, ""));
    shop.ask(Mutation::Close { inode: disk }).unwrap();
    must!(shop.w.open(standby, disk, true).is_ok(), "it stays reserved after its guest has ended");
    shop.w.open(shop.admin, disk, false).unwrap();
    must!(shop.w.open(standby, disk, true).is_err(), "a standby can wipe the disk of a guest without locks");
    Ok(())
}

pub(super) fn a_guest_stays_guarded_while_the_level_rises() -> Outcome {
    let mut shop = Shop::new();
    let (disk, owner) = (shop.disk, shop.admin);
    let [standby, command] = ["/mnt/vms", "weft image"].map(|mount_point| session(&mut shop, mount_point));
    let raise = |shop: &mut Shop, up_to| {
        let known_by = shop.w.map().nodes.iter().map(|node| (node.id, node.incarnation)).collect();
        shop.w.run(weft_meta::Command::UseFeatures { up_to, known_by });
    };
    let writers = |shop: &mut Shop| [standby, command].map(|session| shop.w.open(session, disk, true).is_ok());
    let plain = record(owner, None, "");
    let with_other_session = record(owner, None, &format!(r#","later":{{"session":{}}}"#, standby.0));
    let with_other_target = record(owner, Some(command), r#","later":{"target":null}"#);
    // Each with the sessions that may write before the level has risen, and afterwards.
    let records = [
        (plain.as_str(), [false, true], [false; 2]),
        (&with_other_session, [true; 2], [false; 2]),
        (&with_other_target, [false, true], [true; 2]),
        (&plain.replace(':', ": "), [true; 2], [false; 2]),
        ("{", [true; 2], [false; 2]),
    ];
    raise(&mut shop, FeatureLevel::OLDEST_PEER);
    shop.pin(&[(disk, PinKind::Image)]);
    shop.attach(disk);
    for (json, before, _) in records {
        shop.write_record(json);
        must!(writers(&mut shop) == before, "nodes of 0.4.0 decide otherwise for {json}");
    }
    shop.write_record(&plain);
    raise(&mut shop, FeatureLevel::TYPED_HOLDERS);
    must!(writers(&mut shop) == [false; 2], "the record and the pins of 0.4.0 guard nothing");
    for (json, _, after) in records {
        shop.write_record(json);
        must!(writers(&mut shop) == after, "the wrong sessions may write for {json}");
    }
    Ok(())
}

pub(super) fn a_released_lock_is_told_from_one_that_ended_with_its_session() -> Outcome {
    let mut shop = upgraded();
    let [kept, closed, unlocked, unused] = ["kept", "closed", "unlocked", "unused"]
        .map(|name| shop.w.make(shop.admin, ROOT, name, NewInode::Regular).unwrap());
    [kept, closed, unlocked].into_iter().for_each(|image| shop.attach(image));
    shop.ask(Mutation::Close { inode: kept }).unwrap();
    shop.attach(kept);
    shop.ask(Mutation::Close { inode: closed }).unwrap();
    // The base of an external snapshot keeps its lock for reading.
    let change = LockChange::Unlock { owner: LockOwner(1), range: LockRange::new(101, 101).unwrap() };
    shop.ask(Mutation::Lock { inode: unlocked, change }).unwrap();
    let session = shop.admin;
    shop.w.run(weft_meta::Command::CloseSession { session });
    let released = Some(WriteLock::Released);
    for (inode, lock) in [(kept, Some(WriteLock::Kept)), (closed, released), (unlocked, released), (unused, None)] {
        let said = shop.w.query(Query::WriteLock { inode, session });
        must!(said == Ok(NamespaceReply::WriteLock(lock)), "inode {inode}: {said:?}");
    }
    Ok(())
}

pub(super) fn an_image_leads_to_what_only_its_own_qemu_has_locked_later() -> Outcome {
    let mut shop = upgraded();
    let [disk, backup, target, foreign, reused] = ["disk", "backup", "target", "foreign", "reused"]
        .map(|name| shop.w.make(shop.admin, ROOT, name, NewInode::Regular).unwrap());
    [reused, disk, target, backup].into_iter().for_each(|image| shop.attach(image));
    for inode in [target, backup, reused] {
        shop.ask(Mutation::Close { inode }).unwrap();
    }
    [foreign, reused].into_iter().for_each(|image| shop.attach_in(image, 2));
    shop.attach(target);
    let (session, other) = (shop.admin, session(&mut shop, "/mnt"));
    shop.w.run(weft_meta::Command::CloseSession { session });
    for (inode, session, files) in [
        (disk, session, &[disk, backup, target][..]),
        (foreign, session, &[foreign, reused]),
        (reused, session, &[reused]),
        (disk, other, &[]),
    ] {
        let Ok(NamespaceReply::LockHistory(locks)) = shop.w.query(Query::LockHistory { inode, session }) else {
            panic!("no history");
        };
        must!(locks.iter().map(|lock| &lock.inode).eq(files), "inode {inode}: {locks:?}");
        must!(locks.is_sorted_by(|one, next| one.request < next.request), "out of order: {locks:?}");
    }
    Ok(())
}
