//! A cluster with a replication network, and either network cut under a program that checks what it wrote. The stalls are printed.

use super::{NODES, administrator, node_directory, wait_for_health_to_say};
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use std::fs::{self, File};
use std::io::Write;
use std::process::Command;
use std::time::Duration;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::host::filter;
use weft_tests::program::{output, run, said};
use weft_tests::records::while_working;

const BYTES: usize = 32 << 20;
/// Longer than a node's lease.
const OUTAGE: Duration = Duration::from_secs(5);
/// The nodes' addresses on each.
const CLIENT_NETWORK: &str = "127.1.0.0/24";
const REPLICATION_NETWORK: &str = "127.200.0.0/24";

/// How many times the bytes of a new file reach the nodes on the client network and on the replication network.
fn crossings(cluster: &Cluster) -> [usize; 2] {
    let iptables = |words: &[&str]| run(Command::new("iptables").arg("-w").args(words));
    for network in [CLIENT_NETWORK, REPLICATION_NETWORK] {
        iptables(&["-A", "OUTPUT", "-d", network]);
    }
    let mut file = File::create(cluster.mount().join("image")).unwrap();
    file.write_all(&pattern(1, 0, BYTES)).unwrap();
    file.sync_all().unwrap();
    let counters = iptables(&["-nvxL", "OUTPUT"]);
    iptables(&["-F", "OUTPUT"]);
    [CLIENT_NETWORK, REPLICATION_NETWORK].map(|network| {
        let line = counters.lines().find(|line| line.contains(network)).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() / BYTES
    })
}

fn drop_packets(how: &str, addresses: &str) {
    for side in ["-s", "-d"] {
        filter(how, &[side, addresses]);
    }
}

/// Cuts these addresses off until `noticed` returns.
fn cut(cluster: &Cluster, what: &str, addresses: &str, noticed: impl FnOnce()) {
    let ((), work) = while_working(&cluster.mount().join(what), || {
        std::thread::sleep(Duration::from_secs(1));
        drop_packets("-I", addresses);
        noticed();
        std::thread::sleep(Duration::from_secs(3));
    });
    drop_packets("-D", addresses);
    eprintln!("cut of {what}: the longest stall was {:.2?}", work.longest);
    cluster.wait_healthy();
}

fn wait_for_all_links(cluster: &Cluster) {
    wait_until("all nodes to use the replication network", HEAL_PATIENCE, || {
        // Of two nodes, the one that dials counts their link.
        let links = cluster.counters("replication_network_links");
        links.len() == NODES.len() && links.iter().sum::<u64>() == 3
    });
    cluster.wait_healthy();
}

fn add_replication_network(cluster: &Cluster) {
    for node in NODES {
        let path = node_directory(cluster, node).join("node.toml");
        let settings = fs::read_to_string(&path).unwrap();
        cluster.kill_node(node);
        fs::write(path, format!("replication_listen = \"127.200.0.{node}\"\n{settings}")).unwrap();
        cluster.start_node(node);
    }
    wait_for_all_links(cluster);
    for listing in ["node list", "node list --json", "node info node-2", "cluster status"] {
        assert!(administrator(cluster).ok(listing).contains("127.200.0.2"), "{listing} does not show the address");
    }
}

#[test]
fn replication_takes_its_own_network_and_either_network_may_fail() {
    let cluster = Cluster::start();
    let weft = administrator(&cluster);
    add_replication_network(&cluster);
    assert_eq!(crossings(&cluster), [1, 2]);

    let deaths = weft.events("node_dead");
    cut(&cluster, "the replication network", REPLICATION_NETWORK, || {
        wait_for_health_to_say(&weft, "the replication network failed");
    });
    assert_eq!(weft.events("node_dead"), deaths);
    wait_for_all_links(&cluster);
    assert!(!said(&output(&mut weft.command("cluster health"))).contains("replication network"));

    for (whose, is_leader) in [("a follower", false), ("the leader", true)] {
        let leader = cluster.leader();
        let node = NODES.into_iter().find(|node| (*node == leader) == is_leader).unwrap();
        let deaths = weft.events("node_dead");
        cut(&cluster, &format!("the client link of {whose}"), &format!("127.1.0.{node}"), || {
            std::thread::sleep(OUTAGE);
        });
        assert_eq!(weft.events("node_dead"), deaths, "{whose} was declared dead");
    }
    // No host reaches a node, so the program waits. It must meet no error afterwards.
    let ((), work) = while_working(&cluster.mount().join("outage"), || {
        std::thread::sleep(Duration::from_secs(1));
        drop_packets("-I", CLIENT_NETWORK);
        std::thread::sleep(OUTAGE);
        drop_packets("-D", CLIENT_NETWORK);
        cluster.wait_healthy();
        std::thread::sleep(Duration::from_secs(2));
    });
    eprintln!("cut of the whole client network for {OUTAGE:?}: the longest stall was {:.2?}", work.longest);
    assert_eq!(weft.events("node_dead"), deaths);
    assert!(fs::read(cluster.mount().join("image")).unwrap() == pattern(1, 0, BYTES));
    cluster.assert_replicas_identical();
}

#[test]
fn a_node_without_its_client_link_is_named_by_health_and_restarts_over_the_replication_network() {
    let cluster = Cluster::start();
    let weft = administrator(&cluster);
    add_replication_network(&cluster);
    let node = cluster.leader() % 3 + 1;
    wait_until("the node to store the addresses of both others", HEAL_PATIENCE, || {
        let stored = fs::read_to_string(node_directory(&cluster, node).join("replication-peers.json"));
        stored.is_ok_and(|text| text.matches("127.200.0.").count() == 2)
    });
    let (worker, deaths) = (cluster.processes_of_node(node)[1], weft.events("node_dead"));
    let address = format!("127.1.0.{node}");
    drop_packets("-I", &address);
    wait_for_health_to_say(&weft, "because the client network failed");
    assert_eq!(weft.events("node_dead"), deaths);

    kill_process(worker, Signal::KILL).unwrap();
    // A worker writes this file when it has registered.
    wait_until("the next worker to register", HEAL_PATIENCE, || {
        let facts = fs::read(node_directory(&cluster, node).join("run/worker.json")).unwrap();
        serde_json::from_slice::<Value>(&facts).unwrap()["process_id"] != worker.as_raw_nonzero().get()
    });
    cluster.wait_healthy();
    drop_packets("-D", &address);
    wait_until("the warning to end", HEAL_PATIENCE, || {
        !said(&output(&mut weft.command("cluster health"))).contains("the client network failed")
    });
    cluster.assert_replicas_identical();
}

#[test]
fn a_node_that_loses_packets_on_the_client_network_is_named_although_replication_avoids_it() {
    let cluster = Cluster::start();
    let weft = administrator(&cluster);
    add_replication_network(&cluster);
    let lose = |how| {
        for side in ["-s", "-d"] {
            filter(how, &[side, "127.1.0.3", "-m", "statistic", "--mode", "random", "--probability", "0.2"]);
        }
    };
    while_working(&cluster.mount().join("guest"), || {
        lose("-I");
        wait_for_health_to_say(&weft, "loses packets");
        lose("-D");
    });
}
