//! Layers: objects that lie on one another and are read as one file (design 8).
//!
//! Owns: how the id of an object names its family, and the list of what lies below an object. Must not know: snapshots, and who reads.

use crate::geometry::ChunkSize;
use crate::ids::{ChunkId, ObjectId};
use crate::position::TruncateGeneration;
use serde::{Deserialize, Serialize};

/// The low bits of an object's id are those of its family's root. So all layers of a chunk are in one group, and nobody looks that up.
const ROOT_BITS: u32 = 36;

/// Tells the objects of a family apart. The root has 0, and a layer has a higher number than all below it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, Debug)]
#[serde(transparent)]
pub struct LayerNumber(pub u32);

impl LayerNumber {
    /// An id has 62 bits.
    pub const MAX: Self = Self((1 << (62 - ROOT_BITS)) - 1);
}

impl ObjectId {
    /// The first object of its family.
    #[must_use]
    pub const fn root(self) -> Self {
        Self(self.0 & ((1 << ROOT_BITS) - 1))
    }

    #[must_use]
    pub const fn layer(self) -> LayerNumber {
        LayerNumber((self.0 >> ROOT_BITS) as u32)
    }

    /// Whether it lies on another object. Then it means nothing without its lineage.
    #[must_use]
    pub const fn is_upper(self) -> bool {
        self.layer().0 > 0
    }

    /// Another object of its family.
    #[must_use]
    pub const fn in_layer(self, layer: LayerNumber) -> Self {
        Self(self.root().0 | ((layer.0 & LayerNumber::MAX.0) as u64) << ROOT_BITS)
    }
}

/// How many bytes from the start of a layer show. A truncation of the file above lowers it, and nothing raises it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum Reach {
    Bytes(u64),
    All,
}

impl Reach {
    /// How many of the first `bytes` show.
    #[must_use]
    pub fn of(self, bytes: u64) -> u64 {
        match self {
            Self::Bytes(reach) => reach.min(bytes),
            Self::All => bytes,
        }
    }

    /// How many bytes of one chunk show.
    #[must_use]
    pub fn in_chunk(self, chunk: ChunkId, size: ChunkSize) -> u32 {
        let start = u64::from(chunk.index.0) * u64::from(size.bytes());
        self.of(start + u64::from(size.bytes())).saturating_sub(start) as u32
    }
}

/// A layer as it is seen from above.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Below {
    pub layer: LayerNumber,
    pub reach: Reach,
}

/// The layers below an object, the nearest first. None has more reach than the one before it.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
#[serde(transparent)]
pub struct Lineage(pub Vec<Below>);

impl Lineage {
    pub const NONE: Self = Self(Vec::new());

    /// The same with the object itself in front.
    #[must_use]
    pub fn with_top(&self, top: ObjectId) -> Self {
        Self([Below { layer: top.layer(), reach: Reach::All }].iter().chain(&self.0).copied().collect())
    }

    /// The chunks at the place of `chunk` of which something shows, each with the number of bytes that do.
    pub fn chunks(&self, chunk: ChunkId, size: ChunkSize) -> impl Iterator<Item = (ChunkId, u32)> + '_ {
        let of = move |below: &Below| {
            (ChunkId { object: chunk.object.in_layer(below.layer), ..chunk }, below.reach.in_chunk(chunk, size))
        };
        self.0.iter().map(of).filter(|(_, bytes)| *bytes > 0)
    }
}

/// What a run of blocks is in the nearest layer that has it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum RunKind {
    Data,
    /// It was discarded.
    Zeros,
}

/// How a layer that no file has any more gives its room back, when only one other lies on it. No way changes what anybody reads.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Tidying {
    pub upper: LayerNumber,
    pub way: TidyWay,
    /// Of the lower layer when it was sealed.
    pub generation: TruncateGeneration,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum TidyWay {
    /// The lower layer loses what the upper one hides, and what lies past this reach.
    Prune(Reach),
    /// Everything of the upper layer, which is sealed, moves down.
    Fold,
    /// What shows of the lower layer moves into the upper one, which is sealed. For an upper layer that hides the lower one from
    /// `reach_bytes` on: clients that have this reach cached would not see blocks that a fold moves there.
    Lift {
        reach_bytes: u64,
        /// Of the upper layer, which may still be read as the object of a snapshot.
        generation: TruncateGeneration,
    },
    /// The leader measures both layers. Nothing moves until the metadata group has recorded which of them does.
    FoldOrLift,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::pg_of_chunk;
    use crate::{ChunkIndex, VolumeId};

    #[test]
    fn all_layers_of_a_chunk_are_in_one_group() {
        for index in (0..100).map(ChunkIndex) {
            let group = |layer| pg_of_chunk(VolumeId(1), 32, ChunkId { object: ObjectId(7).in_layer(layer), index });
            assert_eq!([group(LayerNumber(1)), group(LayerNumber::MAX)], [group(LayerNumber(0)); 2]);
        }
    }

    #[test]
    fn a_reach_ends_within_one_chunk() {
        let shown = |index| {
            Reach::Bytes((4 << 20) + 5)
                .in_chunk(ChunkId { object: ObjectId(1), index: ChunkIndex(index) }, ChunkSize::DEFAULT)
        };
        assert_eq!([0, 1, 2].map(shown), [4 << 20, 5, 0]);
    }
}
