//! Puts one chunk of a file together: for each block the nearest layer that has it, from the best replica whose bytes verify.
//!
//! Guarantees: a block without a flaw has the hash that a current replica names, or that replica says that it is zeros.

use crate::volume::{Replica, Volume};
use crate::{Flaw, SavedFile};
use std::cell::OnceCell;
use std::cmp::Reverse;
use weft_store::Disk;
use weft_store::mutants::{Mutant, planted};
use weft_store::salvage::{Block, ChunkCopy, Where};
use weft_types::checksum::block_hashes;
use weft_types::{BLOCK_SIZE, BlockHash, BlockIndex, BlockRange, ChunkId, ChunkIndex, PgId};

pub(crate) const ZEROS: [u8; BLOCK_SIZE] = [0; BLOCK_SIZE];

pub(crate) enum Assembled {
    /// No replica has a chunk of any layer, and the buffer is as it was.
    Nothing(Option<Flaw>),
    /// For each block.
    Blocks(Vec<Option<Flaw>>),
}

/// `buffer` has the length of a chunk.
pub(crate) fn assemble<D: Disk>(
    volume: &Volume<'_, D>,
    file: &SavedFile,
    index: ChunkIndex,
    buffer: &mut [u8],
) -> Assembled {
    let top = ChunkId { object: file.object, index };
    let (pg, replicas) = volume.replicas_of(top);
    let lineage = file.lineage.with_top(file.object);
    let layers = || lineage.chunks(top, volume.chunk_size);
    let best = replicas.iter().find(|replica| replica.is_current_for(file)).or(replicas.first());
    let torn = best.iter().flat_map(|best| &best.standing.torn).filter(|(of, _)| layers().any(|(id, _)| id == *of));
    let torn: Vec<BlockRange> = torn.map(|(_, run)| *run).collect();
    if torn.is_empty()
        && !layers().any(|(chunk, _)| replicas.iter().any(|replica| replica.disk.summary(pg, chunk).exists))
    {
        let of_replicas = replicas.iter().map(|replica| replica.flaws(file).1).min();
        return Assembled::Nothing(of_replicas.filter(|_| volume.is_count_proved).unwrap_or(Some(Flaw::Missing)));
    }
    let blocks = usize::from(volume.chunk_size.blocks());
    let mut chunk = Assembly { buffer, flaws: vec![None; blocks], is_found: vec![false; blocks] };
    let in_chunk = |block: &BlockIndex| usize::from(block.0) < blocks;
    torn.iter().flat_map(|run| run.blocks()).filter(in_chunk).for_each(|block| chunk.note(block.0, Some(Flaw::Stale)));
    for (id, reach_bytes) in layers() {
        let shown = 0..reach_bytes.div_ceil(BLOCK_SIZE as u32) as u16;
        let wanted: Vec<u16> = shown.filter(|block| !chunk.is_found[usize::from(*block)]).collect();
        let Some(last) = wanted.last().map(|last| usize::from(*last)) else { break };
        Layer::new(file, pg, id, replicas).fill(&mut chunk, wanted);
        let end = (last + 1) * BLOCK_SIZE;
        chunk.buffer[end.min(reach_bytes as usize)..end].fill(0);
    }
    for (bytes, _) in
        chunk.buffer.as_chunks_mut::<BLOCK_SIZE>().0.iter_mut().zip(&chunk.is_found).filter(|(_, is_found)| !**is_found)
    {
        bytes.fill(0);
    }
    Assembled::Blocks(chunk.flaws)
}

struct Assembly<'b> {
    /// Undefined where nothing is found yet.
    buffer: &'b mut [u8],
    flaws: Vec<Option<Flaw>>,
    is_found: Vec<bool>,
}

impl Assembly<'_> {
    fn note(&mut self, block: u16, flaw: Option<Flaw>) {
        self.flaws[usize::from(block)] = self.flaws[usize::from(block)].max(flaw);
    }

    fn found(&mut self, block: u16, flaw: Option<Flaw>) {
        self.note(block, flaw);
        self.is_found[usize::from(block)] = true;
    }

    fn zeros(&mut self, block: u16, flaw: Option<Flaw>) {
        self.bytes(BlockRange::new(BlockIndex(block), 1)).fill(0);
        self.found(block, flaw);
    }

    fn bytes(&mut self, run: BlockRange) -> &mut [u8] {
        &mut self.buffer[usize::from(run.first.0) * BLOCK_SIZE..][..run.byte_len()]
    }
}

/// The replicas of one layer's chunk, the best first. Only damage makes it read more than the first.
struct Layer<'a, D: Disk> {
    file: &'a SavedFile,
    pg: PgId,
    chunk: ChunkId,
    sources: Vec<Source<'a, D>>,
}

struct Source<'a, D: Disk> {
    replica: &'a Replica<'a, D>,
    copy: OnceCell<Option<ChunkCopy<'a, D>>>,
}

