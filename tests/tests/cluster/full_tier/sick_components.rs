//! One disk or link works badly and reports no error: guests go on, health names it, and it returns by itself (design 13).
//!
//! Each test prints the guest's longest pause, for the table in docs/PERFORMANCE.md.

use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};
use weft_tests::cluster::{HEAL_PATIENCE, pattern, wait_until};
use weft_tests::host::filter;
use weft_tests::isolation::Isolation;
use weft_tests::nodes::Nodes;
use weft_tests::program::run;
use weft_types::time_limits;

const AS_IF_DEAD: Duration = Duration::from_secs(5);
const CHUNK_BYTES: u64 = 4 << 20;
const CHUNKS: u64 = 32;
const BOX3: &str = "127.1.0.3";
const HOST: &str = "127.1.0.100";

fn shell(directory: &Path, script: &str) {
    let _ = run(Command::new("sh").args(["-ec", script]).current_dir(directory));
}

/// Runs when it is dropped, so also when a test fails.
struct Finally<F: FnMut()>(F);

impl<F: FnMut()> Drop for Finally<F> {
    fn drop(&mut self) {
        self.0();
    }
}

/// A guest writes small and large blocks to all groups, syncs and reads back, while `act` runs. `act` gets a function that waits until the
/// guest has been to every chunk once more.
fn beside_a_guest(fault: &str, mount: &Path, act: impl FnOnce(&dyn Fn())) {
    let file = File::options().read(true).write(true).create_new(true).open(mount.join("image")).unwrap();
    file.set_len(CHUNKS * CHUNK_BYTES).unwrap();
    let (is_over, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
    let guest = || {
        let mut longest = Duration::ZERO;
        while !is_over.load(Ordering::Relaxed) {
            let round = rounds.load(Ordering::Relaxed);
            let offset = round % CHUNKS * CHUNK_BYTES + round / CHUNKS % 8 * (256 << 10);
            let data = pattern(round, offset, [4096, 4096, 256 << 10][round as usize % 3]);
            let (began, mut read) = (Instant::now(), vec![0; data.len()]);
            file.write_all_at(&data, offset).and_then(|()| file.sync_data()).unwrap();
            file.read_exact_at(&mut read, offset).unwrap();
            assert!(read == data, "round {round} reads other bytes than it wrote");
            longest = longest.max(began.elapsed());
            rounds.store(round + 1, Ordering::Relaxed);
            sleep(Duration::from_millis(30));
        }
        longest
    };
    let goes_on = || {
        let before = rounds.load(Ordering::Relaxed);
        wait_until("the guest to go on", HEAL_PATIENCE, || rounds.load(Ordering::Relaxed) > before + CHUNKS);
    };
    let longest = std::thread::scope(|scope| {
        let (guest, end) = (scope.spawn(guest), Finally(|| is_over.store(true, Ordering::Relaxed)));
        goes_on();
        act(&goes_on);
        goes_on();
        drop(end);
        guest.join().unwrap()
    });
    println!("{fault}: the longest pause is {:.1} s", longest.as_secs_f64());
    time_limits::check("the longest pause", longest, AS_IF_DEAD);
}

fn health_says(nodes: &Nodes, words: &[&str]) {
    let says = |line: &str| words.iter().all(|word| line.contains(word));
    wait_until(&format!("health to say {words:?}"), HEAL_PATIENCE, || nodes.health().lines().any(says));
}

/// Only this kind of component of box3 is in quarantine, and only one.
fn is_left_out(nodes: &Nodes, kind: &str) {
    let in_quarantine = |kind: &str, name: &str| {
        let rows: Vec<Value> = serde_json::from_str(&run(&mut nodes.weft(&[kind, "list", "--json"]))).unwrap();
        let sick = rows.iter().filter(|row| !row["quarantine"].is_null());
        sick.map(|row| (row[name].to_string(), row["quarantine"].to_string().to_lowercase())).collect::<Vec<_>>()
    };
    let expected = [("\"box3\"".to_owned(), "\"excluded\"".to_owned())];
    wait_until("the sick one to leave the write path", HEAL_PATIENCE, || {
        in_quarantine(kind, if kind == "disk" { "node" } else { "name" }) == expected
    });
}

fn returns_by_itself(nodes: &Nodes) {
    wait_until("the sick one to return", HEAL_PATIENCE, || {
        let health = nodes.health();
        health.starts_with("healthy") && !health.contains("in quarantine") && !health.contains("cannot reach")
    });
    let events = run(&mut nodes.weft(&["events", "--json"]));
    assert!(!events.contains("node_dead"), "{events}");
}

/// Box3 has a good disk, and one whose device finishes no write while the file system `under` is frozen.
fn with_a_disk_that_can_stall(format: &str) -> Nodes {
    let isolation = Isolation::enter();
    let files = isolation.files().to_owned();
    shell(&files, "mkfs.ext4 -q under.img 2G; mkdir under sick good; mount -o loop under.img under");
    for (image, place) in [("under/sick.img", "sick"), ("good.img", "good")] {
        shell(&files, &format!("truncate -s 1G {image}; mkfs.{format} -q {image}; mount -o loop {image} {place}"));
    }
    let disks = format!("disks = [\"{0}/sick/d\", \"{0}/good/d\"]", files.display());
    Nodes::start(isolation, &[String::new(), String::new(), disks])
}

fn survives_a_hung_disk(format: &str) {
    let nodes = with_a_disk_that_can_stall(format);
    beside_a_guest(&format!("a hung disk under {format}"), &nodes.mount_new_volume(), |goes_on| {
        shell(nodes.files(), "fsfreeze -f under");
        let thaw = Finally(|| shell(nodes.files(), "fsfreeze -u under"));
        health_says(&nodes, &["/sick/d", "box3", "hangs"]);
        is_left_out(&nodes, "disk");
        (0..5).for_each(|_| goes_on());
        let health = nodes.health();
        assert!(
            health.contains(": 4 placement groups") && !health.contains("/good/d"),
            "the good disk has to serve: {health}"
        );
        drop(thaw);
        returns_by_itself(&nodes);
    });
}

#[test]
fn a_node_serves_its_other_disk_while_one_hangs_under_ext4() {
    survives_a_hung_disk("ext4");
}

#[test]
fn a_node_serves_its_other_disk_while_one_hangs_under_xfs() {
    survives_a_hung_disk("xfs");
}

#[test]
fn a_disk_is_removed_while_it_hangs() {
    let nodes = with_a_disk_that_can_stall("ext4");
    beside_a_guest("a hung disk that is removed", &nodes.mount_new_volume(), |goes_on| {
        shell(nodes.files(), "fsfreeze -f under");
        let _thaw = Finally(|| shell(nodes.files(), "fsfreeze -u under"));
        is_left_out(&nodes, "disk");
        let disks = run(&mut nodes.weft(&["disk", "list"]));
        let id = disks.lines().find(|line| line.contains("/sick/d")).and_then(|line| line.split_whitespace().next());
        let _ = run(&mut nodes.weft(&["disk", "remove", id.unwrap(), "--yes"]));
        (0..3).for_each(|_| goes_on());
        returns_by_itself(&nodes);
    });
}

#[test]
fn a_slow_disk_leaves_the_write_path_and_returns() {
    let nodes = with_a_disk_that_can_stall("ext4");
    let is_slow = AtomicBool::new(true);
    beside_a_guest("a slow disk", &nodes.mount_new_volume(), |goes_on| {
        std::thread::scope(|scope| {
            let _repair = Finally(|| is_slow.store(false, Ordering::Relaxed));
            scope.spawn(|| {
                while is_slow.load(Ordering::Relaxed) {
                    shell(nodes.files(), "trap 'fsfreeze -u under' EXIT; fsfreeze -f under; sleep 0.5");
                }
            });
            health_says(&nodes, &["/sick/d", "box3", "slow"]);
            is_left_out(&nodes, "disk");
            goes_on();
        });
        returns_by_itself(&nodes);
    });
}

fn three_nodes() -> Nodes {
    Nodes::start(Isolation::enter(), &[String::new(), String::new(), String::new()])
}

fn drop_packets<'r>(rules: &'r [&'r [&'r str]]) -> Finally<impl FnMut() + 'r> {
    rules.iter().for_each(|rule| filter("-I", rule));
    Finally(move || rules.iter().for_each(|rule| filter("-D", rule)))
}

