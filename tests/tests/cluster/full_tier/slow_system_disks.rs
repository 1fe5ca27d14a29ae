//! The system disks of all nodes take most of a second for a sync, and the leader's worker is killed (design 3.5).

use rustix::process::{Signal, kill_process};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::program::{output, run, said};
use weft_tests::records::while_working;
use weft_tests::snapshots::Typist;
use weft_types::time_limits;

/// After which a guest gives up on its disk.
const GUEST_TIMEOUT: Duration = Duration::from_secs(30);
const WARNING: &str = "its system disk is slow";

fn shell(directory: &Path, line: &str) {
    let _ = run(Command::new("sh").args(["-ec", line]).current_dir(directory));
}

/// Moves the metadata and the identities to a file system whose device finishes no write while `outer` is frozen. The data disks stay.
fn move_to_a_device_that_can_stall(cluster: &Cluster) {
    for (image, place, size) in [("outer.img", "outer", "2G"), ("outer/inner.img", "inner", "1G")] {
        shell(cluster.files(), &format!("mkfs.ext4 -q {image} {size}; mkdir {place}; mount -o loop {image} {place}"));
    }
    for node in 1..=3 {
        cluster.kill_node(node);
        for name in ["raft", "identity"] {
            let moved = cluster.files().join(format!("inner/{name}-{node}")).display().to_string();
            shell(&cluster.data().join(format!("node-{node}")), &format!("mv {name} {moved}; ln -s {moved} {name}"));
        }
        cluster.start_node(node);
        cluster.wait_healthy();
    }
}

/// Ends the stalls, also when the test fails.
struct Recovery<'s>(&'s AtomicBool);

impl Drop for Recovery<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

fn with_slow_syncs(files: &Path, act: impl FnOnce()) {
    let is_slow = AtomicBool::new(true);
    std::thread::scope(|scope| {
        let _recovery = Recovery(&is_slow);
        scope.spawn(|| {
            while is_slow.load(Ordering::Relaxed) {
                shell(files, "trap 'fsfreeze -u outer' EXIT; fsfreeze -f outer; sleep 0.7");
            }
        });
        act();
    });
}

#[test]
fn a_leader_is_elected_and_stays_and_guests_go_on_when_all_system_disks_are_slow() {
    let cluster = Cluster::start();
    let weft = Typist(cluster.data().to_owned());
    let warns = || said(&output(&mut weft.command("cluster health"))).contains(WARNING);
    let terms_and_deaths = || (cluster.counters("raft_term").into_iter().max(), weft.events("node_dead"));
    move_to_a_device_that_can_stall(&cluster);
    let worker = cluster.processes_of_node(cluster.leader())[1];
    let ((), work) = while_working(&cluster.mount().join("records"), || {
        with_slow_syncs(cluster.files(), || {
            kill_process(worker, Signal::KILL).unwrap();
            fs::create_dir(cluster.mount().join("names")).unwrap();
            wait_until("health to name a slow system disk", HEAL_PATIENCE, warns);
            wait_until("the killed worker's successor to report", HEAL_PATIENCE, || {
                let status = cluster.try_json(&["cluster", "status"]);
                status.is_some_and(|status| status["reports"].as_array().is_some_and(|reports| reports.len() == 3))
            });
            cluster.wait_healthy();
            let before = terms_and_deaths();
            for number in 0..10 {
                fs::create_dir(cluster.mount().join(format!("names/{number}"))).unwrap();
            }
            assert_eq!(terms_and_deaths(), before);
        });
    });
    time_limits::check("the longest write", work.longest, GUEST_TIMEOUT);
    wait_until("the warning to end", HEAL_PATIENCE, || !warns());
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
}
