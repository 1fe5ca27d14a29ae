//! What restarts of a node lead to, and the administrator's switch (design 13.1 and 13.2).

use rustix::process::{Signal, kill_process};
use serde_json::Value;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, is_dead, wait_until};

fn listed(cluster: &Cluster, number: u64) -> Value {
    let nodes = cluster.try_json(&["node", "list"]).unwrap_or_default();
    nodes.as_array().into_iter().flatten().find(|node| node["id"] == number).cloned().unwrap_or_default()
}

fn wait_for_state(cluster: &Cluster, number: u64, state: &str) {
    wait_until(&format!("the node to be {state}"), HEAL_PATIENCE, || listed(cluster, number)["state"] == state);
}

fn crash_and_return(cluster: &Cluster, number: u64) {
    cluster.kill_node(number);
    wait_for_state(cluster, number, "down");
    cluster.start_node(number);
    wait_for_state(cluster, number, "live");
}

fn has_outages(cluster: &Cluster) -> bool {
    cluster.json_of_failing(&["cluster", "health"]).to_string().contains("outages of node")
}

#[test]
fn a_node_that_crashed_often_is_in_sync_during_its_quarantine_and_clean_restarts_do_not_count() {
    let cluster = Cluster::start();
    let node = cluster.leader() % 3 + 1;
    for _ in 0..3 {
        let processes = cluster.processes_of_node(node);
        kill_process(processes[0], Signal::TERM).unwrap();
        wait_until("the node to stop", HEAL_PATIENCE, || {
            processes.iter().all(|pid| is_dead(&pid.as_raw_nonzero().to_string()))
        });
        cluster.start_node(node);
        cluster.wait_healthy();
    }
    assert!(!has_outages(&cluster));

    (0..3).for_each(|_| crash_and_return(&cluster, node));
    assert!(has_outages(&cluster));
    // Each relapse doubles the quarantine, which has to outlast the resync.
    for _ in 0..2 {
        wait_until("the quarantine", HEAL_PATIENCE, || !listed(&cluster, node)["quarantine"].is_null());
        assert_eq!(cluster.json(&["cluster", "quarantine", "off"])["quarantine"], false);
        assert!(listed(&cluster, node)["quarantine"].is_null());
        assert_eq!(cluster.json(&["cluster", "quarantine", "on"])["quarantine"], true);
        (0..3).for_each(|_| crash_and_return(&cluster, node));
    }
    std::fs::write(cluster.mount().join("image"), vec![7; 16 << 20]).unwrap();
    cluster.wait_healthy();
    assert_eq!(listed(&cluster, node)["quarantine"], "demoted");
    cluster.assert_replicas_identical();
}
