//! An image of many chunks is filled, measured, shrunk and emptied, and no turn of a node may visit more than a few of them (design 6.6).

use super::operations::{Op, submit};
use super::{CHUNK_BYTES, chunk_id};
use crate::world::{SECOND, World};
use crate::{Features, Options, Plan, Scenario};
use bytes::Bytes;
use weft_client::core::Operation;
use weft_types::{AckMode, NodeId, TruncateGeneration};

const CHUNKS: u32 = 600;
/// Between two chunks, as in one of many groups. A lookup may walk over one section of an object, which then has 32 chunks.
const STRIDE: u32 = 512;
const OBJECT: u64 = 100;

fn carry_out(world: &mut World, operation: Operation) {
    let client = &world.workloads.clients[0];
    let (life, session) = (client.life, client.session.as_ref().unwrap().id);
    submit(world, 0, life, session, 0, Op::Beside, operation);
    world.run(world.now() + 30 * SECOND, |world| world.workloads.oldest_operation().is_none());
    assert_eq!(world.workloads.oldest_operation(), None);
}

/// Of each node, after a checkpoint.
fn chunks_held(world: &mut World) -> Vec<usize> {
    world.run(world.now() + 12 * SECOND, |_| false);
    let group = &world.cluster.map().pgs[0];
    let held = group.members.iter().filter_map(|member| {
        let mut shards = world.cluster.node(member.node)?.process.as_ref()?.turn.all();
        shards.find_map(|shard| shard.look_at_store(member.disk, |store| store.chunks(group.pg).unwrap().len()))
    });
    held.collect()
}

fn most_visits_of_a_turn(chunks: u32, cuts_above_chunks: usize) -> u64 {
    let (scenario, features) = (Some(Scenario::RANDOM_FAULTS), Some(Features::production()));
    let options = Options { calm: true, scenario, features, ..Options::default() };
    let mut mix = Plan::with(1, &options).mix;
    mix.stop_background_workloads();
    (mix.nodes, mix.groups, mix.clients, mix.threads, mix.batch_us) = (3, 1, 1, 0, 0);
    (mix.capacity_bytes, mix.segment_bytes, mix.cuts_above_chunks) = (256 << 20, 64 << 10, cuts_above_chunks);
    let world = &mut World::new(1, mix, false);
    crate::setup::build(world, &options);
    assert_eq!(chunks_held(world), [0; 3]);

    let (pg, object) = (world.cluster.map().pgs[0].pg, chunk_id(OBJECT, 0).object);
    for index in 0..chunks {
        let (chunk, data, generation) =
            (chunk_id(OBJECT, index * STRIDE), Bytes::from_static(&[7; 512]), TruncateGeneration(0));
        carry_out(
            world,
            Operation::Write { chunk, offset_bytes: 0, generation, ack: AckMode::Memory, hashes: Vec::new(), data },
        );
    }
    assert_eq!(chunks_held(world), [chunks as usize; 3]);
    for (generation, kept) in (1..).map(TruncateGeneration).zip([chunks - 1, chunks / 2, 0]) {
        let size_bytes = u64::from(kept * STRIDE) * u64::from(CHUNK_BYTES);
        carry_out(world, Operation::Truncate { pg, object, size_bytes, generation });
        carry_out(world, Operation::ObjectExtent { pg, object });
        assert_eq!(chunks_held(world), [kept as usize; 3]);
    }
    assert_eq!(world.report.failure(), None);
    world.workloads.end_clients();
    let processes = (1..=3).filter_map(|node| world.cluster.node(NodeId(node))?.process.as_ref());
    let counters = processes.flat_map(|process| process.turn.all()).flat_map(|shard| shard.report().counters);
    counters.filter(|(name, _)| name == "turn_visits_most").map(|(_, visits)| visits).max().unwrap()
}

#[test]
fn no_turn_grows_with_the_image() {
    let [small, large] = [CHUNKS / 2, CHUNKS].map(|chunks| most_visits_of_a_turn(chunks, 0));
    assert!(large <= small && large < u64::from(CHUNKS / 2), "turns have visited {small} and {large} index entries");
}

#[test]
fn the_bound_of_a_turn_catches_a_truncation_that_visits_every_chunk() {
    assert!(most_visits_of_a_turn(CHUNKS, usize::MAX) >= u64::from(CHUNKS));
}