#[test]
fn a_node_that_loses_packets_leaves_the_write_path_and_returns() {
    let nodes = three_nodes();
    beside_a_guest("a link that loses 10 % of its packets", &nodes.mount_new_volume(), |goes_on| {
        let [from, to] =
            ["-s", "-d"].map(|end| [end, BOX3, "-m", "statistic", "--mode", "random", "--probability", "0.1"]);
        let rules: [&[&str]; 2] = [&from, &to];
        let loss = drop_packets(&rules);
        health_says(&nodes, &["box3 loses packets"]);
        is_left_out(&nodes, "node");
        goes_on();
        drop(loss);
        wait_until("box3 to return", HEAL_PATIENCE, || nodes.health().starts_with("healthy"));
    });
}

#[test]
fn a_node_that_loses_packets_is_also_named_while_quic_carries_the_data() {
    let nodes = three_nodes();
    beside_a_guest("a link without TCP that loses 10 % of its packets", &nodes.mount_new_volume(), |goes_on| {
        let no_tcp = drop_packets(&[&["-p", "tcp"]]);
        (0..3).for_each(|_| goes_on());
        let [from, to] =
            ["-s", "-d"].map(|end| [end, BOX3, "-m", "statistic", "--mode", "random", "--probability", "0.1"]);
        let rules: [&[&str]; 2] = [&from, &to];
        let loss = drop_packets(&rules);
        health_says(&nodes, &["box3 loses packets"]);
        drop((loss, no_tcp));
        wait_until("box3 to return", HEAL_PATIENCE, || nodes.health().starts_with("healthy"));
    });
}

