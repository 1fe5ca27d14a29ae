//! A cluster at work while the network misbehaves (docs/NETWORK.md). The tests assert what the cluster did, and print how long it took.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, pattern, wait_until};
use weft_tests::host::filter;
use weft_tests::isolation::Isolation;
use weft_tests::program::run;

const BYTES: usize = 8 << 20;
const PATIENCE: Duration = Duration::from_secs(60);

fn shell(line: &str) -> String {
    run(Command::new("sh").args(["-ec", line]))
}

fn write(cluster: &Cluster, seed: u64) {
    let (file, began) = (File::create(cluster.mount().join(format!("file-{seed}"))).unwrap(), Instant::now());
    file.write_all_at(&pattern(seed, 0, BYTES), 0).unwrap();
    file.sync_all().unwrap();
    eprintln!("file {seed} was written in {:.2?}", began.elapsed());
}

fn assert_all_is_there(cluster: &Cluster) {
    cluster.wait_healthy();
    for seed in [1, 2] {
        assert!(fs::read(cluster.mount().join(format!("file-{seed}"))).unwrap() == pattern(seed, 0, BYTES));
    }
    cluster.assert_replicas_identical();
}

/// Of all nodes and the mount.
fn logs(cluster: &Cluster) -> String {
    let directories = fs::read_dir(cluster.data()).unwrap().flatten();
    directories.filter_map(|directory| fs::read_to_string(directory.path().join("log")).ok()).collect()
}

/// The TCP flows that exist, each in both directions: source and destination.
fn flows() -> Vec<(String, String)> {
    let sockets = shell("ss -tnH state established");
    let ends = sockets.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    ends.map(|words| (words[2].to_owned(), words[3].to_owned())).collect()
}

/// A firewall that restarts: for `gap` nothing passes, and afterwards only new TCP flows do. The kernel times the gap, however busy the test is.
fn restart_firewall(gap: Duration) {
    let flows: Vec<String> = flows().iter().map(|(from, to)| format!("{from} . {to}").replace(':', " . ")).collect();
    assert!(!flows.is_empty(), "the cluster uses no TCP");
    let rules = format!(
        "table ip firewall {{
           set gap {{ type inet_proto; flags timeout; elements = {{ tcp timeout {0}ms, udp timeout {0}ms }}; }}
           set forgotten {{ type ipv4_addr . inet_service . ipv4_addr . inet_service; elements = {{ {1} }}; }}
           chain input {{
             type filter hook input priority 0;
             meta l4proto @gap drop;
             ip saddr . tcp sport . ip daddr . tcp dport @forgotten drop;
           }}
         }}",
        gap.as_millis(),
        flows.join(", ")
    );
    let _ = run(Command::new("nft").arg(rules));
}

#[test]
fn a_firewall_that_restarts_costs_no_lease() {
    let cluster = Cluster::start();
    write(&cluster, 1);
    cluster.wait_healthy();
    let incarnations = || {
        let nodes = cluster.json(&["node", "list"]);
        nodes.as_array().unwrap().iter().map(|node| node["incarnation"].as_u64().unwrap()).collect::<Vec<_>>()
    };
    let before = incarnations();
    restart_firewall(Duration::from_millis(500));
    write(&cluster, 2);
    assert_all_is_there(&cluster);
    let events = cluster.ok(&["events"]);
    assert!(!events.contains("is dead"), "{events}");
    assert_eq!(incarnations(), before);
    assert!(logs(&cluster).contains("TCP is stalled while QUIC gets through"));
}

#[test]
fn writes_go_on_and_a_warning_names_the_mtu_when_a_switch_drops_jumbo_frames() {
    let isolation = Isolation::enter();
    // Frames go one by one, as on a wire.
    shell("ip link set lo mtu 9000 gso_max_segs 1");
    let cluster = Cluster::start_in(isolation, "data");
    write(&cluster, 1);
    assert!(!logs(&cluster).contains("MTU"), "a warning without a cause");
    filter("-I", &["-m", "length", "--length", "1501:"]);
    write(&cluster, 2);
    assert!(logs(&cluster).contains("TCP is stalled while QUIC gets through"));
    wait_until("a warning that names the MTU", PATIENCE, || {
        logs(&cluster).lines().any(|line| line.contains("WARN") && line.contains("has MTU 9000"))
    });
    assert_all_is_there(&cluster);
}
