//! No command waits for a migration: a stop interrupts it, and `weft disk add` does not start one.

use super::super::{disk_of, needs_migration};
use super::{archive, start_worker, starts_whole};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::process::{Child, Command};
use std::time::Duration;
use weft_tests::cluster::{Cluster, wait_until};
use weft_tests::program::{has_ended, output, run, said};

const PATIENCE: Duration = Duration::from_secs(120);

fn catches_sigterm(worker: &Child) -> bool {
    let status = fs::read_to_string(format!("/proc/{}/status", worker.id())).unwrap();
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
    u64::from_str_radix(caught.trim(), 16).unwrap() >> (Signal::TERM.as_raw() - 1) & 1 == 1
}

#[test]
fn a_stop_interrupts_a_migration_and_disk_add_starts_none() {
    let cluster = Cluster::unpack(&archive("868b5efb-uncommitted"));
    let (disk, old_disk) = (disk_of(cluster.data(), 1), cluster.data().join("old"));
    let _ = run(Command::new("cp").arg("-a").args([&disk, &old_disk]));
    let found = run(Command::new("find").arg(disk.join("chunks")).args(["-type", "f", "-print", "-quit"]));
    let (chunk_file, aside) = (found.trim(), cluster.data().join("aside"));
    // Opening a FIFO blocks, so this migration never ends.
    fs::rename(chunk_file, &aside).unwrap();
    let _ = run(Command::new("mkfifo").arg(chunk_file));

    let mut worker = start_worker(&cluster, 1);
    wait_until("the signal handler of the worker", PATIENCE, || catches_sigterm(&worker));
    kill_process(Pid::from_child(&worker), Signal::TERM).unwrap();
    assert!(has_ended(&mut worker, PATIENCE));
    assert!(worker.wait().unwrap().success() && needs_migration(&disk));
    fs::rename(&aside, chunk_file).unwrap();
    let cluster = starts_whole(cluster, 3);

    let added = output(cluster.weft(&["disk", "add", "node-1"]).arg(&old_disk));
    assert!(!added.status.success() && said(&added).contains("node.toml"), "{}", said(&added));
    assert!(needs_migration(&old_disk));
}
