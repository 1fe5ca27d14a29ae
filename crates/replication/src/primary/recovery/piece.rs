//! A change that is sent again, or the part of it that no later change has.

use crate::events::ClientRequest;
use std::ops::Range;
use weft_proto::data::{DiscardRequest, FillRequest, WriteRequest};
use weft_types::{BLOCK_SIZE, ChunkId};

/// What a change writes; `None` for what is never sent again, and for a range that is none.
pub(super) fn bytes_of(change: &ClientRequest) -> Option<(ChunkId, Range<u32>)> {
    let (chunk, start, length) = match change.bare() {
        ClientRequest::Write { request, data } => {
            (request.chunk, request.offset_bytes, u32::try_from(data.len()).ok()?)
        }
        ClientRequest::Discard(request) => (request.chunk, request.offset_bytes, request.length_bytes),
        ClientRequest::Fill(request) => (request.chunk, request.offset_bytes, request.length_bytes),
        _ => return None,
    };
    let end = start.checked_add(length).filter(|_| length > 0)?;
    change.origin().map(|_| (chunk, start..end))
}

/// The same change of a part of its bytes.
pub(super) fn piece_of(change: &ClientRequest, part: &Range<u32>) -> Option<ClientRequest> {
    let length_bytes = part.end - part.start;
    let (whole_start, whole_length) = bytes_of(change).map(|(_, range)| (range.start, range.end - range.start))?;
    if length_bytes == whole_length {
        return Some(change.clone());
    }
    Some(match change {
        ClientRequest::Layered { lineage, request } => piece_of(request, part)?.on(lineage.clone()),
        ClientRequest::Write { request, data } => {
            let from = (part.start - whole_start) as usize;
            let data = data.slice(from..from + length_bytes as usize);
            // The hashes are of other blocks now. The whole was checked when it was first written.
            let request = WriteRequest { offset_bytes: part.start, hashes: Vec::new(), ..request.clone() };
            ClientRequest::Write { request, data }
        }
        ClientRequest::Discard(request) => {
            ClientRequest::Discard(DiscardRequest { offset_bytes: part.start, length_bytes, ..request.clone() })
        }
        ClientRequest::Fill(request) if is_whole(part) => {
            ClientRequest::Fill(FillRequest { offset_bytes: part.start, length_bytes, ..request.clone() })
        }
        // Zeros for a part of a block: as a discard leaves them.
        ClientRequest::Fill(request) => ClientRequest::Discard(DiscardRequest {
            pg: request.pg,
            map_version: request.map_version,
            origin: request.origin,
            chunk: request.chunk,
            offset_bytes: part.start,
            length_bytes,
            generation: request.generation,
            ack: request.ack,
        }),
        _ => return None,
    })
}

const fn is_whole(part: &Range<u32>) -> bool {
    part.start.is_multiple_of(BLOCK_SIZE as u32) && part.end.is_multiple_of(BLOCK_SIZE as u32)
}
