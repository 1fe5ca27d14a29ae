//! What the claims of gateway services refuse. `mutants` runs the scenarios, with their planted bugs and without.

use super::snapshots::{ROOT, Shop, resize};
use super::{Outcome, must};
use weft_meta::{Command, CommandReply};
use weft_proto::claims::{self, CLAIMS_ATTRIBUTE, Claim, Role};
use weft_proto::namespace::{LockChange, LockWait, Mutation, NewInode, RenameMode, XattrMode};
use weft_proto::snapshots::{GATEWAYS_DIRECTORY, HA_DIRECTORY};
use weft_types::{ErrorKind, InodeNumber, LockKind, LockOwner, LockRange, SessionId, SessionKind, SessionOwner};

pub(super) fn upgraded() -> Shop {
    let shop = Shop::new();
    Shop { w: shop.w.with_all_features(), ..shop }
}

pub(super) fn session(shop: &mut Shop, mount_point: &str) -> SessionId {
    let (volume_name, host, mount_point) = ("v".to_owned(), "host".to_owned(), mount_point.to_owned());
    match shop.w.run(Command::OpenSession { owner: SessionOwner(1), volume_name, host, mount_point }) {
        CommandReply::SessionOpened { session, .. } => session,
        other => panic!("no session: {other:?}"),
    }
}

/// Makes the record `san`, which has the image at `path` as its LUN. Returns the record's directory.
fn serve(shop: &mut Shop, directory: &str, path: &str) -> InodeNumber {
    let directory = shop.w.make(shop.admin, ROOT, directory, NewInode::Directory).unwrap();
    let inode = shop.w.make(shop.admin, directory, "san", NewInode::Regular).unwrap();
    let claim = |role, path| Claim { role, inode: shop.find(path).unwrap() };
    let value = claims::encode([claim(Role::Directory, "vm"), claim(Role::Lun, path)]);
    shop.ask(Mutation::SetXattr { inode, name: CLAIMS_ATTRIBUTE.into(), value, mode: XattrMode::Create }).unwrap();
    directory
}

pub(super) fn rename(parent: InodeNumber, name: &str, new_name: &str, mode: RenameMode) -> Mutation {
    Mutation::Rename { parent, name: name.into(), new_parent: parent, new_name: new_name.into(), mode }
}

fn names_service(refusal: &Result<(), ErrorKind>) -> bool {
    matches!(refusal, Err(ErrorKind::Busy(why)) if why.contains("gateway service san"))
}

pub(super) fn a_lun_keeps_its_file() -> Outcome {
    let mut shop = upgraded();
    let (vm, disk) = (shop.find("vm").unwrap(), shop.disk);
    shop.w.make(shop.admin, vm, "copy", NewInode::Regular).unwrap();
    shop.take("monday").unwrap();
    serve(&mut shop, GATEWAYS_DIRECTORY, "vm/disk");
    for mutation in [
        Mutation::Unlink { parent: vm, name: b"disk".to_vec() },
        rename(vm, "copy", "disk", RenameMode::Replace),
        rename(vm, "copy", "disk", RenameMode::Exchange),
        rename(vm, "disk", "other", RenameMode::Replace),
        rename(ROOT, "vm", "other", RenameMode::Replace),
        resize(disk, 999),
        Mutation::Open { inode: disk, write: true, truncate: true },
    ] {
        must!(names_service(&shop.ask(mutation.clone())), "{mutation:?} is not refused");
    }
    must!(names_service(&shop.roll_back("monday", "vm")), "a rollback replaces the LUN");
    must!(shop.ask(resize(disk, 2000)).is_ok(), "a LUN cannot grow");
    must!(shop.roll_back("monday", "vm/copy").is_ok(), "the LUN's neighbour cannot be rolled back");

    let mut shop = upgraded();
    shop.take("monday").unwrap();
    serve(&mut shop, GATEWAYS_DIRECTORY, ".snapshots/monday/vm/disk");
    must!(names_service(&shop.delete("monday")), "a snapshot that is served is deleted");
    Ok(())
}

pub(super) fn no_other_service_writes_to_a_lun() -> Outcome {
    let mut shop = upgraded();
    serve(&mut shop, GATEWAYS_DIRECTORY, "vm/disk");
    let [own, other] = ["san", "nfs"].map(|name| session(&mut shop, &SessionKind::mount_point_of_service(name)));
    must!(matches!(shop.w.open(other, shop.disk, true), Err(ErrorKind::Refused(_))), "another service may write");
    must!(shop.w.open(other, shop.disk, false).is_ok(), "another service may not read");
    must!(shop.w.open(own, shop.disk, true).is_ok(), "the LUN's own service may not write");
    Ok(())
}

pub(super) fn an_image_stays_while_an_nfs_client_writes_it() -> Outcome {
    let mut shop = upgraded();
    let (vm, disk) = (shop.find("vm").unwrap(), shop.disk);
    serve(&mut shop, GATEWAYS_DIRECTORY, "vm/disk");
    let (inode, value) =
        (shop.find(".weft-gateways/san").unwrap(), claims::encode([Claim { role: Role::Export, inode: vm }]));
    shop.ask(Mutation::SetXattr { inode, name: CLAIMS_ATTRIBUTE.into(), value, mode: XattrMode::CreateOrReplace })
        .unwrap();
    must!(shop.ask(resize(disk, 999)).is_ok(), "an idle image cannot shrink");
    let service = session(&mut shop, &SessionKind::mount_point_of_service("san"));
    shop.w.open(service, disk, true).unwrap();
    let (owner, range, kind) = (LockOwner(1), LockRange { first: 101, last: 101 }, LockKind::Shared);
    let change = LockChange::Set { owner, range, kind, process_id: 1, wait: LockWait::No };
    shop.w.mutate(service, Mutation::Lock { inode: disk, change }).unwrap();
    let unlink = Mutation::Unlink { parent: vm, name: b"disk".to_vec() };
    for mutation in [resize(disk, 1), rename(vm, "disk", "other", RenameMode::Replace), unlink.clone()] {
        must!(names_service(&shop.ask(mutation.clone())), "{mutation:?} is not refused");
    }
    must!(shop.w.mutate(service, unlink).is_ok(), "the service's own clients cannot delete it");
    Ok(())
}

pub(super) fn only_its_command_deletes_a_record() -> Outcome {
    for (name, command) in [(GATEWAYS_DIRECTORY, "weft gateway (command)"), (HA_DIRECTORY, "weft ha")] {
        let mut shop = upgraded();
        let directory = serve(&mut shop, name, "vm/disk");
        let unlink = Mutation::Unlink { parent: directory, name: b"san".to_vec() };
        for mutation in [
            unlink.clone(),
            rename(directory, "san", "x", RenameMode::Replace),
            rename(ROOT, name, "x", RenameMode::Replace),
        ] {
            must!(shop.ask(mutation.clone()).is_err(), "a mount may do {mutation:?}");
        }
        let keeper = session(&mut shop, command);
        must!(shop.w.mutate(keeper, unlink).is_ok(), "{command} cannot delete its record");
        must!(shop.ask(resize(shop.disk, 1)).is_ok(), "the claims outlive their service");
    }
    Ok(())
}

/// Nodes of an earlier release apply the same log.
#[test]
fn nothing_is_refused_below_the_feature_level() {
    let mut shop = Shop::new();
    let directory = serve(&mut shop, GATEWAYS_DIRECTORY, "vm/disk");
    shop.ask(resize(shop.disk, 1)).unwrap();
    shop.ask(Mutation::Unlink { parent: directory, name: b"san".to_vec() }).unwrap();
}
