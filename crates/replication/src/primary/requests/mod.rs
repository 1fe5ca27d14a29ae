//! Clients' changes on their way into the log, and the requests that wait.
//!
//! Owns: the queue of waiting requests, and the changes for which old blocks are being read. Guarantees: a change is checked in
//! the very step that gives it its place, however long it waited (design 4.2); what is asked again is done once (design 5.8).
//! Must not know: when an entry counts as acknowledged, and how reads and flushes are answered.

mod merge;
mod queue;
mod room;
mod tidy;

pub(super) use merge::{Edge, Merges, Obstacle};
pub(super) use queue::{Queue, Waiting};

use super::gate::{Gate, Passage, has_minimum};
use super::log::{Log, Waiter};
use super::members::Members;
use super::store_reads::StoreReads;
use crate::actions::Reply;
use crate::core::Context;
use crate::events::{ClientRequest, GroupMap, RequestToken};
use crate::layers;
use crate::mutants::{Mutant, planted};
use crate::request::{refuse, refuse_change};
use crate::scope::Scope;
use crate::view::Lookup;
use bytes::Bytes;
use room::{Room, room_for};
use weft_proto::data::{AGAIN, FillRequest, WriteRequest};
use weft_types::{
    BLOCK_SIZE, BlockRange, ChunkSize, DataError, Effect, Lineage, Origin, PresentBlocks, RunKind, checksum,
};

/// What changes need of the other parts.
pub(crate) struct Needs<'a> {
    pub log: &'a mut Log,
    pub members: &'a Members,
    pub store_reads: &'a mut StoreReads,
    pub gate: &'a mut Gate,
}

#[derive(Default)]
pub(crate) struct Requests {
    pub queue: Queue,
    pub merges: Merges,
    pub tidy: tidy::Tidy,
}

impl Requests {
    /// Carries a change out, or gives it back when it has to wait.
    pub fn attempt(
        &mut self,
        cx: &mut Context<'_>,
        needs: &mut Needs<'_>,
        token: RequestToken,
        request: ClientRequest,
    ) -> Option<ClientRequest> {
        if request.is_of_an_earlier_epoch(cx) {
            let known = cx.core.map_version();
            return refuse(cx, token, DataError::NotPrimary { known });
        }
        match needs.gate.check_request(cx, &request) {
            Passage::Wait => return Some(request),
            Passage::Refuse(error) => return refuse(cx, token, error),
            Passage::Go => {}
        }
        let chunk_size = cx.core.chunk_size();
        let Some(scope) = request.valid_scope(chunk_size) else {
            return refuse(cx, token, DataError::Malformed);
        };
        if needs.answer_duplicate(cx, token, &request) {
            return None;
        }
        if let Some((object, wanted)) = request.generation() {
            let known = needs.log.object_generation(cx, object);
            let truncating = matches!(request, ClientRequest::Truncate(_));
            let looks = truncating || !planted(Mutant::WriteAnyGeneration);
            match known.filter(|_| looks) {
                Some(current) if truncating && current >= wanted => {
                    // Cut already; what was written since must stay. The cut may not be durable yet.
                    let waiter = Waiter { token, ack: request.ack_mode(), reply: Reply::Done };
                    let durable = needs.members.durable_on_all(cx);
                    needs.log.answer_when_acked(cx, cx.core.log_end, waiter, durable);
                    return None;
                }
                Some(current) if wanted < current => {
                    return refuse(cx, token, DataError::StaleGeneration { current });
                }
                // design 7, truncate: the cut that this client knows of has to happen here first.
                Some(current) if wanted > current && !truncating => return Some(request),
                // If power went now, the cut could go and its asker not know; what was written behind it would have no place.
                _ if !truncating && needs.log.is_cut_volatile(object) => return Some(request),
                _ => {}
            }
        }
        // What a forced replica missed waits for no copies: it would be told again if this one died too (decision 0033).
        let hears = request.origin().is_none() && cx.core.map.as_ref().is_some_and(GroupMap::is_unheard);
        if !(hears || has_minimum(cx)) || needs.log.is_full() {
            return Some(request);
        }
        let locked = needs.log.is_locked(scope) && !planted(Mutant::MergeWithoutLock);
        // A cut never queues behind writes: some of them may wait for this very cut.
        // What is sent again is served before all that waits for it.
        let queues = !matches!(request, ClientRequest::Truncate(_))
            && !request.is_again()
            && self.queue.conflicts(scope, chunk_size);
        if locked || queues {
            return Some(request);
        }
        match room_for(cx, needs, &request, scope) {
            Room::Enough { absent_blocks } => {
                self.start(cx, needs, token, request, (scope, absent_blocks, chunk_size));
                None
            }
            Room::Later => Some(request),
            Room::None => refuse_change(cx, token, request.origin(), DataError::NoSpace),
        }
    }

    fn start(
        &mut self,
        cx: &mut Context<'_>,
        needs: &mut Needs<'_>,
        token: RequestToken,
        request: ClientRequest,
        (scope, absent_blocks, chunk_size): (Scope, u16, ChunkSize),
    ) {
        let (request, lineage) = request.into_parts();
        match request {
            ClientRequest::Write { request, data } if is_whole(&request, data.len()) => {
                write_whole(cx, needs, token, request, data);
            }
            ClientRequest::DeleteObject { origin, object, .. } => {
                let waiter = Waiter { token, ack: request.ack_mode(), reply: Reply::Done };
                needs.sequence(cx, Effect::DeleteObject { object }, Bytes::new(), origin, waiter);
            }
            ClientRequest::Fill(request)
                if request.present == PresentBlocks::Keep
                    && layers::lies_on_something(cx.view, request.chunk, &lineage, chunk_size)
                    && !planted(Mutant::ReserveOverLayers) =>
            {
                reserve_gaps(cx, needs, token, &request, &lineage);
            }
            ClientRequest::Fill(request) => fill(cx, needs, token, &request, absent_blocks),
            other => {
                let waiting = self.merges.begin(cx, needs, token, other.on(lineage), (scope, chunk_size));
                self.wait_again(cx, waiting);
            }
        }
    }

