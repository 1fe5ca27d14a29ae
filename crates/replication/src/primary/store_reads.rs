//! Reads of the store, and for whom each is.
//!
//! Guarantees: a read sees every entry that was sequenced before it, so it waits behind the append of the open batch.
//! Must not know: what is done with what was read.

use super::log::Log;
use super::requests::Edge;
use super::resync::CopyRead;
use crate::actions::Action;
use crate::core::Context;
use crate::events::ReadTicket;
use std::collections::BTreeMap;
use weft_types::io_route::Reuse;
use weft_types::{BlockRange, ChunkId, Lineage};

/// What a read of the store was for.
pub(crate) enum ReadPurpose {
    Merge { merge: u64, edge: Edge },
    Client(u64),
    Copy(CopyRead),
    Repair(u64),
    Fold(u64),
    Rewrite(u64),
}

#[derive(Default)]
pub(crate) struct StoreReads {
    purposes: BTreeMap<ReadTicket, ReadPurpose>,
    behind_append: Vec<Action>,
    last_id: u64,
}

impl StoreReads {
    /// Names whoever is going to read.
    pub const fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub fn read_blocks(
        &mut self,
        cx: &mut Context<'_>,
        log: &Log,
        purpose: ReadPurpose,
        chunk: ChunkId,
        range: BlockRange,
    ) {
        let reuse = match purpose {
            ReadPurpose::Copy(_) | ReadPurpose::Fold(_) | ReadPurpose::Rewrite(_) => Reuse::Never,
            ReadPurpose::Merge { .. } | ReadPurpose::Client(_) | ReadPurpose::Repair(_) => Reuse::Possible,
        };
        self.read(cx, log, purpose, |ticket| Action::ReadBlocks {
            ticket,
            chunk,
            range,
            lineage: Lineage::NONE,
            reuse,
        });
    }

    pub fn read(
        &mut self,
        cx: &mut Context<'_>,
        log: &Log,
        purpose: ReadPurpose,
        action: impl FnOnce(ReadTicket) -> Action,
    ) {
        let ticket = cx.read_ticket();
        self.purposes.insert(ticket, purpose);
        let action = action(ticket);
        if log.has_open_batch() {
            self.behind_append.push(action);
        } else {
            cx.act(action);
        }
    }

    /// The batch has been appended.
    pub fn release(&mut self, cx: &mut Context<'_>) {
        cx.out.append(&mut self.behind_append);
    }

    /// A read came back. `None`: nobody wants it any more.
    pub fn finish(&mut self, ticket: ReadTicket) -> Option<ReadPurpose> {
        self.purposes.remove(&ticket)
    }

    /// Nobody wants what is being read.
    pub fn forget(&mut self) {
        self.purposes.clear();
    }
}
