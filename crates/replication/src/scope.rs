//! What an operation changes or reads: blocks of a chunk, or a whole object.

use weft_types::{BlockRange, ChunkId, Effect, ObjectId};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    Blocks(ChunkId, BlockRange),
    Object(ObjectId),
}

impl Scope {
    /// `None` for an effect that changes nothing.
    pub fn of(effect: &Effect) -> Option<Self> {
        match effect {
            Effect::Nothing => None,
            Effect::Write { chunk, range, .. }
            | Effect::Discard { chunk, range, .. }
            | Effect::Cover { chunk, range, .. }
            | Effect::Fill { chunk, range, .. } => Some(Self::Blocks(*chunk, *range)),
            Effect::Truncate { object, .. } | Effect::DeleteObject { object } => Some(Self::Object(*object)),
            Effect::DeleteChunk { chunk } => Some(Self::Object(chunk.object)),
        }
    }

    pub fn conflicts(self, other: Self) -> bool {
        match (self, other) {
            (Self::Blocks(a, x), Self::Blocks(b, y)) => a == b && x.overlaps(y),
            (Self::Blocks(chunk, _), Self::Object(object)) | (Self::Object(object), Self::Blocks(chunk, _)) => {
                chunk.object == object
            }
            (Self::Object(a), Self::Object(b)) => a == b,
        }
    }
}
