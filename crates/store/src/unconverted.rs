//! What disk format 5 needs of the earlier formats, while a disk still has chunks in files of their own (design 6.4).
//!
//! `slots` reaches `files` only through this trait.

use crate::chunk_entry::{ChunkBase, TrailerMark};
use crate::damage::Damage;
use crate::error::Result;
use crate::layout::ChunkKey;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use weft_types::{BlockState, ChunkId, PgId};

/// What the trailer of a chunk file says.
pub(crate) struct OwnHashes {
    pub base: ChunkBase,
    pub hashes: Vec<BlockState>,
}

pub(crate) trait Unconverted: Send + Sync {
    /// Of the whole disk, whatever format a chunk has.
    fn damage(&self) -> Arc<Damage>;

    fn path_of(&self, pg: PgId, chunk: ChunkId) -> String;

    /// `None`: the file is gone. `known` is the trailer that it had last. Notes one that is lost.
    fn hashes_of(&self, key: ChunkKey, known: TrailerMark) -> Result<Option<OwnHashes>>;

    /// The chunk files of these groups, and of any other that has a directory.
    fn list(&self, groups: BTreeSet<PgId>, threads: usize) -> io::Result<BTreeMap<PgId, BTreeSet<ChunkId>>>;

    /// The files and directories that those formats have. They are removed from the last to the first.
    fn remains(&self) -> Vec<&'static str>;

    /// Removes one of them. False when the time ran out first.
    fn remove(&self, remains: &str, has_time: &mut dyn FnMut() -> bool) -> io::Result<bool>;
}
