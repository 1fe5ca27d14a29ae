//! A firewall closes the TCP ports of a cluster at work, and leaves the UDP ports open.

use std::fs;
use std::process::Command;
use weft_tests::cluster::{Cluster, pattern};
use weft_tests::host::filter;
use weft_tests::program::run;

const BYTES: usize = 4 << 20;

#[test]
fn data_go_over_tcp_and_over_quic_when_a_firewall_drops_tcp() {
    let cluster = Cluster::start();
    let file = |seed: u64| cluster.mount().join(format!("file-{seed}"));
    fs::write(file(1), pattern(1, 0, BYTES)).unwrap();
    let sockets = run(Command::new("ss").args(["-tniH", "state", "established", "sport", "=", ":7401"]));
    let received = sockets.split_whitespace().filter_map(|word| word.strip_prefix("bytes_received:"));
    assert!(received.map(|bytes| bytes.parse::<usize>().unwrap()).sum::<usize>() >= BYTES, "{sockets}");

    filter("-I", &["-p", "tcp"]);
    fs::write(file(2), pattern(2, 0, BYTES)).unwrap();
    cluster.wait_healthy();
    for seed in [1, 2] {
        assert!(fs::read(file(seed)).unwrap() == pattern(seed, 0, BYTES));
    }
    cluster.assert_replicas_identical();
}
