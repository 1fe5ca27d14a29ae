//! What goes wrong: processes are killed and stopped, links cut, hosts lost.
//!
//! Guarantees: one fault at a time, each of it made good before `strike` returns, though what it did to the cluster may take longer to
//! heal. Must not know: what workers do.

use crate::network::Cut;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;
use weft_tests::cluster::Cluster;
use weft_tests::host::Host;
use weft_tests::program::run;
use weft_tests::random::Random;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    KillNode,
    KillLeader,
    KillAllNodes,
    PauseNode,
    PauseLeader,
    CutNodeOff,
    /// It is heard and hears nothing, or the other way round.
    CutOneWay,
    /// Two nodes do not hear each other, and the third hears both.
    CutLink,
    /// For less than its session lives.
    CutHostOff,
    /// For longer: others get what it had, and it is told of errors when it is back.
    LoseHost,
    KillHost,
}

const ALL: [Fault; 11] = [
    Fault::KillNode,
    Fault::KillLeader,
    Fault::KillAllNodes,
    Fault::PauseNode,
    Fault::PauseLeader,
    Fault::CutNodeOff,
    Fault::CutOneWay,
    Fault::CutLink,
    Fault::CutHostOff,
    Fault::LoseHost,
    Fault::KillHost,
];

/// A session's TTL is 10 s; then comes its fence.
const LONGER_THAN_A_SESSION: Duration = Duration::from_secs(14);

struct Node {
    number: u64,
    address: String,
    /// Its parent first: that one would start the worker anew.
    processes: Vec<String>,
}

pub struct Nemesis<'c> {
    cluster: &'c Cluster,
    hosts: BTreeMap<String, Host>,
    random: Random,
    /// Those that were killed: whoever worked there was told of errors.
    pub lost: BTreeSet<String>,
    pub struck: BTreeMap<Fault, u32>,
}

impl<'c> Nemesis<'c> {
    /// # Panics
    /// When a host cannot mount the volume.
    #[must_use]
    pub fn new(cluster: &'c Cluster, hosts: &[&str], seed: u64) -> Self {
        let hosts = hosts.iter().map(|name| ((*name).to_owned(), Host::another(cluster, name))).collect();
        Self { cluster, hosts, random: Random::new(seed), lost: BTreeSet::new(), struck: BTreeMap::new() }
    }

    /// Lets something go wrong for a while; what it was.
    ///
    /// # Panics
    /// When it cannot be made good.
    pub fn strike(&mut self) -> Fault {
        let fault = ALL[self.random.index(ALL.len())];
        *self.struck.entry(fault).or_default() += 1;
        let status = self.cluster.json(&["dev", "status"]);
        let (nodes, leader) = (nodes_of(&status), status["cluster"]["leader"].as_u64());
        let one = &nodes[self.random.index(nodes.len())];
        let leading = nodes.iter().find(|node| Some(node.number) == leader).unwrap_or(one);
        match fault {
            Fault::KillNode => self.kill(&[one]),
            Fault::KillLeader => self.kill(&[leading]),
            Fault::KillAllNodes => self.kill(&nodes.iter().collect::<Vec<_>>()),
            Fault::PauseNode => self.pause(one),
            Fault::PauseLeader => self.pause(leading),
            Fault::CutNodeOff => {
                let _cuts = [Cut::from(&one.address), Cut::to(&one.address)];
                self.wait(8_000);
            }
            Fault::CutOneWay => {
                let _cut = if self.random.index(2) == 0 { Cut::from(&one.address) } else { Cut::to(&one.address) };
                self.wait(8_000);
            }
            Fault::CutLink => {
                let other = nodes.iter().find(|node| node.number != one.number).unwrap_or(one);
                let _cuts = [Cut::between(&one.address, &other.address), Cut::between(&other.address, &one.address)];
                self.wait(8_000);
            }
            Fault::CutHostOff => {
                let name = self.some_host();
                self.hosts[&name].cut_off();
                self.wait(5_000);
                self.hosts[&name].reconnect();
            }
            Fault::LoseHost => {
                let name = self.some_host();
                self.hosts[&name].cut_off();
                sleep(LONGER_THAN_A_SESSION);
                self.hosts[&name].reconnect();
                // It is told now. What it had under way counts as possible: nobody here knows when its fence was complete.
                self.wait(1_000);
                self.replace_host(name);
            }
            Fault::KillHost => {
                let name = self.some_host();
                self.replace_host(name);
            }
        }
        fault
    }

    fn wait(&mut self, at_most_ms: usize) {
        sleep(Duration::from_millis(200 + self.random.index(at_most_ms) as u64));
    }

    fn some_host(&mut self) -> String {
        let names: Vec<&String> = self.hosts.keys().collect();
        names[self.random.index(names.len())].clone()
    }

    fn kill(&mut self, nodes: &[&Node]) {
        let processes = nodes.iter().flat_map(|node| &node.processes);
        let _ = run(Command::new("kill").arg("-KILL").args(processes));
        self.wait(5_000);
        nodes.iter().for_each(|node| self.cluster.start_node(node.number));
    }

    fn pause(&mut self, node: &Node) {
        let _ = run(Command::new("kill").arg("-STOP").args(&node.processes));
        self.wait(8_000);
        let _ = run(Command::new("kill").arg("-CONT").args(&node.processes));
    }

    /// Kills the mount, and mounts anew after a while.
    fn replace_host(&mut self, name: String) {
        if let Some(host) = self.hosts.remove(&name) {
            host.kill();
            host.clear();
        }
        self.wait(3_000);
        self.hosts.insert(name.clone(), Host::another(self.cluster, &name));
        self.lost.insert(name);
    }
}

fn nodes_of(status: &Value) -> Vec<Node> {
    let node = |node: &Value| {
        let pids = ["pid", "worker_pid"].iter().filter_map(|name| node[*name].as_i64());
        Node {
            number: node["number"].as_u64().expect("its number"),
            address: node["address"].as_str().expect("its address").to_owned(),
            processes: pids.map(|pid| pid.to_string()).collect(),
        }
    };
    status["nodes"].as_array().expect("nodes").iter().map(node).collect()
}
