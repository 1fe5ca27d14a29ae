//! The records of the inventory, byte by byte (`docs/internals/ON-DISK.md`, "Inventory").
//!
//! Guarantees: a record verifies only at its place in the file of its disk. Must not know: what follows from one.

use crate::chunk_entry::{ChunkBase, Home, Occupancy, TrailerMark};
use crate::files::chunk_file::MAX_COUNT;
use crate::record::{le16, le32, le64};
use weft_types::{
    ChunkId, ChunkIndex, ChunkSize, Epoch, LogPosition, ObjectId, PgId, Sequence, TruncateGeneration, VolumeId,
};

/// The file begins with one of these, with a number of its own in it; all that follow are records.
pub(crate) const RECORD_BYTES: usize = 40;
const MAGIC: u64 = 0x3154_4e56_4e49_4657;
const FORMAT: u32 = 1;

/// What memory keeps of a trailer that is neither damaged nor empty. An opening that has it need not read the trailer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TrailerSummary {
    version: LogPosition,
    generation: TruncateGeneration,
    end_bytes: u32,
    present: u16,
}

impl TrailerSummary {
    pub(crate) const fn of(base: &ChunkBase) -> Self {
        let present = base.present;
        Self { version: base.version, generation: base.generation, end_bytes: base.end_bytes, present }
    }

    /// Whether a trailer of such a chunk can have said that.
    pub(crate) fn fits(self, size: ChunkSize) -> bool {
        self.end_bytes <= size.bytes() && self.present <= size.blocks()
    }

    pub(crate) fn base(self, mark: TrailerMark) -> ChunkBase {
        let Self { version, generation, end_bytes, present } = self;
        ChunkBase {
            version,
            generation,
            end_bytes,
            present,
            occupancy: Occupancy::Any,
            is_damaged: false,
            home: Home::File(mark),
        }
    }
}

/// What became of a chunk file, synced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    Written {
        pg: PgId,
        chunk: ChunkId,
        mark: TrailerMark,
    },
    /// Of the trailer that the record before it names.
    Summary {
        index: ChunkIndex,
        summary: TrailerSummary,
    },
    Removed {
        pg: PgId,
        chunk: ChunkId,
    },
    GroupRemoved {
        pg: PgId,
    },
    /// All that a checkpoint did lies before this: the one as of `to`, which followed the one as of `after`.
    Checkpoint {
        after: u64,
        to: u64,
    },
}

impl Change {
    /// The records of a trailer.
    pub(crate) fn written(
        pg: PgId,
        chunk: ChunkId,
        base: &ChunkBase,
        summed_up: bool,
    ) -> impl Iterator<Item = Self> + Clone + use<> {
        let summary = summed_up.then(|| Self::Summary { index: chunk.index, summary: TrailerSummary::of(base) });
        std::iter::once(Self::Written { pg, chunk, mark: base.home.mark() }).chain(summary)
    }

    pub(crate) fn encode(self, salt: u64, offset: u64) -> [u8; RECORD_BYTES] {
        let of_chunk = |kind, pg: PgId, chunk: ChunkId, mark: TrailerMark| {
            (pg.volume.0, pg.index, kind, chunk.object.0, chunk.index, [mark.birth, mark.serial])
        };
        let fields: (u32, u16, u16, u64, ChunkIndex, [u64; 2]) = match self {
            Self::Written { pg, chunk, mark } => of_chunk(1, pg, chunk, mark),
            Self::Removed { pg, chunk } => of_chunk(2, pg, chunk, TrailerMark::default()),
            Self::GroupRemoved { pg } => (pg.volume.0, pg.index, 3, 0, ChunkIndex(0), [0, 0]),
            Self::Checkpoint { after, to } => (0, 0, 4, 0, ChunkIndex(0), [after, to]),
            Self::Summary { index, summary: TrailerSummary { version, generation, end_bytes, present } } => {
                (end_bytes, present, 5, generation.0, index, [version.epoch.0, version.sequence.0])
            }
        };
        let mut out = [0; RECORD_BYTES];
        out[0..4].copy_from_slice(&fields.0.to_le_bytes());
        out[4..6].copy_from_slice(&fields.1.to_le_bytes());
        out[6..8].copy_from_slice(&fields.2.to_le_bytes());
        out[8..16].copy_from_slice(&fields.3.to_le_bytes());
        out[16..20].copy_from_slice(&fields.4.0.to_le_bytes());
        out[24..32].copy_from_slice(&fields.5[0].to_le_bytes());
        out[32..40].copy_from_slice(&fields.5[1].to_le_bytes());
        seal(&mut out, salt, offset);
        out
    }

