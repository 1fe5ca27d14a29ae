//! Boxes lose their metadata and keep their disks (decisions 0046 and 0047).

use rustix::process::{Signal, kill_process};
use std::fs::{self, OpenOptions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use weft_tests::cluster::{Cluster, pattern, wait_until};
use weft_tests::host::Host;
use weft_tests::program::run;
use weft_tests::refusal::{fails, refused};

const PATIENCE: Duration = Duration::from_secs(90);
const BYTES: usize = 8 << 20;

fn directory(cluster: &Cluster, node: u64) -> PathBuf {
    cluster.data().join(format!("node-{node}"))
}

fn lose_metadata(cluster: &Cluster, node: u64) {
    fs::remove_dir_all(directory(cluster, node).join("raft")).unwrap();
}

fn recover(cluster: &Cluster, node: u64, words: &[&str]) -> Command {
    let mut command = cluster.weft(&["cluster", "recover"]);
    command.arg("--dir").arg(directory(cluster, node)).args(words);
    command
}

fn write(cluster: &Cluster, name: &str, seed: u64) {
    let path = cluster.mount().join(name);
    fs::write(&path, pattern(seed, 0, BYTES)).unwrap();
    OpenOptions::new().write(true).open(&path).unwrap().sync_all().unwrap();
}

#[test]
fn a_box_that_has_lost_its_metadata_gets_them_from_the_others() {
    let cluster = Cluster::start();
    write(&cluster, "image", 1);
    let identity = directory(&cluster, 2).join("identity/node.json");
    let old_copy = fs::read(&identity).unwrap();
    cluster.kill_node(2);
    cluster.start_node(2);
    // The map shows the killed process as healthy until its lease ends.
    wait_until("the node to begin a new incarnation", PATIENCE, || fs::read(&identity).unwrap() != old_copy);
    cluster.wait_healthy();
    refused(&mut recover(&cluster, 2, &["--yes"]), &["this node has metadata"]);
    // A running node would end when it next saves the metadata. A stopped process keeps its ports.
    for process in cluster.processes_of_node(2) {
        kill_process(process, Signal::STOP).unwrap();
    }
    lose_metadata(&cluster, 2);
    fails(&mut recover(&cluster, 2, &["--yes"]), &["is in use"]);
    cluster.kill_node(2);
    assert!(fs::read(&identity).unwrap() != old_copy, "the node has begun a new incarnation");
    fs::write(&identity, old_copy).unwrap();
    refused(&mut recover(&cluster, 2, &[]), &["Its disks stay as they are", "--yes"]);
    eprintln!("{}", run(&mut recover(&cluster, 2, &["--yes"])));
    cluster.start_node(2);
    cluster.wait_healthy();
    wait_until("it to vote again", PATIENCE, || {
        let status = cluster.json(&["cluster", "status"]);
        status["status"]["map"]["nodes"].as_array().unwrap().iter().all(|node| node["voter"] == true)
    });
    cluster.assert_replicas_identical();
    assert!(fs::read(cluster.mount().join("image")).unwrap() == pattern(1, 0, BYTES));
}

#[test]
fn metadata_that_every_box_has_lost_come_back_from_a_backup() {
    let cluster = Cluster::start();
    write(&cluster, "image", 1);
    let backup = cluster.data().join("night.backup");
    let shown = backup.to_str().unwrap();
    for _ in 0..2 {
        eprintln!("{}", cluster.ok(&["cluster", "backup", shown]));
    }
    assert_eq!(fs::metadata(&backup).unwrap().permissions().mode() & 0o777, 0o600);
    write(&cluster, "later", 2);
    cluster.kill_node(1);
    fails(&mut recover(&cluster, 1, &["--backup", shown, "--yes"]), &["leads the cluster", "nothing was changed"]);
    for node in 2..=3 {
        cluster.kill_node(node);
    }
    (1..=3).for_each(|node| lose_metadata(&cluster, node));

    let cut_off = cluster.data().join("cut-off.backup");
    let bytes = fs::read(&backup).unwrap();
    fs::write(&cut_off, &bytes[..bytes.len() / 2]).unwrap();
    let of_cut_off = ["--backup", cut_off.to_str().unwrap(), "--yes"];
    fails(&mut recover(&cluster, 1, &of_cut_off), &["cut-off.backup", "ends too early", "nothing was changed"]);
    refused(&mut recover(&cluster, 1, &["--backup", shown]), &["gives up the metadata of every node", "--yes"]);
    eprintln!("{}", run(&mut recover(&cluster, 1, &["--backup", shown, "--yes"])));
    cluster.start_node(1);
    for node in 2..=3 {
        eprintln!("{}", run(&mut recover(&cluster, node, &["--yes"])));
        cluster.start_node(node);
    }
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
    let host = Host::another(&cluster, "mnt-after");
    assert!(fs::read(host.mount().join("image")).unwrap() == pattern(1, 0, BYTES), "not what was written");
    let names: Vec<_> = fs::read_dir(host.mount()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["image", "lost+found"], "names that came after the backup are not in it");
    let found =
        fs::read_dir(host.mount().join("lost+found")).unwrap().map(|entry| fs::read(entry.unwrap().path()).unwrap());
    assert!(found.eq([pattern(2, 0, BYTES)]), "the data that came after the backup are not in lost+found");
    fs::write(host.mount().join("new"), pattern(3, 0, BYTES)).unwrap();
    assert!(fs::read(host.mount().join("new")).unwrap() == pattern(3, 0, BYTES));
}
