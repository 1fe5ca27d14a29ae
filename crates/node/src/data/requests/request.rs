//! A request as it comes in: who asks, for what, and whether it is sound.

use crate::data::answers::{Answer, Kind};
use bytes::Bytes;
use std::time::Instant;
use weft_proto::data::{AgainChange, AgainRequest, DataRequest};
use weft_types::fair_queue::Load;
use weft_types::limits::{MAX_IO_BYTES, MAX_LAYERS_WHILE_FLATTENED};
use weft_types::{BootTime, PgId, SessionId, SessionOwner};

/// The session that nodes read under when they repair. The metadata group never gives it to a client.
pub const REPAIR_SESSION: SessionId = SessionId(0);

/// Who sent a request, by its certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Speaker {
    /// A client or administrator, which speaks for its own sessions.
    Client(SessionOwner),
    /// A node, which acts for any session.
    Node,
}

/// A request that has not been looked at.
pub(crate) struct Request<R> {
    pub(crate) body: DataRequest,
    pub(crate) payload: Bytes,
    pub(crate) answer: Answer<R>,
    pub(super) from: Speaker,
    /// The client cannot reach the primary, and wants it passed on.
    pub(super) is_relayed: bool,
    /// For the measure of time.
    pub(crate) received: Instant,
    /// Since when it is held back because a journal fills up.
    pub(super) slowed: Option<BootTime>,
}

impl<R> Request<R> {
    pub(crate) fn new(body: DataRequest, payload: Bytes, answer: Answer<R>, from: Speaker) -> Self {
        let (body, is_relayed) = match body {
            DataRequest::Relay(request) => (*request, true),
            body => (body, false),
        };
        let (body, payload) = expanded(body, payload);
        Self { body, payload, answer, from, is_relayed, received: Instant::now(), slowed: None }
    }

    pub(super) fn kind(&self) -> Kind {
        match self.body.bare() {
            DataRequest::Write(_) | DataRequest::Discard(_) | DataRequest::Fill(_) | DataRequest::Again(_) => {
                Kind::Write
            }
            DataRequest::Read(_) => Kind::Read,
            DataRequest::Flush(_) => Kind::Flush,
            _ => Kind::Other,
        }
    }

    /// The group of a write.
    pub(super) fn write_to(&self) -> Option<PgId> {
        self.body.pg().filter(|_| self.kind() == Kind::Write)
    }

    /// The group of a write that was never acknowledged.
    pub(super) fn new_write_to(&self) -> Option<PgId> {
        self.write_to().filter(|_| !matches!(self.body.bare(), DataRequest::Again(_)))
    }

    /// Of a guest's read or write. Nothing else waits for fairness.
    pub(super) fn load(&self) -> Option<Load> {
        match self.body.bare() {
            DataRequest::Write(_) => Some(Load::of_request(self.payload.len())),
            DataRequest::Read(read) if read.session != REPAIR_SESSION => {
                Some(Load::of_request(read.length_bytes as usize))
            }
            _ => None,
        }
    }

    /// Only nodes act without a client behind them, and a write brings what it writes.
    pub(crate) fn is_proper(&self) -> bool {
        let from_node = self.from == Speaker::Node;
        let under_lineage = if let DataRequest::Layered { request, .. } = &self.body { request } else { &self.body };
        if !has_proper_lineage(&self.body)
            || matches!(under_lineage, DataRequest::Relay(_))
            || (self.is_relayed && from_node)
        {
            return false;
        }
        match self.body.bare() {
            DataRequest::Write(_) | DataRequest::Again(AgainRequest { change: AgainChange::Write(_), .. }) => {
                !self.payload.is_empty() && self.payload.len() <= MAX_IO_BYTES
            }
            DataRequest::Read(r) => {
                (r.session != REPAIR_SESSION || from_node)
                    && self.payload.is_empty()
                    && r.length_bytes > 0
                    && r.length_bytes as usize <= MAX_IO_BYTES
            }
            DataRequest::Copy(r) => {
                r.origin.session != REPAIR_SESSION
                    && self.payload.is_empty()
                    && r.length_bytes > 0
                    && r.length_bytes as usize <= MAX_IO_BYTES
                    && r.source.pg.volume == r.pg.volume
            }
            DataRequest::Truncate(r) => self.payload.is_empty() && (r.origin.is_some() || from_node),
            DataRequest::DeleteObject { origin, .. } => self.payload.is_empty() && (origin.is_some() || from_node),
            DataRequest::Tidy(r) => {
                self.payload.is_empty() && from_node && r.from.object.in_layer(r.tidying.upper) > r.from.object
            }
            DataRequest::CompressedWrite { .. } => false,
            DataRequest::Scrub(_) => self.payload.is_empty() && from_node,
            DataRequest::ListChunks(r) => self.payload.is_empty() && r.lineage.0.len() <= MAX_LAYERS_WHILE_FLATTENED,
            // The layers of two files.
            DataRequest::Survey(r) => {
                self.payload.is_empty() && r.layers.0.len() <= 2 * (MAX_LAYERS_WHILE_FLATTENED + 1)
            }
            _ => self.payload.is_empty(),
        }
    }
}

/// A compressed write as a plain one. One that does not expand, or not within the limit, gets no payload and is refused for that.
fn expanded(body: DataRequest, payload: Bytes) -> (DataRequest, Bytes) {
    let DataRequest::CompressedWrite { lineage, write } = body else { return (body, payload) };
    let payload = zstd::bulk::decompress(&payload, MAX_IO_BYTES).map(|bytes| bytes.into_boxed_slice().into());
    let write = DataRequest::Write(write);
    let body = if lineage.0.is_empty() { write } else { DataRequest::Layered { lineage, request: Box::new(write) } };
    (body, payload.unwrap_or_default())
}

/// Whoever uses an upper layer without its lineage would get zeros for what lies below.
fn has_proper_lineage(body: &DataRequest) -> bool {
    let layers = if let DataRequest::Layered { lineage, .. } = body { lineage.0.len() } else { 0 };
    let chunk = match body.bare() {
        DataRequest::Write(r) | DataRequest::Again(AgainRequest { change: AgainChange::Write(r), .. }) => r.chunk,
        DataRequest::Discard(r) | DataRequest::Again(AgainRequest { change: AgainChange::Discard(r), .. }) => r.chunk,
        DataRequest::Fill(r) | DataRequest::Again(AgainRequest { change: AgainChange::Fill(r), .. }) => r.chunk,
        DataRequest::Read(r) if r.session != REPAIR_SESSION => r.chunk,
        DataRequest::Table(r) => r.chunk,
        DataRequest::Presence { chunk, .. } => *chunk,
        DataRequest::ObjectExtent { .. } => return layers <= MAX_LAYERS_WHILE_FLATTENED,
        DataRequest::Copy(r) if r.chunk.object.is_upper() || r.source.chunk.object.is_upper() => return false,
        _ => return layers == 0,
    };
    layers <= MAX_LAYERS_WHILE_FLATTENED && chunk.object.is_upper() == (layers > 0)
}
