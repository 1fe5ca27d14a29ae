//! The trash and undeleting. `mutants` runs the scenarios, with their planted bugs and without.

use super::leading::Clock;
use super::pins::unlink;
use super::served::{rename, upgraded};
use super::snapshots::{ROOT, Shop, VOLUME, resize};
use super::world::disk;
use super::{Outcome, must};
use crate::leader::LeaderAction;
use crate::namespace::trash::MANY_FILES;
use crate::view::View as _;
use crate::{Command, quota, read};
use weft_proto::namespace::{Mutation, NamespaceReply, NewInode, Query, RenameMode};
use weft_proto::provisioning::{ProvisioningChange, QuotaLimit, VolumeChange};
use weft_proto::trash::{DeletedFile, FormerPlace, WantedFiles};
use weft_types::limits::MAX_LAYERS;
use weft_types::{ErrorKind, InodeNumber};

const DAY_SECONDS: u32 = 86_400;
const GIB: u64 = 1 << 30;
const ALL: WantedFiles = WantedFiles::After(InodeNumber(0));

impl Shop {
    /// Its disk has been written to.
    fn with_trash() -> Self {
        let mut shop = upgraded();
        shop.w.run(Command::Provision(ProvisioningChange::SetTrash {
            name: "v".to_owned(),
            keep_seconds: DAY_SECONDS.into(),
        }));
        shop.w.open(shop.admin, shop.disk, true).unwrap();
        shop.ask(Mutation::Close { inode: shop.disk }).unwrap();
        shop
    }

    fn deleted(&self, wanted: WantedFiles) -> Vec<DeletedFile> {
        let Ok(NamespaceReply::Deleted(page)) = self.w.query(Query::Deleted(wanted)) else { panic!("no page") };
        page.files
    }

    fn deleted_paths(&self, wanted: WantedFiles) -> Vec<String> {
        let path = |file: DeletedFile| {
            let FormerPlace::Path { directories, name } = file.place else { panic!("no path") };
            String::from_utf8(directories.into_iter().map(|it| it.name).chain([name]).collect::<Vec<_>>().join(&b'/'))
                .unwrap()
        };
        self.deleted(wanted).into_iter().map(path).collect()
    }

    fn purge(&mut self) {
        for trash in read::facts(&self.w.view).unwrap().trashes {
            self.w.run(Command::PurgeTrash { volume: VOLUME, oldest: trash.oldest, wanted_bytes: 0 });
        }
        self.do_the_work();
    }

    fn throw_away(&mut self, name: &str) -> InodeNumber {
        let inode = self.w.make(self.admin, ROOT, name, NewInode::Regular).unwrap();
        self.ask(resize(inode, 2 * GIB)).and(self.ask(unlink(ROOT, name))).unwrap();
        inode
    }

    fn undelete(&mut self, inode: InodeNumber, name: &str) -> Result<(), ErrorKind> {
        self.ask(Mutation::Undelete { inode, parent: ROOT, name: name.into() })
    }

    fn has_no_deletions(&self) -> bool {
        self.w.view.scan(b"$", b"(", 1).unwrap().is_empty()
    }
}

pub(super) fn a_deleted_file_stays_for_its_time_and_leaves_nothing() -> Outcome {
    let mut shop = Shop::with_trash();
    let (vm, image) = (shop.find("vm").unwrap(), shop.disk);
    shop.take("monday").unwrap();
    shop.w.make(shop.admin, vm, "new", NewInode::Regular).unwrap();
    shop.ask(rename(vm, "new", "disk", RenameMode::Replace)).and(shop.ask(unlink(vm, "disk"))).unwrap();
    shop.ask(Mutation::RemoveDirectory { parent: ROOT, name: "vm".into() }).and(shop.delete("monday")).unwrap();
    shop.purge();
    must!(shop.deleted_paths(ALL) == ["vm/disk"; 2], "the replaced and the deleted file, and none of the snapshot");
    must!(shop.undelete(image, "back").is_ok() && shop.find("back") == Ok(image), "it is not undeleted");
    must!(shop.undelete(image, "twice") == Err(ErrorKind::NotFound), "it is undeleted twice");
    let object = shop.w.record(image).object;
    shop.ask(unlink(ROOT, "back")).unwrap();
    shop.w.clock += i64::from(DAY_SECONDS);
    shop.purge();
    must!(
        shop.has_no_deletions() && !read::known_objects(&shop.w.view, VOLUME).unwrap().contains(&object),
        "something stays"
    );
    Ok(())
}

pub(super) fn overwritten_contents_can_be_undeleted() -> Outcome {
    for has_snapshot in [false, true] {
        let mut shop = Shop::with_trash();
        has_snapshot.then(|| shop.take("monday").unwrap());
        let (writer, inode, before) = (shop.w.session(), shop.disk, shop.w.record(shop.disk));
        shop.w.open(writer, inode, true).unwrap();
        shop.ask(resize(inode, 0)).unwrap();
        must!(read::facts(&shop.w.view).unwrap().reclaims.is_empty(), "the contents are being deleted");
        let copy = shop.deleted(ALL).remove(0);
        must!(copy.place == FormerPlace::ContentsOf(inode), "{copy:?}");
        must!(shop.undelete(copy.inode, "old") == Err(ErrorKind::WouldBlock), "two files share a writer");
        shop.w
            .mutate(writer, Mutation::AcknowledgeTruncate { inode, generation: shop.w.record(inode).generation })
            .unwrap();
        shop.undelete(copy.inode, "old").unwrap();
        let old = shop.w.record(copy.inode);
        must!(
            (old.object, old.generation, old.attributes.size_bytes) == (before.object, before.generation, 1000),
            "{old:?}"
        );
    }
    Ok(())
}

