//! design 5.12: a resync stops short of a full disk.

use super::*;
use crate::sim::store::ModelStore;

/// Of a disk. It is far more than a primary has in flight.
const PERCENT: u64 = 100 << 20;

fn leave_free(world: &mut World, node: NodeId, bytes: u64) {
    world.nodes.get_mut(&node).unwrap().store.credits = bytes;
}

fn world_of(mutant: Option<Mutant>) -> World {
    let mut world = serving(3, 3, mutant);
    world.capacity_bytes = 100 * PERCENT;
    world
}

/// C is down and has one block. It lacks eight more, and no journal goes back to them.
fn lacking_c(world: &mut World) -> Verdict {
    stale_c(world, 1)?;
    for index in 1..=8 {
        put(world, u64::from(index) + 200, (index, 0), 3)?;
    }
    insist(world, &flush_of(S))?;
    world.run_ms(200);
    for node in [A, B] {
        world.nodes.get_mut(&node).unwrap().store.trim();
    }
    Ok(())
}

fn stopped_targets(world: &World) -> Vec<weft_types::DiskId> {
    world.nodes[&A].replica.as_ref().map(crate::Replica::resyncs_awaiting_space).unwrap_or_default()
}

fn start_until_it_stops(world: &mut World, free_bytes: u64) -> Verdict {
    leave_free(world, C, free_bytes);
    world.start(C, true);
    holds("the resync stops", world.run_until(10_000, |w| stopped_targets(w) == [disk(C)]))
}

#[test]
fn a_resync_stops_short_of_a_full_disk_and_goes_on_when_there_is_space() {
    certify(
        |mutant| {
            let mut world = world_of(mutant);
            lacking_c(&mut world)?;
            start_until_it_stops(&mut world, PERCENT)?;
            put(&mut world, 300, (20, 0), 4)?;
            // Just above the headroom of 2 %.
            leave_free(&mut world, C, 2 * PERCENT + 1);
            world.run_ms(20_000);
            expect("the blocks of C", world.nodes[&C].store.present_blocks(), 1)?;
            let begun = world.reports.iter().filter(|(_, report)| matches!(report, Report::ResyncBegan { .. }));
            expect("resyncs", begun.count(), 1)?;
            leave_free(&mut world, C, 3 * PERCENT);
            holds("C returns", world.run_until(10_000, |w| in_sync(w, C)))?;
            heal_and_converge(&mut world)
        },
        &[
            Mutant::ResyncFillsDisk,
            Mutant::StreamToStoppedTarget,
            Mutant::RestartStoppedResync,
            Mutant::ResumeWithoutMargin,
            Mutant::ForgetStoppedTarget,
            Mutant::CatchUpStopsEarly,
        ],
    );
}

#[test]
fn a_new_replica_leaves_more_headroom_than_one_that_returns() {
    let mut world = world_of(None);
    lacking_c(&mut world).unwrap();
    world.nodes.get_mut(&C).unwrap().store = ModelStore::new();
    start_until_it_stops(&mut world, 9 * PERCENT).unwrap();
    leave_free(&mut world, C, 13 * PERCENT);
    heal_and_converge(&mut world).unwrap();
}

#[test]
fn a_group_below_its_minimum_heals_into_the_headroom() {
    certify(
        |mutant| {
            let mut world = world_of(mutant);
            lacking_c(&mut world)?;
            start_until_it_stops(&mut world, PERCENT)?;
            world.crash(B);
            holds("C returns", world.run_until(30_000, |w| in_sync(w, C)))
        },
        &[Mutant::StopBelowMinimum],
    );
}

#[test]
fn a_replica_returns_to_a_group_whose_disks_are_all_nearly_full() {
    certify(
        |mutant| {
            let mut world = world_of(mutant);
            [A, B, C].into_iter().for_each(|node| leave_free(&mut world, node, PERCENT));
            lacking_c(&mut world)?;
            world.start(C, true);
            heal_and_converge(&mut world)
        },
        &[Mutant::StopBesideFullReplicas],
    );
}

#[test]
fn a_resync_that_only_overwrites_needs_no_headroom() {
    certify(
        |mutant| {
            let mut world = world_of(mutant);
            stale_c(&mut world, 4)?;
            leave_free(&mut world, C, PERCENT);
            world.start(C, true);
            heal_and_converge(&mut world)
        },
        &[Mutant::OverwritesNeedHeadroom],
    );
}
