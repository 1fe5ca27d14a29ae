//! Data operations as the core sees them, and their results.

use super::name_cache::Unshared;
use bytes::Bytes;
use weft_proto::data::{
    AGAIN, AgainChange, AgainRequest, AllocationPage, ChunkList, Contents, CopyRequest, CopySource, DataRequest,
    DiscardRequest, FillRequest, ListRequest, ReadRequest, SentAllRequest, Survey, SurveyRequest, TruncateRequest,
    WriteRequest,
};
use weft_types::{
    AckMode, BlockHash, BlockIndex, BlockRange, ChunkId, ErrorKind, InodeNumber, Lineage, LogPosition, LossGeneration,
    MapVersion, ObjectId, Origin, PgId, PresentBlocks, SessionId, TruncateGeneration,
};

/// An operation of the caller; counted up by it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

/// One sending of an operation. Late answers to an earlier attempt are told apart by it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct AttemptId {
    pub ticket: Ticket,
    pub count: u32,
}

#[derive(Clone, Debug)]
pub enum Operation {
    Write {
        chunk: ChunkId,
        offset_bytes: u32,
        generation: TruncateGeneration,
        ack: AckMode,
        hashes: Vec<BlockHash>,
        data: Bytes,
    },
    Read {
        chunk: ChunkId,
        offset_bytes: u32,
        length_bytes: u32,
        generation: TruncateGeneration,
        /// With it, a replica on this machine may serve the read.
        unshared: Option<Unshared>,
    },
    /// The chunk's block table. Only the core asks for one.
    Table {
        chunk: ChunkId,
        generation: TruncateGeneration,
    },
    Discard {
        chunk: ChunkId,
        offset_bytes: u32,
        length_bytes: u32,
        generation: TruncateGeneration,
        ack: AckMode,
    },
    /// Room for later writes; perhaps zeros over what is there.
    Fill {
        chunk: ChunkId,
        offset_bytes: u32,
        length_bytes: u32,
        generation: TruncateGeneration,
        ack: AckMode,
        present: PresentBlocks,
    },
    /// Bytes of another chunk; the nodes move them.
    Copy {
        chunk: ChunkId,
        offset_bytes: u32,
        length_bytes: u32,
        generation: TruncateGeneration,
        ack: AckMode,
        source: CopySource,
    },
    Truncate {
        pg: PgId,
        object: ObjectId,
        size_bytes: u64,
        generation: TruncateGeneration,
    },
    ObjectExtent {
        pg: PgId,
        object: ObjectId,
    },
    /// Wait until every changing operation of the file that was submitted under an earlier life of its contents is
    /// answered: nothing of it can land after a truncation that is acknowledged then.
    SettleOlder {
        object: ObjectId,
        generation: TruncateGeneration,
    },
    Presence {
        chunk: ChunkId,
    },
    /// Everything acknowledged before in these groups becomes durable; one request per node.
    Flush {
        pgs: Vec<PgId>,
    },
    /// As a flush of all groups, but only of what this session has changed in the file. Only groups that have some of it are asked.
    FlushOwn,
    /// Wait until every changing operation of the file that was submitted earlier is answered (design 4.5).
    Settle,
    /// A change that was answered, and that a loss of power may have undone (decision 0037).
    Again {
        written: LossGeneration,
        position: LogPosition,
        change: Box<Operation>,
    },
    /// Nothing more of what was written under this generation will be sent again.
    SentAll {
        written: LossGeneration,
    },
    /// An operation on an object that lies on others.
    Layered {
        lineage: Lineage,
        operation: Box<Operation>,
    },
    Survey {
        pg: PgId,
        from: ChunkId,
        layers: Lineage,
    },
    Allocation {
        pg: PgId,
        from: ObjectId,
    },
    ListChunks {
        pg: PgId,
        from: ChunkId,
        lineage: Lineage,
        most_chunks: u16,
    },
}

impl Operation {
    /// The same operation on an object that has this lineage.
    #[must_use]
    pub fn on(self, lineage: &Lineage) -> Self {
        if lineage.0.is_empty() { self } else { Self::Layered { lineage: lineage.clone(), operation: Box::new(self) } }
    }

