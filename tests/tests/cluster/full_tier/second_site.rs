//! A directory is replicated to a second cluster, goes on there, and comes back. Only the first transfer is a full one.

use serde_json::json;
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::program::end;
use weft_tests::random::noise;
use weft_tests::snapshots::{Typist, overwrite, second_cluster, tree};

const IMAGE_BYTES: usize = 8 << 20;
/// No such interval ends during the test.
const SELDOM: &str = "--every 40000d";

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
    // The timer of a node that was never given the other site's identity.
    near.ok("replicate run --skip-foreign");
    near.ok("replicate status");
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

/// What has crossed the loopback interface of this test's network namespace.
fn network_bytes() -> u64 {
    let table = fs::read_to_string("/proc/thread-self/net/dev").unwrap();
    table.split_once("lo:").unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
}

#[test]
fn a_transfer_is_compressed_keeps_to_its_limit_and_resumes_after_a_kill() {
    const MIB: usize = 1 << 20;
    let cluster = Cluster::start();
    let ((mut node, far), near) = (second_cluster(cluster.files()), Typist::when_ready(cluster.data()));
    let here = cluster.mount().join("web");
    fs::create_dir_all(here.join("z")).unwrap();
    fs::write(here.join("a.conf"), "before the image").unwrap();
    fs::write(here.join("disk.raw"), noise(1, 24 * MIB)).unwrap();
    fs::hard_link(here.join("a.conf"), here.join("z/link")).unwrap();
    near.ok(&add(&far, &format!("{SELDOM} --limit 1MiB")));

    let (began, mut killed) = (Instant::now(), near.command("replicate run").stdout(Stdio::null()).spawn().unwrap());
    let staged = || {
        let files = far.json("image list vms");
        files.as_array().unwrap().iter().map(|file| file["allocated_bytes"].as_u64().unwrap()).sum::<u64>() as usize
    };
    wait_until("a third of the image", HEAL_PATIENCE, || staged() >= 8 * MIB);
    killed.kill().unwrap();
    killed.wait().unwrap();
    assert!(began.elapsed() >= Duration::from_secs(6), "the limit does not hold");
    overwrite(&here.join("disk.raw"), 0, b"after the snapshot");
    wait_until("the lock of the killed transfer", HEAL_PATIENCE, || near.succeeds(&add(&far, SELDOM)));
    let sent = near.json("replicate run --now");
    let [resumed, fresh] = [0, 1].map(|at| sent[at]["data_bytes"].as_u64().unwrap() as usize);
    assert!(resumed <= 21 * MIB && fresh == 4096, "{sent}");

    // The sender reads these bytes once from its own cluster.
    fs::write(here.join("log.txt"), "the same line again\n".repeat(MIB)).unwrap();
    let before = network_bytes();
    let data_bytes = sent_bytes(&near);
    let crossed = network_bytes() - before;
    assert!(crossed < data_bytes * 3 / 2, "{crossed} bytes for {data_bytes}");

    let far_mount = cluster.files().join("far-mnt");
    far.mount("vms", &far_mount);
    far.ok("replicate promote vms/web --yes");
    assert_eq!(tree(&far_mount.join("web")), tree(&here));
    assert_eq!(fs::read_dir(&far_mount).unwrap().count(), 1, "something is left of the broken transfer");
    far.ok(&format!("unmount {}", far_mount.display()));
    end(&mut node);
}
