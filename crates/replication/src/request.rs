//! What a client's request says of itself, and how one is refused.
//!
//! Must not know: whether a request may be carried out now.

use crate::actions::{Action, Reply};
use crate::core::Context;
use crate::events::{ClientRequest, RequestToken};
use crate::mutants::{Mutant, planted};
use crate::scope::Scope;
use weft_proto::data::{AGAIN, FillRequest};
use weft_types::error::NotServing;
use weft_types::limits::{MAX_FILL_BYTES, MAX_IO_BYTES};
use weft_types::{
    AckMode, BLOCK_SIZE, BlockIndex, BlockRange, ChunkSize, DataError, Lineage, MapVersion, ObjectId, Origin,
    PresentBlocks, SessionId, TruncateGeneration,
};

impl ClientRequest {
    /// The same request of an object that has this lineage.
    #[must_use]
    pub fn on(self, lineage: Lineage) -> Self {
        match self {
            bare if lineage.0.is_empty() => bare,
            Self::Again { written, position, change } => {
                Self::Again { written, position, change: Box::new(change.on(lineage)) }
            }
            bare => Self::Layered { lineage, request: Box::new(bare) },
        }
    }

    /// Without its lineage.
    pub(crate) fn bare(&self) -> &Self {
        match self {
            Self::Layered { request, .. } => request,
            bare => bare,
        }
    }

    pub(crate) fn lineage(&self) -> &Lineage {
        static NONE: Lineage = Lineage::NONE;
        match self {
            Self::Layered { lineage, .. } => lineage,
            _ => &NONE,
        }
    }

    /// Undoes [`Self::on`].
    pub(crate) fn into_parts(self) -> (Self, Lineage) {
        match self {
            Self::Layered { lineage, request } => (*request, lineage),
            bare => (bare, Lineage::NONE),
        }
    }

    pub(crate) fn data_len(&self) -> usize {
        match self.bare() {
            Self::Write { data, .. } => data.len(),
            Self::Again { change, .. } => change.data_len(),
            _ => 0,
        }
    }

    /// Whether it was acknowledged before, and has no number any more.
    pub(crate) fn is_again(&self) -> bool {
        self.origin().is_some_and(|origin| origin.operation == AGAIN)
    }

    /// The map that a change was sent by.
    fn map_version(&self) -> Option<MapVersion> {
        match self.bare() {
            Self::Write { request, .. } => Some(request.map_version),
            Self::Discard(request) => Some(request.map_version),
            Self::Fill(request) => Some(request.map_version),
            Self::Truncate(request) => Some(request.map_version),
            Self::DeleteObject { map_version, .. } | Self::SentAll { map_version, .. } => Some(*map_version),
            Self::Again { change, .. } => change.map_version(),
            Self::Read(_)
            | Self::Table(_)
            | Self::Flush { .. }
            | Self::ObjectExtent { .. }
            | Self::Layered { .. }
            | Self::Survey(_)
            | Self::ListChunks(_)
            | Self::Tidy(_)
            | Self::Presence { .. } => None,
        }
    }

    /// It names a map of before this epoch. It may be a copy that was held back while the primary of another epoch refused the
    /// operation for good, which only that member remembers (`refused`), and its client has gone on since. A client that still
    /// wants it asks again with the new map.
    pub(crate) fn is_of_an_earlier_epoch(&self, cx: &Context<'_>) -> bool {
        let begun = cx.core.map.as_ref().map(|map| map.record.epoch_since);
        begun.is_some_and(|begun| self.map_version().is_some_and(|named| named < begun))
            && !planted(Mutant::TakeFromEarlierEpoch)
    }

    pub(crate) fn origin(&self) -> Option<Origin> {
        match self.bare() {
            Self::Write { request, .. } => Some(request.origin),
            Self::Discard(request) => Some(request.origin),
            Self::Fill(request) => Some(request.origin),
            Self::Truncate(request) => request.origin,
            Self::DeleteObject { origin, .. } => *origin,
            Self::SentAll { origin, .. } => Some(*origin),
            Self::Again { change, .. } => change.origin(),
            Self::Read(_)
            | Self::Table(_)
            | Self::Flush { .. }
            | Self::ObjectExtent { .. }
            | Self::Layered { .. }
            | Self::Survey(_)
            | Self::ListChunks(_)
            | Self::Tidy(_)
            | Self::Presence { .. } => None,
        }
    }

    pub(crate) fn session(&self) -> Option<SessionId> {
        match self.bare() {
            Self::Read(request) | Self::Table(request) => Some(request.session),
            Self::Flush { session, .. } => Some(*session),
            other => other.origin().map(|origin| origin.session),
        }
    }

