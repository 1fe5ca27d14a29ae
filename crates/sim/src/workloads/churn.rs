//! Writes, discards, fills and truncations of objects that are not registers. Their replicas only have to be equal in
//! the end.
//!
//! A truncation begins only when no change under an earlier generation can still land, which is what sessions
//! acknowledge in the product.

use super::client::SimClient;
use super::operations::Op;
use super::registers::filled;
use super::{CHUNK_BYTES, FIRST_OBJECT, chunk_id, locks};
use crate::cluster::network;
use crate::cluster::network::End;
use crate::cluster::node::data_plane;
use crate::plan::mix::Mix;
use crate::report::Report;
use crate::world::World;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use weft_client::core::Operation;
use weft_node::data::Speaker;
use weft_proto::data::DataRequest;
use weft_store::fault::Random;
use weft_types::{
    AckMode, BLOCK_SIZE, BlockIndex, ChunkId, MapVersion, PgId, PresentBlocks, TruncateGeneration, VolumeId, block_hash,
};

const FIRST_CHURN_OBJECT: u64 = 100;
/// So many have numbers from there on; blocks that clients lock have the next ones, and more than that lie behind them.
const CHURN_OBJECTS_BEFORE_CELLS: u64 = locks::FIRST_CELL - FIRST_CHURN_OBJECT;
const FURTHER_CHURN_OBJECTS: u64 = 1000;

#[derive(Default)]
pub struct Churn {
    /// The newest answered truncation of each object in each group.
    generations: BTreeMap<(u64, PgId), u64>,
    next_generation: u64,
    /// Unanswered changes, by object.
    changing: BTreeMap<u64, u64>,
    /// Objects with an unanswered truncation.
    cutting: BTreeSet<u64>,
}

impl Churn {
    /// Draws an operation and records it as in flight.
    pub(super) fn begin(
        &mut self,
        mix: &Mix,
        random: &mut Random,
        report: &mut Report,
        clients: &[SimClient],
        volume: VolumeId,
    ) -> (Op, Operation) {
        let operation = self.choose(mix, random, report, clients, volume);
        let cut = match &operation {
            Operation::Truncate { pg, object, generation, .. } => Some((object.0 - FIRST_OBJECT, *pg, generation.0)),
            _ => None,
        };
        let changes = match &operation {
            Operation::Write { chunk, .. } | Operation::Discard { chunk, .. } | Operation::Fill { chunk, .. } => {
                Some(chunk.object.0 - FIRST_OBJECT)
            }
            _ => None,
        };
        if let Some(object) = changes {
            *self.changing.entry(object).or_default() += 1;
        }
        if let Some((object, ..)) = cut {
            self.cutting.insert(object);
        }
        (Op::Churn { cut, changes, what: describe(&operation) }, operation)
    }

