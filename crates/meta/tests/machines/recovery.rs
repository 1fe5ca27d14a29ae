//! Metadata go back to a backup while the disks stay as they are. `mutants` runs the scenarios, with their planted bugs and without.

use super::snapshots::{ROOT, Shop, VOLUME, resize};
use super::world::{World, disk, new_node};
use super::{Outcome, must};
use std::collections::BTreeSet;
use weft_meta::command::HeardMember;
use weft_meta::leader::LeaderAction;
use weft_meta::records::ReclaimWhat;
use weft_meta::recovery::notes::{NoteList, Paths};
use weft_meta::recovery::{self, Examination, Repair, Step, Survey, saved_map};
use weft_meta::replay;
use weft_meta::{Command, CommandReply, MemoryView, layers, read};
use weft_proto::check::{FindingKind as Kind, HeldObject, Holdings, SavedMap};
use weft_proto::namespace::{Mutation, NewInode};
use weft_types::limits::LOSSLESS_WAIT;
use weft_types::map::VolumeState;
use weft_types::{
    ErrorKind, FeatureLevel, Incarnation, KeyId, LayerNumber, NodeId, ObjectId, SessionOwner, TruncateGeneration,
};

pub(super) const DISK: &str = "/vm/disk";
/// The object of that file before its first snapshot.
const BASE: ObjectId = ObjectId(1);

pub(super) fn layer(number: u32) -> ObjectId {
    BASE.in_layer(LayerNumber(number))
}

pub(super) fn held(object: ObjectId, end_bytes: u64) -> HeldObject {
    HeldObject { object, chunks: 1, end_bytes, ..HeldObject::default() }
}

pub(super) fn survey(objects: &[HeldObject]) -> Survey {
    let mut survey = Survey::default();
    survey.add(&Holdings { objects: objects.to_vec(), next: None, remembers_all_removals: true });
    survey
}

fn use_all_features(w: &mut World) {
    let known_by = w.map().nodes.iter().map(|node| (node.id, node.incarnation)).collect();
    w.run(Command::UseFeatures { up_to: FeatureLevel::KNOWN, known_by });
}

fn map_of(w: &World) -> SavedMap {
    saved_map::of(&w.view).unwrap()
}

fn done(w: &mut World, step: Step) {
    assert_eq!(w.run(Command::Recovery(step)), CommandReply::Done);
}

/// As `weft cluster recover --backup` on node 1, whose disks have this map.
fn restore(w: &mut World, backup: &MemoryView, saved: SavedMap) {
    let last_incarnation = w.incarnation(1);
    w.view = backup.clone();
    done(w, Step::Prepare { last_incarnation, saved: Some(saved) });
    assert_eq!(w.run(Command::GoOnFromSaved { gone: BTreeSet::new() }), CommandReply::Done);
    for fact in read::facts(&w.view).unwrap().sessions {
        w.run(Command::FenceComplete { session: fact.session, since: fact.struck_since.unwrap() });
    }
}

fn come_back(w: &mut World, node: u64, saved: Option<SavedMap>) {
    assert!(matches!(w.restart(node, false), CommandReply::Registered { .. }));
    done(w, Step::Offer { node: NodeId(node), had_map: true, saved });
}

fn examine(w: &World, first: Survey, again: &Survey) -> Vec<Repair> {
    let mut examination = Examination::new(&w.view, VOLUME, first).unwrap();
    while !examination.find_unknown(&w.view).unwrap() {}
    examination.confirm(again);
    while !examination.judge(&w.view).unwrap() {}
    examination.repairs
}

impl Shop {
    /// `vm/disk` has 1000 bytes, which were written.
    pub fn with_data() -> Self {
        let mut shop = Self::new();
        use_all_features(&mut shop.w);
        shop.w.open(shop.admin, shop.disk, true).unwrap();
        shop.ask(Mutation::Close { inode: shop.disk }).unwrap();
        shop
    }

