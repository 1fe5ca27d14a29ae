//! Hundreds of hosts that begin at once and all write: the cluster keeps its leader and its memory, and serves everybody.

use serde_json::Value;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, is_mounted, pattern, wait_until};
use weft_tests::program::{end, run, weft_binary};

/// What each host writes before its fsync.
const BYTES: usize = 3 << 20;
const PATIENCE: Duration = Duration::from_secs(900);
/// The disk timeout of Linux is thirty seconds.
const PATIENCE_OF_A_GUEST: Duration = Duration::from_secs(20);

/// A number from the environment: `WEFT_MOUNTS`.
fn mounts() -> usize {
    std::env::var("WEFT_MOUNTS").ok().and_then(|number| number.parse().ok()).unwrap_or(200)
}

/// Raft's term as each node says: it rises with each election.
fn terms(cluster: &Cluster) -> Vec<u64> {
    let status = cluster.json(&["cluster", "status"]);
    let counter = |report: &Value| {
        let counters = report[1]["counters"].as_array()?;
        counters.iter().find(|counter| counter[0] == "raft_term")?[1].as_u64()
    };
    status["reports"].as_array().into_iter().flatten().filter_map(counter).collect()
}

/// An address that no node has: nodes keep places for each other by address.
fn address(cluster: &Cluster) -> String {
    let status = cluster.json(&["dev", "status"]);
    let first = status["mounts"][0]["address"].as_str().expect("the address of a mount").to_owned();
    let network = first.rsplit_once('.').expect("an IPv4 address").0.to_owned();
    format!("{network}.250")
}

struct Mount {
    place: PathBuf,
    process: Child,
}

impl Mount {
    /// On processors that the nodes do not have, where there are several.
    fn start(cluster: &Cluster, number: usize, address: &str, processors: Option<&str>) -> Self {
        let place = cluster.files().join(format!("host-{number}"));
        fs::create_dir(&place).unwrap();
        let log = File::create(cluster.files().join(format!("host-{number}.log"))).unwrap();
        let mut command = match processors {
            Some(processors) => {
                let mut command = Command::new("taskset");
                command.args(["-c", processors]).arg(weft_binary());
                command
            }
            None => Command::new(weft_binary()),
        };
        command.arg("--cluster").arg(cluster.data()).args([
            "mount",
            "--foreground",
            "--memory-mib",
            "64",
            "--bind",
            address,
        ]);
        command.arg("vms").arg(&place).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        Self { place, process: command.spawn().unwrap() }
    }
}

/// How long the fsync of a new file took.
fn write(place: &Path, number: usize) -> Duration {
    let mut file = File::create(place.join(format!("file-{number}"))).unwrap();
    file.write_all(&pattern(number as u64, 0, BYTES)).unwrap();
    let began = Instant::now();
    file.sync_all().unwrap();
    began.elapsed()
}

/// Until told to stop, small files, each made, written and synced: the longest that one took.
fn longest_wait(mount: &Path, done: &AtomicBool) -> Duration {
    let mut longest = Duration::ZERO;
    for round in 0.. {
        if done.load(Ordering::Relaxed) {
            break;
        }
        let began = Instant::now();
        let mut file = File::create(mount.join(format!("small-{}", round % 16))).unwrap();
        file.write_all(b"small").and_then(|()| file.sync_all()).unwrap();
        longest = longest.max(began.elapsed());
        std::thread::sleep(Duration::from_millis(100));
    }
    longest
}

/// `cargo xtask test --long many_mounts`
#[test]
#[ignore = "takes minutes; run by cargo xtask test --long many_mounts"]
fn many_mounts_that_begin_at_once_are_all_served_and_nobody_else_suffers() {
    let cluster = Cluster::start();
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let (for_nodes, for_mounts) =
        (format!("0-{}", processors.max(2) / 2 - 1), format!("{}-{}", processors / 2, processors - 1));
    if processors > 1 {
        for pid in cluster.process_ids() {
            let _ = run(Command::new("taskset").args(["-a", "-c", "-p", &for_nodes, &pid.to_string()]));
        }
    }
    let (before, address) = (terms(&cluster), address(&cluster));
    let began = Instant::now();
    let mut hosts: Vec<Mount> = (0..mounts())
        .map(|number| Mount::start(&cluster, number, &address, (processors > 1).then_some(for_mounts.as_str())))
        .collect();
    wait_until("every host to have its mount", PATIENCE, || hosts.iter().all(|host| is_mounted(&host.place)));
    eprintln!("{} mounts after {:.1} s", hosts.len(), began.elapsed().as_secs_f64());
    let began = Instant::now();
    let done = AtomicBool::new(false);
    let mut waits: Vec<Duration> = std::thread::scope(|scope| {
        let first = scope.spawn(|| longest_wait(cluster.mount(), &done));
        let writers: Vec<_> =
            hosts.iter().enumerate().map(|(number, host)| scope.spawn(move || write(&host.place, number))).collect();
        let waits = writers.into_iter().map(|writer| writer.join().expect("a host could not write")).collect();
        done.store(true, Ordering::Relaxed);
        let longest = first.join().expect("the first mount met an error");
        eprintln!("whoever was there before made, wrote and synced a small file in {longest:?} at most");
        assert!(longest < PATIENCE_OF_A_GUEST, "the first mount was not served");
        waits
    });
    waits.sort_unstable();
    eprintln!(
        "all wrote {} MiB each within {:.1} s; an fsync took {:.1} s in the middle, {:.1} s at most",
        BYTES >> 20,
        began.elapsed().as_secs_f64(),
        waits[waits.len() / 2].as_secs_f64(),
        waits[waits.len() - 1].as_secs_f64()
    );
    let after = terms(&cluster);
    eprintln!("terms of the metadata group: {before:?} before, {after:?} after");
    assert_eq!(before, after, "the metadata group lost its leader");
    cluster.check_memory();
    // What one host wrote, another reads.
    for (number, host) in hosts.iter().enumerate() {
        let other = hosts[(number + 1) % hosts.len()].place.join(format!("file-{number}"));
        assert!(
            fs::read(&other).unwrap() == pattern(number as u64, 0, BYTES),
            "{} reads other bytes",
            host.place.display()
        );
    }
    for host in &mut hosts {
        let _ = run(Command::new("umount").arg("-l").arg(&host.place));
        end(&mut host.process);
    }
}
