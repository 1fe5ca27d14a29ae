//! Device classes, external journals, quotas, I/O limits, the replication network and LUKS, as an administrator uses them.
//!
//! The ignored tests run with `cargo xtask test --long provisioning::encryption`, `provisioning::caches`, `provisioning::pools` and `provisioning::speed`.

mod caches;
mod classes;
mod encryption;
mod hard_disk;
mod limits;
mod networks;
mod pools;
mod quotas;
mod removed_disks;
mod servers;
mod speed;

use serde_json::Value;
use std::path::{Path, PathBuf};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::program::{output, said};
use weft_tests::snapshots::Typist;

const NODES: [u64; 3] = [1, 2, 3];

/// A new cluster reaches its feature level some seconds after its start.
fn administrator(cluster: &Cluster) -> Typist {
    let weft = Typist(cluster.data().to_owned());
    wait_until("the feature level", HEAL_PATIENCE, || weft.succeeds("volume set vms --quota none"));
    weft
}

fn disks(weft: &Typist) -> Vec<Value> {
    weft.json("disk list").as_array().unwrap().clone()
}

/// What the kernel reports depends on the machine.
fn label_all_as_ssd(weft: &Typist) {
    for disk in disks(weft) {
        weft.ok(&format!("disk set {} --class ssd --no-wait", disk["id"].as_str().unwrap()));
    }
}

fn wait_for_health_to_say(weft: &Typist, words: &str) {
    wait_until(&format!("`cluster health` to say `{words}`"), HEAL_PATIENCE, || {
        said(&output(&mut weft.command("cluster health"))).contains(words)
    });
}

fn node_directory(cluster: &Cluster, node: u64) -> PathBuf {
    cluster.data().join(format!("node-{node}"))
}

fn move_journal(cluster: &Cluster, node: u64, disk: &Path, to: &Path) -> String {
    let directory = node_directory(cluster, node);
    format!("disk move-journal {} --to {} --dir {}", disk.display(), to.display(), directory.display())
}