    fn choose(
        &mut self,
        mix: &Mix,
        random: &mut Random,
        report: &mut Report,
        clients: &[SimClient],
        volume: VolumeId,
    ) -> Operation {
        let object = churn_object(random.below(mix.churn_objects));
        let chunk = chunk_id(object, random.below(2) as u32);
        let offset_bytes = random.below(40_000) as u32;
        let length_bytes = 1 + random.below(20_000) as u32;
        let routes = clients.iter().find_map(|c| c.session.as_ref()).map(|s| s.core.routes().pg_of(chunk));
        let pg = routes.unwrap_or(PgId { volume, index: 0 });
        let generation = TruncateGeneration(self.generations.get(&(object, pg)).copied().unwrap_or(0));
        let ack = AckMode::Memory;
        let cuts = mix.cut_percent > 0 && random.chance(mix.cut_percent);
        let kind = match if cuts { 9 } else { random.below(12) } {
            9 if mix.registers_only || mix.files_only_are_cut => 10,
            _ if self.cutting.contains(&object) => 10,
            _ if mix.short_changes => 6,
            9 if self.changing.get(&object).is_some_and(|open| *open > 0) => 10,
            kind => kind,
        };
        match kind {
            0..6 => {
                let data = Bytes::from(filled(random.next_u64(), (length_bytes as usize / 8 + 1) * 8));
                Operation::Write {
                    chunk,
                    offset_bytes,
                    generation,
                    ack,
                    hashes: whole(volume, chunk, offset_bytes, &data),
                    data,
                }
            }
            6..8 if mix.whole_discards => {
                Operation::Discard { chunk, offset_bytes: 0, length_bytes: CHUNK_BYTES, generation, ack }
            }
            6..8 => Operation::Discard { chunk, offset_bytes, length_bytes, generation, ack },
            8 => {
                report.count("fills");
                // Half of them over what is there too, and those of whole blocks.
                let block = BLOCK_SIZE as u32;
                let (offset_bytes, length_bytes, present) = if offset_bytes.is_multiple_of(2) {
                    (offset_bytes, length_bytes, PresentBlocks::Keep)
                } else {
                    (offset_bytes / block * block, length_bytes.next_multiple_of(block), PresentBlocks::Zero)
                };
                Operation::Fill { chunk, offset_bytes, length_bytes, generation, ack, present }
            }
            9 => {
                report.count("truncations");
                // Drawn once and for all; other operations use it only after it was answered.
                self.next_generation += 1;
                let generation = TruncateGeneration(self.next_generation);
                let size_bytes = u64::from(chunk.index.0) * u64::from(CHUNK_BYTES) + u64::from(offset_bytes);
                Operation::Truncate { pg, object: chunk.object, size_bytes, generation }
            }
            10 => Operation::Presence { chunk },
            _ => Operation::ObjectExtent { pg, object: chunk.object },
        }
    }

    pub(super) fn truncation_answered(&mut self, object: u64, pg: PgId, generation: u64) {
        let known = self.generations.entry((object, pg)).or_default();
        *known = (*known).max(generation);
        self.cutting.remove(&object);
    }

    pub(super) fn change_answered(&mut self, object: u64) {
        if let Some(open) = self.changing.get_mut(&object) {
            *open = open.saturating_sub(1);
        }
    }
}

/// A client that learns of a truncation from the metadata group may ask a placement group for the object's end
/// before or while the truncation arrives there.
pub(super) fn query_object_end(world: &mut World, index: usize, operation: &Operation) {
    let Operation::Truncate { pg, object, generation, .. } = *operation else { return };
    for _ in 0..world.mix.ends_asked {
        let map = Arc::clone(world.cluster.map());
        let Some(node) = map.pgs.iter().find(|r| r.pg == pg).and_then(|r| r.primary_member()).map(|m| m.node) else {
            return;
        };
        world.report.count("object ends asked beside a truncation");
        let request = DataRequest::ObjectExtent { pg, map_version: MapVersion(0), object, generation };
        network::send(world, End::Client(index), End::Node(node), "asks for an end", move |world| {
            let Some(life) = world.cluster.life_of(node) else { return };
            data_plane::data_request(world, node, life, request, Bytes::new(), Speaker::Node, Box::new(|_, _| {}));
        });
    }
}

const fn churn_object(number: u64) -> u64 {
    if number < CHURN_OBJECTS_BEFORE_CELLS { FIRST_CHURN_OBJECT + number } else { FURTHER_CHURN_OBJECTS + number }
}

fn describe(operation: &Operation) -> String {
    match operation {
        Operation::Write { chunk, offset_bytes, generation, data, .. } => {
            format!("write of {} bytes at {offset_bytes} of {chunk}, {generation:?}", data.len())
        }
        other => format!("{other:?}"),
    }
}

/// Hashes of the blocks that bytes at an offset cover whole.
fn whole(volume: VolumeId, chunk: ChunkId, offset: u32, bytes: &[u8]) -> Vec<weft_types::BlockHash> {
    let end = offset + bytes.len() as u32;
    let blocks = offset.div_ceil(BLOCK_SIZE as u32)..end / BLOCK_SIZE as u32;
    blocks
        .map(|block| {
            let from = (block * BLOCK_SIZE as u32 - offset) as usize;
            block_hash(volume, chunk, BlockIndex(block as u16), &bytes[from..from + BLOCK_SIZE])
        })
        .collect()
}
