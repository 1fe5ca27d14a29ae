//! Bad blocks and bad pages of hashes on all replicas at once, so that no replica is whole (design 5.15).
//!
//! Guarantees: each block has a keeper, which is the same for the whole run. On that replica neither the block nor its page of hashes is hit.

use crate::cluster::node::medium::Medium;
use crate::workloads::{BLOCKS, CHUNK_BYTES, FIRST_OBJECT, REGISTER_OBJECTS};
use crate::world::World;
use weft_store::fault::Random;
use weft_store::inspect::StoredChunks;
use weft_store::{ChunkLocation, FileRange, StoreConfig};
use weft_types::{BLOCK_SIZE, ChunkId};

const CHUNK_BLOCKS: usize = CHUNK_BYTES as usize / BLOCK_SIZE;
/// Of what may be hit, so much is hit each time.
const HIT_PERCENT: u64 = 50;

/// Which replica keeps each block of a chunk. Replicas are numbered in the order of their disks.
struct Keepers {
    of_blocks: Vec<usize>,
    page_blocks: usize,
}

impl Keepers {
    /// The blocks of a page have the same keeper, or one of two, so that the other replicas can lose the page.
    fn of(layout: u64, chunk: ChunkId, replicas: usize) -> Self {
        let mut random =
            Random::new(layout ^ chunk.object.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ u64::from(chunk.index.0));
        let pages = usize::from(StoreConfig::small().geometry.least_pages_per_chunk);
        let (page_blocks, mut of_blocks) = (CHUNK_BLOCKS / pages, Vec::new());
        for _ in 0..pages {
            let pair = [(); 2].map(|()| random.below(replicas as u64) as usize);
            of_blocks.extend((0..page_blocks).map(|_| pair[random.below(2) as usize]));
        }
        Self { of_blocks, page_blocks }
    }

    /// A location lists only the pages that are stored, so the `nth` of them may be any of several.
    fn may_lose_page(&self, replica: usize, chunk: ChunkId, nth: usize, stored_pages: usize) -> bool {
        let is_register = (FIRST_OBJECT..FIRST_OBJECT + REGISTER_OBJECTS).contains(&chunk.object.0);
        let used_blocks = if is_register { usize::from(BLOCKS) } else { CHUNK_BLOCKS };
        let absent_pages = used_blocks.div_ceil(self.page_blocks).saturating_sub(stored_pages);
        !self.of_blocks[nth * self.page_blocks..(nth + absent_pages + 1) * self.page_blocks].contains(&replica)
    }
}

/// `layout` chooses the keepers, and `choice` what is hit this time.
pub(super) fn inject(world: &mut World, layout: u64, choice: u64) {
    // A replica outside the in-sync set is no keeper: nobody may believe its hashes.
    if !world.cluster.is_fully_replicated() {
        return world.report.count("damage withheld");
    }
    let mut random = Random::new(choice);
    for record in &std::sync::Arc::clone(world.cluster.map()).pgs {
        let mut members: Vec<_> = record.members.iter().map(|member| (member.disk, member.node)).collect();
        members.sort_unstable();
        let mut replicas_without_pages = 0;
        for (replica, (_, id)) in members.iter().enumerate() {
            let Some(disk) = world.cluster.node(*id).map(|node| node.medium.clone()) else { continue };
            let Ok(files) = StoredChunks::of(disk.disk()) else { continue };
            world.cluster.mark_damaged(*id);
            let mut lost_pages = 0;
            for (pg, chunk) in files.chunks().into_iter().filter(|(pg, _)| *pg == record.pg) {
                let Some(location) = files.locate(pg, chunk) else { continue };
                let keepers = Keepers::of(layout, chunk, members.len());
                world.report.add("scattered bad blocks", hit_blocks(&disk, &location, &keepers, replica, &mut random));
                for (nth, page) in location.hashes.iter().enumerate() {
                    let may_lose = keepers.may_lose_page(replica, chunk, nth, location.hashes.len());
                    lost_pages += u64::from(may_lose && hit(&disk, page, 0, &mut random));
                }
            }
            world.report.add("scattered bad pages of hashes", lost_pages);
            replicas_without_pages += usize::from(lost_pages > 0);
        }
        world.report.add("groups that lose hashes on all replicas", u64::from(replicas_without_pages == members.len()));
    }
}

fn hit_blocks(disk: &Medium, location: &ChunkLocation, keepers: &Keepers, replica: usize, random: &mut Random) -> u64 {
    let others = keepers.of_blocks.iter().enumerate().filter(|(_, keeper)| **keeper != replica);
    let offsets = others.map(|(block, _)| (block * BLOCK_SIZE) as u64);
    let stored =
        offsets.filter(|offset| disk.disk().takes_room(&location.blocks.path, location.blocks.offset_bytes + offset));
    stored.filter(|offset| hit(disk, &location.blocks, *offset, random)).count() as u64
}

/// By chance, flips a bit in the 4 KiB at this offset, or makes them unreadable.
fn hit(disk: &Medium, range: &FileRange, offset: u64, random: &mut Random) -> bool {
    let byte = offset + random.below(BLOCK_SIZE as u64);
    random.chance(HIT_PERCENT)
        && if random.chance(75) {
            disk.flip_in(range, byte, 1 << random.below(8))
        } else {
            disk.make_unreadable(&range.path, range.offset_bytes + byte)
        }
}
