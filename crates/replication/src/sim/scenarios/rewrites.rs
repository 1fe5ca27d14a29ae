//! Design 5.15: a block that has a good copy on any replica is read and repaired, even if no replica is whole.

use super::*;
use crate::sim::CHUNK_BLOCKS;
use std::ops::Range;

const BLOCK: u32 = BLOCK_SIZE as u32;

/// Block `n` of chunk 0 has the value `n + 10`, but for block 1, which is absent.
fn written(members: u64, mutant: Option<Mutant>) -> Result<World, String> {
    let mut world = serving(members, members, mutant);
    for block in (0..u32::from(CHUNK_BLOCKS)).filter(|block| *block != 1) {
        put(&mut world, u64::from(block) + 1, (0, block * BLOCK), u64::from(block) + 10)?;
    }
    insist(&mut world, &flush_of(S))?;
    Ok(world)
}

fn lose_hashes(world: &mut World, node: NodeId, blocks: Range<u16>) {
    let lost = &mut world.nodes.get_mut(&node).unwrap().store.lost_hashes;
    lost.extend(blocks.map(|block| (chunk(0), block)));
}

fn lost_blocks(world: &World) -> usize {
    world.nodes.values().map(|node| node.store.lost_hashes.len()).sum()
}

fn is_as_written(world: &mut World) -> Verdict {
    holds("all hashes are back", world.run_until(10_000, |world| lost_blocks(world) == 0))?;
    for block in 0..u32::from(CHUNK_BLOCKS) {
        let wanted = if block == 1 { 0 } else { u64::from(block) + 10 };
        expect("a block", value_at(world, (0, block * BLOCK))?, wanted)?;
    }
    holds("the absent block stays so", world.nodes.values().all(|node| node.store.block(chunk(0), 1).is_none()))?;
    heal_and_converge(world)
}

#[test]
fn replicas_that_have_each_lost_a_part_of_one_chunk_repair_each_other_and_stay_in_sync() {
    let script = |mutant| {
        let mut world = written(2, mutant)?;
        let set_version = world.meta.record.set_version;
        lose_hashes(&mut world, A, 0..CHUNK_BLOCKS / 2);
        lose_hashes(&mut world, B, CHUNK_BLOCKS / 2..CHUNK_BLOCKS);
        is_as_written(&mut world)?;
        expect("the in-sync set", world.meta.record.set_version, set_version)
    };
    certify(script, &[Mutant::KeepLostHashes]);
}

#[test]
fn a_rewrite_takes_each_block_from_the_replica_whose_data_are_good() {
    let script = |mutant| {
        let mut world = written(3, mutant)?;
        lose_hashes(&mut world, A, 0..CHUNK_BLOCKS);
        world.nodes.get_mut(&B).unwrap().store.bad.insert((chunk(0), 0));
        world.nodes.get_mut(&C).unwrap().store.bad.insert((chunk(0), 2));
        is_as_written(&mut world)
    };
    certify(script, &[]);
}

#[test]
fn a_block_that_no_replica_knows_fails_and_does_not_hold_up_the_others() {
    let script = |mutant| {
        let mut world = written(2, mutant)?;
        lose_hashes(&mut world, A, 0..3);
        lose_hashes(&mut world, B, 0..1);
        expect("its neighbour", value_at(&mut world, (0, 2 * BLOCK))?, 12)?;
        world.run_ms(200);
        expect("the lost block", ask(&mut world, read_of(S, (0, 0)), 1000), Some(Err(DataError::Corrupt)))?;
        expect("lost blocks", lost_blocks(&world), 2)?;
        put(&mut world, 100, (0, 0), 10)?;
        is_as_written(&mut world)
    };
    certify(script, &[]);
}

#[test]
fn a_block_that_was_skipped_while_its_only_source_was_silent_is_fetched_when_that_answers() {
    let script = |mutant| {
        let mut world = written(3, mutant)?;
        lose_hashes(&mut world, A, 0..4);
        world.nodes.get_mut(&C).unwrap().store.bad.insert((chunk(0), 0));
        world.lose = Some(Box::new(|e| e.from == disk(B) && matches!(e.message, Message::ChunkHashed { .. })));
        holds("C has given other blocks", world.run_until(5000, |world| lost_blocks(world) < 4))?;
        world.lose = None;
        holds("B gives the first block", world.run_until(3000, |world| lost_blocks(world) == 0))?;
        is_as_written(&mut world)
    };
    certify(script, &[]);
}

#[test]
fn an_old_verdict_on_a_chunk_does_not_fail_a_read_after_new_damage() {
    let script = |mutant| {
        let mut world = written(2, mutant)?;
        [A, B].into_iter().for_each(|node| lose_hashes(&mut world, node, 0..1));
        world.run_ms(2000);
        put(&mut world, 100, (0, 0), 10)?;
        world.run_ms(20_000);
        lose_hashes(&mut world, A, 2..3);
        let first = ask(&mut world, read_of(S, (0, 2 * BLOCK)), 1000);
        holds("the client is not told that the block is lost", first != Some(Err(DataError::Corrupt)))?;
        is_as_written(&mut world)
    };
    certify(script, &[]);
}

