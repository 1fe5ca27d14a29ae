//! Executions that break naive snapshots (design 8.6), played step by step on a cluster in which nothing else goes wrong.
//!
//! Each holds, and fails with its planted bug. None depends on the luck of a seed.

use super::images::{File, User, read_all};
use super::{CHUNK_BYTES, sim_session};
use crate::bugs::{Bug, Planted};
use crate::faults::injection;
use crate::oracles::{contents, snapshots};
use crate::setup::build;
use crate::world::{SECOND, World};
use crate::{Fault, Mix, Options, Plan};
use std::cell::RefCell;
use std::rc::Rc;
use weft_client::files::{Snapshots, upkeep};
use weft_client::mutants::Mutant as Client;
use weft_client::{Access, Durability, SizeEffect};
use weft_meta::mutants::Mutant as Meta;
use weft_proto::namespace::Credentials;
use weft_proto::snapshots::{NewName, SnapshotChange};
use weft_replication::Mutant as Replication;
use weft_types::{ErrorKind, InodeNumber};

const ROOT: InodeNumber = InodeNumber::ROOT;
const HALF: u64 = CHUNK_BYTES as u64;
const WHOLE: u64 = 2 * HALF;
/// Every byte of the disk before its snapshot.
const OLD: u8 = 7;
const NEW: u8 = 9;
const PATIENCE: u64 = 900 * SECOND;

pub(super) type Verdict<T = ()> = Result<T, String>;

/// A cluster and one host.
pub(super) struct Shop {
    pub world: World,
    pub user: User,
}

/// A disk of two chunks that has one snapshot.
struct Disks {
    live: File,
    /// The name of the snapshot, and the disk in it.
    snapshot: String,
    saved: InodeNumber,
}

impl Shop {
    fn open(bug: Option<Bug>) -> Self {
        Self::with_hosts(bug, 1)
    }

    /// `user` is the first of them.
    pub fn with_hosts(bug: Option<Bug>, clients: usize) -> Self {
        let options = Options {
            calm: true,
            scenario: Some(crate::Scenario::RANDOM_FAULTS),
            features: Some(crate::Features::production()),
            bug,
            ..Options::default()
        };
        // Only with name leases does the cluster go to the newest feature level.
        let mix = Mix { nodes: 3, clients, threads: 0, groups: 4, name_leases: true, ..Plan::with(1, &options).mix };
        let mut world = World::new(1, mix, false);
        build(&mut world, &options);
        world.run(PATIENCE, |world| world.workloads.clients.iter().all(|client| client.is_open()));
        let user = User::of(&world.workloads.clients[0].session.as_ref().unwrap().files);
        upkeep::start(&user.files);
        Self { world, user }
    }

    pub fn does<T: 'static>(&mut self, work: impl AsyncFnOnce(User) -> Result<T, ErrorKind> + 'static) -> Verdict<T> {
        let result = Rc::new(RefCell::new(None));
        let (user, told) = (self.user.clone(), Rc::clone(&result));
        self.user.session.spawn(async move { drop(told.replace(Some(work(user).await))) });
        sim_session::run_tasks(&mut self.world, self.user.session.who);
        self.world.run(self.world.now() + PATIENCE, |_| result.borrow().is_some());
        result
            .take()
            .ok_or_else(|| format!("no answer: {:?}", self.world.report.failure()))?
            .map_err(|error| error.to_string())
    }

    /// Each of its two chunks is full of one byte.
    fn reads(&mut self, file: File, expected: [u8; 2]) -> Verdict {
        let found = self.does(async move |_| read_all(&file).await)?;
        let is_right = found == expected.map(|byte| vec![byte; HALF as usize]).concat();
        is_right
            .then_some(())
            .ok_or_else(|| format!("{} bytes from {:?} to {:?}", found.len(), found.first(), found.last()))
    }

    /// A clone after something was done to it.
    fn clone_of(
        &mut self,
        disks: &Disks,
        change: impl AsyncFnOnce(&File) -> Result<(), ErrorKind> + 'static,
    ) -> Verdict<File> {
        let source = disks.saved;
        self.does(async move |user| {
            let to = NewName { parent: ROOT, name: b"clone".into() };
            Snapshots(&*user.session).change(SnapshotChange::Clone { source, to }).await?;
            let file = user.open(user.find(ROOT, &[b"clone".into()]).await?, Access::Write).await?;
            change(&file).await.map(|()| file)
        })
    }
}

pub(super) async fn fill(file: &File, byte: u8) -> Result<(), ErrorKind> {
    for at in (0..WHOLE).step_by(HALF as usize / 2) {
        file.write(at, vec![byte; HALF as usize / 2].into(), Durability::Volume).await?;
    }
    Ok(())
}

async fn make_disks(user: User) -> Result<Disks, ErrorKind> {
    let (_, live) = File::create(&user.files, ROOT, b"disk", 0o600, Credentials::default(), Access::Write).await?;
    fill(&live, OLD).await?;
    let snapshot = user.take(b"disk").await?;
    Ok(Disks { live, saved: user.find(snapshot.directory, &snapshot.path).await?, snapshot: snapshot.name })
}

fn certify(bug: Bug, script: impl Fn(&mut Shop, Disks) -> Verdict) {
    for bug in [None, Some(bug)] {
        let _planted = bug.map(Planted::new);
        let mut shop = Shop::open(bug);
        let disks = shop.does(make_disks).unwrap();
        let verdict = script(&mut shop, disks);
        shop.world.workloads.end_clients();
        eprintln!("with {bug:?}: {verdict:?}");
        assert_eq!(verdict.is_ok(), bug.is_none());
    }
}

