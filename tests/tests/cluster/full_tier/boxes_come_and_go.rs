//! Boxes and disks come and go under a program that writes and reads all the time (decision 0044).

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until, weft_on};
use weft_tests::program::{end, output, run, said, weft_binary};
use weft_tests::records::while_working;

const STAYS: &[&str] = &["node-2", "node-3"];

/// A box beside those of `weft dev`.
struct ExtraBox(Child);

impl ExtraBox {
    fn join(cluster: &Cluster, number: u8) -> Self {
        let (name, address) = (format!("box{number}"), format!("127.1.0.{}", number + 5));
        let directory = cluster.files().join(&name);
        let token = directory.with_extension("token");
        std::fs::write(&token, cluster.ok(&["token", "create", "--role", "node", "--name", &name])).unwrap();
        let mut command = Command::new(weft_binary());
        command.args(["node", "run", "--listen", &address, "--name", &name, "--dir"]).arg(&directory);
        command.arg("--join").arg(format!("@{}", token.display()));
        let log = File::create(directory.with_extension("log")).unwrap();
        Self(command.stdin(Stdio::null()).stderr(log).process_group(0).spawn().unwrap())
    }
}

impl Drop for ExtraBox {
    fn drop(&mut self) {
        end(&mut self.0);
    }
}

/// Replicas on the disks of each node.
fn replicas(cluster: &Cluster, node: &str) -> u64 {
    let disks = cluster.json(&["disk", "list"]);
    let of_node = disks.as_array().into_iter().flatten().filter(|disk| disk["node"] == node);
    of_node.filter_map(|disk| disk["replicas"].as_u64()).sum()
}

fn disk_of(cluster: &Cluster, node: &str) -> String {
    let disks = cluster.json(&["disk", "list"]);
    let found = disks.as_array().into_iter().flatten().find(|disk| disk["node"] == node);
    found.and_then(|disk| disk["id"].as_str()).expect("a disk of the node").to_owned()
}

/// The extra box, which has a part of the data in the end.
fn boxes_and_disks_change(cluster: &Cluster) -> ExtraBox {
    let directory = cluster.files().join("box4");
    let extra = ExtraBox::join(cluster, 4);
    wait_until("replicas to move to the new box", HEAL_PATIENCE, || {
        output(&mut cluster.weft(&["disk", "list", "--json"])).status.success() && replicas(cluster, "box4") > 0
    });
    // One of those dies that they come from, or go to others from.
    cluster.kill_node(2);
    std::thread::sleep(Duration::from_secs(1));
    cluster.start_node(2);
    eprint!("{}", cluster.ok(&["volume", "rebalance"]));
    let all: u64 = ["node-1", "box4"].iter().chain(STAYS).map(|node| replicas(cluster, node)).sum();
    for node in ["node-1", "box4"].iter().chain(STAYS) {
        let share = replicas(cluster, node);
        assert!(share.abs_diff(all / 4) <= 1, "{node} has {share} of {all} replicas");
    }

    // The first box goes, and with it the only administrator's identity that there was.
    let dry = cluster.ok(&["node", "drain", "node-1", "--dry-run"]);
    assert!(dry.contains("replicas would move"), "{dry}");
    assert!(replicas(cluster, "node-1") > 0, "a dry run has moved something");
    eprint!("{}", cluster.ok(&["node", "drain", "node-1"]));
    assert_eq!(replicas(cluster, "node-1"), 0);
    cluster.kill_node(1);
    let identity = cluster.files().join("admin");
    let _ = run(Command::new(weft_binary())
        .args(["cluster", "admin", "--dir"])
        .arg(&directory)
        .arg("--admin")
        .arg(&identity));
    let admin = |words: &[&str]| run(&mut weft_on(&identity, words));
    wait_until("the first box to be called dead", HEAL_PATIENCE, || {
        output(&mut weft_on(&identity, &["node", "remove", "node-1", "--yes"])).status.success()
    });
    assert!(!admin(&["node", "list"]).contains("node-1"));

    // Three boxes with three replicas: nothing can leave one of them, but from disk to disk.
    let refused = output(&mut weft_on(&identity, &["node", "drain", "box4"]));
    assert!(!refused.status.success() && said(&refused).contains("nowhere to go"), "{}", said(&refused));
    let second = cluster.files().join("second");
    let old = disk_of(cluster, "box4");
    let dry = admin(&["disk", "add", "box4", second.to_str().unwrap(), "--dry-run"]);
    assert!(dry.starts_with(&format!("{} replicas would move to a new disk", all / 3 / 2)), "{dry}");
    assert!(!second.exists(), "a dry run has made a disk");
    eprint!("{}", admin(&["disk", "replace", &old[..8], "--with", second.to_str().unwrap(), "--yes"]));
    let configuration = std::fs::read_to_string(directory.join("node.toml")).unwrap();
    assert!(configuration.contains("second") && !configuration.contains("disks/0"), "{configuration}");

    assert!(!admin(&["disk", "list"]).contains(&old[..8]) && admin(&["disk", "list", "--all"]).contains(&old[..8]));
    let dry = admin(&["volume", "set", "vms", "--replica", "2", "--dry-run"]);
    assert!(dry.contains(&format!("{} deleted", all / 3)), "{dry}");
    assert_eq!(cluster.json(&["volume", "list"])[0]["record"]["replicas"], 3);
    eprint!("{}", admin(&["volume", "set", "vms", "--replica", "2", "--yes"]));
    eprint!("{}", admin(&["volume", "set", "vms", "--replica", "3"]));
    eprint!("{}", admin(&["node", "maintenance", "on", "node-3"]));
    cluster.kill_node(3);
    cluster.start_node(3);
    eprint!("{}", admin(&["node", "maintenance", "off", "node-3"]));
    cluster.wait_healthy();
    wait_until("the cluster to be healthy", HEAL_PATIENCE, || {
        output(&mut weft_on(&identity, &["cluster", "health"])).status.success()
    });
    extra
}

