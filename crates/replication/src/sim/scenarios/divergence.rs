//! Design 5.17: a returning replica with committed entries that its primary lacks.

use super::*;
use crate::DivergenceCause;

/// B loses a flushed write without knowing it, and serves alone. A is then started.
fn revert_b(world: &mut World) -> Verdict {
    put(world, 100, (0, 0), 5)?;
    insist(world, &flush_of(S))?;
    let records = world.nodes[&B].store.record_count();
    put(world, 101, (0, 0), 6)?;
    insist(world, &flush_of(S))?;
    world.run_ms(200);
    [A, B].into_iter().for_each(|node| world.crash(node));
    world.nodes.get_mut(&B).unwrap().store.revert(records);
    world.has_reverted = true;
    world.start(B, true);
    holds("A is removed", world.run_until(10_000, |world| !in_sync(world, A)))?;
    expect("what B serves", value_at(world, (0, 0))?, 5)?;
    world.start(A, true);
    Ok(())
}

fn causes(world: &World) -> Vec<(NodeId, DivergenceCause)> {
    world.divergences.iter().map(|(node, divergence)| (*node, divergence.cause)).collect()
}

#[test]
fn a_replica_with_writes_that_the_others_have_lost_is_not_resynced_until_they_are_saved() {
    let script = |mutant| {
        let world = &mut serving(2, 2, mutant);
        world.can_save_diverged = false;
        revert_b(world)?;
        world.run_ms(30_000);
        expect("the block on A", world.nodes[&A].store.block(chunk(0), 0).map(|(bytes, _)| bytes[0]), Some(6))?;
        expect("what A has reported", causes(world).first(), Some(&(A, DivergenceCause::Unexplained)))?;
        world.can_save_diverged = true;
        heal_and_converge(world)
    };
    certify(script, &[Mutant::OverwriteDiverged]);
}

#[test]
fn a_loss_that_a_replica_was_part_of_does_not_explain_a_later_divergence() {
    let script = |mutant| {
        let world = &mut serving(2, 2, mutant);
        put(world, 1, (0, 0), 1)?;
        [A, B].into_iter().for_each(|node| world.power_off(node));
        [A, B].into_iter().for_each(|node| world.start(node, false));
        heal_and_converge(world)?;
        holds("a loss was accepted", world.meta.record.loss_generation > LossGeneration(0))?;
        for node in [A, B] {
            let saved = world.nodes[&node].store.saved();
            expect("the generation of a replica", saved.loss_generation, world.meta.record.loss_generation)?;
        }
        revert_b(world)?;
        heal_and_converge(world)?;
        expect("what was reported", causes(world), vec![(A, DivergenceCause::Unexplained)])
    };
    certify(script, &[]);
}

#[test]
fn a_replica_that_returns_after_an_accepted_loss_saves_what_the_group_has_given_up() {
    let script = |mutant| {
        let world = &mut serving(2, 2, mutant);
        put(world, 1, (0, 0), 5)?;
        insist(world, &flush_of(S))?;
        let records = world.nodes[&B].store.record_count();
        put(world, 2, (0, 0), 6)?;
        world.run_ms(200);
        [A, B].into_iter().for_each(|node| world.crash(node));
        world.nodes.get_mut(&B).unwrap().store.revert(records);
        world.start(B, false);
        let has_accepted = |world: &World| world.meta.record.loss_generation > LossGeneration(0);
        holds("B goes on alone", world.run_until(120_000, has_accepted))?;
        world.start(A, true);
        heal_and_converge(world)?;
        expect("what was reported", causes(world), vec![(A, DivergenceCause::AcceptedLoss)])
    };
    certify(script, &[]);
}

#[test]
fn after_an_accepted_loss_a_replica_saves_the_last_write_that_it_did_not_know_to_be_committed() {
    // With three replicas A stays in the in-sync set and is reconciled, and with two it is resynced.
    for members in [2, 3] {
        let script = |mutant| {
            let world = &mut serving(members, members, mutant);
            put(world, 1, (0, 0), 5)?;
            if members == 3 {
                world.crash(C);
                holds("C is removed", world.run_until(6000, |world| !in_sync(world, C)))?;
            }
            insist(world, &flush_of(S))?;
            world.run_ms(200);
            let records = [A, B].map(|node| world.nodes[&node].store.record_count());
            put(world, 2, (0, 0), 6)?;
            [A, B].into_iter().for_each(|node| world.crash(node));
            // A keeps the entry, and not the mark that follows it.
            for (node, records) in [(A, records[0] + 1), (B, records[1])] {
                world.nodes.get_mut(&node).unwrap().store.revert(records);
            }
            expect("the block on A", world.nodes[&A].store.block(chunk(0), 0).map(|(bytes, _)| bytes[0]), Some(6))?;
            world.start(B, false);
            let has_accepted = |world: &World| world.meta.record.loss_generation > LossGeneration(0);
            holds("B goes on alone", world.run_until(120_000, has_accepted))?;
            world.run_ms(5000);
            world.start(A, true);
            if members == 3 {
                world.start(C, true);
            }
            heal_and_converge(world)?;
            expect("what was reported", causes(world), vec![(A, DivergenceCause::AcceptedLoss)])
        };
        certify(script, &[Mutant::SaveOnlyCommitted]);
    }
}
