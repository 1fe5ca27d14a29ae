//! The data wire between a client (or a node that deletes or repairs) and the primary of a placement group.
//!
//! Every request names the map version its sender routed by; a node behind it waits for it (design 4.2). Data travel as
//! the frame's payload, never inside these headers. The answer is `Result<DataReply, DataError>`.

use crate::local::OpenChunkRequest;
use crate::scrub::{ChunkSums, ScrubRequest};
use serde::{Deserialize, Serialize};
use weft_types::fair_queue::Load;
use weft_types::{
    AckMode, BlockHash, BlockIndex, BlockRange, ChunkId, ChunkIndex, DataError, DiskId, Lineage, LogPosition,
    LossGeneration, MapVersion, ObjectId, OperationId, Origin, PgId, PresentBlocks, RunKind, SessionId, ShardIndex,
    Tidying, TruncateGeneration, VolumeId,
};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum DataRequest {
    /// Payload: the bytes. They may begin and end anywhere; the primary makes whole blocks of them.
    Write(WriteRequest),
    /// Answer's payload: exactly `length_bytes`; absent blocks are zeros.
    Read(ReadRequest),
    /// Make a byte range read as zeros; whole blocks of it become absent.
    Discard(DiscardRequest),
    Truncate(TruncateRequest),
    DeleteObject {
        pg: PgId,
        map_version: MapVersion,
        origin: Option<Origin>,
        object: ObjectId,
    },
    Flush(FlushRequest),
    /// Highest end of any sequenced write to the object in this group, and the bytes of present blocks. A group that has
    /// not heard of this truncate generation answers with no end: what it knows is of an earlier life of the contents.
    ObjectExtent {
        pg: PgId,
        map_version: MapVersion,
        object: ObjectId,
        generation: TruncateGeneration,
    },
    /// Presence of the blocks of a chunk (SEEK_HOLE, SEEK_DATA, hole-preserving export).
    Presence {
        pg: PgId,
        map_version: MapVersion,
        chunk: ChunkId,
    },
    /// Write what another chunk holds. Sent to the primary of the target, which reads the source for itself.
    Copy(CopyRequest),
    /// Make absent blocks that a byte range touches present, with zeros: room that later writes find. Perhaps the others too.
    Fill(FillRequest),
    /// A change that was acknowledged and may be lost since. Payload: as the change's.
    Again(AgainRequest),
    /// Everything that the session had to send again has been answered.
    SentAll(SentAllRequest),
    /// A read, a change or a question about an object that lies on others.
    Layered {
        lineage: Lineage,
        request: Box<DataRequest>,
    },
    Survey(SurveyRequest),
    Tidy(TidyRequest),
    /// Which data thread of the node has which disk.
    Shards,
    /// How the guests of a mount fare. Answered by `Done`.
    Feedback {
        session: SessionId,
        feedback: Feedback,
    },
    Scrub(ScrubRequest),
    /// `Write`, or `Layered` with it if the lineage has layers. Payload: the bytes as one zstd frame.
    CompressedWrite {
        lineage: Lineage,
        write: WriteRequest,
    },
    /// The client cannot reach the primary, and asks this node to pass the request on.
    Relay(Box<DataRequest>),
    /// As a read of a whole chunk, but the answer's payload is its [`weft_types::block_table::BlockTable`].
    Table(ReadRequest),
    /// For a node on the client's own machine, whether it is the primary or not. Answered by `Done` when the file was passed.
    OpenChunk(OpenChunkRequest),
    /// One page of the space that the group's objects take, from this one on.
    Allocation {
        pg: PgId,
        map_version: MapVersion,
        from: ObjectId,
    },
    ListChunks(ListRequest),
}

/// Only a mount sees the whole latency of a request, so nodes go by what it says (decision 0057).
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Feedback {
    /// A guest is delayed by others. For [`FEEDBACK_LASTS`], each other session should have no more than this under way at the node.
    Window(Load),
    /// The guests wait for storage much of the time. Sent every [`BUSY_INTERVAL`] while that lasts.
    Busy { p99_us: u32 },
    /// What the mount has read from this node's files since its last report.
    LocalReads { count: u32, bytes: u64, took_us: u64 },
}

pub const FEEDBACK_LASTS: std::time::Duration = std::time::Duration::from_millis(250);
pub const BUSY_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);

impl DataRequest {
    /// Without its lineage, and as the primary gets it from a relay.
    #[must_use]
    pub fn bare(&self) -> &Self {
        match self {
            Self::Layered { request, .. } => request,
            Self::Relay(request) => request.bare(),
            bare => bare,
        }
    }

