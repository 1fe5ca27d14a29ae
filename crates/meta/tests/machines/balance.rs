//! Replicas that are to be elsewhere (decision 0044).

use super::leading::Clock;
use super::world::{PG, World, disk, new_node};
use super::{Outcome, must};
use weft_meta::balance::{Move, Plan, forecast, plan};
use weft_meta::command::NewNode;
use weft_meta::groups::level_count;
use weft_meta::leader::{Leader, LeaderAction, LeaderEvent};
use weft_meta::replay;
use weft_meta::{Command, CommandReply, SetRefusal, read};
use weft_proto::control::{RegisterDisk, SetChange};
use weft_types::map::{Member, PgRecord};
use weft_types::{BootTime, ClusterId, DiskId, FeatureLevel, NodeId};

pub(super) fn plan_of(world: &World) -> Plan {
    plan(&world.map(), &read::wishes(&world.view).unwrap())
}

/// Carries moves out until there are none; how many there were.
pub(super) fn settle(world: &mut World) -> usize {
    let mut moves = 0;
    for _ in 0..1000 {
        let plan = plan_of(world);
        if plan.moves.is_empty() && read::wishes(&world.view).unwrap().leaving.is_empty() {
            return moves;
        }
        for Move { pg, set_version, from, to } in plan.moves {
            moves += 1;
            let reply = world.run(Command::Relocate { pg, set_version, from, to });
            assert!(matches!(reply, CommandReply::SetChanged { .. }), "{reply:?}");
        }
        world.do_the_work_of_primaries();
    }
    panic!("moves do not come to an end");
}

fn loads(world: &World) -> Vec<usize> {
    let map = world.map();
    let held = |disk| map.pgs.iter().filter(|pg| pg.member(disk).is_some()).count();
    map.disks.iter().map(|disk| held(disk.id)).collect()
}

fn add(world: &mut World, id: u64, racks: &[&str]) {
    let failure_domain = racks.iter().map(|rack| (*rack).to_owned()).collect();
    let node = NewNode { failure_domain, ..new_node(&format!("n{id}")) };
    world.run(Command::JoinNode { node, token: None });
    world.register(id, 0, None);
}

#[test]
fn a_box_that_joins_gets_its_share_and_no_replica_moves_without_need() {
    let mut world = World::cluster(3);
    world.volume("v", 3, 32);
    world.do_the_work_of_primaries();
    assert_eq!(settle(&mut world), 0);
    for id in 4..=6 {
        add(&mut world, id, &[]);
    }
    let foreseen = forecast(&world.map(), &read::wishes(&world.view).unwrap()).moves.len();
    let moves = settle(&mut world);
    assert_eq!((loads(&world), foreseen), (vec![16; 6], moves));
    assert_eq!(moves, 48, "each replica that the new boxes have has moved once");
    assert!(world.map().pgs.iter().all(|pg| level_count(pg) == 3 && pg.members.len() == 3));
}

#[test]
fn shares_follow_the_size_of_disks_and_several_small_volumes_are_spread_too() {
    let mut world = World::cluster(3);
    (0..6).for_each(|n| drop(world.volume(&format!("v{n}"), 1, 1)));
    world.do_the_work_of_primaries();
    world.run(Command::JoinNode { node: new_node("n4"), token: None });
    let big = RegisterDisk { disk: disk(4), capacity_bytes: 300 << 30, proof: None };
    world.register_disks(4, 0, vec![big]);
    settle(&mut world);
    assert_eq!(loads(&world), [1, 1, 1, 3]);
}

#[test]
fn many_volumes_together_move_no_more_than_the_share_of_the_box_that_joins() {
    let mut world = World::cluster(3);
    (0..15).for_each(|n| drop(world.volume(&format!("v{n}"), 3, 5)));
    world.do_the_work_of_primaries();
    add(&mut world, 4, &[]);
    assert_eq!((settle(&mut world), loads(&world)), (56, vec![57, 56, 56, 56]));
}

