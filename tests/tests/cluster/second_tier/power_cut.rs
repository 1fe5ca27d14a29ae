//! All boxes lose power at once while a host goes on writing. Their file system is a real one that loses what was not synced.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, wait_until};
use weft_tests::power::{Boxes, NODES};

const BLOCK: usize = 4096;
const BLOCKS: u64 = 512;
/// Writes between two fsyncs.
const BATCH: u64 = 8;
/// On a machine of its own it takes a few seconds; on a busy one nodes may lose their leases meanwhile.
const SERVED_AGAIN_WITHIN: Duration = Duration::from_secs(240);

/// What a host knows of the blocks that it writes.
#[derive(Default)]
struct Written {
    /// The last round that was acknowledged, fsynced or not.
    acknowledged: BTreeMap<u64, u64>,
    last: Option<Instant>,
    longest_wait: Duration,
    failed_syncs: u64,
    syncs: u64,
}

fn block(index: u64, round: u64) -> Vec<u8> {
    [index.to_le_bytes(), round.to_le_bytes()].concat().repeat(BLOCK / 16)
}

fn write_until(stop: &AtomicBool, path: &Path, written: &Mutex<Written>) {
    let file = OpenOptions::new().write(true).open(path).unwrap();
    for round in 1.. {
        for at in 0..BATCH {
            let index = (round * BATCH + at) * 7 % BLOCKS;
            let began = Instant::now();
            file.write_all_at(&block(index, round), index * BLOCK as u64).expect("a write waits, and does not fail");
            let mut written = written.lock().unwrap();
            written.acknowledged.insert(index, round);
            written.longest_wait = written.longest_wait.max(began.elapsed());
            written.last = Some(Instant::now());
        }
        let result = file.sync_data();
        let mut written = written.lock().unwrap();
        match result {
            Ok(()) => written.syncs += 1,
            Err(error) => {
                eprintln!("fsync: {error}");
                written.failed_syncs += 1;
            }
        }
        if stop.load(Ordering::SeqCst) {
            return;
        }
    }
}

fn check(path: &Path, written: &Written) {
    let file = File::open(path).unwrap();
    let mut found = vec![0; BLOCK];
    for (index, acknowledged) in &written.acknowledged {
        file.read_exact_at(&mut found, index * BLOCK as u64).unwrap();
        let round = u64::from_le_bytes(found[8..16].try_into().unwrap());
        assert!(found == block(*index, round), "block {index} is torn or misplaced");
        assert!(round >= *acknowledged, "block {index}: round {acknowledged} was acknowledged, {round} was found");
    }
}

#[test]
fn a_power_cut_of_all_boxes_costs_a_living_host_seconds_and_nothing_else() {
    let mut cluster = Cluster::start();
    cluster.stop();
    let mut boxes = Boxes::take_in(&cluster);
    cluster.run_dev();
    let path = cluster.mount().join("disk");
    File::create(&path).unwrap().set_len(BLOCKS * BLOCK as u64).unwrap();
    // Not a scoped thread: if nothing is served again, it never ends, and neither would the test.
    let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Written::default())));
    let host = {
        let (stop, written, path) = (Arc::clone(&stop), Arc::clone(&written), path.clone());
        std::thread::spawn(move || write_until(&stop, &path, &written))
    };
    let syncs = || written.lock().unwrap().syncs;
    wait_until("fsyncs", Duration::from_secs(120), || syncs() >= 50 || host.is_finished());

    boxes.lose_power(&cluster);
    let last = || written.lock().unwrap().last.unwrap();
    let before = last();
    (1..=NODES).for_each(|number| cluster.start_node(number));
    let back = Instant::now();
    wait_until("a write after the power cut", SERVED_AGAIN_WITHIN, || last() > before || host.is_finished());
    eprintln!("a write was answered {:.1} s after the last box was started", back.elapsed().as_secs_f64());

    let so_far = syncs();
    wait_until("fsyncs after it", Duration::from_secs(120), || syncs() >= so_far + 20 || host.is_finished());
    stop.store(true, Ordering::SeqCst);
    host.join().unwrap();
    let written = written.lock().unwrap();
    eprintln!(
        "{} fsyncs, {} of them failed; the longest write took {:.1} s",
        written.syncs + written.failed_syncs,
        written.failed_syncs,
        written.longest_wait.as_secs_f64()
    );
    assert_eq!(written.failed_syncs, 0, "the host still had what the boxes lost");
    check(&path, &written);
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
}
