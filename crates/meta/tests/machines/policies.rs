//! Device classes and encryption in placement, repair and balancing (design 12.1).

use super::balance::{plan_of, settle};
use super::leading::Clock;
use super::world::{World, disk};
use super::{Outcome, must};
use weft_meta::leader::LeaderAction;
use weft_meta::{Command, CommandReply, SetRefusal, provisioning};
use weft_proto::provisioning::{NewVolume, ProvisioningChange, QuotaLimit, VolumeChange};
use weft_types::devices::DeviceClass::{Hdd, Ssd};
use weft_types::devices::{ClassRule, Detected, DeviceClass, VolumePolicy};
use weft_types::{AckMode, ChunkSize, DiskId, ErrorKind, NodeId};

const MIXED: ClassRule = ClassRule::Mixed { ssd_replicas: 1 };

fn describe(w: &mut World, node: u64, disk: DiskId, class: DeviceClass, encrypted: bool) {
    let detected = Detected { class: Some(class), encrypted, external_journal: false };
    assert_eq!(w.run(Command::DescribeDisk { node: NodeId(node), disk, detected, label: None }), CommandReply::Done);
}

/// One encrypted disk of each of these classes, each on a node of its own.
fn cluster(classes: &[DeviceClass]) -> World {
    let mut w = World::cluster(classes.len() as u64).with_all_features();
    (1..).zip(classes).for_each(|(node, class)| describe(&mut w, node, disk(node), *class, true));
    w
}

/// A second disk of 4 TiB, not yet described.
fn add_large_disk(w: &mut World, node: u64) -> DiskId {
    let (disk, incarnation) = (disk(100 + node), w.incarnation(node));
    w.run(Command::AddDisk { disk, node: NodeId(node), incarnation, capacity_bytes: 4 << 40 });
    disk
}

fn create(w: &mut World, classes: ClassRule, encrypted: bool, pg_count: u16) -> CommandReply {
    let reply = w.run(Command::Provision(ProvisioningChange::CreateVolume(NewVolume {
        name: "v".to_owned(),
        replicas: 3,
        chunk_size: ChunkSize::DEFAULT,
        ack: AckMode::Memory,
        pg_count,
        policy: VolumePolicy { classes, encrypted },
        quota: QuotaLimit::None,
    })));
    w.do_the_work_of_primaries();
    reply
}

fn set(w: &mut World, change: VolumeChange) -> CommandReply {
    w.run(Command::Provision(ProvisioningChange::ChangeVolume(VolumeChange { name: "v".to_owned(), ..change })))
}

fn set_classes(w: &mut World, classes: ClassRule) -> CommandReply {
    set(w, VolumeChange { classes: Some(classes), ..VolumeChange::default() })
}

/// The distinct numbers of SSD replicas and of all replicas among the groups.
fn shapes(w: &World) -> Vec<(usize, usize)> {
    let policies = provisioning::policies(&w.view).unwrap();
    let map = w.map();
    let shapes = map.pgs.iter().map(|pg| {
        (pg.members.iter().filter(|member| policies.class_of(member.disk) == Some(Ssd)).count(), pg.members.len())
    });
    shapes.collect::<std::collections::BTreeSet<_>>().into_iter().collect()
}

/// Runs what a new leader proposes about replicas and primaries.
fn lead(w: &mut World) {
    let mut clock = Clock::lead(w);
    clock.pass(1000);
    for action in clock.tick() {
        if let LeaderAction::Propose(command @ (Command::ReplaceMember { .. } | Command::MovePrimary { .. })) = action {
            w.run(command);
        }
    }
    w.do_the_work_of_primaries();
}

fn fail_disk(w: &mut World, node: u64) {
    let incarnation = w.incarnation(node);
    w.run(Command::DiskFailed { disk: disk(node), incarnation });
    w.do_the_work_of_primaries();
}

#[test]
fn a_mixed_volume_leaves_the_only_node_with_an_ssd_to_the_ssd() {
    for balancing in [weft_meta::records::Balancing::Automatic, weft_meta::records::Balancing::Off] {
        let mut w = cluster(&[Ssd, Hdd, Hdd]);
        w.run(Command::SetBalancing(balancing));
        let large = add_large_disk(&mut w, 1);
        describe(&mut w, 1, large, Hdd, true);
        assert!(matches!(create(&mut w, MIXED, false, 16), CommandReply::Volume(_)));
        assert_eq!((settle(&mut w), shapes(&w)), (0, vec![(1, 3)]));
    }
}

#[test]
fn a_policy_that_the_disks_cannot_satisfy_is_refused_with_what_is_missing() {
    let mut w = cluster(&[Ssd, Ssd, Hdd]);
    let why = |reply: CommandReply| match reply {
        CommandReply::Refused(ErrorKind::Invalid(why)) => why,
        other => panic!("{other:?}"),
    };
    assert!(
        why(create(&mut w, ClassRule::Only(Ssd), false, 4))
            .contains("3 live nodes with an active ssd disk, there are 2")
    );
    create(&mut w, ClassRule::Unset, false, 4);
    assert!(why(set_classes(&mut w, MIXED)).contains("2 live nodes with an active hdd disk, there are 1"));
    describe(&mut w, 3, disk(3), Hdd, false);
    let encrypted =
        VolumeChange { encrypted: Some(true), quota: Some(QuotaLimit::Bytes(1)), ..VolumeChange::default() };
    assert!(why(set(&mut w, encrypted)).contains("active encrypted disk, there are 2"));
    let report = provisioning::report(&w.view).unwrap();
    assert!(report.policies.is_empty() && report.quotas.is_empty());
}

