//! A directory is replicated to a second cluster, goes on there, and comes back. Only the first transfer is a full one.

use serde_json::json;
use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::program::{end, run, weft_binary};
use weft_tests::snapshots::{Typist, overwrite, tree};

const IMAGE_BYTES: usize = 8 << 20;
/// No such interval ends during the test.
const SELDOM: &str = "--every 40000d";

/// A cluster of one box beside that of `weft dev`.
fn second_cluster(files: &Path) -> (Child, Typist) {
    let (directory, admin) = (files.join("far-box"), files.join("far"));
    let mut init = Command::new(weft_binary());
    init.args(["cluster", "init", "--listen", "127.1.0.99", "--name", "far", "--admin"]).arg(&admin);
    let _ = run(init.arg("--dir").arg(&directory));
    let settings = directory.join("node.toml");
    fs::write(&settings, fs::read_to_string(&settings).unwrap().replace("journal_mib = 512", "journal_mib = 64"))
        .unwrap();
    let mut node = Command::new(weft_binary());
    node.args(["node", "run", "--dir"]).arg(&directory).stdin(Stdio::null()).stdout(Stdio::null());
    let node = node.stderr(File::create(files.join("far.log")).unwrap()).spawn().unwrap();
    wait_until("the second cluster", HEAL_PATIENCE, || Typist(admin.clone()).succeeds("volume create vms --replica 1"));
    (node, Typist::when_ready(&admin))
}

fn add(to: &Typist, every: &str) -> String {
    format!("replicate add vms/web --to {} --keep 2 {every}", to.0.display())
}

fn sent_bytes(from: &Typist) -> u64 {
    from.json("replicate run --now")[0]["data_bytes"].as_u64().unwrap()
}

#[test]
fn a_second_cluster_takes_over_and_gives_back() {
    let cluster = Cluster::start();
    let (mut node, far) = second_cluster(cluster.files());
    let near = Typist::when_ready(cluster.data());
    let far_mount = cluster.files().join("far-mnt");
    far.mount("vms", &far_mount);
    let (here, there) = (cluster.mount().join("web"), far_mount.join("web"));
    fs::create_dir(&here).unwrap();
    fs::write(here.join("disk.raw"), pattern(1, 0, IMAGE_BYTES)).unwrap();

    every_day(&near, &far, &here);
    assert_eq!(fs::read_dir(&far_mount).unwrap().count(), 0, "what was received is in snapshots only");
    trouble_is_told_once(&near, &far);

    let last_sent = tree(&here);
    overwrite(&here.join("disk.raw"), 0, b"never sent");
    let unsent = tree(&here);
    near.refused("replicate promote vms/web --yes", "on the side that receives");
    far.refused("replicate promote vms/web", "--yes");
    far.ok("replicate promote vms/web --yes");
    assert_eq!(tree(&there), last_sent);
    near.fails("replicate run --now", "was promoted");
    near.refused(&add(&far, SELDOM), "was promoted");

    overwrite(&there.join("disk.raw"), 5 << 20, &pattern(9, 0, 8192));
    far.ok(&add(&near, SELDOM));
    assert_eq!(sent_bytes(&far), 8192);
    near.refused("replicate run --now", "sends from this side");
    wait_until("the promotion", HEAL_PATIENCE, || near.succeeds("replicate promote vms/web --yes"));
    assert_eq!(tree(&here.join("disk.raw")), tree(&there.join("disk.raw")));
    let kept = near.snapshots("vms").pop().unwrap();
    assert_eq!(tree(&cluster.mount().join(".snapshots").join(kept).join("web")), unsent);
    near.ok(&add(&far, SELDOM));
    assert_eq!(sent_bytes(&near), 0);

    far.ok("replicate remove vms/web --yes");
    near.fails("replicate run --now", "does not expect");
    near.ok("replicate remove vms/web --yes");
    for side in [&near, &far] {
        assert_eq!(side.json("replicate status"), json!([]));
        assert!(!side.ok("snapshot list vms").contains("kept"));
    }
    far.ok(&format!("unmount {}", far_mount.display()));
    end(&mut node);
}

fn every_day(near: &Typist, far: &Typist, here: &Path) {
    near.refused(&add(near, SELDOM), "to itself");
    near.refused(&add(far, "--to-volume nothing"), "`nothing`");
    near.ok(&add(far, SELDOM));
    far.refused("replicate promote vms/web --yes", "has arrived yet");
    far.refused(&add(near, SELDOM), "weft replicate promote");
    let said = std::thread::scope(|boxes| {
        [(); 2].map(|()| boxes.spawn(|| near.ok("replicate run"))).map(|one| one.join().unwrap())
    });
    assert_eq!(said.concat().matches("sent 8.0 MiB in full").count(), 1);
    assert_eq!(near.json("replicate run"), json!([]));
    for round in 1..=3 {
        overwrite(&here.join("disk.raw"), round << 20, &pattern(round, 0, 4096));
        assert_eq!(sent_bytes(near), 4096);
    }
    let (ours, theirs) = (near.snapshots("vms"), far.snapshots("vms"));
    assert!(theirs.len() == 2 && ours == theirs[1..], "{ours:?} {theirs:?}");
    for side in [near, far] {
        side.refused(&format!("snapshot delete vms {} --yes", ours[0]), "weft replicate remove vms/web");
        assert_eq!(side.json("replicate status")[0]["snapshot"], ours[0]);
        assert!(side.ok("replicate status").contains("vms/web"));
    }
}

fn trouble_is_told_once(near: &Typist, far: &Typist) {
    near.ok(&add(far, "--every 1s"));
    wait_until("the copy to be late", HEAL_PATIENCE, || !far.succeeds("replicate status"));
    far.fails("replicate status", "behind");
    far.ok("replicate run");
    far.ok("replicate run");
    near.ok(&add(far, SELDOM));

    let away = far.0.with_extension("away");
    fs::rename(&far.0, &away).unwrap();
    for line in ["replicate run", "replicate run", "replicate status"] {
        near.fails(line, "could not open volume `vms`");
    }
    fs::rename(&away, &far.0).unwrap();
    for side in [near, far] {
        side.ok("replicate run");
        assert_eq!(
            (
                side.events("trouble with the replication of /web: the copy is"),
                side.events("replication of /web works again")
            ),
            (1, 1)
        );
    }
}
