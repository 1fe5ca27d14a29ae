//! What a member tells of its store: entries, lists of chunks, and blocks for another one's repair.
//!
//! Owns: the blocks that are being read for that. Changes nothing. Must not know: whether the asker may ask.

use crate::actions::Action;
use crate::core::Context;
use crate::entries::seen_by;
use crate::events::{ReadOutcome, ReadTicket};
use crate::listing::Selection;
use crate::mutants::{Mutant, planted};
use crate::view::{Changes, LogUnavailable, RemovalMemory};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use weft_proto::replication::{ListScope, Listing, Message, RemovedChunks};
use weft_types::io_route::Reuse;
use weft_types::limits::{MAX_APPEND_ENTRIES, MAX_FRAME_PAYLOAD_BYTES};
use weft_types::{BlockRange, ChunkId, ChunkIndex, DiskId, Epoch, Incarnation, Lineage, LogPosition, checksum};

/// Blocks being read for a member that repairs.
pub(super) struct BlocksAsked {
    pub to: DiskId,
    pub to_incarnation: Incarnation,
    pub epoch: Epoch,
    pub repair: u64,
    pub chunk: ChunkId,
    pub range: BlockRange,
}

#[derive(Default)]
pub(super) struct BlockReads {
    reads: BTreeMap<ReadTicket, BlocksAsked>,
}

impl BlockReads {
    pub fn begin(&mut self, cx: &mut Context<'_>, asked: BlocksAsked) {
        let ticket = cx.read_ticket();
        let (chunk, range) = (asked.chunk, asked.range);
        self.reads.insert(ticket, asked);
        cx.act(Action::ReadBlocks { ticket, chunk, range, lineage: Lineage::NONE, reuse: Reuse::Possible });
    }

    pub fn on_read(&mut self, cx: &mut Context<'_>, ticket: ReadTicket, outcome: &ReadOutcome) {
        let Some(asked) = self.reads.remove(&ticket) else { return };
        match outcome {
            ReadOutcome::Done { bytes, bad } if bad.is_empty() => answer_blocks(cx, &asked, Some(bytes.clone())),
            ReadOutcome::Done { .. } | ReadOutcome::Failed => answer_blocks(cx, &asked, None),
        }
    }
}

/// Without bytes: there is no good copy here.
pub(super) fn answer_blocks(cx: &mut Context<'_>, asked: &BlocksAsked, bytes: Option<Bytes>) {
    let bytes = bytes.unwrap_or_default();
    let hashes = if bytes.is_empty() {
        Vec::new()
    } else {
        checksum::block_hashes(cx.core.config.pg.volume, asked.chunk, asked.range, &bytes)
    };
    let length_bytes = u32::try_from(bytes.len()).unwrap_or(0);
    let message = Message::FetchedBlocks { epoch: asked.epoch, repair: asked.repair, hashes, bytes, length_bytes };
    cx.send(asked.to, asked.to_incarnation, message);
}

/// Entries that a new primary lacks. False until they are loaded.
pub(super) fn fetch(
    cx: &mut Context<'_>,
    from: DiskId,
    incarnation: Incarnation,
    epoch: Epoch,
    after: LogPosition,
) -> bool {
    let (entries, trimmed) = match cx.view.entries_after(after, MAX_APPEND_ENTRIES, MAX_FRAME_PAYLOAD_BYTES / 2) {
        Ok(entries) => (entries, false),
        Err(LogUnavailable::Trimmed) => (Vec::new(), true),
        // The asker repeats itself.
        Err(LogUnavailable::Unreadable) => return true,
        Err(LogUnavailable::Loading) => return false,
    };
    let entries = entries.into_iter().map(|entry| Arc::new(seen_by(entry, from))).collect();
    cx.send(from, incarnation, Message::Fetched { epoch, after, entries, trimmed });
    true
}

/// Chunks that may differ from the asker's.
pub(super) fn list(cx: &Context<'_>, epoch: Epoch, run: u64, scope: &ListScope, page: Option<ChunkId>) -> Message {
    let (mut selection, mut own, mut listing) =
        (Selection { is_all: true, ..Selection::default() }, Changes::default(), Listing::Complete);
    if let ListScope::Since { position, removed: removed_there } = scope {
        let changes = cx.view.removed_since(*position);
        if changes.memory == RemovalMemory::Forgotten {
            listing = Listing::CompleteOfAll;
        } else {
            (selection.is_all, selection.changed_since, own) = (false, Some(*position), changes);
            // Also those before a cut. The asker may have given up one that is empty, and here it would keep the
            // generation from before the cut: later writes would wait for that cut for ever (decision 0070).
            for run in removed_there {
                selection.add_tail(RemovedChunks {
                    from: if planted(Mutant::EmptyMissesCut) { run.from } else { ChunkIndex(0) },
                    ..*run
                });
            }
        }
    }
    let (mut chunks, last) = selection.step(cx.view, page);
    // The asker goes on behind the last chunk of a page, so that one is listed even if it is unchanged.
    chunks.extend(last.map_or(own.chunks, |last| vec![last]));
    chunks.sort_unstable();
    chunks.dedup();
    let (removed, listing) = if last.is_some() { (Vec::new(), Listing::More) } else { (own.removed, listing) };
    Message::Changed { epoch, run, chunks, removed, listing }
}