    /// The group that it goes to. A flush has several.
    #[must_use]
    pub fn pg(&self) -> Option<PgId> {
        Some(match self {
            Self::Write(r) | Self::CompressedWrite { write: r, .. } => r.pg,
            Self::Read(r) | Self::Table(r) => r.pg,
            Self::OpenChunk(r) => r.pg,
            Self::Discard(r) => r.pg,
            Self::Fill(r) => r.pg,
            Self::Copy(r) => r.pg,
            Self::Truncate(r) => r.pg,
            Self::Again(r) => r.change.pg(),
            Self::SentAll(r) => r.pg,
            Self::Survey(r) => r.pg,
            Self::ListChunks(r) => r.pg,
            Self::Tidy(r) => r.pg,
            Self::Scrub(r) => r.pg,
            Self::Allocation { pg, .. } => *pg,
            Self::DeleteObject { pg, .. } | Self::ObjectExtent { pg, .. } | Self::Presence { pg, .. } => *pg,
            Self::Layered { request, .. } | Self::Relay(request) => return request.pg(),
            Self::Flush(_) | Self::Shards | Self::Feedback { .. } => return None,
        })
    }

    /// The map that it was sent by.
    #[must_use]
    pub fn map_version(&self) -> MapVersion {
        match self {
            Self::Write(r) | Self::CompressedWrite { write: r, .. } => r.map_version,
            Self::Read(r) | Self::Table(r) => r.map_version,
            Self::Discard(r) => r.map_version,
            Self::Fill(r) => r.map_version,
            Self::Copy(r) => r.map_version,
            Self::Truncate(r) => r.map_version,
            Self::Flush(r) => r.map_version,
            Self::Again(r) => r.change.map_version(),
            Self::SentAll(r) => r.map_version,
            Self::Survey(r) => r.map_version,
            Self::ListChunks(r) => r.map_version,
            Self::Tidy(r) => r.map_version,
            Self::Scrub(r) => r.map_version,
            Self::Shards | Self::Feedback { .. } | Self::OpenChunk(_) => MapVersion(0),
            Self::Layered { request, .. } | Self::Relay(request) => request.map_version(),
            Self::DeleteObject { map_version, .. }
            | Self::ObjectExtent { map_version, .. }
            | Self::Allocation { map_version, .. }
            | Self::Presence { map_version, .. } => *map_version,
        }
    }

    /// Which session asks, and the number of the operation if it has one. What nobody's session asks for is of session 0,
    /// which does not exist.
    #[must_use]
    pub fn asked_by(&self) -> (SessionId, OperationId) {
        let of = |origin: &Origin| (origin.session, origin.operation);
        match self {
            Self::Write(r) | Self::CompressedWrite { write: r, .. } => of(&r.origin),
            Self::Discard(r) => of(&r.origin),
            Self::Copy(r) => of(&r.origin),
            Self::Fill(r) => of(&r.origin),
            Self::Again(r) => of(&r.change.origin()),
            Self::SentAll(r) => of(&r.origin),
            Self::Truncate(r) => r.origin.as_ref().map(of).unwrap_or_default(),
            Self::DeleteObject { origin, .. } => origin.as_ref().map(of).unwrap_or_default(),
            Self::Read(r) | Self::Table(r) => (r.session, OperationId(0)),
            Self::OpenChunk(r) => (r.session, OperationId(0)),
            Self::Flush(r) => (r.session, OperationId(0)),
            Self::Feedback { session, .. } => (*session, OperationId(0)),
            Self::Shards | Self::ListChunks(_) | Self::Scrub(_) | Self::Allocation { .. } => Default::default(),
            Self::ObjectExtent { .. } | Self::Survey(_) | Self::Tidy(_) | Self::Presence { .. } => Default::default(),
            Self::Layered { request, .. } | Self::Relay(request) => request.asked_by(),
        }
    }