pub(super) fn a_full_disk_takes_the_oldest_file_and_writers_wait() -> Outcome {
    let mut shop = Shop::with_trash();
    let _ = ["old", "new"].map(|name| shop.throw_away(name));
    let mut clock = Clock::lead(&shop.w);
    let mut after = |seconds: u32, free_gib: u64| {
        clock.free_bytes = vec![(disk(1), free_gib * GIB)];
        let mut actions = Vec::new();
        for _ in 0..seconds {
            actions.extend(clock.heartbeat_all(&shop.w));
            clock.pass(1000);
            actions.extend(clock.tick());
            while let Some(action) = actions.pop() {
                if let LeaderAction::Propose(command @ Command::PurgeTrash { .. }) = action {
                    shop.w.run(command);
                    actions.extend(clock.applied(&shop.w));
                }
            }
        }
        (shop.deleted_paths(ALL).join(" "), clock.leader.frees_space(VOLUME, clock.now))
    };
    must!(after(60, 16).0 == "old new", "purged with enough free space");
    must!(after(5, 14).0 == "new" && after(60, 16).0 == "new", "not just the oldest is purged");
    must!(after(5, 0) == (String::new(), true), "a writer fails before the space is free");
    must!(!after(40, 0).1, "a writer waits for ever");
    Ok(())
}

pub(super) fn deleted_clones_do_not_use_up_the_layers_of_their_source() -> Outcome {
    let mut shop = Shop::with_trash();
    for _ in 0..MAX_LAYERS * 3 / 4 {
        shop.w.open(shop.admin, shop.disk, true).unwrap();
        shop.ask(Mutation::Close { inode: shop.disk }).unwrap();
        shop.clone_disk("clone");
        shop.ask(unlink(ROOT, "clone")).unwrap();
        shop.do_the_work();
    }
    let depth = crate::layers::lineage(&shop.w.view, VOLUME, shop.w.record(shop.disk).object).unwrap().0.len();
    must!(depth <= MAX_LAYERS / 2 && !shop.deleted(ALL).is_empty(), "{depth} layers");
    Ok(())
}

pub(super) fn a_full_trash_gives_up_its_oldest_small_file_for_the_newest() -> Outcome {
    let mut shop = Shop::with_trash();
    let images: Vec<String> = (0..20).map(|number| format!("image-{number}")).collect();
    images.iter().for_each(|name| _ = shop.throw_away(name));
    let small = (0..MANY_FILES).map(|number| format!("status-{number}")).chain(["web.xml".to_owned()]);
    let small: Vec<String> = small.collect();
    for name in &small {
        shop.w.make(shop.admin, ROOT, name, NewInode::Regular).and_then(|_| shop.ask(unlink(ROOT, name))).unwrap();
    }
    let kept = shop.deleted_paths(ALL);
    must!(kept == [&images[..], &small[21..]].concat(), "{kept:?}");
    let events = read::events(&shop.w.view, 0, u32::MAX).unwrap();
    must!(events.iter().filter(|event| event.what.contains("before their time")).count() == 1, "{events:?}");
    Ok(())
}

#[test]
fn the_trash_takes_no_quota_and_gives_way_to_it() {
    let mut shop = Shop::with_trash();
    let change =
        VolumeChange { name: "v".to_owned(), quota: Some(QuotaLimit::Bytes(5 * GIB)), ..VolumeChange::default() };
    shop.w.run(Command::Provision(ProvisioningChange::ChangeVolume(change)));
    let [.., last] = ["a", "b", "c"].map(|name| shop.throw_away(name));
    shop.ask(resize(shop.disk, 4 * GIB)).unwrap();
    shop.purge();
    assert_eq!(shop.deleted_paths(ALL), ["b", "c"]);
    shop.ask(resize(shop.disk, 5 * GIB)).unwrap();
    assert_eq!(shop.undelete(last, "c"), Err(ErrorKind::NoSpace));
    shop.purge();
    assert!(shop.has_no_deletions());
    assert_eq!(quota::audit(&shop.w.view).unwrap(), None);
}

#[test]
fn without_a_trash_a_file_can_be_undeleted_until_its_last_close() {
    let mut shop = upgraded();
    let image = shop.disk;
    shop.attach(image);
    shop.throw_away("closed");
    shop.ask(unlink(shop.find("vm").unwrap(), "disk")).unwrap();
    assert_eq!([ALL, WantedFiles::InUse].map(|wanted| shop.deleted_paths(wanted)), [["vm/disk"]; 2]);
    shop.undelete(image, "back").unwrap();
    assert!(shop.has_no_deletions() && read::facts(&shop.w.view).unwrap().keepers.is_empty());
    shop.ask(unlink(ROOT, "back")).and(shop.ask(Mutation::Close { inode: image })).unwrap();
    assert!(shop.has_no_deletions() && shop.undelete(image, "back") == Err(ErrorKind::NotFound));
}