    /// The state of now is the backup, and the disks hold this when it is restored.
    pub fn restored(self, objects: &[HeldObject]) -> Self {
        self.restored_with(&survey(objects))
    }

    fn restored_with(mut self, survey: &Survey) -> Self {
        let (backup, saved) = (self.w.view.clone(), map_of(&self.w));
        restore(&mut self.w, &backup, saved);
        // The second time is that of a new leader, which finds the first one's repairs made.
        for _ in 0..2 {
            let repairs = examine(&self.w, survey.clone(), survey);
            done(&mut self.w, Step::Repair { volume: VOLUME, repairs });
        }
        done(&mut self.w, Step::Checked { volume: VOLUME });
        self.admin = self.w.session();
        self
    }

    pub fn named(&self) -> Vec<(String, Kind)> {
        let mut list = NoteList::new(VOLUME);
        while !list.step(&self.w.view).unwrap() {}
        let mut paths = Paths::new(VOLUME, list.notes.iter().map(|(note, _)| note.inode).collect());
        while !paths.step(&self.w.view).unwrap() {}
        let mut named: Vec<_> = list.notes.iter().map(|(note, _)| (paths.of(note.inode), note.kind)).collect();
        named.sort_by(|a, b| a.0.cmp(&b.0));
        named
    }

    pub fn names(&self, expected: &[(&str, Kind)]) -> Outcome {
        let named = self.named();
        must!(named.iter().map(|(path, kind)| (path.as_str(), *kind)).eq(expected.iter().copied()), "{named:?}");
        Ok(())
    }

    pub fn opens(&mut self, path: &str) -> bool {
        let inode = self.find(&path[1..]).unwrap();
        match self.w.open(self.admin, inode, false) {
            Ok(_) => self.ask(Mutation::Close { inode }).is_ok(),
            Err(ErrorKind::Io(_)) => false,
            Err(other) => panic!("{other:?}"),
        }
    }

    pub fn size_of(&self, path: &str) -> u64 {
        self.w.size(self.find(&path[1..]).unwrap())
    }

    /// The numbers of the layers that the file lies on, nearest first.
    fn below(&self, path: &str) -> Vec<u32> {
        let object = self.w.record(self.find(&path[1..]).unwrap()).object;
        layers::lineage(&self.w.view, VOLUME, object).unwrap().0.iter().map(|below| below.layer.0).collect()
    }

    pub fn accept(&mut self, path: &str) {
        let inodes = vec![self.find(&path[1..]).unwrap()];
        done(&mut self.w, Step::Accept { volume: VOLUME, inodes });
    }

    fn reclaims(&self) -> Vec<ReclaimWhat> {
        read::facts(&self.w.view).unwrap().reclaims.iter().map(|item| item.what).collect()
    }
}

pub(super) fn a_volume_is_left_alone_until_it_is_checked() -> Outcome {
    let mut shop = Shop::with_data();
    shop.ask(resize(shop.disk, 10)).unwrap();
    let (backup, saved) = (shop.w.view.clone(), map_of(&shop.w));
    restore(&mut shop.w, &backup, saved);
    let (owner, volume_name) = (SessionOwner(1), "v".to_owned());
    let mount = Command::OpenSession { owner, volume_name, host: String::new(), mount_point: String::new() };
    let reply = shop.w.run(mount.clone());
    must!(matches!(reply, CommandReply::Refused(ErrorKind::Unavailable(_))), "it is mounted: {reply:?}");
    must!(shop.reclaims().is_empty(), "a file is cut by stale metadata");
    let heard = read::known_contents(&shop.w.view, VOLUME, weft_types::KnownAfter::START, 10);
    must!(heard.is_err(), "a forced replica deletes what stale metadata do not know");
    done(&mut shop.w, Step::Checked { volume: VOLUME });
    must!(matches!(shop.w.run(mount), CommandReply::SessionOpened { .. }), "it stays closed");
    must!(shop.reclaims().len() == 1, "the cut is forgotten");
    Ok(())
}