    /// The volumes whose groups it names. Only a flush may name several.
    pub fn volumes(&self) -> impl Iterator<Item = VolumeId> + '_ {
        let many = if let Self::Flush(flush) = self.bare() { &flush.pgs[..] } else { &[] };
        self.pg().into_iter().chain(many.iter().copied()).map(|pg| pg.volume)
    }

    /// Whether it changes what is stored.
    #[must_use]
    pub fn changes_data(&self) -> bool {
        !matches!(
            self.bare(),
            Self::Shards
                | Self::Feedback { .. }
                | Self::Survey(_)
                | Self::ListChunks(_)
                | Self::Read(_)
                | Self::Table(_)
                | Self::OpenChunk(_)
                | Self::Flush(_)
                | Self::ObjectExtent { .. }
                | Self::Allocation { .. }
                | Self::Presence { .. }
        )
    }

    /// For logs.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Write(_) | Self::CompressedWrite { .. } => "write",
            Self::Read(_) => "read",
            Self::Table(_) => "table",
            Self::OpenChunk(_) => "open chunk",
            Self::Discard(_) => "discard",
            Self::Truncate(_) => "truncate",
            Self::DeleteObject { .. } => "delete",
            Self::Flush(_) => "flush",
            Self::ObjectExtent { .. } => "extent",
            Self::Allocation { .. } => "allocation",
            Self::Presence { .. } => "presence",
            Self::Copy(_) => "copy",
            Self::Fill(_) => "fill",
            Self::Again(_) => "again",
            Self::SentAll(_) => "sent all",
            Self::Survey(_) => "survey",
            Self::ListChunks(_) => "list chunks",
            Self::Tidy(_) => "tidy",
            Self::Shards => "shards",
            Self::Feedback { .. } => "feedback",
            Self::Scrub(_) => "scrub",
            Self::Layered { request, .. } | Self::Relay(request) => request.name(),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct WriteRequest {
    pub pg: PgId,
    pub map_version: MapVersion,
    pub origin: Origin,
    pub chunk: ChunkId,
    pub offset_bytes: u32,
    pub generation: TruncateGeneration,
    pub ack: AckMode,
    /// Hashes by the client of the blocks that the payload covers whole, in order: checked by every member, so that
    /// bytes damaged on the way are refused, not stored.
    pub hashes: Vec<BlockHash>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReadRequest {
    pub pg: PgId,
    pub map_version: MapVersion,
    pub session: SessionId,
    pub chunk: ChunkId,
    pub offset_bytes: u32,
    pub length_bytes: u32,
    pub contents: Contents,
}

/// Which contents of an object a reader wants, by their truncate generation.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Contents {
    /// Whatever is there: for a node that repairs.
    Any,
    /// Those that the reader knows: it is told when they were cut since.
    Of(TruncateGeneration),
    /// Those that the reader knows or any later ones: what was cut off since is absent.
    OfAtLeast(TruncateGeneration),
}

impl Contents {
    /// The generation that has to have arrived before anything is read.
    #[must_use]
    pub const fn generation(self) -> Option<TruncateGeneration> {
        match self {
            Self::Any => None,
            Self::Of(generation) | Self::OfAtLeast(generation) => Some(generation),
        }
    }
}

/// Up to `MAX_IO_BYTES` of another chunk of the volume, to be written here. Within one chunk on either side.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct CopyRequest {
    pub pg: PgId,
    pub map_version: MapVersion,
    pub origin: Origin,
    pub chunk: ChunkId,
    pub offset_bytes: u32,
    pub length_bytes: u32,
    pub generation: TruncateGeneration,
    pub ack: AckMode,
    pub source: CopySource,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct CopySource {
    pub pg: PgId,
    pub chunk: ChunkId,
    pub offset_bytes: u32,
    /// That the client knows. What was cut off since is copied as zeros.
    pub generation: TruncateGeneration,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DiscardRequest {
    pub pg: PgId,
    pub map_version: MapVersion,
    pub origin: Origin,
    pub chunk: ChunkId,
    pub offset_bytes: u32,
    pub length_bytes: u32,
    pub generation: TruncateGeneration,
    pub ack: AckMode,
}

/// Up to `MAX_FILL_BYTES` within one chunk. Blocks that are touched in part are filled whole; where present ones become zeros
/// there may be none, or bytes beside the range would be lost.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FillRequest {
    pub pg: PgId,
    pub map_version: MapVersion,
    pub origin: Origin,
    pub chunk: ChunkId,
    pub offset_bytes: u32,
    pub length_bytes: u32,
    pub generation: TruncateGeneration,
    pub ack: AckMode,
    pub present: PresentBlocks,
}

/// Decision 0037. What the group's log kept is answered and not done again.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct AgainRequest {
    /// The loss generation under which it was acknowledged.
    pub written: LossGeneration,
    /// The place that it had in the log then. Of two changes of the same bytes the later one wins, whichever comes first.
    pub position: LogPosition,
    pub change: AgainChange,
}

/// Their origin names the session and [`AGAIN`]. Copies, cuts and deletions are durable when they are answered.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum AgainChange {
    Write(WriteRequest),
    Discard(DiscardRequest),
    Fill(FillRequest),
}