#[test]
fn a_disk_that_is_drained_is_empty_in_the_end_and_one_without_a_place_for_its_replicas_says_so() {
    let mut world = World::cluster(4);
    world.volume("v", 3, 8);
    world.do_the_work_of_primaries();
    let drain = |drain| Command::DrainDisks { disks: vec![disk(2)], drain };
    world.run(drain(true));
    settle(&mut world);
    assert_eq!(loads(&world), [8, 0, 8, 8]);
    world.run(Command::DrainDisks { disks: vec![disk(3)], drain: true });
    let plan = plan_of(&world);
    assert!(plan.moves.is_empty() && plan.without_place.len() == 8, "{plan:?}");
    // Whoever changes his mind gets everything back as it was to be.
    world.run(drain(false));
    assert!(!plan_of(&world).moves.is_empty());
    world.run(Command::DrainDisks { disks: vec![disk(3)], drain: false });
    settle(&mut world);
    assert_eq!(loads(&world), [6; 4]);
}

#[test]
fn replicas_spread_over_the_racks_that_there_are() {
    let mut world = World::empty();
    let first = NewNode { failure_domain: vec!["a".to_owned()], ..new_node("n1") };
    let (cluster, authority_certificate, authority_key) = (ClusterId(77), vec![1], vec![2]);
    world.run(Command::Bootstrap { cluster, authority_certificate, authority_key, node: first });
    let mut world = world.upgraded();
    world.register(1, 0, None);
    [2, 3].into_iter().for_each(|id| add(&mut world, id, &["a"]));
    world.volume("v", 2, 12);
    world.do_the_work_of_primaries();
    add(&mut world, 4, &["b"]);
    settle(&mut world);
    assert_eq!(loads(&world), [4, 4, 4, 12]);
}

#[test]
fn a_volume_gets_more_replicas_and_fewer() {
    let mut world = World::cluster(3);
    world.volume("v", 2, 6);
    world.do_the_work_of_primaries();
    let set = |replicas| Command::SetReplicas { name: "v".to_owned(), replicas };
    assert!(matches!(world.run(set(4)), CommandReply::Refused(_)));
    world.run(set(3));
    assert!(
        world.map().pgs.iter().all(|pg| pg.min_in_sync == 1),
        "writes would wait for replicas that are yet to be made"
    );
    settle(&mut world);
    assert!(world.map().pgs.iter().all(|pg| level_count(pg) == 3 && pg.min_in_sync == 2));
    world.run(set(1));
    settle(&mut world);
    assert!(world.map().pgs.iter().all(|pg| pg.members.len() == 1 && pg.min_in_sync == 1));
    assert_eq!(loads(&world), [2; 3]);
}

#[test]
pub(super) fn a_member_that_is_away_and_one_too_many_is_a_member_no_more() {
    let mut world = World::cluster(4);
    world.volume("v", 4, 2);
    world.do_the_work_of_primaries();
    world.kill(2);
    world.run(Command::SetReplicas { name: "v".to_owned(), replicas: 3 });
    assert!(world.map().pgs.iter().all(|pg| pg.members.len() == 3 && level_count(pg) == 3), "{:?}", world.map().pgs);
}

#[test]
fn nothing_moves_by_itself_while_a_box_is_away() {
    let mut world = World::cluster(4);
    world.volume("v", 2, 8);
    world.do_the_work_of_primaries();
    settle(&mut world);
    add(&mut world, 5, &[]);
    world.kill(1);
    assert_eq!(plan_of(&world), Plan::default());
    world.restart(1, true);
    world.do_the_work_of_primaries();
    assert!(!plan_of(&world).moves.is_empty());
    assert!(world.map().pgs.iter().all(|pg: &PgRecord| pg.members.iter().all(Member::is_in_sync)));
}

fn relocate(world: &mut World, from: u64, to: DiskId) -> CommandReply {
    let set_version = world.pg().set_version;
    world.run(Command::Relocate { pg: PG, set_version, from: Some(disk(from)), to: Some(to) })
}

pub(super) fn who_leaves_stays_until_another_has_its_replica() -> Outcome {
    let mut w = World::with_group(4, 3);
    let spare = (1..=4).find(|n| w.state(*n).is_none()).unwrap_or(0);
    let from = w.backups()[0];
    must!(matches!(relocate(&mut w, from, disk(spare)), CommandReply::SetChanged { .. }), "nothing moves");
    must!(level_count(&w.pg()) == 3, "a replica is given up before another one is made");
    let again = relocate(&mut w, from, disk(spare));
    must!(again == CommandReply::SetRefused(SetRefusal::Relocating), "two moves at a time: {again:?}");
    w.change(SetChange::BeginSync { disk: disk(spare) });
    must!(level_count(&w.pg()) == 3, "a replica is given up before the copy is complete");
    w.change(SetChange::Promote { disk: disk(spare) });
    must!(w.state(from).is_none() && level_count(&w.pg()) == 3, "it has not left: {:?}", w.pg().members);
    w.verdict()
}