    /// Without its lineage.
    #[must_use]
    pub fn bare(&self) -> &Self {
        match self {
            Self::Layered { operation, .. } => operation,
            bare => bare,
        }
    }

    /// A request for this operation, with the lineage if there is one.
    fn with_lineage(&self, request: DataRequest) -> DataRequest {
        match self {
            Self::Layered { lineage, .. } => {
                DataRequest::Layered { lineage: lineage.clone(), request: Box::new(request) }
            }
            _ => request,
        }
    }

    /// Whether it changes data, and so carries an operation number.
    #[must_use]
    pub fn is_change(&self) -> bool {
        matches!(
            self.bare(),
            Self::Write { .. }
                | Self::Discard { .. }
                | Self::Fill { .. }
                | Self::Copy { .. }
                | Self::Truncate { .. }
                | Self::SentAll { .. }
        )
    }

    /// Whether it may be lost after its answer, and then has to be sent again. Copies and cuts are durable by then.
    #[must_use]
    pub fn is_sent_again(&self) -> bool {
        matches!(self.bare(), Self::Write { .. } | Self::Discard { .. } | Self::Fill { .. })
    }

    /// The contents that it changes.
    #[must_use]
    pub fn changes(&self) -> Option<(ObjectId, TruncateGeneration)> {
        match self.bare() {
            Self::Write { chunk, generation, .. }
            | Self::Discard { chunk, generation, .. }
            | Self::Fill { chunk, generation, .. }
            | Self::Copy { chunk, generation, .. } => Some((chunk.object, *generation)),
            Self::Truncate { object, generation, .. } => Some((*object, *generation)),
            _ => None,
        }
    }

    /// The blocks that it changes. A truncation names none, because it begins a new generation.
    pub(super) fn changed_blocks(&self) -> Option<(ChunkId, BlockRange)> {
        let (chunk, offset_bytes, length_bytes) = match *self.bare() {
            Self::Write { chunk, offset_bytes, ref data, .. } => (chunk, offset_bytes, data.len() as u32),
            Self::Discard { chunk, offset_bytes, length_bytes, .. }
            | Self::Fill { chunk, offset_bytes, length_bytes, .. }
            | Self::Copy { chunk, offset_bytes, length_bytes, .. } => (chunk, offset_bytes, length_bytes),
            _ => return None,
        };
        Some((chunk, BlockRange::covering(&(offset_bytes..offset_bytes + length_bytes))))
    }

    pub(super) fn lineage(&self) -> &Lineage {
        static NONE: Lineage = Lineage::NONE;
        if let Self::Layered { lineage, .. } = self { lineage } else { &NONE }
    }

