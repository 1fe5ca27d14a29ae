//! What memory has dropped, and the next checkpoint has to remove from the disk.

use crate::chunk_entry::{ChunkBase, Chunks};
use std::collections::BTreeMap;
use std::sync::Arc;
use weft_types::{ChunkId, ChunkSize, PgId};

#[derive(Clone)]
pub(crate) struct RemovedReplica {
    pub pg: PgId,
    pub birth: u64,
    pub size: ChunkSize,
    pub chunks: Arc<Chunks>,
}

#[derive(Clone, Default)]
pub(crate) struct PendingRemovals {
    /// Oldest first.
    pub replicas: Vec<RemovedReplica>,
    /// Chunks that their replica has dropped because they hold nothing.
    pub emptied: BTreeMap<(PgId, ChunkId), (ChunkSize, ChunkBase)>,
}

impl PendingRemovals {
    pub(crate) fn has_replica(&self, pg: PgId) -> bool {
        self.replicas.iter().any(|replica| replica.pg == pg)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.replicas.is_empty() && self.emptied.is_empty()
    }

    /// The chunks of a replica that was removed while a checkpoint changed them.
    pub(crate) fn chunks_mut(&mut self, birth: u64) -> Option<&mut Chunks> {
        self.replicas
            .iter_mut()
            .find(|replica| replica.birth == birth)
            .map(|replica| Arc::make_mut(&mut replica.chunks))
    }

    /// A checkpoint that began with so many removed replicas has succeeded.
    pub(crate) fn finish(&mut self, replicas: usize) {
        self.replicas.drain(..replicas);
        self.emptied.clear();
    }
}
