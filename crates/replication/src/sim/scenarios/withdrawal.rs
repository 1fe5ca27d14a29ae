//! Decision 0059: an outvoted replica withdraws and is resynced in full, unless the group needs it.

use super::*;

/// The first block is 6 and durable, but `node` has lost that write in silence: it has 5, with a hash that fits. The scrub outvotes it.
fn outvote(world: &mut World, node: NodeId) -> Verdict {
    put(world, 1, (0, 0), 5)?;
    let old = world.nodes[&node].store.block(chunk(0), 0);
    put(world, 2, (0, 0), 6)?;
    insist(world, &flush_of(S))?;
    world.run_ms(300);
    let store = &mut world.nodes.get_mut(&node).unwrap().store;
    store.trim();
    store.set_back(chunk(0), 0, old);
    world.feed(node, Event::Outvoted);
    Ok(())
}

fn is_resynced(world: &mut World, node: NodeId, within_ms: u64) -> Verdict {
    let is_right = |w: &World| w.nodes[&node].store.block(chunk(0), 0).is_some_and(|(bytes, _)| bytes[0] == 6);
    holds("it is resynced", world.run_until(within_ms, |w| in_sync(w, node) && is_right(w)))
}

/// A and B serve, and neither can withdraw.
fn without_c(mutant: Option<Mutant>) -> Result<World, String> {
    let mut world = serving(3, 3, mutant);
    world.crash(C);
    holds("C is removed", world.run_until(6000, |w| !in_sync(w, C)))?;
    Ok(world)
}

#[test]
fn an_outvoted_replica_is_resynced_and_can_lead_again() {
    let script = |mutant| {
        for node in [A, B] {
            let mut world = serving(3, 3, mutant);
            outvote(&mut world, node)?;
            is_resynced(&mut world, node, 15_000)?;
            heal_and_converge(&mut world)?;
            world.meta.begin_move(disk(node));
            world.broadcast_map();
            holds("it leads", world.run_until(5000, |w| w.meta.record.primary == Some(disk(node))))?;
            expect("what it serves", value_at(&mut world, (0, 0))?, 6)?;
        }
        Ok(())
    };
    certify(script, &[]);
}

/// An idle group does not notice a silent secondary, and a write would wait for it.
#[test]
fn who_withdraws_says_so() {
    let script = |mutant| {
        for writes in [false, true] {
            let mut world = serving(3, 3, mutant);
            outvote(&mut world, B)?;
            if writes {
                let written = ask(&mut world, write_of(S, 3, 0, (1, 0), 7), 1000);
                expect("a write meanwhile", written, Some(Ok(Reply::Written)))?;
            }
            is_resynced(&mut world, B, 5000)?;
            heal_and_converge(&mut world)?;
        }
        Ok(())
    };
    certify(script, &[Mutant::WithdrawSilently]);
}

/// The primary's block is bad, and the good copies of the others do not have the primary's hash.
#[test]
fn who_gives_way_says_of_no_block_that_it_is_lost() {
    let script = |mutant| {
        // A write of a part reads the rest of its block.
        for request in [read_of(T, (0, 0)), write_bytes(S, 3, 0, (0, 0), 512, 6)] {
            let mut world = serving(3, 3, mutant);
            world.lose_changes = true;
            outvote(&mut world, A)?;
            world.nodes.get_mut(&A).unwrap().store.bad.insert((chunk(0), 0));
            let moving = DataError::NotServing { reason: weft_types::error::NotServing::Moving };
            expect("before the move", ask(&mut world, request.clone(), 500), Some(Err(moving)))?;
            world.lose_changes = false;
            insist(&mut world, &request)?;
            expect("what is read", value_at(&mut world, (0, 0))?, 6)?;
        }
        Ok(())
    };
    certify(script, &[Mutant::CorruptBeforeYield]);
}

#[test]
fn an_outvoted_replica_stays_while_it_is_needed() {
    let script = |mutant| {
        let mut world = without_c(mutant)?;
        outvote(&mut world, B)?;
        let written = ask(&mut world, write_of(S, 3, 0, (1, 0), 7), 1000);
        expect("a write meanwhile", written, Some(Ok(Reply::Written)))?;
        let is_up_to_date = |w: &World| w.meta.record.member(disk(B)).is_some_and(weft_types::Member::is_level);
        holds("B stays up to date", !world.run_until(6000, |w| !is_up_to_date(w)))?;
        // With C there are enough.
        world.start(C, true);
        is_resynced(&mut world, B, 30_000)?;
        heal_and_converge(&mut world)
    };
    certify(script, &[Mutant::WithdrawAlways]);
}

#[test]
fn an_outvoted_primary_that_has_to_stay_lets_another_replica_serve_a_block_that_stays_bad() {
    let script = |mutant| {
        for request in [read_of(T, (1, 0)), write_bytes(S, 4, 0, (1, 0), 512, 7)] {
            let mut world = without_c(mutant)?;
            outvote(&mut world, A)?;
            put(&mut world, 3, (1, 0), 7)?;
            let store = &mut world.nodes.get_mut(&A).unwrap().store;
            store.bad.insert((chunk(1), 0));
            store.drops_repairs = true;
            insist(&mut world, &request)?;
            expect("what is read", value_at(&mut world, (1, 0))?, 7)?;
            holds("A stays in the set", in_sync(&world, A))?;
        }
        Ok(())
    };
    certify(script, &[Mutant::DamagedReaderLeadsOn]);
}

#[test]
fn an_outvoted_primary_that_cannot_copy_a_chunk_lets_another_replica_do_it() {
    let script = |mutant| {
        let mut world = without_c(mutant)?;
        outvote(&mut world, A)?;
        world.nodes.get_mut(&A).unwrap().store.lost_hashes.insert((chunk(0), 0));
        // No rewrite restores the hash.
        world.lose = Some(Box::new(|e| between(B, A, e) && matches!(e.message, Message::FetchedBlocks { .. })));
        world.start(C, true);
        is_resynced(&mut world, C, 30_000)?;
        is_resynced(&mut world, A, 30_000)?;
        heal_and_converge(&mut world)
    };
    certify(script, &[Mutant::DamagedSourceLeadsOn]);
}