#[test]
fn boxes_and_disks_come_and_go_under_a_program_that_notices_nothing() {
    let cluster = Cluster::start();
    let (_extra, _) = while_working(&cluster.mount().join("records"), || boxes_and_disks_change(&cluster));
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
    cluster.check_memory();
}

/// Waits until `weft cluster health` names the problem and fails, or until it succeeds.
fn health_is(cluster: &Cluster, step: &str, problem: Option<&str>) {
    let mut last = String::new();
    wait_until(&format!("the right health when {step}"), HEAL_PATIENCE, || {
        let health = output(&mut cluster.weft(&["cluster", "health"]));
        last = said(&health);
        health.status.success() == problem.is_none() && last.contains(problem.unwrap_or("healthy"))
    });
    eprintln!("{step}: {last}");
}

fn voters_are(cluster: &Cluster, count: usize) {
    wait_until(&format!("{count} voters"), HEAL_PATIENCE, || {
        cluster.ok(&["node", "list", "--json"]).matches("\"voter\": true").count() == count
    });
}

fn a_disk_fails_and_is_replaced(cluster: &Cluster) {
    let shell = |line: &str| run(Command::new("sh").args(["-ec", line]).current_dir(cluster.files()));
    let replace = |with: &str| {
        let mut command = cluster.weft(&["disk", "replace", &disk_of(cluster, "node-3"), "--yes"]);
        eprint!("{}", run(command.arg("--with").arg(cluster.files().join(with))));
    };
    shell("mkfs.ext4 -q frail.img 8G; mkdir frail; mount -o loop frail.img frail");
    replace("frail/disk");
    shell("mount -o remount,abort frail || true");
    health_is(cluster, "a disk has failed", Some("failed: `weft disk replace"));
    replace("sound");
    health_is(cluster, "the disk is replaced", None);
}

fn grow_and_shrink(cluster: &Cluster) {
    health_is(cluster, "there are three boxes", None);
    let extra = [4, 5, 6].map(|number| (format!("box{number}"), ExtraBox::join(cluster, number)));
    wait_until("each new box to get replicas", HEAL_PATIENCE, || {
        extra.iter().all(|(name, _)| replicas(cluster, name) > 0)
    });
    eprint!("{}", cluster.ok(&["volume", "rebalance"]));
    let shares = ["node-1", "node-2", "node-3", "box4", "box5", "box6"].map(|node| replicas(cluster, node));
    let mean = shares.iter().sum::<u64>() / 6;
    assert!(shares.iter().all(|share| share.abs_diff(mean) * 10 <= mean), "{shares:?}");
    voters_are(cluster, 5);
    health_is(cluster, &format!("six boxes have {shares:?} replicas"), None);
    for (name, process) in extra {
        eprint!("{}", cluster.ok(&["node", "drain", &name]));
        drop(process);
        health_is(cluster, &format!("{name} is drained and off"), Some(&format!("{name} is down")));
        eprint!("{}", cluster.ok(&["node", "remove", &name, "--yes"]));
        health_is(cluster, &format!("{name} is removed"), None);
    }
    voters_are(cluster, 3);
    a_disk_fails_and_is_replaced(cluster);
}

/// Writes a file anew and verifies it, round after round. Each round has its own pattern, so an old block is noticed.
fn verify_with_fio(file: &std::path::Path, done: &AtomicBool) -> usize {
    let round = |round: u32| {
        let mut fio = Command::new("fio");
        fio.args([
            "--name=guest",
            "--size=64M",
            "--rw=randwrite",
            "--bs=16k",
            "--ioengine=libaio",
            "--iodepth=8",
            "--direct=1",
        ]);
        fio.args(["--rate_iops=1000", "--fsync=64", "--verify=pattern", "--verify_fatal=1", "--verify_state_save=0"]);
        run(fio.arg(format!("--verify_pattern={round:#010x}%o")).arg(format!("--filename={}", file.display())))
    };
    (1..).take_while(|_| !done.load(Ordering::Relaxed)).map(round).filter(|said| said.contains("READ:")).count()
}

#[test]
#[ignore = "takes minutes; run by cargo xtask test --long boxes_come_and_go"]
fn three_boxes_grow_to_six_and_shrink_back_under_fio() {
    let cluster = Cluster::start();
    let (file, done) = (cluster.mount().join("image"), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let fio = scope.spawn(|| verify_with_fio(&file, &done));
        let changed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| grow_and_shrink(&cluster)));
        done.store(true, Ordering::Relaxed);
        let rounds = fio.join().unwrap();
        eprintln!("fio verified {rounds} rounds");
        assert!(changed.is_ok() && rounds > 0);
    });
    cluster.assert_replicas_identical();
}