#[test]
fn what_a_guest_trims_after_a_snapshot_does_not_come_back() {
    certify(Bug::Replication(Replication::DiscardIsClear), |shop, Disks { live, .. }| {
        let live = shop.does(async move |_| live.discard(0..HALF).await.map(|()| live))?;
        shop.reads(live, [0, OLD])
    });
}

#[test]
fn a_clone_that_shrinks_and_grows_shows_no_more_of_its_template() {
    certify(Bug::Meta(Meta::CutKeepsReach), |shop, disks| {
        let clone = shop.clone_of(&disks, async |file| {
            file.truncate(HALF).await?;
            file.truncate(WHOLE).await.map(drop)
        })?;
        shop.reads(clone, [OLD, 0])
    });
}

#[test]
fn a_new_disk_gets_the_chunks_that_have_only_holes() {
    certify(Bug::Replication(Replication::HolesNotCopied), |shop, disks| {
        let clone = shop.clone_of(&disks, async |file| file.discard(0..HALF).await)?;
        // Journals forget the discard, so that it has to be copied from the stored hashes.
        shop.does(async move |_| {
            for _ in 0..40 {
                fill(&disks.live, NEW).await?;
            }
            Ok(())
        })?;
        let world = &mut shop.world;
        injection::inject(world, Fault::ReplaceDisk { node: 1, back_ms: 100 });
        world.run(world.now() + 5 * SECOND, |_| false);
        world.run(world.now() + PATIENCE, |world| world.cluster.is_fully_replicated());
        contents::check_replicas_equal(&world.cluster)?;
        shop.reads(clone, [0, OLD])
    });
}

#[test]
fn a_reservation_on_a_clone_keeps_its_data() {
    certify(Bug::Replication(Replication::ReserveOverLayers), |shop, disks| {
        let clone = shop.clone_of(&disks, async |file| file.reserve(0..WHOLE, SizeEffect::Keep).await)?;
        shop.reads(clone, [OLD, OLD])
    });
}

#[test]
fn a_backup_finds_the_data_of_a_fresh_clone() {
    certify(Bug::Client(Client::CountTopOnly), |shop, disks| {
        // So long that groups are asked first whether they have anything.
        let clone = shop.clone_of(&disks, async |file| file.truncate(100 * WHOLE).await.map(drop))?;
        let found = shop.does(async move |User { files, .. }| {
            let shown = files.shown(files.known_record(clone.inode()).await?).await;
            Ok((shown.attributes.allocated_bytes, clone.presence(0..100 * WHOLE).await?.pop()))
        })?;
        (found == (WHOLE, Some(0..WHOLE))).then_some(()).ok_or_else(|| format!("{found:?}"))
    });
}

#[test]
fn a_snapshot_that_is_deleted_under_a_backup_stays_as_it_was() {
    certify(Bug::Meta(Meta::DropOpenFile), |shop, Disks { live, snapshot, saved }| {
        let backup = shop.does(async move |user| {
            let backup = user.open(saved, Access::Read).await?;
            fill(&live, NEW).await?;
            user.take(b"disk").await?;
            Snapshots(&*user.session).change(SnapshotChange::Delete { name: snapshot }).await.map(|_| backup)
        })?;
        snapshots::await_layer_cleanup(&mut shop.world);
        shop.reads(backup, [OLD, OLD])
    });
}

#[test]
fn a_snapshot_of_a_growing_file_has_all_of_it() {
    certify(Bug::Client(Client::PauseWithoutSize), |shop, disks| {
        let saved = shop.does(async move |user| user.open(disks.saved, Access::Read).await)?;
        shop.reads(saved, [OLD, OLD])
    });
}

#[test]
fn a_clone_is_read_in_the_groups_of_its_template() {
    certify(Bug::Client(Client::PlaceByTop), |shop, disks| {
        let clone = shop.clone_of(&disks, async |_| Ok(()))?;
        shop.reads(clone, [OLD, OLD])
    });
}

#[test]
fn a_lift_keeps_what_the_upper_layer_has_and_what_a_cut_has_hidden() {
    const CUT: u64 = HALF + 5000;
    for bug in [Replication::LiftOverUpper, Replication::LiftWholeLastBlock] {
        certify(Bug::Replication(bug), |shop, Disks { live, snapshot, .. }| {
            let live = shop.does(async move |user| {
                live.truncate(CUT).await?;
                live.truncate(WHOLE).await?;
                for at in [0, WHOLE - 4096] {
                    live.write(at, vec![NEW; 4096].into(), Durability::Volume).await?;
                }
                user.take(b"disk").await?;
                Snapshots(&*user.session).change(SnapshotChange::Delete { name: snapshot }).await.map(|_| live)
            })?;
            snapshots::await_layer_cleanup(&mut shop.world);
            let found = shop.does(async move |_| read_all(&live).await)?;
            let mut expected = vec![OLD; CUT as usize];
            expected.resize(WHOLE as usize - 4096, 0);
            expected.extend([NEW; 4096]);
            expected[..4096].fill(NEW);
            (found == expected).then_some(()).ok_or_else(|| "the disk has changed".to_owned())
        });
    }
}
