//! What the next checkpoint has to remove, from the disk or only from the inventory.

use crate::checkpoint::Removed;
use std::collections::BTreeSet;
use weft_types::{ChunkId, PgId};

#[derive(Default)]
pub(crate) struct PendingRemovals {
    /// Removed replicas whose files are still there.
    replicas: BTreeSet<PgId>,
    /// Chunk files that a checkpoint removed before it ended early: the inventory still has them.
    unnoted: Removed,
    /// Chunks that their replica has dropped because they hold nothing.
    emptied: Removed,
}

/// The share of one checkpoint.
pub(crate) struct PlannedRemovals {
    pub replicas: Vec<PgId>,
    pub unnoted: Removed,
    pub emptied: Removed,
}

impl PendingRemovals {
    pub(crate) fn add_replica(&mut self, pg: PgId) {
        self.replicas.insert(pg);
        self.emptied.retain(|(group, _)| *group != pg);
    }

    pub(crate) fn has_replica(&self, pg: PgId) -> bool {
        self.replicas.contains(&pg)
    }

    pub(crate) fn add_unnoted(&mut self, chunks: impl IntoIterator<Item = (PgId, ChunkId)>) {
        self.unnoted.extend(chunks);
    }

    pub(crate) fn add_emptied(&mut self, chunks: impl IntoIterator<Item = (PgId, ChunkId)>) {
        self.emptied.extend(chunks);
    }

    pub(crate) fn has_files(&self) -> bool {
        !self.replicas.is_empty() || !self.emptied.is_empty()
    }

    pub(crate) fn begin(&mut self) -> PlannedRemovals {
        let replicas = std::mem::take(&mut self.replicas).into_iter().collect();
        PlannedRemovals { replicas, unnoted: self.unnoted.clone(), emptied: self.emptied.clone() }
    }

    /// The checkpoint has ended early, and gives its replicas back.
    pub(crate) fn retry(&mut self, replicas: Vec<PgId>) {
        self.replicas.extend(replicas);
    }

    /// The checkpoint has succeeded. Returns the empty chunks whose files are gone.
    pub(crate) fn finish(&mut self) -> Removed {
        self.unnoted.clear();
        std::mem::take(&mut self.emptied)
    }
}
