//! Nodes that can open no more files start again, and their disks stay in use.

use rustix::process::{Resource, Rlimit, prlimit};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;
use weft_tests::cluster::{Cluster, is_dead, pattern, wait_until};

const CHUNK_BYTES: u64 = 4 << 20;
const CHUNKS: u64 = 24;
const PIECE_BYTES: usize = 1 << 20;
const PATIENCE: Duration = Duration::from_secs(60);

#[test]
fn all_nodes_run_out_of_descriptors_at_once_and_nothing_is_lost() {
    let cluster = Cluster::start();
    let path = cluster.mount().join("disk.img");
    let image = File::create(&path).unwrap();
    image.write_all_at(&pattern(1, 0, 4096), 0).unwrap();
    image.sync_all().unwrap();

    let workers = [1, 2, 3].map(|number| cluster.processes_of_node(number)[1]);
    for worker in workers {
        prlimit(Some(worker), Resource::Nofile, Rlimit { current: Some(0), maximum: Some(0) }).unwrap();
    }
    let offsets = || (0..CHUNKS).map(|index| index * CHUNK_BYTES);
    // On nodes that had given up their disks these writes would wait for ever.
    let writer = std::thread::spawn(move || {
        offsets().try_for_each(|offset| image.write_all_at(&pattern(1, offset, PIECE_BYTES), offset))?;
        image.sync_all()
    });
    wait_until("the writes to end", PATIENCE, || writer.is_finished());
    writer.join().unwrap().unwrap();
    wait_until("the workers to end", PATIENCE, || {
        workers.iter().all(|worker| is_dead(&worker.as_raw_nonzero().to_string()))
    });

    cluster.wait_healthy();
    cluster.assert_replicas_identical();
    let (image, mut piece) = (File::open(&path).unwrap(), vec![0; PIECE_BYTES]);
    for offset in offsets() {
        image.read_exact_at(&mut piece, offset).unwrap();
        assert!(piece == pattern(1, offset, PIECE_BYTES), "at {offset}");
    }
    let log = cluster.ok(&["dev", "logs", "1", "--lines", "10000"]);
    assert!(log.contains("can open no more files") && !log.contains("disk failed"), "{log}");
}
