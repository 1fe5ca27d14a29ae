//! Copies of outvoted chunks (design 5.13).

use super::model::{BLOCKS, block_bytes, chunk, fresh, pg, write};
use crate::disk::{Disk, read_file};
use crate::fault::SimDisk;
use crate::mutants::plant;
use crate::scrub::{ASIDE_DIR, AsideDir};
use crate::{Mutant, StoreConfig};
use weft_types::{BLOCK_SIZE, LogPosition};

/// Whether the first of `chunks_left` is saved on a disk of 16 MiB.
fn is_saved(chunks_left: u64) -> bool {
    let disk = SimDisk::new(16 << 20);
    let mut store = fresh(&disk, &StoreConfig::small());
    store.append(pg(0), &[write(LogPosition::ZERO, 1, chunk(1, 0), 0, 1, 7)]).unwrap();
    store.refresh_space().unwrap();
    let Ok(job) = store.prepare_aside(pg(0), chunk(1, 0), AsideDir::Outvoted, chunks_left) else { return false };
    assert!(job.unwrap().run().unwrap());
    let files = disk.list(ASIDE_DIR).unwrap();
    assert_eq!(files.len(), 1);
    let copy = read_file(&disk, &format!("{ASIDE_DIR}/{}", files[0].name)).unwrap().unwrap();
    assert_eq!(copy.len(), usize::from(BLOCKS) * BLOCK_SIZE);
    assert!(copy.starts_with(&block_bytes(7)));
    true
}

#[test]
fn no_chunk_is_saved_unless_all_fit_into_half_of_the_free_space() {
    // 4 MiB and 8 MiB.
    assert_eq!([is_saved(64), is_saved(128)], [true, false]);
    plant(Some(Mutant::AsideFillsDisk));
    assert!(is_saved(128), "the planted bug goes unnoticed");
    plant(None);
}