#[test]
fn replicas_follow_each_change_of_class_and_count() {
    let mut w = cluster(&[Ssd; 4]);
    for node in 1..=4 {
        let large = add_large_disk(&mut w, node);
        describe(&mut w, node, large, Hdd, true);
    }
    create(&mut w, ClassRule::Only(Hdd), false, 8);
    for (classes, replicas, shape) in [
        (MIXED, 3, (1, 3)),
        (MIXED, 2, (1, 2)),
        (ClassRule::Mixed { ssd_replicas: 2 }, 4, (2, 4)),
        (ClassRule::Only(Ssd), 3, (3, 3)),
        (MIXED, 3, (1, 3)),
    ] {
        let change = VolumeChange { classes: Some(classes), replicas: Some(replicas), ..VolumeChange::default() };
        assert!(matches!(set(&mut w, change), CommandReply::Volume(_)));
        settle(&mut w);
        assert_eq!(shapes(&w), [shape], "{classes:?}");
    }
}

pub(super) fn a_repair_waits_for_a_disk_that_the_policy_admits() -> Outcome {
    for (classes, encrypted) in [(ClassRule::Only(Ssd), false), (ClassRule::Any, true)] {
        let mut w = cluster(&[Ssd; 4]);
        describe(&mut w, 4, disk(4), Hdd, false);
        create(&mut w, classes, encrypted, 4);
        fail_disk(&mut w, 1);
        lead(&mut w);
        must!(
            w.map().pgs.iter().all(|pg| pg.member(disk(4)).is_none()),
            "{classes:?}: a plain hard disk has a replica"
        );
        describe(&mut w, 4, disk(4), Ssd, true);
        lead(&mut w);
        must!(w.map().pgs.iter().all(|pg| pg.member(disk(4)).is_some()), "{classes:?}: the spare is not used");
    }
    Ok(())
}

pub(super) fn a_volume_stays_on_ssds() -> Outcome {
    let mut w = cluster(&[Ssd; 3]);
    create(&mut w, ClassRule::Unset, false, 8);
    let large = add_large_disk(&mut w, 1);
    must!(plan_of(&w).moves.is_empty(), "replicas go to a disk of unknown class");
    describe(&mut w, 1, large, Hdd, false);
    must!(settle(&mut w) == 0, "replicas go to the first hard disk");

    fail_disk(&mut w, 1);
    lead(&mut w);
    must!(shapes(&w) == [(2, 3)], "a preference keeps the volume degraded: {:?}", shapes(&w));
    let (new, incarnation) = (disk(200), w.incarnation(1));
    describe(&mut w, 1, new, Ssd, false);
    w.run(Command::AddDisk { disk: new, node: NodeId(1), incarnation, capacity_bytes: 100 << 30 });
    settle(&mut w);
    must!(shapes(&w) == [(3, 3)], "replicas do not return to the new SSD");

    set_classes(&mut w, ClassRule::Any);
    let second = add_large_disk(&mut w, 2);
    describe(&mut w, 2, second, Hdd, false);
    must!(settle(&mut w) > 0, "the operator's choice of all disks is overridden");
    Ok(())
}

pub(super) fn the_ssd_leads_a_mixed_group() -> Outcome {
    let mut w = cluster(&[Hdd, Ssd, Hdd]);
    create(&mut w, MIXED, false, 6);
    let led_by_ssd = |w: &World| w.map().pgs.iter().all(|pg| pg.primary == Some(disk(2)));
    must!(led_by_ssd(&w), "a hard disk leads a new group");
    w.kill(2);
    w.do_the_work_of_primaries();
    must!(w.map().pgs.iter().all(|pg| pg.primary.is_some_and(|primary| primary != disk(2))), "no failover");
    w.restart(2, true);
    w.do_the_work_of_primaries();
    lead(&mut w);
    must!(led_by_ssd(&w), "the SSD does not take the lead back: {:?}", w.pg());
    Ok(())
}

pub(super) fn a_move_under_an_earlier_policy_is_refused() -> Outcome {
    let mut w = cluster(&[Ssd; 3]);
    create(&mut w, ClassRule::Any, false, 1);
    let plain = add_large_disk(&mut w, 1);
    let planned = plan_of(&w).moves[0];
    set(&mut w, VolumeChange { encrypted: Some(true), ..VolumeChange::default() });
    let weft_meta::balance::Move { pg, set_version, from, to } = planned;
    let reply = w.run(Command::Relocate { pg, set_version, from, to });
    must!(reply == CommandReply::SetRefused(SetRefusal::UnfitSpare(plain)), "{reply:?}");
    Ok(())
}
