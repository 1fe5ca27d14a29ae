//! design 6.6: what needs hashes waits for them, and listings go in steps.

use super::fills::discard_of;
use super::*;

#[test]
fn a_resync_waits_for_the_hashes_of_either_side_and_writes_do_not() {
    for node in [A, C] {
        let world = &mut serving(3, 3, None);
        stale_c(world, 10).unwrap();
        world.nodes.get_mut(&node).unwrap().store.cold.insert(chunk(6));
        world.start(C, true);
        assert!(!world.run_until(3000, |w| in_sync(w, C)));
        put(world, 500, (6, 4096), 3).unwrap();
        world.nodes.get_mut(&node).unwrap().store.cold.clear();
        world.feed(node, Event::Loaded);
        assert!(world.run_until(500, |w| in_sync(w, C)));
        heal_and_converge(world).unwrap();
    }
}

#[test]
fn a_listing_in_steps_has_the_chunks_that_are_gone() {
    let script = |mutant| {
        let world = &mut serving(3, 3, mutant);
        stale_c(world, 10)?;
        insist(world, &discard_of(500, 9, (0, 1)))?;
        world.nodes.get_mut(&A).unwrap().store.leave_empty();
        insist(world, &flush_of(S))?;
        world.run_ms(200);
        world.nodes.get_mut(&A).unwrap().store.trim();
        world.start(C, true);
        holds("C is back", world.run_until(10_000, |w| in_sync(w, C)))?;
        expect("the discarded block", world.nodes[&C].store.block(chunk(9), 0).is_some(), false)
    };
    certify(script, &[Mutant::ListWithoutRemovals]);
}

#[test]
fn comparisons_keep_to_the_pace_of_a_resync() {
    let world = &mut serving(3, 3, None);
    (0..200).for_each(|index| put(world, u64::from(index) + 1, (index, 0), 1).unwrap());
    world.feed(A, Event::ResyncRate { bytes_per_second: 1 << 20, yields: true });
    world.feed(C, Event::Outvoted);
    assert!(world.run_until(6000, |w| !in_sync(w, C)));
    // All chunks are equal, and 32 are compared in a second.
    assert!(!world.run_until(3500, |w| in_sync(w, C)));
    heal_and_converge(world).unwrap();
}
