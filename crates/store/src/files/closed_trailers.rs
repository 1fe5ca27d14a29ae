//! Trailers of chunk files that are not open, so that a read of a cold chunk costs one device read and no descriptor is kept.
//!
//! Guarantees: a trailer is given out only to a caller that names its mark, so an outdated one is never used and need not be removed;
//! memory is bounded, and the trailer that was unused for longest goes first. Must not know: files.

use crate::chunk_entry::TrailerMark;
use crate::files::chunk_file::Trailer;
use crate::mutants::{Mutant, planted};
use std::collections::BTreeMap;
use std::sync::Arc;
use weft_types::{BlockHash, ChunkId, PgId};

/// The trailer's fields, and its entries in both maps.
const OVERHEAD_BYTES: usize = 256;

type Key = (PgId, ChunkId);

pub(crate) struct ClosedTrailers {
    trailers: BTreeMap<Key, (Arc<Trailer>, u64)>,
    by_use: BTreeMap<u64, Key>,
    clock: u64,
    bytes: usize,
    limit_bytes: usize,
    /// A bug planted on purpose. Other threads use this cache, and the switch is the owner's.
    ignores_marks: bool,
}

fn bytes_of(trailer: &Trailer) -> usize {
    OVERHEAD_BYTES + trailer.hashes.len() * size_of::<Option<BlockHash>>()
}

impl ClosedTrailers {
    pub(crate) fn new(limit_bytes: usize) -> Self {
        let (trailers, by_use) = (BTreeMap::new(), BTreeMap::new());
        Self {
            trailers,
            by_use,
            clock: 0,
            bytes: 0,
            limit_bytes,
            ignores_marks: planted(Mutant::OutdatedClosedTrailer),
        }
    }

    /// The trailer with this mark.
    pub(crate) fn get(&mut self, key: Key, known: TrailerMark) -> Option<Arc<Trailer>> {
        let (trailer, used_at) = self.trailers.get_mut(&key)?;
        if trailer.mark != known && !self.ignores_marks {
            return None;
        }
        self.clock += 1;
        self.by_use.remove(&std::mem::replace(used_at, self.clock));
        self.by_use.insert(self.clock, key);
        Some(Arc::clone(trailer))
    }

    pub(crate) fn keep(&mut self, trailer: Arc<Trailer>) {
        let (key, bytes) = ((trailer.pg, trailer.chunk), bytes_of(&trailer));
        self.remove(key);
        // Files of release 0.1 have no birth, so their marks do not tell one file from the next.
        if trailer.damaged || trailer.mark.birth == 0 || bytes > self.limit_bytes {
            return;
        }
        while self.bytes + bytes > self.limit_bytes
            && let Some((_, &oldest)) = self.by_use.first_key_value()
        {
            self.remove(oldest);
        }
        self.clock += 1;
        self.bytes += bytes;
        self.by_use.insert(self.clock, key);
        self.trailers.insert(key, (trailer, self.clock));
    }

    /// A checkpoint has written this one.
    pub(crate) fn update(&mut self, trailer: &Arc<Trailer>) {
        if self.trailers.contains_key(&(trailer.pg, trailer.chunk)) && !self.ignores_marks {
            self.keep(Arc::clone(trailer));
        }
    }

    pub(crate) fn remove(&mut self, key: Key) {
        if let Some((trailer, used_at)) = self.trailers.remove(&key) {
            self.by_use.remove(&used_at);
            self.bytes -= bytes_of(&trailer);
        }
    }

    pub(crate) fn remove_group(&mut self, pg: PgId) {
        let of_group: Vec<Key> = self.trailers.keys().filter(|key| key.0 == pg).copied().collect();
        of_group.into_iter().for_each(|key| self.remove(key));
    }
}
