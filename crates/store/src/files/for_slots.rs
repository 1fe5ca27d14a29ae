//! The chunk files of a disk as format 5 sees them during a conversion.

use super::chunk_file::{ChunkCache, chunk_path, parse_group_name};
use super::remains;
use super::survey::{Survey, list_chunks};
use crate::chunk_entry::TrailerMark;
use crate::damage::Damage;
use crate::disk::{Disk, unless_gone};
use crate::error::Result;
use crate::layout::ChunkKey;
use crate::superblock::CHUNKS_DIR;
use crate::together::together;
use crate::unconverted::{OwnHashes, Unconverted};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use weft_types::{ChunkId, PgId};

impl<D: Disk> Unconverted for ChunkCache<D> {
    fn damage(&self) -> Arc<Damage> {
        Arc::clone(&self.damage)
    }

    fn path_of(&self, pg: PgId, chunk: ChunkId) -> String {
        chunk_path(pg, chunk)
    }

    fn hashes_of(&self, ChunkKey { pg, chunk, size }: ChunkKey, known: TrailerMark) -> Result<Option<OwnHashes>> {
        let trailer = self.open_uncached(pg, chunk, size, known)?.map(|open| open.trailer());
        Ok(trailer.map(|trailer| OwnHashes { base: trailer.base(), hashes: trailer.states().collect() }))
    }

    fn list(&self, mut groups: BTreeSet<PgId>, threads: usize) -> io::Result<BTreeMap<PgId, BTreeSet<ChunkId>>> {
        let directories = unless_gone(self.disk.list(CHUNKS_DIR))?;
        groups.extend(directories.iter().flatten().filter_map(|dir| parse_group_name(&dir.name)));
        let list = |pg: &PgId| unless_gone(list_chunks(&self.disk, &mut Survey { pg: *pg, ..Survey::default() }));
        let mut found = BTreeMap::new();
        for some in Vec::from_iter(groups).chunks(threads.max(1)) {
            for (&pg, listed) in some.iter().zip(together("weft-survey", some, list)?) {
                found.insert(pg, BTreeSet::from_iter(listed?.unwrap_or_default()));
            }
        }
        Ok(found)
    }

    fn remains(&self) -> Vec<&'static str> {
        remains::REMAINS.to_vec()
    }

    fn remove(&self, path: &str, has_time: &mut dyn FnMut() -> bool) -> io::Result<bool> {
        remains::remove(&self.disk, path, has_time)
    }
}