/// Stands for the number of an operation that was answered long ago; no operation has it.
pub const AGAIN: OperationId = OperationId(0);

impl AgainChange {
    #[must_use]
    pub const fn pg(&self) -> PgId {
        match self {
            Self::Write(r) => r.pg,
            Self::Discard(r) => r.pg,
            Self::Fill(r) => r.pg,
        }
    }

    #[must_use]
    pub const fn map_version(&self) -> MapVersion {
        match self {
            Self::Write(r) => r.map_version,
            Self::Discard(r) => r.map_version,
            Self::Fill(r) => r.map_version,
        }
    }

    #[must_use]
    pub const fn origin(&self) -> Origin {
        match self {
            Self::Write(r) => r.origin,
            Self::Discard(r) => r.origin,
            Self::Fill(r) => r.origin,
        }
    }
}

/// Answered when everything that all sessions sent again is durable, or with `Lost` to a session that came too late.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SentAllRequest {
    pub pg: PgId,
    pub map_version: MapVersion,
    pub origin: Origin,
    /// The loss generation under which all of it was acknowledged.
    pub written: LossGeneration,
}

/// Cut the object to `size_bytes` within this group. Idempotent.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TruncateRequest {
    pub pg: PgId,
    pub map_version: MapVersion,
    pub origin: Option<Origin>,
    pub object: ObjectId,
    pub size_bytes: u64,
    pub generation: TruncateGeneration,
}

/// One request per node: everything acknowledged before in the named groups becomes durable on every member.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FlushRequest {
    pub session: SessionId,
    pub map_version: MapVersion,
    pub pgs: Vec<PgId>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum DataReply {
    Written,
    Read,
    Done,
    /// Per group, in the order asked: its loss generation, or why it was not flushed.
    Flushed(Vec<(PgId, Result<LossGeneration, DataError>)>),
    ObjectExtent {
        end_bytes: u64,
        allocated_bytes: u64,
    },
    /// Runs of present blocks: first block and count.
    Presence(Vec<(BlockIndex, u16)>),
    /// A change of a session is done, and may still be lost.
    Placed(Standing),
    Surveyed(Survey),
    /// Where the next step begins. `None`: all is done in this group, and durable.
    Tidied(Option<ChunkIndex>),
    /// The shard of each disk of the node, as far as the answering shard knows it.
    Shards(Vec<(DiskId, ShardIndex)>),
    ChunkSums(ChunkSums),
    Allocation(AllocationPage),
    Chunks(ChunkList),
    /// The last position of every epoch in a replica's log, oldest first.
    History(Vec<LogPosition>),
}

/// In which chunks of this group a file may have something, from a chunk on. The node answers from its index.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ListRequest {
    pub pg: PgId,
    pub map_version: MapVersion,
    /// Of the file's own object.
    pub from: ChunkId,
    pub lineage: Lineage,
    pub most_chunks: u16,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ChunkList {
    /// In order, each with whether data are known to show in all its blocks.
    pub chunks: Vec<(ChunkIndex, bool)>,
    /// The first chunk of the next page, if there is one.
    pub next: Option<ChunkIndex>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct AllocationPage {
    /// Each object that has a chunk in the group, with the bytes of its present blocks. `None`: hashes have to be read for that, which
    /// `ObjectExtent` does.
    pub objects: Vec<(ObjectId, Option<u64>)>,
    pub next: Option<ObjectId>,
}

/// Where a change stands in its group's log, and how far that is safe. Until `durable` has passed it under the same generation,
/// whoever wrote it may have to send it again (decision 0037).
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Standing {
    pub position: LogPosition,
    /// On the disk of every member that counts.
    pub durable: LogPosition,
    pub generation: LossGeneration,
}

/// Which blocks some sealed layers of a family have in this group, from a chunk on. No data are read.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SurveyRequest {
    pub pg: PgId,
    pub map_version: MapVersion,
    /// Its object names the family.
    pub from: ChunkId,
    pub layers: Lineage,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Survey {
    pub runs: Vec<(ChunkIndex, BlockRange, RunKind)>,
    /// Where the next page begins, if there is one.
    pub next: Option<ChunkIndex>,
}

/// One step of pruning or folding, asked for by a node. It does no harm however late and however often it comes (design 8.4).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TidyRequest {
    pub pg: PgId,
    pub map_version: MapVersion,
    /// Of the lower layer.
    pub from: ChunkId,
    pub tidying: Tidying,
}
