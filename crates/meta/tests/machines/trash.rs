//! The trash and undeleting. `mutants` runs the scenarios, with their planted bugs and without.

use super::leading::Clock;
use super::pins::unlink;
use super::served::{rename, upgraded};
use super::snapshots::{ROOT, Shop, VOLUME, resize};
use super::world::disk;
use super::{Outcome, must};
use weft_meta::leader::LeaderAction;
use weft_meta::namespace::trash::{MANY_FILES, Shortage, candidates};
use weft_meta::view::View as _;
use weft_meta::{Command, quota, read};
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
    pub fn with_trash() -> Self {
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
        let mut files = self.deleted(wanted);
        while let (WantedFiles::After(_), Some(last)) = (wanted, files.last()) {
            let page = self.deleted(WantedFiles::After(last.inode));
            if page.is_empty() {
                break;
            }
            files.extend(page);
        }
        files.into_iter().map(path).collect()
    }

    pub fn purge(&mut self) {
        for trash in read::facts(&self.w.view).unwrap().trashes {
            self.w.run(Command::PurgeTrash { volume: VOLUME, oldest: trash.oldest, wanted_bytes: 0 });
        }
        self.do_the_work();
    }

    pub fn pass_hours(&mut self, hours: u32) {
        self.w.clock += i64::from(hours) * 3600;
        self.w.run(Command::Heard { members: Vec::new(), hours: hours.into() });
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
        self.w.view.scan(b"$", b"(", 1).unwrap().is_empty() && self.w.view.scan(b".", b"0", 1).unwrap().is_empty()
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
    shop.pass_hours(24);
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
    let _ = ["older", "old"].map(|name| shop.throw_away(name));
    shop.pass_hours(2);
    shop.throw_away("new");
    let mut clock = Clock::lead(&shop.w);
    let mut after = |seconds: u32, free_gib: u64| {
        clock.free_bytes = vec![(disk(1), free_gib * GIB)];
        let mut actions = Vec::new();
        for _ in 0..seconds {
            actions.extend(clock.heartbeat_all(&shop.w));
            clock.pass(1000);
            actions.extend(clock.tick());
            while let Some(action) = actions.pop() {
                let command = match action {
                    LeaderAction::Propose(command @ Command::PurgeTrash { .. }) => command,
                    // Each file frees enough.
                    LeaderAction::FreeSpace(wanted) => {
                        let oldest = candidates(&shop.w.view, VOLUME, wanted.shortage, shop.now()).unwrap();
                        Command::PurgeForSpace { volume: VOLUME, last: oldest.first().map_or(0, |file| file.number) }
                    }
                    _ => continue,
                };
                shop.w.run(command);
                actions.extend(clock.applied(&shop.w));
            }
        }
        (shop.deleted_paths(ALL).join(" "), clock.leader.frees_space(VOLUME, clock.now))
    };
    must!(after(60, 16).0 == "older old new", "purged with enough free space");
    must!(after(5, 14).0 == "old new" && after(60, 16).0 == "old new", "not just the oldest is purged");
    must!(after(61, 14).0 == "new", "a file is purged at once, although the disk has space");
    must!(after(5, 0) == (String::new(), true), "a writer fails before the space is free");
    must!(!after(40, 0).1, "a writer waits for ever");
    Ok(())
}

