//! The chunks of a range in which a file may have something, in order, at a cost that follows their number and not the range (design 7.1).
//!
//! Guarantees: it leaves out only chunks that no layer had at some moment of the walk. Must not know: what is done with them.

use crate::core::{Operation, Outcome, Placement};
use crate::session::Session;
use futures_util::future::try_join_all;
use std::collections::BTreeMap;
use std::ops::Range;
use weft_types::{ChunkId, ChunkIndex, ErrorKind, Lineage, ObjectId, PgId};

/// A shorter range is not worth a question to each group.
const LEAST_LISTED_CHUNKS: u64 = 32;
/// The first three batches of a seek.
const UNLISTED_CHUNKS_OF_SEEK: u64 = 1 + 2 + 4;
/// A group's pages grow up to this, so that a walk which ends early has listed little.
const MOST_PAGE_CHUNKS: u16 = 256;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It probably ends within the first chunks, which are therefore visited without asking.
    Seek,
    Map,
    Discard,
}

#[derive(Clone, Copy)]
pub(super) struct Visited {
    pub chunk: ChunkId,
    /// Data are known to show in all its blocks.
    pub is_full: bool,
}

enum Listed {
    Chunk {
        is_full: bool,
    },
    /// The next page of a group begins here.
    Page {
        pg: PgId,
        most_chunks: u16,
    },
}

enum Source {
    /// Every chunk before this one. Then the groups are asked.
    Each {
        until: u64,
    },
    Listing(BTreeMap<ChunkIndex, Listed>),
}

pub(super) struct ChunkWalk<'w, S> {
    session: &'w S,
    object: ObjectId,
    lineage: &'w Lineage,
    /// Indexes of chunks.
    rest: Range<u64>,
    source: Source,
}

impl<'w, S: Session> ChunkWalk<'w, S> {
    pub(super) fn new(
        session: &'w S,
        object: ObjectId,
        lineage: &'w Lineage,
        bytes: &Range<u64>,
        purpose: Purpose,
    ) -> Self {
        let unlisted_chunks = if purpose == Purpose::Seek { UNLISTED_CHUNKS_OF_SEEK } else { 0 };
        let chunk_bytes = u64::from(session.volume().chunk_size.bytes());
        let rest = if bytes.is_empty() { 0..0 } else { bytes.start / chunk_bytes..bytes.end.div_ceil(chunk_bytes) };
        let is_long =
            rest.end - rest.start >= unlisted_chunks + LEAST_LISTED_CHUNKS.max(session.volume().pg_count.into());
        let until = if is_long { rest.start + unlisted_chunks } else { rest.end };
        Self { session, object, lineage, rest, source: Source::Each { until } }
    }

    pub(super) fn may_skip(&self) -> bool {
        !matches!(self.source, Source::Each { until } if until == self.rest.end)
    }

    /// The part of these bytes of the file that lies in the chunk.
    pub(super) fn bytes_of(&self, chunk: ChunkId, bytes: &Range<u64>) -> Range<u64> {
        let chunk_bytes = u64::from(self.session.volume().chunk_size.bytes());
        let start = u64::from(chunk.index.0) * chunk_bytes;
        start.max(bytes.start)..(start + chunk_bytes).min(bytes.end)
    }

    /// At most so many. None are left when it is empty.
    pub(super) async fn next(&mut self, most: usize) -> Result<Vec<Visited>, ErrorKind> {
        let mut found = Vec::new();
        while found.len() < most && !self.rest.is_empty() {
            let Ok(index) = u32::try_from(self.rest.start).map(ChunkIndex) else { break };
            let mut next = Visited { chunk: ChunkId { object: self.object, index }, is_full: false };
            match &mut self.source {
                Source::Each { until } if self.rest.start < *until => found.push(next),
                Source::Each { .. } => {
                    self.source = Box::pin(self.ask_groups(index)).await?;
                    continue;
                }
                Source::Listing(listed) => {
                    match listed.pop_first().filter(|(index, _)| u64::from(index.0) < self.rest.end) {
                        None => break,
                        Some((index, Listed::Chunk { is_full })) => {
                            (next.chunk.index, next.is_full) = (index, is_full);
                            found.push(next);
                        }
                        Some((index, Listed::Page { pg, most_chunks })) => {
                            listed.extend(
                                page(self.session, pg, ChunkId { index, ..next.chunk }, self.lineage, most_chunks)
                                    .await?,
                            );
                            continue;
                        }
                    }
                }
            }
            self.rest.start = u64::from(next.chunk.index.0) + 1;
        }
        Ok(found)
    }

    async fn ask_groups(&self, index: ChunkIndex) -> Result<Source, ErrorKind> {
        let (from, placement) = (ChunkId { object: self.object, index }, Placement::of(self.session.volume()));
        let pages = try_join_all(placement.groups().map(|pg| page(self.session, pg, from, self.lineage, 1))).await?;
        Ok(Source::Listing(pages.into_iter().flatten().collect()))
    }
}

async fn page(
    session: &impl Session,
    pg: PgId,
    from: ChunkId,
    lineage: &Lineage,
    most_chunks: u16,
) -> Result<Vec<(ChunkIndex, Listed)>, ErrorKind> {
    let Outcome::Chunks(list) =
        session.submit(None, Operation::ListChunks { pg, from, lineage: lineage.clone(), most_chunks }).await?
    else {
        return Err(ErrorKind::Io("a listing of chunks was answered with something else".into()));
    };
    let more = list.next.map(|next| (next, Listed::Page { pg, most_chunks: MOST_PAGE_CHUNKS.min(4 * most_chunks) }));
    Ok(list.chunks.into_iter().map(|(index, is_full)| (index, Listed::Chunk { is_full })).chain(more).collect())
}