    pub(super) fn decode(bytes: &[u8], salt: u64, offset: u64) -> Option<Self> {
        if !verifies(bytes, salt, offset) {
            return None;
        }
        let pg = PgId { volume: VolumeId(le32(bytes, 0)), index: le16(bytes, 4) };
        let chunk = ChunkId { object: ObjectId(le64(bytes, 8)), index: ChunkIndex(le32(bytes, 16)) };
        match le16(bytes, 6) {
            1 => {
                let mark = TrailerMark { birth: le64(bytes, 24), serial: le64(bytes, 32) };
                // Numbers that nothing counts up to: whatever wrote them was not this program.
                (mark.serial <= MAX_COUNT).then_some(Self::Written { pg, chunk, mark })
            }
            2 => Some(Self::Removed { pg, chunk }),
            3 => Some(Self::GroupRemoved { pg }),
            4 => Some(Self::Checkpoint { after: le64(bytes, 24), to: le64(bytes, 32) }),
            5 => {
                let version = LogPosition::new(Epoch(le64(bytes, 24)), Sequence(le64(bytes, 32)));
                let generation = TruncateGeneration(le64(bytes, 8));
                let summary =
                    TrailerSummary { version, generation, end_bytes: le32(bytes, 0), present: le16(bytes, 4) };
                let is_possible =
                    [version.epoch.0, version.sequence.0, generation.0].iter().all(|count| *count <= MAX_COUNT);
                is_possible.then_some(Self::Summary { index: chunk.index, summary })
            }
            _ => None,
        }
    }
}

fn checksum(bytes: &[u8], salt: u64, offset: u64) -> u32 {
    // In one piece: a call costs more than its bytes, and a large disk has millions of records.
    let mut covered = [0; 16 + RECORD_BYTES - 4];
    covered[..8].copy_from_slice(&salt.to_le_bytes());
    covered[8..16].copy_from_slice(&offset.to_le_bytes());
    covered[16..36].copy_from_slice(&bytes[..20]);
    covered[36..].copy_from_slice(&bytes[24..RECORD_BYTES]);
    crc32c::crc32c(&covered)
}

pub(crate) fn seal(record: &mut [u8; RECORD_BYTES], salt: u64, offset: u64) {
    let crc = checksum(record, salt, offset);
    record[20..24].copy_from_slice(&crc.to_le_bytes());
}

fn verifies(bytes: &[u8], salt: u64, offset: u64) -> bool {
    bytes.len() == RECORD_BYTES && le32(bytes, 20) == checksum(bytes, salt, offset)
}

/// `complete_to`: of the checkpoint up to which nothing is missing of what follows; 0 when nobody knows.
pub(crate) fn first_record(salt: u64, complete_to: u64) -> [u8; RECORD_BYTES] {
    let mut out = [0; RECORD_BYTES];
    out[0..8].copy_from_slice(&MAGIC.to_le_bytes());
    out[8..12].copy_from_slice(&FORMAT.to_le_bytes());
    out[24..32].copy_from_slice(&complete_to.to_le_bytes());
    seal(&mut out, salt, 0);
    out
}

/// The `complete_to` of a [`first_record`] of this disk.
pub(super) fn decode_first(record: &[u8], salt: u64) -> Option<u64> {
    (verifies(record, salt, 0) && le64(record, 0) == MAGIC && le32(record, 8) == FORMAT).then(|| le64(record, 24))
}