pub(super) fn who_leads_hands_over_before_it_leaves() -> Outcome {
    let mut w = World::with_group(4, 3);
    let spare = (1..=4).find(|n| w.state(*n).is_none()).unwrap_or(0);
    let (from, to) = (w.leader_node(), w.backups()[0]);
    relocate(&mut w, from, disk(spare));
    w.change(SetChange::BeginSync { disk: disk(spare) });
    w.change(SetChange::Promote { disk: disk(spare) });
    must!(w.leader_node() == from, "the primary has left while it leads");
    let before = w.pg();
    let (epoch, set_version) = (before.epoch, before.set_version);
    w.run(Command::MovePrimary { pg: PG, epoch, set_version, to: disk(to) });
    must!(w.leader_node() == from, "it left before it knew");
    let Some(pending) = w.pg().pending_move else { return Err("nothing is handed over".to_owned()) };
    w.run(Command::CompleteMove { pg: PG, epoch, since: pending.since });
    must!(w.leader_node() == to && w.state(from).is_none(), "it has not left: {:?}", w.pg());
    w.verdict()
}

fn run_a_new_leader_once(w: &mut World) {
    let mut leader = Leader::new();
    let events = [LeaderEvent::BecameLeader { facts: read::facts(&w.view).unwrap() }, LeaderEvent::Tick];
    for action in events.into_iter().flat_map(|event| leader.step(event, BootTime::ZERO)) {
        if let LeaderAction::Propose(command) = action {
            w.run(command);
        }
    }
}

pub(super) fn a_move_ends_when_the_volume_gets_more_replicas() -> Outcome {
    let mut w = World::with_group(5, 3);
    let (from, spare) = (w.backups()[0], (1..=5).find(|n| w.state(*n).is_none()).unwrap_or(0));
    w.run(Command::DrainDisks { disks: vec![disk(from)], drain: true });
    relocate(&mut w, from, disk(spare));
    w.run(Command::SetReplicas { name: "v".to_owned(), replicas: 4 });
    w.change(SetChange::BeginSync { disk: disk(spare) });
    w.change(SetChange::Promote { disk: disk(spare) });
    run_a_new_leader_once(&mut w);
    must!(!plan_of(&w).moves.is_empty(), "the drain stands still");
    settle(&mut w);
    must!(w.state(from).is_none() && level_count(&w.pg()) == 4, "{:?}", w.pg());
    w.verdict()
}

pub(super) fn a_move_ends_when_its_target_is_gone_and_no_disk_can_replace_it() -> Outcome {
    for is_node_removed in [true, false] {
        let mut w = World::with_group(4, 3);
        let (from, target) = (w.backups()[0], (1..=4).find(|n| w.state(*n).is_none()).unwrap_or(0));
        relocate(&mut w, from, disk(target));
        w.change(SetChange::BeginSync { disk: disk(target) });
        if is_node_removed {
            w.kill(target);
            run_a_new_leader_once(&mut w);
            must!(w.state(target).is_some(), "the move ended although its target may return");
            w.run(Command::RemoveNode { node: NodeId(target) });
        } else {
            w.run(Command::DiskFailed { disk: disk(target), incarnation: w.incarnation(target) });
        }
        run_a_new_leader_once(&mut w);
        must!(read::wishes(&w.view).unwrap().leaving.is_empty(), "the move never ends: {:?}", w.pg());
        must!(w.state(target).is_none() && level_count(&w.pg()) == 3, "{:?}", w.pg());
        w.verdict()?;
    }
    Ok(())
}

pub(super) fn fewer_replicas_never_cost_the_last_good_one() -> Outcome {
    for (burnt, good) in [(2, 3), (3, 2)] {
        let mut w = World::with_group(3, 3);
        let known_by = (1..=3).map(|n| (NodeId(n), w.incarnation(n))).collect();
        w.run(Command::UseFeatures { up_to: FeatureLevel::KNOWN, known_by });
        for node in 1..=3 {
            w.kill(node);
        }
        w.run(Command::RemoveNode { node: NodeId(burnt) });
        w.run(Command::SetReplicas { name: "v".to_owned(), replicas: 2 });
        must!(
            w.pg().member(disk(good)).is_some_and(Member::is_level),
            "the last good copy is called stale: {:?}",
            w.pg()
        );
    }
    Ok(())
}

