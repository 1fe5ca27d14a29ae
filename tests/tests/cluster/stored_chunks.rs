//! The chunks in a disk's directory, for tests that look at them or damage them behind the node's back.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use weft_store::RealDisk;
use weft_store::inspect::StoredChunks;
use weft_tests::cluster::Cluster;
use weft_types::{ChunkId, PgId};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredChunk {
    pub pg: PgId,
    pub id: ChunkId,
    pub file: PathBuf,
    pub offset_bytes: u64,
    /// Where each of its pages lies in the disk's file of hashes.
    pub page_offsets: Vec<u64>,
}

impl StoredChunk {
    pub fn read(&self, offset: u64, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        File::open(&self.file).unwrap().read_exact_at(&mut bytes, self.offset_bytes + offset).unwrap();
        bytes
    }

    pub fn overwrite(&self, offset: u64, bytes: &[u8]) {
        let file = File::options().write(true).open(&self.file).unwrap();
        file.write_all_at(bytes, self.offset_bytes + offset).and_then(|()| file.sync_all()).unwrap();
    }

    /// A second call restores it.
    pub fn flip_first_byte(&self) {
        self.overwrite(0, &[self.read(0, 1)[0] ^ 0x10]);
    }
}

/// As of the disk's last checkpoint, in the order of groups and chunks.
pub fn chunks_in(disk: &Path) -> Vec<StoredChunk> {
    let files = StoredChunks::of(&RealDisk::new(disk).unwrap()).unwrap();
    let locate = |(pg, id)| {
        let location = files.locate(pg, id)?;
        let (file, page_offsets) =
            (disk.join(location.blocks.path), location.hashes.iter().map(|page| page.offset_bytes).collect());
        Some(StoredChunk { pg, id, file, offset_bytes: location.blocks.offset_bytes, page_offsets })
    };
    files.chunks().into_iter().filter_map(locate).collect()
}

pub fn chunks_of_node(cluster: &Cluster, node: u64) -> Vec<StoredChunk> {
    chunks_in(&cluster.data().join(format!("node-{node}/disks/0")))
}
