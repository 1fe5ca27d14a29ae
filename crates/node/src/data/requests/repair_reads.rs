//! What another node reads here to repair a block of its own.
//!
//! Guarantees: it gets the block as this replica has it, if it verifies, and nothing else. Must not know: whether the bytes
//! are the ones that are missed; whoever asks knows their hash.

use crate::data::answers::{Answer, Kind, Pending};
use crate::data::groups::Machines;
use crate::data::host::Host;
use crate::data::jobs::{BlockRead, Reader};
use std::time::Instant;
use weft_proto::data::ReadRequest;
use weft_replication::{ReadOutcome, Reply, RequestToken};
use weft_types::io_route::IoRoute;
use weft_types::{BlockRange, DataError, Lineage};

pub(crate) fn serve<H: Host>(
    machines: &mut Machines<'_, H>,
    request: &ReadRequest,
    answer: Answer<H::Replier>,
    received: Instant,
) {
    let token = machines.answers.expect(Pending::new(answer, Kind::Other, received), machines.counters);
    let end = request.offset_bytes.saturating_add(request.length_bytes);
    let range = BlockRange::covering(&(request.offset_bytes..end));
    let whole = range.byte_range() == (u64::from(request.offset_bytes)..u64::from(end));
    match machines.groups.groups.iter().find(|(key, _)| key.pg == request.pg) {
        Some((key, group)) if whole && end <= group.chunk_size.bytes() => {
            let read = BlockRead {
                route: IoRoute::PageCache,
                key: *key,
                reader: Reader::Peer(token),
                chunk: request.chunk,
                range,
                lineage: Lineage::NONE,
            };
            if let Some(outcome) = machines.disks.read(read, machines.counters) {
                finish(machines, token, outcome);
            }
        }
        Some(_) => machines.reply(token, Err(DataError::Malformed)),
        None => machines.reply(token, Err(DataError::NotPrimary { known: machines.map.version() })),
    }
}

/// The read came back.
pub(crate) fn finish<H: Host>(machines: &mut Machines<'_, H>, token: RequestToken, outcome: ReadOutcome) {
    let result = match outcome {
        ReadOutcome::Done { bytes, bad } if bad.is_empty() => Ok(Reply::Read(bytes)),
        ReadOutcome::Done { .. } | ReadOutcome::Failed => Err(DataError::Corrupt),
    };
    machines.reply(token, result);
}