pub(super) fn a_file_that_has_grown_gets_its_size_back() -> Outcome {
    let mut shop = Shop::with_data().restored(&[held(BASE, 9 << 20)]);
    must!(shop.size_of(DISK) == 9 << 20 && shop.opens(DISK), "{} bytes", shop.size_of(DISK));
    shop.names(&[(DISK, Kind::Grown)])?;
    let shop = Shop::with_data().restored(&[held(BASE, 10)]);
    must!(shop.size_of(DISK) == 1000, "a sparse tail is cut off");
    shop.names(&[])
}

pub(super) fn writes_that_were_folded_down_count_for_the_size() -> Outcome {
    let on_a_layer = |size_bytes| {
        let mut shop = Shop::with_data();
        shop.take("a").unwrap();
        shop.delete("a").unwrap();
        shop.w.open(shop.admin, shop.disk, true).unwrap();
        shop.ask(resize(shop.disk, size_bytes)).unwrap();
        shop
    };
    let folded_into = HeldObject { tidied: true, ..held(BASE, 5000) };
    let forgotten = HeldObject { object: layer(1), deleted: true, ..HeldObject::default() };
    for objects in [&[folded_into, forgotten, held(layer(2), 10)][..], &[folded_into]] {
        let size_bytes = on_a_layer(1000).restored(objects).size_of(DISK);
        must!(size_bytes == 5000, "{size_bytes} bytes with {objects:?}");
    }
    let size_bytes = on_a_layer(10).restored(&[held(BASE, 1000)]).size_of(DISK);
    must!(size_bytes == 10, "what a cut has hidden counts: {size_bytes} bytes");
    Ok(())
}

#[test]
fn a_fold_after_the_backup_shortens_no_file() {
    writes_that_were_folded_down_count_for_the_size().unwrap();
}

pub(super) fn a_file_whose_data_are_gone_fails_until_it_is_replaced() -> Outcome {
    let mut shop = Shop::with_data().restored(&[HeldObject { object: BASE, deleted: true, ..HeldObject::default() }]);
    shop.names(&[(DISK, Kind::Deleted)])?;
    shop.accept(DISK);
    shop.take("a").unwrap();
    must!(!shop.opens(DISK) && !shop.opens("/.snapshots/a/vm/disk"), "it reads as zeros");
    must!(matches!(shop.ask(resize(shop.disk, 5)), Err(ErrorKind::Io(_))), "it is cut");
    shop.ask(Mutation::Open { inode: shop.disk, write: true, truncate: true }).unwrap();
    shop.delete("a").unwrap();
    must!(shop.opens(DISK), "it stays blocked with new contents");
    must!(shop.w.view.pairs().all(|(key, _)| key[0] != b'J'), "a note outlives its file");
    Ok(())
}

#[test]
fn a_file_without_chunks_is_sparse_only_if_the_groups_remember_all_deletions() {
    Shop::with_data().restored(&[]).names(&[]).unwrap();
    let mut forgetful = Survey::default();
    forgetful.add(&Holdings::default());
    let mut shop = Shop::with_data().restored_with(&forgetful);
    shop.names(&[(DISK, Kind::NoData)]).unwrap();
    assert!(!shop.opens(DISK));
    shop.accept(DISK);
    assert!(shop.opens(DISK));
}

