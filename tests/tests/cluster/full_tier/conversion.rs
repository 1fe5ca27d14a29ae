//! A cluster of an earlier release with 100,000 chunks is stopped and upgraded, and converts its disks to format 5 under a guest (docs/UPGRADE.md).

use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::guest::{Aio, Machine, Workload, image};
use weft_tests::program::{run, weft_binary};

const CHUNKS: u64 = 100_000;
const THREADS: u64 = 16;
const PATIENCE: Duration = Duration::from_secs(3600);

/// Generation `n` writes one block of every `EVERY[n]`-th chunk.
const EVERY: [u64; 5] = [1, 50, 70, 110, 30];

fn for_chunks(every: u64, act: impl Fn(u64, u64) + Sync) {
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            let (act, chunks) = (&act, (thread * every..CHUNKS).step_by((THREADS * every) as usize));
            scope.spawn(move || chunks.for_each(|chunk| act(chunk, chunk << 22 | (chunk % 1024) << 12)));
        }
    });
}

fn write(path: &Path, generation: usize) {
    let file = File::options().write(true).open(path).unwrap();
    for_chunks(EVERY[generation], |_, offset| {
        file.write_all_at(&pattern(generation as u64, offset, 4096), offset).unwrap()
    });
    file.sync_all().unwrap();
}

fn verify(path: &Path, generations: &[usize]) {
    let file = File::open(path).unwrap();
    for_chunks(1, |chunk, offset| {
        let (newest, mut read) = (generations.iter().rfind(|it| chunk.is_multiple_of(EVERY[**it])).unwrap(), [0; 4096]);
        file.read_exact_at(&mut read, offset).unwrap();
        assert!(read[..] == pattern(*newest as u64, offset, 4096), "chunk {chunk} of {}", path.display());
    });
}

fn disks(cluster: &Cluster) -> Vec<Value> {
    let mut disks: Vec<Value> =
        cluster.try_json(&["disk", "list"]).and_then(|list| list.as_array().cloned()).unwrap_or_default();
    disks.sort_by_key(|disk| disk["node"].to_string());
    disks
}

fn restart(cluster: &mut Cluster, node: u64, program: PathBuf) {
    cluster.go_on_by(program);
    cluster.kill_node(node);
    wait_until("the others to miss the node", HEAL_PATIENCE, || {
        cluster
            .try_json(&["volume", "heal", "vms"])
            .is_some_and(|healing| healing["replicas_missing"].as_u64() > Some(0))
    });
    cluster.start_repaired_node(node);
    cluster.wait_healthy();
}

fn convert(cluster: &mut Cluster) {
    let (began, mut at_once) = (Instant::now(), BTreeSet::new());
    wait_until("node 2 to be half converted", PATIENCE, || {
        std::thread::sleep(Duration::from_secs(1));
        let disks = disks(cluster);
        at_once.insert(disks.iter().filter(|disk| disk["conversion"]["state"] == "running").count());
        disks.get(1).and_then(|disk| disk["conversion"]["chunks_left"].as_u64()).is_some_and(|left| left < CHUNKS / 2)
    });
    let health = cluster.json_of_failing(&["cluster", "health"])["warnings"].to_string();
    eprintln!("{}{health}", cluster.ok(&["disk", "list"]));
    assert!(health.contains("of node-2 is being converted to format 5") && at_once.last() == Some(&1), "{at_once:?}");
    let path = cluster.mount().join("large");
    std::thread::scope(|scope| {
        scope.spawn(|| write(&path, 4));
        restart(cluster, 2, weft_binary());
    });
    wait_until("all disks to be converted", PATIENCE, || {
        std::thread::sleep(Duration::from_secs(1));
        disks(cluster).iter().filter(|disk| disk["format"] == 5 && disk["conversion"].is_null()).count() == 3
    });
    eprintln!("three disks were converted in {:.0?}", began.elapsed());
}

#[test]
#[ignore = "needs the program of an earlier release; run by cargo xtask upgrade-test --at-size"]
fn a_large_cluster_is_converted_under_a_guest_and_loses_a_node_in_the_middle() {
    let earlier = std::env::var_os("WEFT_BEFORE_CONVERSION");
    let earlier =
        PathBuf::from(earlier.expect("WEFT_BEFORE_CONVERSION names the program of a release before disk format 5"));
    let mut cluster = Cluster::start_by(earlier);
    let (mount, source) = (cluster.mount().to_owned(), cluster.files().join("base.img"));
    File::create(mount.join("large")).unwrap().set_len(CHUNKS << 22).unwrap();
    for (generation, snapshot) in ["a", "b"].into_iter().enumerate() {
        write(&mount.join("large"), generation);
        let _ = cluster.ok(&["snapshot", "create", "vms/large", snapshot]);
    }
    let _ = cluster.ok(&["image", "clone", "vms/.snapshots/a/large", "vms/clone"]);
    write(&mount.join("large"), 2);
    write(&mount.join("clone"), 3);
    image::build(&source);
    let _ = cluster.ok(&["image", "import", source.to_str().unwrap(), "vms/guest.raw"]);

    cluster.stop();
    cluster.go_on_by(weft_binary());
    cluster.run_dev();

    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for seed in (1..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let boot = |workload| Machine::boot(&mount.join("guest.raw"), Aio::Native, workload);
                let stall = boot(Workload::Write { mebibytes: 64, seed }).finish_writing(PATIENCE).longest_gap;
                eprintln!(
                    "guest: longest stall {stall:.1?}; {}",
                    boot(Workload::Verify { mebibytes: 64, seed }).finish(PATIENCE)
                );
            }
        });
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            convert(&mut cluster);
        }));
        is_done.store(true, Ordering::Relaxed);
        outcome.unwrap();
    });

    let images: [(&str, &[usize]); 4] =
        [("large", &[0, 1, 2, 4]), (".snapshots/a/large", &[0]), (".snapshots/b/large", &[0, 1]), ("clone", &[0, 3])];
    images.into_iter().for_each(|(name, generations)| verify(&mount.join(name), generations));
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
    for disk in (1..=3).map(|node| cluster.data().join(format!("node-{node}/disks/0"))) {
        wait_until("the chunk files to go", HEAL_PATIENCE, || !disk.join("chunks").exists());
        let _ = run(cluster.weft(&["debug", "chunk"]).arg(disk));
    }
}