impl<'a, D: Disk> Layer<'a, D> {
    fn new(file: &'a SavedFile, pg: PgId, chunk: ChunkId, replicas: &'a [Replica<'a, D>]) -> Self {
        let mut sources: Vec<_> = replicas.iter().map(|replica| Source { replica, copy: OnceCell::new() }).collect();
        sources.sort_by_key(|Source { replica, .. }| {
            let is_current = replica.is_current_for(file);
            Reverse((
                is_current,
                (!is_current).then(|| (!replica.is_superseded, replica.disk.summary(pg, chunk).version)),
            ))
        });
        Self { file, pg, chunk, sources }
    }

    fn copy<'s>(&self, source: &'s Source<'a, D>) -> Option<&'s ChunkCopy<'a, D>> {
        source.copy.get_or_init(|| source.replica.disk.chunk(self.pg, self.chunk)).as_ref()
    }

    fn block(&self, source: &Source<'a, D>, block: u16) -> Block {
        self.copy(source).map_or(Block::Absent, |copy| copy.blocks[usize::from(block)])
    }

    fn fill(&self, into: &mut Assembly<'_>, mut wanted: Vec<u16>) {
        let Some(best) = self.sources.first() else { return };
        let version = |source: &Source<'a, D>| source.replica.disk.summary(self.pg, self.chunk).version;
        let (equals, older): (Vec<_>, Vec<_>) = self.sources.iter().partition(|other| {
            let has_same_chunk = other.replica.is_whole && version(other) == version(best);
            let is_same = has_same_chunk && !other.replica.standing.lacks_truncations && version(best).epoch.0 > 0;
            std::ptr::eq(*other, best) || other.replica.is_current_for(self.file) || is_same
        });
        let (of_present, of_absent) = best.replica.flaws(self.file);
        for source in equals {
            let mut hashed = Vec::new();
            wanted.retain(|&block| match self.block(source, block) {
                Block::Absent => {
                    into.note(block, of_absent);
                    false
                }
                Block::Zeros => {
                    into.zeros(block, of_present);
                    false
                }
                Block::Hashed(hash) => {
                    hashed.push((block, hash));
                    true
                }
                Block::Unknown => true,
            });
            self.fetch(into, hashed, of_present);
            wanted.retain(|block| !into.is_found[usize::from(*block)]);
        }
        // Bytes whose hash is lost are most likely right, and bytes that contradict their hash are not.
        for &block in wanted.iter().filter(|block| self.block(best, **block) == Block::Unknown) {
            self.take_unverified(into, best, block);
        }
        for source in older {
            let hash_of = |&block: &u16| match self.block(source, block) {
                Block::Hashed(hash) if !into.is_found[usize::from(block)] => Some((block, hash)),
                _ => None,
            };
            let hashed = wanted.iter().filter_map(hash_of).collect();
            self.fetch(into, hashed, Some(Flaw::Stale));
        }
        for block in wanted {
            if into.is_found[usize::from(block)] || self.take_unverified(into, best, block) == Some(true) {
                continue;
            }
            match self.block(best, block) {
                // Zeros on the disk may mean that the layer below shows.
                Block::Unknown if self.take_unverified(into, best, block).is_some() => {
                    into.note(block, Some(Flaw::Unverified));
                }
                _ => into.zeros(block, Some(Flaw::Missing)),
            }
        }
    }

    /// Takes each block from any place of any replica where its bytes have this hash.
    fn fetch(&self, into: &mut Assembly<'_>, mut hashed: Vec<(u16, BlockHash)>, flaw: Option<Flaw>) {
        for source in &self.sources {
            for is_second_try in [false, true] {
                let Some(copy) = (!hashed.is_empty()).then(|| self.copy(source)).flatten() else { continue };
                let places = hashed.iter().map(|(block, _)| (BlockIndex(*block), copy.place_of(BlockIndex(*block))));
                let places = places.filter(|(_, place)| !is_second_try || *place == Where::Journal);
                let mut expected = hashed.iter();
                for (run, place) in BlockRange::runs(places) {
                    let are_read = copy.read(if is_second_try { Where::Chunk } else { place }, run, into.bytes(run));
                    let hashes = block_hashes(self.pg.volume, self.chunk, run, into.bytes(run));
                    for ((block, is_read), hash) in run.blocks().zip(are_read).zip(hashes) {
                        let is_right = expected.find(|(number, _)| *number == block.0) == Some(&(block.0, hash));
                        if is_read && (is_right || planted(Mutant::SalvageUnverified)) {
                            into.found(block.0, flaw);
                        }
                    }
                }
                hashed.retain(|(block, _)| !into.is_found[usize::from(*block)]);
            }
        }
    }

    /// Takes the bytes as they are, unless they are zeros. `None`: they cannot be read.
    fn take_unverified(&self, into: &mut Assembly<'_>, source: &Source<'a, D>, block: u16) -> Option<bool> {
        let (copy, run) = (self.copy(source)?, BlockRange::new(BlockIndex(block), 1));
        copy.read(copy.place_of(run.first), run, into.bytes(run))[0].then_some(())?;
        let has_data = *into.bytes(run) != ZEROS;
        if has_data {
            into.found(block, Some(Flaw::Unverified));
        }
        Some(has_data)
    }
}