#[test]
fn a_host_that_cannot_reach_the_leader_goes_through_another_node() {
    let nodes = three_nodes();
    let _ = nodes.mount_new_volume();
    let mount = nodes.files().join("host");
    fs::create_dir(&mount).unwrap();
    let _ =
        run(nodes.weft(&["mount", "vms", "--bind", HOST]).arg(&mount).arg("--log").arg(mount.with_extension("log")));
    let _unmount = Finally(|| drop(nodes.weft(&["unmount", "--force"]).arg(&mount).output()));
    let status: Value = serde_json::from_str(&run(&mut nodes.weft(&["cluster", "status", "--json"]))).unwrap();
    let number = &status["status"]["leader"];
    let leader = format!("127.1.0.{number}");
    beside_a_guest("a host that cannot reach one node", &mount, |goes_on| {
        let rules: [&[&str]; 2] = [&["-s", HOST, "-d", &leader], &["-s", &leader, "-d", HOST]];
        let cut = drop_packets(&rules);
        health_says(&nodes, &[&format!("cannot reach box{number}")]);
        (0..10).for_each(|_| goes_on());
        fs::write(mount.join("a change of the metadata"), "goes through too").unwrap();
        assert!(!nodes.health().contains("silent"), "{}", nodes.health());
        drop(cut);
        returns_by_itself(&nodes);
    });
}

#[test]
fn health_names_two_nodes_that_cannot_reach_each_other() {
    let nodes = three_nodes();
    beside_a_guest("two nodes that cannot reach each other", &nodes.mount_new_volume(), |goes_on| {
        let rules: [&[&str]; 2] = [&["-s", "127.1.0.2", "-d", BOX3], &["-s", BOX3, "-d", "127.1.0.2"]];
        let cut = drop_packets(&rules);
        health_says(&nodes, &["box2 and box3", "cannot reach each other"]);
        (0..3).for_each(|_| goes_on());
        drop(cut);
        returns_by_itself(&nodes);
    });
}

#[test]
fn a_node_that_cannot_hear_the_leader_costs_no_more_than_a_dead_one() {
    let nodes = three_nodes();
    beside_a_guest("a node that cannot hear the leader", &nodes.mount_new_volume(), |goes_on| {
        let status: Value = serde_json::from_str(&run(&mut nodes.weft(&["cluster", "status", "--json"]))).unwrap();
        let leader = status["status"]["leader"].as_u64().unwrap();
        let [from, to] = [leader, leader % 3 + 1].map(|number| format!("127.1.0.{number}"));
        let rules: [&[&str]; 1] = [&["-s", &from, "-d", &to]];
        let cut = drop_packets(&rules);
        (0..3).for_each(|_| goes_on());
        drop(cut);
        wait_until("the node to return", HEAL_PATIENCE, || nodes.health().starts_with("healthy"));
    });
}
