//! Finds the chunks of which this replica has lost hashes, so that its primary rewrites those blocks (design 5.15).
//!
//! Guarantees: each such chunk is named again and again until it is whole, however many there are. Must not know: how a block is rewritten.

use crate::core::Context;
use crate::tuning::{LOST_CHUNKS_PER_MESSAGE, LOST_HASHES_INTERVAL};
use weft_types::{BootTime, ChunkId};

#[derive(Default)]
pub(crate) struct LostHashes {
    next_look: BootTime,
    /// Chunks that are beyond repair must not hide the ones behind them.
    next_chunk: Option<ChunkId>,
}

impl LostHashes {
    /// The next few, if it is time to look.
    pub fn next(&mut self, cx: &Context<'_>) -> Vec<ChunkId> {
        if cx.clock.now < self.next_look {
            return Vec::new();
        }
        self.next_look = cx.clock.now + LOST_HASHES_INTERVAL;
        let from = self.next_chunk.unwrap_or(ChunkId::FIRST);
        let mut chunks = cx.view.chunks_with_lost_hashes(from, LOST_CHUNKS_PER_MESSAGE + 1);
        self.next_chunk = if chunks.len() > LOST_CHUNKS_PER_MESSAGE { chunks.pop() } else { None };
        chunks
    }
}