#[test]
fn a_truncated_file_takes_the_generation_of_the_disks_and_an_unfinished_cut_is_finished() {
    let cut = HeldObject { generation: TruncateGeneration(3), ..held(BASE, 400) };
    let mut shop = Shop::with_data().restored(&[cut]);
    shop.names(&[(DISK, Kind::Truncated)]).unwrap();
    assert_eq!((shop.size_of(DISK), shop.w.record(shop.disk).generation.0, shop.reclaims()), (400, 3, vec![]));
    assert!(shop.opens(DISK));

    let shop = Shop::with_data().restored(&[cut, held(BASE, 1000)]);
    let generation = shop.w.record(shop.disk).generation;
    assert!(generation.0 > 3);
    assert_eq!(shop.reclaims(), [ReclaimWhat::Cut { inode: shop.disk, size_bytes: 400, generation }]);

    let mut shop = Shop::with_data();
    shop.take("a").unwrap();
    let mut shop = shop.restored(&[held(BASE, 1000), HeldObject { object: layer(1), ..cut }]);
    shop.names(&[(DISK, Kind::LayerTruncated)]).unwrap();
    assert!(!shop.opens(DISK));
}

pub(super) fn a_layer_is_given_to_a_file_only_with_proof() -> Outcome {
    let pruned = HeldObject { tidied: true, ..held(BASE, 1000) };
    let mut shop = Shop::with_data().restored(&[pruned, held(layer(1), 5000)]);
    shop.names(&[(DISK, Kind::LayersRestored)])?;
    must!(shop.below(DISK) == [1, 0] && shop.size_of(DISK) == 5000 && shop.opens(DISK), "{:?}", shop.below(DISK));

    // The second layer may be of a clone.
    let mut shop = Shop::with_data().restored(&[held(BASE, 1000), held(layer(1), 10), held(layer(2), 5000)]);
    let guess = format!("/lost+found/inode-{}-with-newer-layers", shop.disk);
    shop.names(&[(&guess, Kind::Guessed), (DISK, Kind::LayersUnknown)])?;
    must!(!shop.opens(DISK) && !shop.opens(&guess), "a guess is served");
    must!(shop.below(DISK) == [0] && shop.below(&guess) == [2, 1, 0], "{:?}", shop.below(&guess));
    shop.w.run(Command::PruneAgain);
    must!(shop.reclaims().is_empty(), "layers are folded by a guess: {:?}", shop.reclaims());

    // With a snapshot to clone from, so may the first.
    let mut shop = Shop::with_data();
    shop.take("a").unwrap();
    shop.w.open(shop.admin, shop.disk, true).unwrap();
    let mut shop = shop.restored(&[held(BASE, 1000), held(layer(1), 10), held(layer(2), 10)]);
    must!(!shop.opens(DISK) && shop.below(DISK) == [1, 0], "a clone's layer is mixed into the file");
    must!(shop.opens("/.snapshots/a/vm/disk"), "a snapshot that is whole is blocked");
    Ok(())
}

#[test]
fn layers_of_a_family_with_several_files_go_to_lost_and_found_one_by_one() {
    let mut shop = Shop::with_data();
    shop.clone_disk("clone");
    let shop = shop.restored(&[held(BASE, 1000), held(layer(4), 10)]);
    let fragment = "/lost+found/object-1-layer-4";
    shop.names(&[("/clone", Kind::LayersUnknown), (fragment, Kind::Guessed), (DISK, Kind::LayersUnknown)]).unwrap();
    assert_eq!(shop.below(fragment), [4], "nothing of the family's root shows");
}

pub(super) fn a_snapshot_that_was_deleted_since_is_not_served() -> Outcome {
    let mut shop = Shop::with_data();
    shop.take("a").unwrap();
    shop.w.open(shop.admin, shop.disk, true).unwrap();
    let backup = shop.w.view.clone();
    shop.delete("a").unwrap();
    let [ReclaimWhat::Tidy { tidying, .. }] = shop.reclaims()[..] else { return Err("no prune".to_owned()) };
    let tidied = tidying.generation != tidying.generation.without_tidy_mark();
    shop.w.view = backup;
    let mut shop = shop.restored(&[HeldObject { tidied, ..held(BASE, 1000) }, held(layer(1), 10)]);
    shop.names(&[("/.snapshots/a/vm/disk", Kind::SnapshotChanged)])?;
    must!(shop.opens(DISK), "the file above is whole");
    Ok(())
}