pub(super) fn no_two_replicas_share_a_node() -> Outcome {
    let mut w = World::cluster(2);
    let second = DiskId(0xe000);
    let disks = [disk(3), second].map(|disk| RegisterDisk { disk, capacity_bytes: 100 << 30, proof: None });
    w.run(Command::JoinNode { node: new_node("n3"), token: None });
    w.register_disks(3, 0, disks.to_vec());
    w.volume("v", 3, 1);
    w.level();
    let (own, other) = if w.pg().member(second).is_some() { (second, disk(3)) } else { (disk(3), second) };
    let refused = relocate(&mut w, 1, other);
    must!(refused == CommandReply::SetRefused(SetRefusal::UnfitSpare(other)), "two replicas on node 3: {refused:?}");
    // From one of its disks to the other is another matter.
    let set_version = w.pg().set_version;
    let moved = w.run(Command::Relocate { pg: PG, set_version, from: Some(own), to: Some(other) });
    must!(matches!(moved, CommandReply::SetChanged { .. }), "{moved:?}");
    w.verdict()
}

/// A disk of the primary's box was being replaced when a backup died. Gives that backup and the other one.
fn with_two_replicas_in_one_box(up_to: FeatureLevel) -> (World, [u64; 2]) {
    let mut w = World::with_group(3, 3);
    let known_by = (1..=3).map(|n| (NodeId(n), w.incarnation(n))).collect();
    w.run(Command::UseFeatures { up_to, known_by });
    let (own, backups, new) = (w.leader_node(), w.backups(), DiskId(0xe000));
    w.run(Command::AddDisk {
        disk: new,
        node: NodeId(own),
        incarnation: w.incarnation(own),
        capacity_bytes: 100 << 30,
    });
    w.run(Command::DrainDisks { disks: vec![disk(own)], drain: true });
    relocate(&mut w, own, new);
    w.kill(backups[0]);
    w.change(SetChange::BeginSync { disk: new });
    w.change(SetChange::Promote { disk: new });
    w.run(Command::DrainDisks { disks: vec![disk(own)], drain: false });
    (w, [backups[0], backups[1]])
}

pub(super) fn two_replicas_in_one_box_count_as_one() -> Outcome {
    let (mut w, [dead, other]) = with_two_replicas_in_one_box(FeatureLevel::KNOWN);
    w.kill(other);
    must!(w.pg().boxes_with(Member::is_level) == 2, "writes go on in one box alone: {:?}", w.pg().members);
    must!(w.state(dead).is_some(), "the replica of the third box is given up");
    Ok(())
}

pub(super) fn two_replicas_in_one_box_part() -> Outcome {
    for level in [FeatureLevel(replay::COPIES_BY_BOX.0 - 1), FeatureLevel::KNOWN] {
        let (mut w, [dead, _]) = with_two_replicas_in_one_box(level);
        w.run(Command::SetBalancing(weft_meta::records::Balancing::Off));
        w.restart(dead, true);
        w.do_the_work_of_primaries();
        settle(&mut w);
        must!((w.pg().members.len(), w.pg().boxes_with(Member::is_level)) == (3, 3), "{:?}", w.pg().members);
    }
    Ok(())
}

