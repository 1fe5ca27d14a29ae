//! What the pins of a protected VM refuse. `mutants` runs the scenarios, with their planted bugs and without.

use super::served::{rename, session, upgraded};
use super::snapshots::{ROOT, Shop, resize};
use super::{Outcome, must};
use weft_proto::namespace::{LockChange, LockWait, Mutation, NamespaceReply, NewInode, Query, RenameMode, XattrMode};
use weft_proto::pins::{PinKind, Pins, RECORD_ATTRIBUTE, WriteLock};
use weft_types::{ErrorKind, InodeNumber, LockKind, LockOwner, LockRange};

pub(super) fn unlink(parent: InodeNumber, name: &str) -> Mutation {
    Mutation::Unlink { parent, name: name.into() }
}

impl Shop {
    fn pin(&mut self, inodes: &[(InodeNumber, PinKind)]) {
        let (agent, record) =
            (session(self, "weft ha run"), self.w.make(self.admin, ROOT, "record", NewInode::Regular).unwrap());
        let pins = Pins { vm: "web".to_owned(), running: Some(self.admin), inodes: inodes.iter().copied().collect() };
        self.w.mutate(agent, Mutation::Pin { record, pins }).unwrap();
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
    let (disk, standby) = (shop.disk, session(&mut shop, "/mnt/vms"));
    shop.pin(&[(disk, PinKind::Image)]);
    let record = |shop: &mut Shop, target: &str| {
        let (inode, name) = (shop.find("record").unwrap(), RECORD_ATTRIBUTE.to_vec());
        let value = format!(r#"{{"target":{target}}}"#).into_bytes();
        shop.ask(Mutation::SetXattr { inode, name, value, mode: XattrMode::CreateOrReplace }).unwrap();
    };
    record(&mut shop, "null");
    shop.attach(disk);
    let refusal = shop.w.open(standby, disk, true);
    must!(matches!(refusal, Err(ErrorKind::Busy(why)) if why.contains("VM web runs")), "a standby can wipe it");
    must!(shop.w.open(standby, disk, false).is_ok(), "a backup cannot read it");
    must!(shop.w.open(shop.admin, disk, true).is_ok(), "its own QEMU cannot open it again");
    let command = session(&mut shop, "weft image");
    must!(shop.w.open(command, disk, true).is_ok(), "`weft image resize` cannot grow it");
    record(&mut shop, "{}");
    must!(shop.w.open(standby, disk, true).is_ok(), "it cannot migrate");
    record(&mut shop, &format!(r#"null,"owner":{{"session":{}}}"#, standby.0));
    must!(shop.w.open(standby, disk, true).is_ok(), "its new host has to wait for the pins");
    record(&mut shop, "null");
    shop.ask(Mutation::Close { inode: disk }).unwrap();
    must!(shop.w.open(standby, disk, true).is_ok(), "it stays reserved after its guest has ended");
    shop.w.open(shop.admin, disk, false).unwrap();
    must!(shop.w.open(standby, disk, true).is_err(), "a standby can wipe the disk of a guest without locks");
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
