//! The rebuild of a sparse image leaves none of its blocks in the page cache, and small reads do (design 6.10).

use crate::stored_chunks::chunks_of_node;
use rustix::fs::{Advice, fadvise};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::program::run;

const CHUNKS: u64 = 16;

/// Evicts the files from the page cache, and returns how many of their bytes were cached.
fn evict(files: &BTreeSet<PathBuf>) -> u64 {
    let cached_bytes = |path: &PathBuf| {
        let said = run(Command::new("fincore").args(["--bytes", "--noheadings", "--output", "RES"]).arg(path));
        fadvise(File::open(path).unwrap(), 0, None, Advice::DontNeed).unwrap();
        said.trim().parse::<u64>().unwrap()
    };
    files.iter().map(cached_bytes).sum()
}

#[test]
fn the_rebuild_of_a_sparse_image_caches_none_of_its_blocks_and_small_reads_do() {
    let cluster = Cluster::start();
    let image = File::create_new(cluster.mount().join("image")).unwrap();
    let offsets = (0..CHUNKS).map(|chunk| chunk << 22);
    // These go to incoming slots. Smaller ones would stay in the log, from which a rebuild would take them.
    offsets.clone().for_each(|offset| image.write_all_at(&pattern(1, offset, 64 << 10), offset).unwrap());
    image.sync_all().unwrap();
    let is_applied = |node| chunks_of_node(&cluster, node).len() as u64 == CHUNKS;
    wait_until("the checkpoints", HEAL_PATIENCE, || (1..=3).all(is_applied));
    let sources = (1..=2).flat_map(|node| chunks_of_node(&cluster, node)).map(|chunk| chunk.file).collect();
    evict(&sources);

    let (disks, new) = (cluster.ok(&["disk", "list"]), cluster.files().join("new"));
    let old = disks.lines().find(|line| line.contains("node-3")).and_then(|line| line.split_whitespace().next());
    fs::create_dir(&new).unwrap();
    let _ = cluster.ok(&["disk", "replace", old.unwrap(), "--with", new.to_str().unwrap(), "--yes"]);
    assert_eq!(evict(&sources), 0);

    for offset in offsets {
        let mut block = [0; 4096];
        image.read_exact_at(&mut block, offset).unwrap();
        assert!(block[..] == pattern(1, offset, 4096));
    }
    assert!(evict(&sources) > 0);
}