pub(super) fn a_box_that_lost_both_disks_of_a_move_takes_a_replica_again() -> Outcome {
    for level in [replay::COPIES_BY_BOX, FeatureLevel::KNOWN] {
        let mut w = World::with_group(3, 3);
        let known_by = (1..=3).map(|n| (NodeId(n), w.incarnation(n))).collect();
        w.run(Command::UseFeatures { up_to: level, known_by });
        let (own, second, third) = (w.backups()[0], DiskId(0xe000), DiskId(0xf000));
        let (node, incarnation) = (NodeId(own), w.incarnation(own));
        w.run(Command::AddDisk { disk: second, node, incarnation, capacity_bytes: 100 << 30 });
        relocate(&mut w, own, second);
        w.run(Command::DiskFailed { disk: disk(own), incarnation });
        w.run(Command::DiskFailed { disk: second, incarnation });
        w.run(Command::AddDisk { disk: third, node, incarnation, capacity_bytes: 100 << 30 });
        let mut clock = Clock::lead(&w);
        clock.pass(1000);
        let replacement = clock.heartbeat_all(&w).into_iter().find_map(|action| match action {
            LeaderAction::Propose(command @ Command::ReplaceMember { .. }) => Some(command),
            _ => None,
        });
        if level < replay::DEAD_TWINS {
            // Every box makes the same of the same log, also one of the release before.
            let (set_version, dead) = (w.pg().set_version, second);
            let reply = w.run(Command::ReplaceMember { pg: PG, set_version, dead, spare: third });
            must!(replacement.is_none() && matches!(reply, CommandReply::SetRefused(_)), "too early: {reply:?}");
            continue;
        }
        w.run(replacement.ok_or("the group stays without its third copy")?);
        w.do_the_work_of_primaries();
        must!(w.pg().boxes_with(Member::is_level) == 3, "no third copy: {:?}", w.pg().members);
        settle(&mut w);
        must!((w.pg().members.len(), w.pg().boxes_with(Member::is_level)) == (3, 3), "{:?}", w.pg().members);
    }
    Ok(())
}

pub(super) fn a_disk_that_is_needed_stays() -> Outcome {
    let mut w = World::with_group(4, 3);
    let held = disk(w.backups()[0]);
    let reply = w.run(Command::RemoveDisk { disk: held });
    must!(matches!(reply, CommandReply::Refused(_)), "a disk goes with its replicas: {reply:?}");
    w.verdict()
}

#[test]
fn a_disk_is_removed_when_nothing_is_on_it() {
    let mut w = World::with_group(4, 3);
    let held = w.backups()[0];
    let empty = (1..=4).find(|n| w.state(*n).is_none()).unwrap();
    assert_eq!(w.run(Command::RemoveDisk { disk: disk(empty) }), CommandReply::Done);
    let refused = relocate(&mut w, held, disk(empty));
    assert_eq!(refused, CommandReply::SetRefused(SetRefusal::NotLive(disk(empty))));
}

pub(super) fn no_move_begins_without_space_for_its_replica() -> Outcome {
    let mut world = World::cluster(3);
    world.volume("v", 2, 4);
    world.do_the_work_of_primaries();
    let (map, mut wishes) = (world.map(), read::wishes(&world.view).unwrap());
    wishes.drained.insert(disk(1));
    wishes.space.volume_bytes.insert(PG.volume, 80 << 30);
    // A replica has 20 GiB, and each disk keeps 10 GiB.
    for (free_gib, fits) in [(29_u64, false), (90, true)] {
        wishes.space.free_bytes = (1..=3).map(|node| (disk(node), free_gib << 30)).collect();
        let plan = forecast(&map, &wishes);
        must!(plan.moves.is_empty() != fits && plan.without_space.is_empty() == fits, "{free_gib} GiB: {plan:?}");
    }
    Ok(())
}

pub(super) fn a_further_disk_never_makes_a_volume_smaller() -> Outcome {
    // The GiB for each replica on the fullest disk.
    let share = |world: &World| {
        let (map, loads) = (world.map(), loads(world));
        let shares =
            map.disks.iter().zip(loads).filter_map(|(disk, load)| disk.capacity_bytes.checked_div(load as u64));
        shares.min().unwrap()
    };
    for (groups, gib) in (1..=30).flat_map(|gib| [(4, gib), (32, gib)]) {
        let mut world = World::cluster(3);
        world.volume("before", 3, groups);
        world.do_the_work_of_primaries();
        let before = share(&world);
        world.run(Command::JoinNode { node: new_node("n4"), token: None });
        world.register_disks(4, 0, vec![RegisterDisk { disk: disk(4), capacity_bytes: gib << 30, proof: None }]);
        settle(&mut world);
        must!(share(&world) * 102 >= before * 100, "{groups} groups and a disk of {gib} GiB: {:?}", loads(&world));
    }
    let mut world = World::cluster(3).with_all_features();
    world.run(Command::JoinNode { node: new_node("n4"), token: None });
    world.register_disks(4, 0, vec![RegisterDisk { disk: disk(4), capacity_bytes: 2 << 30, proof: None }]);
    world.volume("after", 3, 32);
    must!(loads(&world).contains(&0), "a new volume uses the tiny disk: {:?}", loads(&world));
    Ok(())
}
