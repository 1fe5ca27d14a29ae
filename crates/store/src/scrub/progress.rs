//! How far the scrub of each replica on a disk is: the files `scrub.0` and `scrub.1` (`docs/internals/ON-DISK.md`).
//!
//! They are written in turn and never synced, so a power cut costs the progress since the older one, and no guest waits for them.

use crate::disk::{Disk, read_file, write_file};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use weft_types::{ChunkId, PgId, codec};

const MAGIC: &[u8; 8] = b"WEFTSCR1";

/// Times are seconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct ReplicaProgress {
    /// When the last verification ended; before the first one, when the scrub first saw the replica.
    pub verified_at: u64,
    pub was_verified: bool,
    /// Where a verification that has begun goes on.
    pub resume: Option<ChunkId>,
    /// Of the verification that has begun, and of the last one that ended.
    pub unrepairable_so_far: u64,
    pub unrepairable_blocks: u64,
    /// When this replica last compared its group as the primary.
    pub compared_at: u64,
    pub undecided_chunks: u64,
}

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Progress {
    /// The caller raises it before each save.
    pub serial: u64,
    pub replicas: BTreeMap<PgId, ReplicaProgress>,
}

fn path(serial: u64) -> String {
    format!("scrub.{}", serial % 2)
}

impl Progress {
    /// The newer of the files that are whole. Without one the scrub begins from the start, which is always safe.
    pub fn load<D: Disk>(disk: &D) -> Self {
        let read = |serial| Self::decode(&read_file(disk, &path(serial)).ok()??);
        [0, 1].into_iter().filter_map(read).max_by_key(|progress| progress.serial).unwrap_or_default()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (crc, body) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
        (u32::from_le_bytes(*crc) == crc32c::crc32c(body)).then(|| codec::decode(body).ok())?
    }

    /// # Errors
    /// When the file cannot be written. The other one is untouched.
    pub fn save<D: Disk>(&self, disk: &D) -> io::Result<()> {
        let body = postcard::to_vec(self).map_err(io::Error::other)?;
        let bytes = [MAGIC, &crc32c::crc32c(&body).to_le_bytes()[..], &body].concat();
        write_file(disk, &path(self.serial), &bytes).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::SimDisk;
    use weft_types::VolumeId;

    #[test]
    fn a_torn_save_leaves_the_one_before() {
        let (disk, pg) = (SimDisk::new(1 << 20), PgId { volume: VolumeId(1), index: 0 });
        let saved = |serial| {
            let replicas = [(pg, ReplicaProgress { verified_at: serial, ..ReplicaProgress::default() })].into();
            Progress { serial, replicas }
        };
        assert_eq!(Progress::load(&disk), Progress::default());
        (1..=3).for_each(|serial| saved(serial).save(&disk).unwrap());
        assert_eq!(Progress::load(&disk), saved(3));
        let mut torn = read_file(&disk, "scrub.1").unwrap().unwrap();
        *torn.last_mut().unwrap() ^= 1;
        write_file(&disk, "scrub.1", &torn).unwrap();
        assert_eq!(Progress::load(&disk), saved(2));
    }
}