    /// The truncate generation under which it works.
    pub(crate) fn generation(&self) -> Option<(ObjectId, TruncateGeneration)> {
        match self.bare() {
            Self::Write { request, .. } => Some((request.chunk.object, request.generation)),
            Self::Discard(request) => Some((request.chunk.object, request.generation)),
            Self::Fill(request) => Some((request.chunk.object, request.generation)),
            Self::Truncate(request) => Some((request.object, request.generation)),
            Self::Read(request) | Self::Table(request) => {
                request.contents.generation().map(|generation| (request.chunk.object, generation))
            }
            _ => None,
        }
    }

    /// A cut or a deletion is answered when it is durable: whoever asked for it tells the metadata group then that it is done,
    /// and nobody carries it out again (design 7, truncate). Lost, it would leave old bytes past the cut, and whoever works under
    /// its generation would wait for it for ever.
    pub(crate) fn ack_mode(&self) -> AckMode {
        match self.bare() {
            Self::Write { request, .. } => request.ack,
            Self::Discard(request) => request.ack,
            Self::Fill(request) => request.ack,
            Self::Truncate(_) | Self::DeleteObject { .. } if !planted(Mutant::CutInMemory) => AckMode::Disk,
            _ => AckMode::Memory,
        }
    }

    pub(crate) fn good_reply(&self) -> Reply {
        match self.bare() {
            Self::Write { .. } => Reply::Written,
            _ => Reply::Done,
        }
    }

    /// What a well-formed change changes; `None` for one that is malformed.
    pub(crate) fn valid_scope(&self, chunk_size: ChunkSize) -> Option<Scope> {
        if let Self::Write { request, data } = self.bare() {
            let whole = whole_blocks(request.offset_bytes, data.len());
            let counted = request.hashes.is_empty() || request.hashes.len() == usize::from(whole.count);
            if data.is_empty() || data.len() > MAX_IO_BYTES || !counted {
                return None;
            }
        }
        self.scope(chunk_size)
    }

    pub(crate) fn scope(&self, chunk_size: ChunkSize) -> Option<Scope> {
        let blocks = |chunk, offset: u32, length: usize| {
            let end = u64::from(offset) + length as u64;
            (length > 0 && end <= u64::from(chunk_size.bytes()))
                .then(|| Scope::Blocks(chunk, BlockRange::covering(&(offset..end as u32))))
        };
        match self.bare() {
            Self::Write { request, data } => blocks(request.chunk, request.offset_bytes, data.len()),
            Self::Discard(request) => blocks(request.chunk, request.offset_bytes, request.length_bytes as usize),
            Self::Fill(request) if request.length_bytes > MAX_FILL_BYTES || !may_be_rounded(request) => None,
            Self::Fill(request) => blocks(request.chunk, request.offset_bytes, request.length_bytes as usize),
            Self::Truncate(request) => Some(Scope::Object(request.object)),
            Self::DeleteObject { object, .. } => Some(Scope::Object(*object)),
            _ => None,
        }
    }
}

/// A fill is rounded outwards. Where it makes zeros of what is there, that would destroy what lies beside the range.
fn may_be_rounded(request: &FillRequest) -> bool {
    let whole = |bytes: u32| (bytes as usize).is_multiple_of(BLOCK_SIZE);
    request.present == PresentBlocks::Keep || (whole(request.offset_bytes) && whole(request.length_bytes))
}

/// The blocks that a byte range covers whole.
pub(crate) fn whole_blocks(offset: u32, length: usize) -> BlockRange {
    let first = (offset as usize).div_ceil(BLOCK_SIZE);
    let end = (offset as usize + length) / BLOCK_SIZE;
    BlockRange::new(BlockIndex(first as u16), end.saturating_sub(first) as u16)
}

/// Ends a request with an error. `None`, because nothing of it waits.
pub(crate) fn refuse(cx: &mut Context<'_>, token: RequestToken, error: DataError) -> Option<ClientRequest> {
    cx.act(Action::Reply { token, result: Err(error) });
    None
}

/// Refuses a change. When the client takes that for an answer, no copy of the request is carried out later.
pub(crate) fn refuse_change(
    cx: &mut Context<'_>,
    token: RequestToken,
    origin: Option<Origin>,
    error: DataError,
) -> Option<ClientRequest> {
    let last = matches!(error, DataError::NoSpace | DataError::Corrupt | DataError::Malformed);
    let numbered = origin.filter(|origin| origin.operation != AGAIN);
    let noted = !last || numbered.is_none_or(|origin| cx.core.refused.note(origin, &error));
    let error = if noted { error } else { DataError::NotServing { reason: NotServing::Overloaded } };
    refuse(cx, token, error)
}
