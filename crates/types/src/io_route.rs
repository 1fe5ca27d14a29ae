//! The two routes to a disk, and which reads bypass the page cache (design 6.10).
//!
//! A stream reads each range once, so caching it only evicts other data. Guests that boot from one template read the same ranges, so the
//! second read of a range fills the cache. Must not know: files, clocks.

use crate::{BlockIndex, BlockRange, ChunkId, ChunkIndex, LayerNumber, ObjectId, VolumeId};
use std::collections::VecDeque;

/// 256 KiB.
const LEAST_DIRECT_BLOCKS: u16 = 64;
/// More large reads than a guest makes of one disk while it boots.
const REMEMBERED_READS: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoRoute {
    PageCache,
    Direct,
}

/// Whether the blocks of a read may be wanted again soon.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reuse {
    Possible,
    /// A resync or a fold reads them for itself, in pieces of any size.
    Never,
}

/// The latest large reads of one disk.
#[derive(Default)]
pub struct RecentReads(VecDeque<(VolumeId, ObjectId, ChunkIndex, BlockIndex)>);

impl RecentReads {
    /// Records the read, so call it once for each. The read of a whole chunk counts as large, because no request reaches beyond its chunk.
    pub fn route(&mut self, volume: VolumeId, chunk: ChunkId, range: BlockRange, chunk_blocks: u16) -> IoRoute {
        // The clones of a template differ only in their layers.
        let read = (volume, chunk.object.in_layer(LayerNumber(0)), chunk.index, range.first);
        if range.count < LEAST_DIRECT_BLOCKS.min(chunk_blocks) || self.0.contains(&read) {
            return IoRoute::PageCache;
        }
        if self.0.len() == REMEMBERED_READS {
            self.0.pop_front();
        }
        self.0.push_back(read);
        IoRoute::Direct
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_is_direct_and_small_reads_and_those_of_a_second_clone_are_cached() {
        let mut recent = RecentReads::default();
        let mut route = |layer, index, count| {
            let chunk = ChunkId { object: ObjectId(5).in_layer(LayerNumber(layer)), index: ChunkIndex(index) };
            recent.route(VolumeId(1), chunk, BlockRange::new(BlockIndex(0), count), 1024)
        };
        assert_eq!(route(1, 0, LEAST_DIRECT_BLOCKS - 1), IoRoute::PageCache);
        assert_eq!([route(1, 0, 256), route(2, 0, 256)], [IoRoute::Direct, IoRoute::PageCache]);
        let long_stream = 1..=REMEMBERED_READS as u32 + 1;
        assert!(long_stream.clone().chain(long_stream).all(|index| route(1, index, 256) == IoRoute::Direct));
    }

    #[test]
    fn a_stream_through_small_chunks_is_direct_too() {
        let chunk = ChunkId { object: ObjectId(5), index: ChunkIndex(0) };
        let route = |count| RecentReads::default().route(VolumeId(1), chunk, BlockRange::new(BlockIndex(0), count), 16);
        assert_eq!([15, 16].map(route), [IoRoute::PageCache, IoRoute::Direct]);
    }
}