#[test]
fn snapshots_in_a_backup_of_an_earlier_release_are_not_vouched_for() {
    let mut shop = Shop::new();
    shop.take("a").unwrap();
    let shop = shop.restored(&[held(BASE, 1000)]);
    shop.names(&[("/.snapshots/a/vm/disk", Kind::SnapshotUnverified)]).unwrap();
    assert_eq!(read::feature_level(&shop.w.view).unwrap(), replay::CHECKED_RECOVERY);
}

#[test]
fn data_without_a_name_get_one_and_their_ids_are_not_given_again() {
    let far = ObjectId(1 << 30);
    let upper = ObjectId(8).in_layer(LayerNumber(1));
    let mut shop = Shop::with_data().restored(&[held(BASE, 1000), held(far, 77), held(ObjectId(8), 5), held(upper, 9)]);
    let (plain, layered) = (format!("/lost+found/object-{far}"), "/lost+found/object-8");
    shop.names(&[(&plain, Kind::Unnamed), (layered, Kind::Unnamed)]).unwrap();
    assert_eq!((shop.size_of(&plain), shop.size_of(layered), shop.below(layered)), (77, 9, vec![1, 0]));
    let new = shop.w.make(shop.admin, ROOT, "new", NewInode::Regular).unwrap();
    assert!(shop.w.record(new).object > far);
    let parent = shop.find("lost+found").unwrap();
    shop.ask(Mutation::Unlink { parent, name: format!("object-{far}").into() }).unwrap();
    assert!(read::reclaims(&shop.w.view, 10).unwrap().iter().any(|item| item.object == far));
}

pub(super) fn a_live_check_raises_no_false_alarm() -> Outcome {
    let mut shop = Shop::with_data();
    // Between the survey and the look at the metadata one file grows under its size cap, and another is deleted.
    let first = survey(&[held(BASE, 5000), held(ObjectId(2), 10)]);
    shop.w.open(shop.admin, shop.disk, true).unwrap();
    shop.w.acquire(shop.admin, shop.disk, 5000).unwrap();
    let repairs = examine(&shop.w, first.clone(), &survey(&[held(BASE, 5000)]));
    must!(repairs.is_empty(), "{repairs:?}");
    shop.ask(Mutation::Close { inode: shop.disk }).unwrap();
    let repairs = examine(&shop.w, first.clone(), &first);
    must!(matches!(repairs[..], [Repair::File(_), Repair::Adopt(_)]), "real faults are missed: {repairs:?}");
    shop.w.open(shop.admin, shop.disk, false).unwrap();
    done(&mut shop.w, Step::Repair { volume: VOLUME, repairs });
    done(&mut shop.w, Step::Repair { volume: VOLUME, repairs: vec![Repair::Free(ObjectId(2))] });
    must!(
        shop.size_of(DISK) == 1000 && shop.reclaims().is_empty(),
        "an open file changes, or one with a name is freed"
    );
    done(&mut shop.w, Step::Repair { volume: VOLUME, repairs: vec![Repair::Free(ObjectId(3))] });
    must!(shop.reclaims() == [ReclaimWhat::Object], "data without a name are not freed");
    Ok(())
}

fn elects(w: &World) -> bool {
    let mut clock = super::leading::Clock::lead(w);
    (0..=LOSSLESS_WAIT.as_secs()).any(|_| {
        clock.pass(1000);
        clock.heartbeat_all(w).iter().any(|action| matches!(action, LeaderAction::Propose(Command::ElectLossy { .. })))
    })
}