#[test]
fn a_write_does_not_overtake_a_rewrite() {
    let script = |mutant| {
        let mut world = written(2, mutant)?;
        lose_hashes(&mut world, A, 0..1);
        world.keep = Some(Box::new(|envelope| matches!(envelope.message, Message::FetchedBlocks { .. })));
        holds("the block is on its way", world.run_until(3000, |world| !world.kept.is_empty()))?;
        let write = world.request_to(A, write_of(S, 100, 0, (0, 0), 77));
        world.run_ms(20);
        world.keep = None;
        for envelope in std::mem::take(&mut world.kept) {
            world.send(B, envelope);
        }
        expect("the write", answer(&mut world, write, 1000), Some(Ok(Reply::Written)))?;
        world.run_ms(100);
        expect("the block", value_at(&mut world, (0, 0))?, 77)?;
        heal_and_converge(&mut world)
    };
    certify(script, &[Mutant::RewriteWithoutLock]);
}

/// C is out, and has missed a write to block 0 that no journal has any more.
fn with_stale_c(mutant: Option<Mutant>) -> Result<World, String> {
    let mut world = written(3, mutant)?;
    world.crash(C);
    holds("C is removed", world.run_until(6000, |world| !in_sync(world, C)))?;
    put(&mut world, 100, (0, 0), 77)?;
    insist(&mut world, &flush_of(S))?;
    world.run_ms(200);
    world.nodes.values_mut().for_each(|node| node.store.trim());
    Ok(world)
}

#[test]
fn a_stale_replica_does_not_bring_back_an_old_block() {
    let script = |mutant| {
        let mut world = with_stale_c(mutant)?;
        [A, B].into_iter().for_each(|node| lose_hashes(&mut world, node, 0..1));
        world.start(C, true);
        world.run_ms(15_000);
        holds("the block is not read", !matches!(ask(&mut world, read_of(S, (0, 0)), 1000), Some(Ok(_))))
    };
    certify(script, &[Mutant::RewriteFromAnybody]);
}

#[test]
fn a_returning_replica_repairs_the_chunks_that_have_not_changed_since_it_left() {
    let script = |mutant| {
        let mut world = written(3, mutant)?;
        world.crash(C);
        holds("C is removed", world.run_until(6000, |world| !in_sync(world, C)))?;
        put(&mut world, 100, (1, 0), 77)?;
        insist(&mut world, &flush_of(S))?;
        world.run_ms(200);
        world.nodes.values_mut().for_each(|node| node.store.trim());
        [A, B].into_iter().for_each(|node| lose_hashes(&mut world, node, 0..CHUNK_BLOCKS));
        world.run_ms(1000);
        world.start(C, true);
        is_as_written(&mut world)
    };
    certify(script, &[]);
}

#[test]
fn a_resync_that_waits_for_lost_hashes_lets_the_member_in_that_has_them() {
    let script = |mutant| {
        let mut world = written(4, mutant)?;
        let late = NodeId(4);
        // C misses a write to chunk 0, and the late one only a write to chunk 1.
        for (node, index) in [(C, 0), (late, 1)] {
            world.crash(node);
            holds("it is removed", world.run_until(6000, |world| !in_sync(world, node)))?;
            put(&mut world, 100 + u64::from(index), (index, 0), 10)?;
        }
        insist(&mut world, &flush_of(S))?;
        world.run_ms(200);
        world.nodes.values_mut().for_each(|node| node.store.trim());
        [A, B].into_iter().for_each(|node| lose_hashes(&mut world, node, 0..CHUNK_BLOCKS));
        world.start(C, true);
        world.run_ms(10_000);
        holds("the resync of C waits", state(&world, C) == MemberState::Syncing)?;
        world.start(late, true);
        is_as_written(&mut world)
    };
    certify(script, &[Mutant::BlockedResyncKeepsTurn]);
}

#[test]
fn a_bad_block_is_repaired_from_a_replica_that_is_being_resynced() {
    let script = |mutant| {
        let mut world = with_stale_c(mutant)?;
        for node in [A, B] {
            world.nodes.get_mut(&node).unwrap().store.bad.insert((chunk(0), 2));
        }
        world.lose = Some(Box::new(|envelope| matches!(envelope.message, Message::ChunkHashed { .. })));
        world.start(C, true);
        let has_begun = |world: &World| world.reports.iter().any(|(_, it)| matches!(it, Report::ResyncBegan { .. }));
        holds("the resync begins", world.run_until(10_000, has_begun))?;
        let read = ask(&mut world, read_of(S, (0, 2 * BLOCK)), 1000);
        holds("the block is read", matches!(read, Some(Ok(_))) && !in_sync(&world, C))
    };
    certify(script, &[Mutant::RepairOnlyFromInSync]);
}

#[test]
fn a_resync_does_not_copy_a_block_that_has_lost_its_hash_since_it_was_read() {
    let script = |mutant| {
        let mut world = written(3, mutant)?;
        world.crash(C);
        holds("C is removed", world.run_until(6000, |world| !in_sync(world, C)))?;
        insist(&mut world, &super::fills::discard_of(100, 0, (0, 1)))?;
        insist(&mut world, &flush_of(S))?;
        world.run_ms(200);
        world.nodes.values_mut().for_each(|node| node.store.trim());
        world.keep = Some(Box::new(|envelope| matches!(envelope.message, Message::ChunkHashed { .. })));
        world.start(C, true);
        holds("C has sent its hashes", world.run_until(10_000, |world| !world.kept.is_empty()))?;
        world.keep = None;
        let hashes = world.kept.remove(0);
        world.feed(A, Event::Peer(hashes));
        lose_hashes(&mut world, A, 0..1);
        holds("C is in sync", world.run_until(30_000, |world| in_sync(world, C)))?;
        expect("the discarded block on C", world.nodes[&C].store.block(chunk(0), 0).is_some(), false)
    };
    certify(script, &[Mutant::CopyUnknownAsData]);
}
