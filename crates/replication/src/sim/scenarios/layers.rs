//! design 8.1, 8.4: a group that has two layers of one chunk.

use super::fills::{discard_of, fill_up};
use super::*;
use weft_proto::data::{ChunkList, ListRequest, TidyRequest};
use weft_types::{Below, LayerNumber, Lineage, Reach, TidyWay, Tidying};

const UPPER: LayerNumber = LayerNumber(1);

/// The same write or discard after a snapshot.
fn above(mut request: ClientRequest) -> ClientRequest {
    let (ClientRequest::Write { request: WriteRequest { chunk, .. }, .. }
    | ClientRequest::Discard(DiscardRequest { chunk, .. })) = &mut request
    else {
        panic!("no change: {request:?}")
    };
    chunk.object = chunk.object.in_layer(UPPER);
    request.on(Lineage(vec![Below { layer: LayerNumber(0), reach: Reach::All }]))
}

fn tidy(world: &mut World, way: TidyWay) -> Verdict {
    let tidying = Tidying { upper: UPPER, way, generation: TruncateGeneration(0) };
    let mut request = TidyRequest { pg: PG, map_version: world.meta.version, from: chunk(0), tidying };
    while let Reply::Tidied(Some(next)) = insist(world, &ClientRequest::Tidy(request.clone()))? {
        request.from.index = next;
    }
    Ok(())
}

#[test]
fn a_prune_that_comes_after_the_fold_finds_nothing() {
    let script = |mutant| {
        let world = &mut serving(3, 3, mutant);
        put(world, 1, (0, 0), 1)?;
        insist(world, &above(write_of(S, 2, 0, (0, 0), 2)))?;
        tidy(world, TidyWay::Fold)?;
        expect("the lower layer after the fold", value_at(world, (0, 0))?, 2)?;
        tidy(world, TidyWay::Prune(Reach::All))?;
        expect("the lower layer after the prune", value_at(world, (0, 0))?, 2)
    };
    certify(script, &[Mutant::FoldLeavesUpper]);
}

#[test]
fn guests_that_trim_make_no_files_on_a_full_disk() {
    let script = |mutant| {
        let world = &mut serving(3, 3, mutant);
        put(world, 1, (0, 0), 1)?;
        put(world, 2, (1, 0), 1)?;
        insist(world, &above(write_of(S, 3, 0, (1, 0), 2)))?;
        fill_up(world, 4)?;
        let mut trim = |operation, index| ask(world, above(discard_of(operation, index, (0, 1))), 500).map(Result::err);
        expect("a hole that needs a file", trim(5, 0), Some(Some(DataError::NoSpace)))?;
        expect("a hole in a file that is there", trim(6, 1), Some(None))
    };
    certify(script, &[Mutant::CoverWithoutRoom]);
}

/// The lower layer after it was tidied. It had 1 in each of its first two blocks, and `change` has hidden the first one.
fn lower_after(mutant: Option<Mutant>, change: ClientRequest, way: TidyWay) -> Result<[u64; 2], String> {
    let (world, second) = (&mut serving(3, 3, mutant), (0, BLOCK_SIZE as u32));
    put(world, 1, (0, 0), 1)?;
    put(world, 2, second, 1)?;
    insist(world, &above(change))?;
    tidy(world, way)?;
    Ok([value_at(world, (0, 0))?, value_at(world, second)?])
}

#[test]
fn what_a_guest_has_trimmed_does_not_come_back_with_a_fold() {
    let script = |mutant| {
        expect("the only layer that is left", lower_after(mutant, discard_of(3, 0, (0, 1)), TidyWay::Fold)?, [0, 1])
    };
    certify(script, &[Mutant::FoldForgetsHoles]);
}

#[test]
fn a_prune_keeps_the_blocks_that_show_through_the_upper_layer() {
    let script = |mutant| {
        let lower = lower_after(mutant, write_of(S, 3, 0, (0, 0), 2), TidyWay::Prune(Reach::All))?;
        expect("the hidden block and the one that shows", lower, [0, 1])
    };
    certify(script, &[Mutant::PruneVisible]);
}

#[test]
fn a_prune_keeps_the_blocks_below_lost_hashes_until_those_are_rewritten() {
    let script = |mutant| {
        let (world, second) = (&mut serving(3, 3, mutant), (0, BLOCK_SIZE as u32));
        put(world, 1, (0, 0), 1)?;
        put(world, 2, second, 1)?;
        insist(world, &above(write_of(S, 3, 0, (0, 0), 2)))?;
        let upper = ChunkId { object: chunk(0).object.in_layer(UPPER), ..chunk(0) };
        world.nodes.get_mut(&A).unwrap().store.lost_hashes = [(upper, 0), (upper, 1)].into();
        tidy(world, TidyWay::Prune(Reach::All))?;
        expect("the block that shows", value_at(world, second)?, 1)?;

        let is_rewritten = |world: &World| (0..2).all(|block| !world.nodes[&A].store.has_lost_hash(upper, block));
        holds("the hashes are rewritten", world.run_until(10_000, is_rewritten))?;
        tidy(world, TidyWay::Prune(Reach::All))?;
        expect("the hidden block and the one that shows", [value_at(world, (0, 0))?, value_at(world, second)?], [0, 1])
    };
    certify(script, &[Mutant::PruneUnderLostHashes]);
}

#[test]
fn a_listing_has_the_chunks_of_all_layers_and_needs_no_hashes() {
    let script = |mutant| {
        let world = &mut serving(3, 3, mutant);
        put(world, 1, (3, 0), 1)?;
        put(world, 2, (9000, 0), 1)?;
        insist(world, &above(write_of(S, 3, 0, (70, 0), 2)))?;
        world.nodes.get_mut(&A).unwrap().store.cold.insert(chunk(3));
        let (from, lineage) = (
            ChunkId { object: chunk(0).object.in_layer(UPPER), ..chunk(0) },
            Lineage(vec![Below { layer: LayerNumber(0), reach: Reach::All }]),
        );
        let request = ListRequest { pg: PG, map_version: world.meta.version, from, lineage, most_chunks: 2 };
        let list =
            ChunkList { chunks: vec![(ChunkIndex(3), false), (ChunkIndex(70), false)], next: Some(ChunkIndex(9000)) };
        expect("the first page", insist(world, &ClientRequest::ListChunks(request.clone()))?, Reply::Chunks(list))?;

        world.nodes.get_mut(&A).unwrap().store.cold.clear();
        insist(world, &above(discard_of(4, 3, (0, crate::sim::CHUNK_BLOCKS.into()))))?;
        let list = ChunkList { chunks: vec![(ChunkIndex(70), false)], next: Some(ChunkIndex(9000)) };
        expect("that page after a trim", insist(world, &ClientRequest::ListChunks(request))?, Reply::Chunks(list))
    };
    certify(script, &[Mutant::ListTopOnly]);
}
