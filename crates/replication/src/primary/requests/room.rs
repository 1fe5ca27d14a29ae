//! Room for a change on every member, before it gets its place in the log (design 5.10).

use super::Needs;
use crate::core::Context;
use crate::events::ClientRequest;
use crate::layers;
use crate::mutants::{Mutant, planted};
use crate::scope::Scope;
use weft_types::devices::PoolPressure;
use weft_types::{BLOCK_SIZE, Lineage, PresentBlocks};

pub(super) enum Room {
    /// Looked up only where it matters.
    Enough {
        absent_blocks: u16,
    },
    /// When the open batch has been appended, hashes are loaded, or journals have room.
    Later,
    None,
}

impl Room {
    const NOT_ASKED: Self = Self::Enough { absent_blocks: 0 };
}

/// What a new chunk takes beside its blocks, about: the hashes of a chunk of 4 MiB, and what the filesystem knows of it.
const FILE_BLOCKS: u64 = 8;

/// A change is admitted when every member has room for the blocks that it makes present. Blocks that are present have theirs.
/// Looking them up costs more than the usual answer, so that is done only when room is short.
pub(super) fn room_for(cx: &Context<'_>, needs: &Needs<'_>, request: &ClientRequest, scope: Scope) -> Room {
    let block = BLOCK_SIZE as u64;
    if let ClientRequest::Discard(discard) = request.bare()
        && layers::lies_on_something(cx.view, discard.chunk, request.lineage(), cx.core.chunk_size())
        && !planted(Mutant::CoverWithoutRoom)
    {
        // Holes need a file to stand in, and a block that is discarded in part is copied up.
        let is_whole = (discard.offset_bytes | discard.length_bytes).is_multiple_of(BLOCK_SIZE as u32);
        if !(is_whole && cx.view.has_chunk(discard.chunk)) {
            return room_for_blocks(cx, needs, 2);
        }
    }
    if let Some(room) = room_in_pools(cx, needs, request) {
        return room;
    }
    let (request, lineage) = (request.bare(), request.lineage());
    if matches!(request, ClientRequest::Write { .. } | ClientRequest::Fill(_)) && !journals_have_room(cx, needs) {
        return Room::Later;
    }
    let extra = match request {
        ClientRequest::Write { data, .. } if has_credits(cx, needs, data.len() as u64 + block) => {
            return Room::NOT_ASKED;
        }
        ClientRequest::Write { .. } if planted(Mutant::ReservedNeedsRoom) => return Room::None,
        ClientRequest::Write { .. } => block,
        ClientRequest::Fill(_) => FILE_BLOCKS * block,
        _ => return Room::NOT_ASKED,
    };
    room_for_absent_blocks(cx, needs, (request, lineage), scope, extra)
}

/// Design 6.11. A replayed change was acknowledged before, so it may take the journal's own space.
fn room_in_pools(cx: &Context<'_>, needs: &Needs<'_>, request: &ClientRequest) -> Option<Room> {
    let counting = needs.members.peers.iter().filter(|p| p.counts() && p.is_joined()).map(|p| p.disk);
    let pressure = counting.chain([cx.core.config.disk]).filter_map(|disk| cx.view.pool_pressure(disk)).max()?;
    match (pressure, request.bare()) {
        _ if request.is_again() || planted(Mutant::OverwriteIntoFullPool) => None,
        (PoolPressure::Full, ClientRequest::Write { .. } | ClientRequest::Fill(_)) => Some(Room::None),
        (PoolPressure::Zeroing, ClientRequest::Fill(_)) => Some(Room::Later),
        _ => None,
    }
}

/// Counts only the blocks that the store lacks, and `extra` bytes.
fn room_for_absent_blocks(
    cx: &Context<'_>,
    needs: &Needs<'_>,
    (request, lineage): (&ClientRequest, &Lineage),
    scope: Scope,
    extra: u64,
) -> Room {
    let Scope::Blocks(chunk, range) = scope else { return Room::NOT_ASKED };
    // What the store shows is the log without the open batch, and that may hold a discard of these very blocks.
    let blind = planted(Mutant::PresenceBeforeBatch);
    if !blind && needs.log.window.last_conflict(scope, cx.view.log_end()).is_some() {
        return Room::Later;
    }
    // A reservation also looks at what shows of the lower layers.
    let reserves = matches!(request, ClientRequest::Fill(fill) if fill.present == PresentBlocks::Keep);
    let layers = if reserves { lineage.with_top(chunk.object) } else { Lineage::NONE.with_top(chunk.object) };
    if !layers::has_hashes(cx.view, &[chunk], &layers, cx.core.chunk_size()) {
        return Room::Later;
    }
    let absent_blocks = cx.view.absent_blocks(chunk, range);
    let bytes = u64::from(absent_blocks) * BLOCK_SIZE as u64 + extra;
    let own_only = matches!(request, ClientRequest::Fill(_)) && planted(Mutant::FillOnOwnCredits);
    if absent_blocks == 0 || has_credits(cx, needs, bytes) || (own_only && cx.view.credits_bytes() >= bytes) {
        Room::Enough { absent_blocks }
    } else {
        Room::None
    }
}

/// Room for so many blocks more in a chunk that may have no file yet.
pub(super) fn room_for_blocks(cx: &Context<'_>, needs: &Needs<'_>, blocks: u64) -> Room {
    if !journals_have_room(cx, needs) {
        Room::Later
    } else if has_credits(cx, needs, (blocks + FILE_BLOCKS) * BLOCK_SIZE as u64) {
        Room::NOT_ASKED
    } else {
        Room::None
    }
}

/// Decision 0018: the journal of every member has room beside what is under way to it. What frees space does not ask. A member
/// whose disk is full is not waited for: no checkpoint frees its journal, and it leaves (decision 0021).
fn journals_have_room(cx: &Context<'_>, needs: &Needs<'_>) -> bool {
    if planted(Mutant::WriteIntoFullJournals) {
        return true;
    }
    let mut counting = needs.members.peers.iter().filter(|p| p.counts() && p.is_joined());
    cx.view.journal_room_bytes() > 0 && counting.all(|p| p.journal_room_bytes > 0 || p.credits_bytes == 0)
}

/// Room on every member for what is under way and for this.
fn has_credits(cx: &Context<'_>, needs: &Needs<'_>, bytes: u64) -> bool {
    if planted(Mutant::AdmitWithoutCredits) {
        return true;
    }
    let mut counting = needs.members.peers.iter().filter(|p| p.counts() && p.is_joined());
    cx.view.credits_bytes() >= needs.log.batch_room_bytes() + bytes
        && counting.all(|p| p.credits_bytes >= needs.log.window.room_after(p.acked) + bytes)
}