pub(super) fn deleted_clones_do_not_use_up_the_layers_of_their_source() -> Outcome {
    let mut shop = Shop::with_trash();
    let patch_and_clone = |shop: &mut Shop, name: &str| {
        shop.w.open(shop.admin, shop.disk, true).unwrap();
        shop.ask(Mutation::Close { inode: shop.disk }).unwrap();
        shop.clone_disk(name);
    };
    let names: Vec<String> = (0..100).map(|week| format!("vm{week}")).collect();
    names.iter().for_each(|name| patch_and_clone(&mut shop, name));
    names.iter().for_each(|name| shop.ask(unlink(ROOT, name)).unwrap());
    patch_and_clone(&mut shop, "new");
    must!(shop.deleted(ALL).len() == names.len(), "clones that were deleted a moment ago have gone");
    let depth_after = |shop: &mut Shop, rounds| {
        for _ in 0..rounds {
            patch_and_clone(shop, "clone");
            shop.ask(unlink(ROOT, "clone")).unwrap();
            shop.do_the_work();
        }
        weft_meta::layers::lineage(&shop.w.view, VOLUME, shop.w.record(shop.disk).object).unwrap().0.len()
    };
    let depth = depth_after(&mut shop, 22);
    must!(depth <= MAX_LAYERS - 10, "{depth} layers");
    shop.pass_hours(2);
    let depth = depth_after(&mut shop, 24);
    must!(depth <= MAX_LAYERS * 3 / 4 + 1 && !shop.deleted(ALL).is_empty(), "{depth} layers after an hour");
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

pub(super) fn a_wrong_clock_neither_stops_nor_hastens_the_expiry() -> Outcome {
    const YEAR_SECONDS: i64 = 365 * DAY_SECONDS as i64;
    let mut shop = Shop::with_trash();
    shop.throw_away("before");
    shop.w.clock += YEAR_SECONDS;
    shop.purge();
    shop.throw_away("in the future");
    shop.w.clock -= YEAR_SECONDS;
    shop.throw_away("after");
    must!(shop.deleted_paths(ALL).len() == 3, "a jump of the clock has emptied the trash");
    let is_overdue =
        |shop: &Shop| !weft_meta::upkeep::read(&shop.w.view, shop.now()).unwrap().overdue_trashes.is_empty();
    shop.pass_hours(24);
    must!(!is_overdue(&shop), "overdue as soon as it is due");
    shop.pass_hours(1);
    must!(is_overdue(&shop), "nobody purges, and health is not told");
    shop.purge();
    must!(shop.has_no_deletions() && !is_overdue(&shop), "{:?} stay", shop.deleted_paths(ALL));
    Ok(())
}

pub(super) fn a_directory_remembers_what_has_left_the_trash() -> Outcome {
    let mut shop = Shop::with_trash();
    let vm = shop.find("vm").unwrap();
    let tpm = shop.w.make(shop.admin, vm, "tpm", NewInode::Directory).unwrap();
    shop.w.make(shop.admin, tpm, "state", NewInode::Regular).and_then(|_| shop.ask(unlink(tpm, "state"))).unwrap();
    shop.ask(Mutation::RemoveDirectory { parent: vm, name: "tpm".into() }).and(shop.ask(unlink(vm, "disk"))).unwrap();
    shop.w.run(Command::PurgeForSpace { volume: VOLUME, last: 1 });
    let Ok(NamespaceReply::Purged(purged)) = shop.w.query(Query::PurgedBeside { inode: shop.disk }) else { panic!() };
    must!(purged[0].iter().map(|file| &file.path).eq([b"tpm/state"]), "{purged:?}");
    shop.undelete(shop.disk, "back").unwrap();
    must!(shop.has_no_deletions(), "a record stays");
    Ok(())
}

#[test]
fn only_the_layers_that_a_purge_would_free_are_measured() {
    let mut shop = Shop::with_trash();
    shop.ask(resize(shop.disk, GIB)).unwrap();
    ["idle", "booted"].into_iter().for_each(|name| shop.clone_disk(name));
    let booted = shop.find("booted").unwrap();
    shop.w.open(shop.admin, booted, true).and_then(|_| shop.ask(Mutation::Close { inode: booted })).unwrap();
    let own = shop.w.record(booted).object;
    shop.ask(unlink(ROOT, "idle")).and(shop.ask(unlink(ROOT, "booted"))).unwrap();
    let found = candidates(&shop.w.view, VOLUME, Shortage::Acute, shop.now()).unwrap();
    assert_eq!(found.into_iter().map(|file| file.objects).collect::<Vec<_>>(), [vec![], vec![own]]);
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
    assert_eq!(shop.deleted_paths(ALL), ["a", "b", "c"], "in their first hour");
    shop.pass_hours(1);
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

pub(super) fn a_file_in_the_trash_cannot_be_opened_by_its_number() -> Outcome {
    let mut shop = Shop::with_trash();
    shop.w = shop.w.with_all_features();
    let inode = shop.throw_away("old");
    shop.do_the_work();
    assert_eq!(shop.deleted_paths(ALL), ["old"]);
    must!(shop.w.open(shop.admin, inode, true) == Err(ErrorKind::NotFound), "a file in the trash was opened");
    Ok(())
}
