//! Rebuilds go to disks with free space (design 5.12).

use super::leading::Clock;
use super::world::{World, disk};
use super::{Outcome, must};
use std::collections::BTreeMap;
use weft_meta::groups::level_count;
use weft_meta::leader::LeaderAction;
use weft_meta::spare_space::{DiskUsage, SpareSpace};
use weft_meta::{Command, CommandReply, read};
use weft_proto::admin::RebuildWait;
use weft_proto::control::SetChange;
use weft_types::{DiskId, NodeId};

/// One percent of a disk.
const GIB: u64 = 1 << 30;

fn add_disk(world: &mut World, node: u64, id: u64) -> DiskId {
    let incarnation = world.incarnation(node);
    world.run(Command::AddDisk { disk: disk(id), node: NodeId(node), incarnation, capacity_bytes: 100 * GIB });
    disk(id)
}

fn fail_disk(world: &mut World, node: u64) {
    let incarnation = world.incarnation(node);
    world.run(Command::DiskFailed { disk: disk(node), incarnation });
}

/// A leader that knows the free space of these disks from its first step on.
fn lead(world: &World, free_gib: &[(DiskId, u64)]) -> Clock {
    let mut clock = Clock::lead(world);
    clock.free_bytes = free_gib.iter().map(|(disk, gib)| (*disk, gib * GIB)).collect();
    clock.heartbeat_all(world);
    clock
}

/// The distinct replacements and moves that the leader proposes in this time.
fn placements(clock: &mut Clock, world: &World, seconds: u64) -> Vec<Command> {
    let mut actions = clock.applied(world);
    for _ in 0..2 * seconds {
        clock.pass(500);
        actions.extend(clock.heartbeat_all(world));
    }
    let mut commands = Vec::new();
    for action in actions {
        if let LeaderAction::Propose(command @ (Command::ReplaceMember { .. } | Command::Relocate { .. })) = action
            && !commands.contains(&command)
        {
            commands.push(command);
        }
    }
    commands
}

fn waits(clock: &Clock) -> Vec<RebuildWait> {
    clock.leader.pending_rebuilds(clock.now).iter().map(|rebuild| rebuild.wait).collect()
}

pub(super) fn a_spare_needs_free_space_unless_its_group_is_below_the_minimum() -> Outcome {
    let mut world = World::with_group(3, 3);
    let backups = world.backups();
    let spare = add_disk(&mut world, backups[0], 100);
    let mut clock = lead(&world, &[(spare, 9)]);
    fail_disk(&mut world, backups[0]);
    let proposed = placements(&mut clock, &world, 5);
    must!(proposed.is_empty() && waits(&clock) == [RebuildWait::NoSpace], "{proposed:?}, {:?}", waits(&clock));

    let takes_spare =
        |proposed: &[Command]| matches!(proposed, [Command::ReplaceMember { spare: chosen, .. }] if *chosen == spare);
    clock.free_bytes = vec![(spare, 11 * GIB)];
    let proposed = placements(&mut clock, &world, 5);
    must!(takes_spare(&proposed), "with free space: {proposed:?}");

    clock.free_bytes = vec![(spare, 9 * GIB)];
    clock.heartbeat_all(&world);
    world.kill(backups[1]);
    let proposed = placements(&mut clock, &world, 5);
    must!(takes_spare(&proposed), "below the minimum: {proposed:?}");
    Ok(())
}

pub(super) fn a_stopped_rebuild_moves_to_a_disk_with_free_space() -> Outcome {
    let mut world = World::cluster(3).with_all_features();
    world.volume("v", 3, 2);
    world.do_the_work_of_primaries();
    world.run(Command::SetBalancing(weft_meta::records::Balancing::Off));
    let (small, large) = (add_disk(&mut world, 3, 100), disk(101));
    fail_disk(&mut world, 3);
    world.do_the_work_of_primaries();
    for pg in world.map().pgs {
        world.run(Command::ReplaceMember { pg: pg.pg, set_version: pg.set_version, dead: disk(3), spare: small });
    }
    for pg in world.map().pgs {
        world.run(Command::ChangeSet(World::request_of(&pg, SetChange::BeginSync { disk: small })));
    }
    add_disk(&mut world, 3, 101);
    // Above the headroom, and too little for a stopped resync to begin again.
    let mut clock = lead(&world, &[(small, 11), (large, 100)]);
    let early = placements(&mut clock, &world, 50);
    must!(early.is_empty(), "a replica that may only catch up is moved: {early:?}");
    let mut proposed = placements(&mut clock, &world, 20);
    let is_redirect =
        matches!(proposed[..], [Command::Relocate { from, to, .. }] if (from, to) == (Some(small), Some(large)));
    must!(is_redirect, "{proposed:?}");
    let reply = world.run(proposed.remove(0));
    must!(matches!(reply, CommandReply::SetChanged { .. }), "{reply:?}");
    let next = placements(&mut clock, &world, 5);
    must!(next.is_empty(), "the disk takes a second replica at once: {next:?}");

    world.change(SetChange::BeginSync { disk: large });
    world.change(SetChange::Promote { disk: large });
    let pg = world.pg();
    must!(level_count(&pg) == 3 && pg.member(small).is_none(), "{pg:?}");
    let next = placements(&mut clock, &world, 5);
    must!(next.len() == 1, "the other group follows: {next:?}");
    world.verdict()
}

#[test]
fn the_leader_says_when_a_rebuild_begins() {
    let waits_after_a_minute = |nodes: u64, in_maintenance: bool| {
        let mut world = World::with_group(nodes, 3);
        let dead = world.backups()[0];
        world.run(Command::SetMaintenance { node: NodeId(dead), on: in_maintenance });
        world.kill(dead);
        let mut clock = lead(&world, &[]);
        placements(&mut clock, &world, 60);
        waits(&clock)
    };
    assert_eq!(waits_after_a_minute(4, false), [RebuildWait::Seconds(540)]);
    assert_eq!(waits_after_a_minute(4, true), [RebuildWait::Maintenance]);
    assert_eq!(waits_after_a_minute(3, false), [RebuildWait::NoSpare]);
}

pub(super) fn only_free_space_makes_a_shortfall() -> Outcome {
    // Twelve replicas: four on each of three nodes, or three on each of four.
    let shortfall_gib = |nodes: u64, data_gib: u64| {
        let mut world = World::cluster(nodes);
        world.volume("v", 3, 4);
        world.do_the_work_of_primaries();
        super::balance::settle(&mut world);
        let (map, wishes) = (world.map(), read::wishes(&world.view).unwrap());
        let each = DiskUsage { free_bytes: (100 - data_gib) * GIB, data_bytes: data_gib * GIB };
        let usage: BTreeMap<DiskId, DiskUsage> = map.disks.iter().map(|disk| (disk.id, each)).collect();
        SpareSpace::new(&map, &wishes, &usage).shortfall_bytes(&[disk(1)]) / GIB
    };
    let found = [shortfall_gib(3, 80), shortfall_gib(4, 66), shortfall_gib(4, 69)];
    must!(found == [0, 0, 69], "{found:?}");
    Ok(())
}
