//! What the nodes and the mount of a cluster have done so far, and the most memory that they have held.

use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};

/// Counters of a node, and lines of its `/proc/PID/io`.
pub(super) struct Counts(BTreeMap<(u64, String), u64>);

fn numbers(pid: u64, file: &str) -> BTreeMap<String, u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    let number = |line: &str| {
        let (name, rest) = line.split_once(':')?;
        Some((name.to_owned(), rest.split_whitespace().next()?.parse().ok()?))
    };
    text.lines().filter_map(number).collect()
}

fn workers(status: &Value, kind: &str) -> Vec<u64> {
    status[kind].as_array().unwrap().iter().map(|process| process["worker_pid"].as_u64().unwrap()).collect()
}

impl Counts {
    pub(super) fn of(cluster: &Cluster) -> Self {
        let (pids, mut counts) = (workers(&cluster.json(&["dev", "status"]), "nodes"), BTreeMap::new());
        let mut reports = Vec::new();
        wait_until("the reports of all nodes", HEAL_PATIENCE, || {
            reports = cluster.json(&["cluster", "status"])["reports"].as_array().unwrap().clone();
            reports.len() == pids.len()
        });
        for report in reports {
            let pid = pids[report[0].as_u64().unwrap() as usize - 1];
            let counters: Vec<(String, u64)> = serde_json::from_value(report[1]["counters"].clone()).unwrap();
            counts.extend(counters.into_iter().chain(numbers(pid, "io")).map(|(name, count)| ((pid, name), count)));
        }
        Self(counts)
    }

    /// Of each node. One that has restarted counts from zero.
    pub(super) fn since(&self, before: &Self, name: &str) -> Vec<u64> {
        let named = self.0.iter().filter(|((_, known), _)| known == name);
        let each: Vec<u64> = named.map(|(key, count)| count - before.0.get(key).unwrap_or(&0)).collect();
        assert!(!each.is_empty(), "nothing is counted as {name}");
        each
    }

    pub(super) fn most(&self, name: &str) -> u64 {
        self.since(&Self(BTreeMap::new()), name).into_iter().max().unwrap()
    }
}

/// Of any node or mount, since the last call.
pub(super) fn take_peak_kib(cluster: &Cluster) -> u64 {
    let status = cluster.json(&["dev", "status"]);
    let take = |pid| {
        let peak_kib = numbers(pid, "status")["VmHWM"];
        fs::write(format!("/proc/{pid}/clear_refs"), "5").unwrap();
        peak_kib
    };
    ["nodes", "mounts"].into_iter().flat_map(|kind| workers(&status, kind)).map(take).max().unwrap()
}
