//! What an administrator has to hear of is done to real processes and file systems, and the monitor's hook hears of each.
//!
//! Run by `cargo xtask test --long alarms::`. A dead box is in `monitor.rs`.

use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;
use weft_tests::cluster::{Cluster, wait_until};
use weft_tests::guest::kernel::write_executable;
use weft_tests::host::Host;
use weft_tests::program::{end, run, weft_binary_for_faketime};
use weft_tests::records::while_working;

/// A disk is judged by its last minute.
const PATIENCE: Duration = Duration::from_secs(180);

struct Pager {
    monitor: Child,
    said: PathBuf,
}

impl Pager {
    fn of(cluster: &Cluster) -> Self {
        let hook = cluster.files().join("hook");
        write_executable(&hook, "#!/bin/sh\n(cat; echo) >> \"$0.said\"\n");
        let monitor = cluster.weft(&["monitor"]).arg("--hook").arg(&hook).spawn().unwrap();
        Self { monitor, said: hook.with_extension("said") }
    }

    fn has(&self, state: &str, severity: &str, words: &str) -> bool {
        let said = fs::read_to_string(&self.said).unwrap_or_default();
        let mut alarms = said.lines().filter(|line| line.contains(words)).flat_map(serde_json::from_str::<Value>);
        alarms.any(|alarm| alarm["state"] == state && alarm["severity"] == severity)
    }

    fn hears(&self, state: &str, severity: &str, words: &str) {
        wait_until(&format!("the {severity} `{words}`: {state}"), PATIENCE, || self.has(state, severity, words));
    }
}

impl Drop for Pager {
    fn drop(&mut self) {
        end(&mut self.monitor);
    }
}

fn shell(directory: &Path, line: &str) -> String {
    run(Command::new("sh").args(["-ec", line]).current_dir(directory))
}

/// Moves node 3 to a new directory.
fn replace_disk(cluster: &Cluster, with: &Path) {
    let disks = cluster.json(&["disk", "list"]);
    let disk = disks.as_array().unwrap().iter().find(|disk| disk["node"] == "node-3").unwrap();
    eprint!(
        "{}",
        run(cluster.weft(&["disk", "replace", disk["id"].as_str().unwrap(), "--yes"]).arg("--with").arg(with))
    );
}

#[test]
#[ignore = "takes minutes; run by cargo xtask test --long alarms::"]
fn a_disk_that_is_slow_fills_and_fails_is_told_each_time() {
    let cluster = Cluster::start();
    let files = cluster.files();
    // While the outer file system is frozen, the device of the inner one finishes no write.
    for (image, place) in [("outer.img", "outer"), ("outer/inner.img", "inner")] {
        shell(files, &format!("mkfs.ext4 -q -m 0 {image} 40G; mkdir {place}; mount -o loop {image} {place}"));
    }
    replace_disk(&cluster, &files.join("inner/disk"));
    let pager = Pager::of(&cluster);
    while_working(&cluster.mount().join("records"), || {
        wait_until("the slow disk to be told", PATIENCE, || {
            shell(files, "trap 'fsfreeze -u outer' EXIT; fsfreeze -f outer; sleep 0.5");
            pager.has("began", "warning", "the disks of node-3 are slow")
        });
        shell(files, "fallocate -l 34G inner/logs");
        pager.hears("began", "warning", "% full");
        shell(files, "fallocate -l 37500M inner/logs");
        pager.hears("began", "problem", "free up space now");
        shell(files, "rm inner/logs");
        pager.hears("over", "problem", "% full");
        shell(files, "mount -o remount,abort inner || true");
        pager.hears("began", "problem", "failed: `weft disk replace");
        replace_disk(&cluster, &files.join("new"));
        pager.hears("over", "problem", "failed: `weft disk replace");
    });
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
}

#[test]
#[ignore = "takes minutes; run by cargo xtask test --long alarms::"]
fn a_lone_voter_a_wrong_clock_and_a_silent_host_are_told() {
    let mut cluster = Cluster::start_with(&["--nodes", "2"]);
    let (pager, host) = (Pager::of(&cluster), Host::first(&cluster));
    host.cut_off();
    cluster.kill_node(2);
    let library = shell(cluster.files(), "faketime -m -f +0 printenv LD_PRELOAD");
    let wrong_clock = [("LD_PRELOAD", library.trim()), ("FAKETIME", "+2"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")];
    cluster.go_on_by(weft_binary_for_faketime());
    let _ = run(cluster.weft(&["dev", "start", "2"]).envs(wrong_clock));
    pager.hears("began", "warning", "has one voter");
    pager.hears("began", "warning", "the clock of node-2 is");
    pager.hears("began", "warning", "is silent for");
    host.reconnect();
    pager.hears("over", "warning", "is silent for");
}