    /// A change whose old blocks were read may have to wait once more.
    pub fn wait_again(&mut self, cx: &mut Context<'_>, waiting: Option<Waiting>) {
        if let Some(waiting) = waiting {
            self.queue.push(cx, waiting);
        }
    }
}

/// The hot path: whole blocks, no lock, no copy.
fn write_whole(cx: &mut Context<'_>, needs: &mut Needs<'_>, token: RequestToken, request: WriteRequest, data: Bytes) {
    let end_bytes = request.offset_bytes + data.len() as u32;
    let range = BlockRange::covering(&(request.offset_bytes..end_bytes));
    let computed = checksum::block_hashes(cx.core.config.pg.volume, request.chunk, range, &data);
    if !request.hashes.is_empty() && request.hashes != computed {
        // Damaged on the way from the client: refused, not stored.
        refuse_change(cx, token, Some(request.origin), DataError::Malformed);
        return;
    }
    let effect =
        Effect::Write { chunk: request.chunk, range, hashes: computed, end_bytes, generation: request.generation };
    let waiter = Waiter { token, ack: request.ack, reply: Reply::Written };
    needs.sequence(cx, effect, data, Some(request.origin), waiter);
}

/// Whole blocks, outwards: a block that is reserved in part is reserved. Zeros come for whole blocks only.
fn fill(cx: &mut Context<'_>, needs: &mut Needs<'_>, token: RequestToken, request: &FillRequest, absent_blocks: u16) {
    let range = BlockRange::covering(&(request.offset_bytes..request.offset_bytes + request.length_bytes));
    let (chunk, generation, present) = (request.chunk, request.generation, request.present);
    let keeps = present == PresentBlocks::Keep || planted(Mutant::ZeroIsNothing);
    let effect = if absent_blocks == 0 && keeps {
        // Nothing to do but to remember that it was done.
        Effect::Nothing
    } else {
        Effect::Fill { chunk, range, absent_blocks, generation, present }
    };
    let waiter = Waiter { token, ack: request.ack, reply: Reply::Done };
    needs.sequence(cx, effect, Bytes::new(), Some(request.origin), waiter);
}

/// Reserves the blocks in which no layer shows data. The others keep what they show, and get their room when they are written.
fn reserve_gaps(
    cx: &mut Context<'_>,
    needs: &mut Needs<'_>,
    token: RequestToken,
    request: &FillRequest,
    lineage: &Lineage,
) {
    let &FillRequest { chunk, generation, present, offset_bytes, length_bytes, .. } = request;
    let shown = layers::shown(cx.view, chunk, &lineage.with_top(chunk.object), cx.core.chunk_size());
    let blocks = BlockRange::covering(&(offset_bytes..offset_bytes + length_bytes)).blocks();
    let gaps = blocks.filter(|block| shown[usize::from(block.0)] != Some(RunKind::Data));
    for (range, ()) in BlockRange::runs(gaps.map(|block| (block, ()))) {
        let effect = Effect::Fill { chunk, range, absent_blocks: range.count, generation, present };
        needs.log.sequence(cx, effect, Bytes::new(), None, None);
    }
    let waiter = Waiter { token, ack: request.ack, reply: Reply::Done };
    needs.sequence(cx, Effect::Nothing, Bytes::new(), Some(request.origin), waiter);
}

fn is_whole(request: &WriteRequest, length: usize) -> bool {
    (request.offset_bytes as usize).is_multiple_of(BLOCK_SIZE) && length.is_multiple_of(BLOCK_SIZE)
}

impl Needs<'_> {
    /// Gives a client's change its place in the log.
    fn sequence(&mut self, cx: &mut Context<'_>, effect: Effect, data: Bytes, origin: Option<Origin>, waiter: Waiter) {
        self.gate.recovery.sequenced(waiter.token);
        self.log.sequence(cx, effect, data, origin, Some(waiter));
    }

    /// design 5.8: an operation that has a place in the log is answered from it; one below the low-water mark never runs.
    fn answer_duplicate(&mut self, cx: &mut Context<'_>, token: RequestToken, request: &ClientRequest) -> bool {
        let Some(origin) = request.origin().filter(|origin| origin.operation != AGAIN) else { return false };
        if planted(Mutant::NoDedupe) {
            return false;
        }
        match self.log.lookup(cx, origin) {
            // A copy of something that was refused, whose client has gone on.
            Lookup::New if planted(Mutant::ForgetRefusals) => false,
            Lookup::New => cx.core.refused.find(origin).is_some_and(|error| {
                refuse(cx, token, error);
                true
            }),
            Lookup::BelowLowWater(low_water) => {
                refuse(cx, token, DataError::Answered { low_water });
                true
            }
            Lookup::Answered(position) => {
                let waiter = Waiter { token, ack: request.ack_mode(), reply: request.good_reply() };
                let durable = self.members.durable_on_all(cx);
                self.log.answer_when_acked(cx, position, waiter, durable);
                true
            }
        }
    }
}