    /// Bytes that it keeps in memory, now or when its answer comes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        match self.bare() {
            Self::Write { data, .. } => data.len(),
            Self::Read { length_bytes, .. } => *length_bytes as usize,
            Self::Again { change, .. } => change.memory_bytes(),
            _ => 0,
        }
    }

    /// The request on the wire. `origin` is given exactly for changes; flushes and settling are built elsewhere.
    pub(super) fn request(
        &self,
        pg: PgId,
        map_version: MapVersion,
        session: SessionId,
        origin: Option<Origin>,
    ) -> Option<(DataRequest, Bytes)> {
        Some(match (self, origin) {
            (Self::Layered { operation, .. }, _) => {
                let (request, payload) = operation.request(pg, map_version, session, origin)?;
                (self.with_lineage(request), payload)
            }
            (Self::Survey { from, layers, .. }, None) => (
                DataRequest::Survey(SurveyRequest { pg, map_version, from: *from, layers: layers.clone() }),
                Bytes::new(),
            ),
            (Self::Write { chunk, offset_bytes, generation, ack, hashes, data }, Some(origin)) => (
                DataRequest::Write(WriteRequest {
                    pg,
                    map_version,
                    origin,
                    chunk: *chunk,
                    offset_bytes: *offset_bytes,
                    generation: *generation,
                    ack: *ack,
                    hashes: hashes.clone(),
                }),
                data.clone(),
            ),
            (Self::Discard { chunk, offset_bytes, length_bytes, generation, ack }, Some(origin)) => (
                DataRequest::Discard(DiscardRequest {
                    pg,
                    map_version,
                    origin,
                    chunk: *chunk,
                    offset_bytes: *offset_bytes,
                    length_bytes: *length_bytes,
                    generation: *generation,
                    ack: *ack,
                }),
                Bytes::new(),
            ),
            (Self::Fill { chunk, offset_bytes, length_bytes, generation, ack, present }, Some(origin)) => (
                DataRequest::Fill(FillRequest {
                    pg,
                    map_version,
                    origin,
                    chunk: *chunk,
                    offset_bytes: *offset_bytes,
                    length_bytes: *length_bytes,
                    generation: *generation,
                    ack: *ack,
                    present: *present,
                }),
                Bytes::new(),
            ),
            // Its bytes are nowhere here, so it has to be durable when it is answered.
            (Self::Copy { chunk, offset_bytes, length_bytes, generation, source, .. }, Some(origin)) => (
                DataRequest::Copy(CopyRequest {
                    pg,
                    map_version,
                    origin,
                    chunk: *chunk,
                    offset_bytes: *offset_bytes,
                    length_bytes: *length_bytes,
                    generation: *generation,
                    ack: AckMode::Disk,
                    source: *source,
                }),
                Bytes::new(),
            ),
            (Self::Truncate { object, size_bytes, generation, .. }, origin @ Some(_)) => (
                DataRequest::Truncate(TruncateRequest {
                    pg,
                    map_version,
                    origin,
                    object: *object,
                    size_bytes: *size_bytes,
                    generation: *generation,
                }),
                Bytes::new(),
            ),
            (Self::Again { written, position, change }, None) => {
                let origin = Origin { session, operation: AGAIN, low_water: AGAIN };
                let (request, payload) = change.bare().request(pg, map_version, session, Some(origin))?;
                let again = match request {
                    DataRequest::Write(request) => AgainChange::Write(request),
                    DataRequest::Discard(request) => AgainChange::Discard(request),
                    DataRequest::Fill(request) => AgainChange::Fill(request),
                    _ => return None,
                };
                let again = AgainRequest { written: *written, position: *position, change: again };
                (change.with_lineage(DataRequest::Again(again)), payload)
            }
            (Self::SentAll { written }, Some(origin)) => {
                (DataRequest::SentAll(SentAllRequest { pg, map_version, origin, written: *written }), Bytes::new())
            }
            (Self::Read { chunk, offset_bytes, length_bytes, generation, .. }, None) => (
                DataRequest::Read(ReadRequest {
                    pg,
                    map_version,
                    session,
                    chunk: *chunk,
                    offset_bytes: *offset_bytes,
                    length_bytes: *length_bytes,
                    contents: Contents::Of(*generation),
                }),
                Bytes::new(),
            ),
            (&Self::Table { chunk, generation }, None) => {
                let contents = Contents::Of(generation);
                let read = ReadRequest { pg, map_version, session, chunk, offset_bytes: 0, length_bytes: 0, contents };
                (DataRequest::Table(read), Bytes::new())
            }
            (Self::ObjectExtent { object, .. }, None) => {
                let generation = TruncateGeneration(0);
                (DataRequest::ObjectExtent { pg, map_version, object: *object, generation }, Bytes::new())
            }
            (&Self::ListChunks { from, ref lineage, most_chunks, .. }, None) => (
                DataRequest::ListChunks(ListRequest { pg, map_version, from, lineage: lineage.clone(), most_chunks }),
                Bytes::new(),
            ),
            (&Self::Allocation { from, .. }, None) => (DataRequest::Allocation { pg, map_version, from }, Bytes::new()),
            (Self::Presence { chunk }, None) => {
                (DataRequest::Presence { pg, map_version, chunk: *chunk }, Bytes::new())
            }
            _ => return None,
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    Done,
    Read(Bytes),
    Extent {
        end_bytes: u64,
        allocated_bytes: u64,
    },
    Presence(Vec<(BlockIndex, u16)>),
    /// Every group that was asked for, with its loss generation.
    Flushed(Vec<(PgId, LossGeneration)>),
    Surveyed(Survey),
    Allocation(AllocationPage),
    Chunks(ChunkList),
}

/// What came of an operation.
pub type OperationResult = Result<Outcome, ErrorKind>;

/// The file an operation belongs to; operations without one (statistics) settle nothing.
pub type FileKey = Option<InodeNumber>;