pub(super) fn a_group_that_has_moved_is_found_where_it_is() -> Outcome {
    let mut w = World::with_group(2, 1);
    use_all_features(&mut w);
    let (backup, old_map, from) = (w.view.clone(), map_of(&w), w.leader_node());
    let (to, pg) = (3 - from, w.pg());
    w.run(Command::Relocate { pg: pg.pg, set_version: pg.set_version, from: Some(disk(from)), to: Some(disk(to)) });
    w.do_the_work_of_primaries();
    let new_map = map_of(&w);
    restore(&mut w, &backup, old_map);
    come_back(&mut w, from, None);
    must!(!elects(&w), "the group begins again on the disk that it has left");
    come_back(&mut w, to, Some(new_map));
    let members: Vec<_> = w.pg().members.iter().map(|member| member.disk).collect();
    must!(members == [disk(to)] && elects(&w), "{:?}", w.pg());
    Ok(())
}

pub(super) fn volumes_nodes_and_revocations_outlive_a_restore() -> Outcome {
    for is_offered_later in [false, true] {
        let mut w = World::with_group(3, 3);
        use_all_features(&mut w);
        let hear = |w: &mut World, member: &str, key| {
            w.run(Command::Heard {
                members: vec![HeardMember { member: member.to_owned(), key: KeyId(key) }],
                hours: 0,
            });
        };
        hear(&mut w, "client-old", 1);
        let (backup, old_map) = (w.view.clone(), map_of(&w));
        hear(&mut w, "client-new", 2);
        for member in ["client-old", "client-new"] {
            w.run(Command::RevokeIdentity { member: member.to_owned(), key: None });
        }
        w.run(Command::DeleteVolume { name: "v".to_owned() });
        w.run(Command::PurgeVolume { volume: VOLUME, max_records: 100 });
        w.volume("v", 3, 2);
        w.run(Command::JoinNode { node: new_node("n4"), token: None });
        w.register(4, 0, None);
        w.run(Command::AnnounceAuthority { certificate: vec![9], key: vec![9] });
        let (lost, new_map) = (w.map(), map_of(&w));

        restore(&mut w, &backup, if is_offered_later { old_map } else { new_map.clone() });
        hear(&mut w, "client-new", 2);
        come_back(&mut w, 2, Some(new_map));
        let map = w.map();
        must!(map.listed == lost.listed, "revoked keys work again: {:?}", map.listed);
        let active: Vec<_> = map.volumes.iter().filter(|volume| volume.state == VolumeState::Active).cloned().collect();
        must!(active == lost.volumes, "nodes would delete the data of the new volume: {active:?}");
        must!(recovery::unchecked(&w.view).unwrap() == [active[0].id].into(), "it is not checked");
        for group in &lost.pgs {
            must!(map.pgs.iter().any(|now| now.pg == group.pg && now.epoch > group.epoch), "{group:?}");
        }
        let registered = w.register(4, lost.nodes[3].incarnation.0, None);
        must!(matches!(registered, CommandReply::Registered { .. }), "the new node is refused: {registered:?}");
        must!(is_offered_later || map.authorities == lost.authorities, "the authority goes back");
    }
    Ok(())
}

pub(super) fn a_second_restore_of_one_backup_gives_no_number_again() -> Outcome {
    let mut shop = Shop::with_data();
    shop.take("a").unwrap();
    let (backup, old_map) = (shop.w.view.clone(), map_of(&shop.w));
    let mut given = || {
        restore(&mut shop.w, &backup, old_map.clone());
        shop.w.register(1, Incarnation(1).0, None);
        done(&mut shop.w, Step::Checked { volume: VOLUME });
        shop.admin = shop.w.session();
        let new = shop.w.make(shop.admin, ROOT, "new", NewInode::Regular).unwrap();
        shop.take("b").unwrap();
        shop.ask(resize(shop.disk, 5)).unwrap();
        let (new, disk) = (shop.w.record(new), shop.w.record(shop.disk));
        let (epoch, version) = (shop.w.pg().epoch.0, shop.w.map().version.0);
        [shop.admin.0, new.attributes.inode.0, new.object.0, disk.object.0, disk.generation.0, epoch, version]
    };
    let (first, second) = (given(), given());
    must!(first.iter().zip(second).all(|(first, second)| second > *first), "{first:?} and then {second:?}");
    Ok(())
}
