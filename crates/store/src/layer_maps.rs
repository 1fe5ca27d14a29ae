//! Which lower layer shows in each block of a chunk, so that a read through many layers opens only the files that it needs.
//!
//! Guarantees: a map is dropped with the first entry that touches one of its layers, so one that a read completes later is never used;
//! memory is bounded. Must not know: files, the journal.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use weft_types::{BlockRange, ChunkId, ChunkIndex, LayerNumber, Lineage, ObjectId};

/// With fewer layers the search costs no more than the map.
pub(crate) const LEAST_LAYERS: usize = 2;
/// A lineage has at most 128 layers.
pub(crate) const NO_LAYER: u8 = u8::MAX;

/// For each block, the place in the lineage of the nearest layer that has it. Empty until a read has seen all their hashes.
#[derive(Default)]
pub(crate) struct LayerMap {
    pub nearest: OnceLock<Box<[u8]>>,
    misses: AtomicU32,
}

impl LayerMap {
    /// A read had to do without the map. True for one in so many.
    pub(crate) fn note_miss(&self) -> bool {
        const MISSES: u32 = 8;
        self.misses.fetch_add(1, Ordering::Relaxed) % MISSES == MISSES - 1
    }

    /// The places of the layers that show in a range, the nearest first.
    pub(crate) fn places_in(&self, range: BlockRange) -> Option<impl Iterator<Item = usize> + use<>> {
        let places = self.nearest.get()?.get(usize::from(range.first.0)..range.end() as usize)?;
        let mut set = places.iter().fold(0u128, |set, place| set | 1u128.checked_shl((*place).into()).unwrap_or(0));
        Some(std::iter::from_fn(move || {
            let place = (set != 0).then(|| set.trailing_zeros() as usize)?;
            set &= set - 1;
            Some(place)
        }))
    }
}

/// Family, chunk, and the layer that is read.
type Key = (ObjectId, ChunkIndex, LayerNumber);

/// Of one placement group.
#[derive(Default)]
pub(crate) struct LayerMaps(BTreeMap<Key, (Arc<Lineage>, Arc<LayerMap>)>);

const fn key_of(chunk: ChunkId) -> Key {
    (chunk.object.root(), chunk.index, chunk.object.layer())
}

impl LayerMaps {
    pub(crate) fn get(&self, top: ChunkId, lineage: &Lineage) -> Option<&Arc<LayerMap>> {
        self.0.get(&key_of(top)).filter(|(of, _)| **of == *lineage).map(|(_, map)| map)
    }

    /// An empty map in the place of any other. Beyond `limit` maps, its neighbour goes.
    pub(crate) fn begin(&mut self, top: ChunkId, lineage: &Lineage, limit: usize) -> Arc<LayerMap> {
        let key = key_of(top);
        let next = self.0.range(key..).next();
        let neighbours = next.into_iter().chain(self.0.range(..key).next_back());
        // The chunks of a file share theirs.
        let shared = neighbours.clone().map(|(_, (of, _))| of).find(|of| ***of == *lineage).cloned();
        if let Some(evicted) = neighbours.map(|(key, _)| *key).next().filter(|_| self.0.len() >= limit) {
            self.0.remove(&evicted);
        }
        let map = Arc::<LayerMap>::default();
        self.0.insert(key, (shared.unwrap_or_else(|| Arc::new(lineage.clone())), Arc::clone(&map)));
        map
    }

    /// Layers above a chunk have higher numbers, so a write to the top of a file drops nothing.
    pub(crate) fn chunk_changed(&mut self, chunk: ChunkId) {
        let (family, index, layer) = key_of(chunk);
        let above = (family, index, LayerNumber(layer.0 + 1))..=(family, index, LayerNumber(u32::MAX));
        while let Some((&key, _)) = self.0.range(above.clone()).next() {
            self.0.remove(&key);
        }
    }

    pub(crate) fn object_changed(&mut self, object: ObjectId) {
        let [first, last] = [0, u32::MAX].map(|end| (object.root(), ChunkIndex(end), LayerNumber(end)));
        let affected = self.0.range(first..=last).map(|(key, _)| *key).filter(|key| key.2 >= object.layer());
        for key in affected.collect::<Vec<_>>() {
            self.0.remove(&key);
        }
    }
}
