//! design 13.2: for how long the primary waits for a slow replica, by what the group has without it.

use super::*;

fn mute(world: &mut World, node: NodeId) {
    world.lose = Some(Box::new(move |e| between(node, A, e)));
}

#[test]
fn the_second_of_two_replicas_leaves_only_when_it_has_failed() {
    let script = |mutant| {
        let world = &mut serving(2, 2, mutant);
        (world.meta.record.replicas, world.meta.record.min_in_sync) = (2, 1);
        world.meta.version = world.meta.version.next();
        world.broadcast_map();
        put(world, 1, (0, 0), 5)?;
        mute(world, B);
        world.request(write_of(S, 2, 0, (0, 0), 6));
        holds("a slow replica stays", !world.run_until(8000, |w| !in_sync(w, B)))?;
        holds("one that has failed leaves", world.run_until(4000, |w| !in_sync(w, B)))?;
        put(world, 2, (0, 0), 6)
    };
    certify(script, &[Mutant::DropLastRedundancy]);
}

/// The minimum does not hold a replica that is behind, and a slow one falls behind with each change of the primary.
#[test]
fn a_replica_that_is_behind_stays_while_another_is_dead() {
    let script = |mutant| {
        let world = &mut serving(3, 3, mutant);
        put(world, 1, (0, 0), 5)?;
        world.crash(B);
        world.meta.node_dead(B);
        mute(world, C);
        world.meta.elect(None);
        world.broadcast_map();
        let state = |w: &World| w.meta.record.member(disk(C)).map(|member| member.state);
        let behind = Some(MemberState::InSync { lossy: false, behind: true });
        holds("C falls behind", world.run_until(5000, |w| state(w) == behind))?;
        holds("C stays", !world.run_until(5000, |w| state(w) != behind))?;
        world.lose = None;
        put(world, 2, (0, 0), 6)
    };
    certify(script, &[Mutant::DropLastRedundancy]);
}

#[test]
fn neither_writes_nor_flushes_wait_long_for_a_node_on_probation() {
    for request in [write_of(S, 2, 0, (0, 0), 6), flush_of(S)] {
        let script = |mutant| {
            let world = &mut serving(3, 3, mutant);
            world.meta.on_probation = Some(C);
            world.meta.version = world.meta.version.next();
            world.broadcast_map();
            holds("it stays while it works", !world.run_until(2000, |w| !in_sync(w, C)))?;
            put(world, 1, (0, 0), 5)?;
            mute(world, C);
            holds("the guest goes on", ask(world, request.clone(), 400).is_some_and(|reply| reply.is_ok()))
        };
        certify(script, &[Mutant::AwaitProbation]);
    }
}

#[test]
fn a_replica_in_quarantine_steps_in_at_once() {
    let script = |mutant| {
        let mut world = World::new(7, 3, 2, mutant);
        world.meta.quarantined = Some(disk(C));
        world.run_ms(7000);
        world.crash(B);
        // The minimum keeps B in the set, so the set's version stays.
        world.meta.nodes.get_mut(&B).unwrap().live = false;
        world.meta.version = world.meta.version.next();
        world.meta.quarantined = None;
        world.broadcast_map();
        holds("C replaces B", world.run_until(1000, |w| in_sync(w, C)))
    };
    certify(script, &[Mutant::StepInAfterBackoff]);
}

#[test]
fn a_primary_that_cannot_store_its_promise_has_no_other_replica_removed() {
    let script = |mutant| {
        let world = &mut serving(3, 3, mutant);
        world.run_ms(1000);
        world.sync_us = 3_600_000_000;
        world.meta.elect(None);
        world.broadcast_map();
        holds("the others stay", !world.run_until(15_000, |w| !in_sync(w, B) || !in_sync(w, C)))
    };
    certify(script, &[Mutant::BlameForOwnDelay]);
}
