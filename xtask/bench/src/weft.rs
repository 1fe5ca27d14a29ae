//! The thing measured: a `weft dev` cluster in a directory of its own, stopped and deleted afterwards.

use super::cost::Processes;
use super::network::Network;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;
use weft_tests::starter;
use xtask::command::{attempt, capture};

/// Twelve nodes may have to create their journals on one hard disk.
const READY_PATIENCE: Duration = Duration::from_secs(900);

pub struct DevCluster {
    directory: PathBuf,
    program: PathBuf,
    nodes: u8,
    /// More words for `weft dev`.
    flags: Vec<String>,
    /// Where it runs when there is another cluster.
    network: Option<Network>,
    foreground: Option<Child>,
    polls: bool,
}

/// Resident memory of one process, as the kernel counts it.
#[derive(Clone, Debug, Serialize)]
pub struct ProcessMemory {
    pub who: String,
    pub resident_bytes: u64,
    pub peak_bytes: u64,
}

#[derive(Deserialize)]
struct Status {
    nodes: Vec<NodeStatus>,
    mounts: Vec<MountStatus>,
}

#[derive(Deserialize)]
struct NodeStatus {
    number: u8,
    worker_pid: Option<i32>,
    memory: Memory,
}

#[derive(Deserialize)]
struct MountStatus {
    client: u8,
    pid: Option<u32>,
    /// An earlier release has none.
    #[serde(default)]
    worker_pid: Option<u32>,
    memory: Memory,
}

#[derive(Deserialize)]
struct Memory {
    resident_bytes: u64,
    peak_bytes: u64,
}

impl DevCluster {
    pub fn start(program: &Path, directory: &Path, network: Option<Network>) -> Result<Self, String> {
        Self::of_nodes(3, program, directory, network)
    }

    pub fn of_nodes(nodes: u8, program: &Path, directory: &Path, network: Option<Network>) -> Result<Self, String> {
        Self::launch(nodes, Vec::new(), program, directory, network)
    }

    /// Three nodes, with more words for `weft dev`.
    pub fn with_flags(
        flags: Vec<String>,
        program: &Path,
        directory: &Path,
        network: Option<Network>,
    ) -> Result<Self, String> {
        Self::launch(3, flags, program, directory, network)
    }

    fn launch(
        nodes: u8,
        flags: Vec<String>,
        program: &Path,
        directory: &Path,
        network: Option<Network>,
    ) -> Result<Self, String> {
        let (directory, program) = (directory.to_path_buf(), program.to_path_buf());
        let mut cluster = Self { directory, program, nodes, flags, network, foreground: None, polls: true };
        cluster.delete();
        fs::create_dir_all(&cluster.directory)
            .map_err(|e| format!("could not create {}: {e}", cluster.directory.display()))?;
        cluster.run()?;
        Ok(cluster)
    }

    /// Starts it, with what it had if it was halted, and waits until it is ready.
    pub fn run(&mut self) -> Result<(), String> {
        let mut dev = self.weft(&["dev", "--nodes", &self.nodes.to_string()]);
        dev.args(&self.flags)
            .envs((!self.polls).then_some(("WEFT_NO_POLLING", "1")))
            .arg("--mount")
            .arg(self.mount_point());
        starter::start(&mut dev, &mut self.foreground, READY_PATIENCE, |_| ())
    }

    /// Starts it again with nodes that use QUIC for everything.
    pub fn turn_tcp_off(&mut self) -> Result<(), String> {
        self.halt()?;
        for number in 1..=self.nodes {
            let path = self.data().join(format!("node-{number}/node.toml"));
            fs::read_to_string(&path)
                .and_then(|settings| fs::write(&path, format!("quic_only = true\n{settings}")))
                .map_err(|e| format!("could not change {}: {e}", path.display()))?;
        }
        self.run()
    }

    pub fn turn_polling_off(&mut self) -> Result<(), String> {
        self.halt()?;
        self.polls = false;
        self.run()
    }

    pub const fn nodes(&self) -> u8 {
        self.nodes
    }

    /// So many mounts, each a client of its own; those that are missing are made.
    pub fn mounts(&self, count: usize) -> Result<Vec<PathBuf>, String> {
        let mut mounts = vec![self.mount_point()];
        for number in 1..count {
            let mount = self.directory.join(format!("mnt-{number}"));
            if !attempt(Command::new("mountpoint").arg(&mount)) {
                capture(self.weft(&["dev", "mount"]).arg(&mount))?;
            }
            mounts.push(mount);
        }
        Ok(mounts)
    }

    pub fn mount_point(&self) -> PathBuf {
        self.directory.join("mnt")
    }

    /// The directory with which a program connects as the administrator.
    pub fn identity(&self) -> PathBuf {
        self.data().join("admin")
    }

    /// Where disks that are added later belong; deleted with the cluster.
    pub fn new_disks(&self) -> PathBuf {
        self.directory.join("new-disks")
    }

    fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Brings the blocks of every replica into the page cache, also of those that serve no reads now.
    pub fn read_all_replicas(&self) -> Result<(), String> {
        // tar skips holes, and reads nothing if it writes to /dev/null.
        let line =
            r#"for files in data hashes; do tar -cS "$1"/node-*/disks/*/$files "$2"/*/$files | cat > /dev/null; done"#;
        capture(Command::new("sh").args(["-c", line, "sh"]).arg(self.data()).arg(self.new_disks())).map(drop)
    }

    /// A `weft` command on this cluster; `dev` commands get its directory.
    pub fn weft(&self, words: &[&str]) -> Command {
        let program = match &self.network {
            Some(network) => network.command(&self.program),
            None => Command::new(&self.program),
        };
        starter::command_on(program, &self.data(), words)
    }

    pub fn memory(&self) -> Result<Vec<ProcessMemory>, String> {
        let status = self.status()?;
        let row =
            |who: String, m: &Memory| ProcessMemory { who, resident_bytes: m.resident_bytes, peak_bytes: m.peak_bytes };
        let nodes = status.nodes.iter().map(|n| row(format!("node {}", n.number), &n.memory));
        let mounts = status.mounts.iter().map(|m| row(format!("mount {}", m.client), &m.memory));
        Ok(nodes.chain(mounts).collect())
    }

    /// The processes that do the nodes' work.
    pub fn processes(&self) -> Result<Vec<(String, i32)>, String> {
        let status = self.status()?;
        Ok(status.nodes.iter().filter_map(|n| Some((format!("node {}", n.number), n.worker_pid?))).collect())
    }

    /// Those, and the process behind the first mount.
    pub fn working(&self) -> Result<Processes, String> {
        let status = self.status()?;
        let mount =
            status.mounts.first().and_then(|mount| mount.worker_pid.or(mount.pid)).ok_or("the mount is not running")?;
        let servers = status.nodes.iter().map(|node| u32::try_from(node.worker_pid?).ok()).collect::<Option<_>>();
        Ok(Processes { mount: Some(mount), servers: servers.ok_or("a node is not running")? })
    }

    /// One counter of each node, by the node's number. A build that does not have it gives none.
    pub fn counter(&self, name: &str) -> Result<BTreeMap<u64, u64>, String> {
        let output = capture(&mut self.weft(&["cluster", "status", "--json"]))?;
        let status: Value = serde_json::from_slice(&output.stdout).map_err(|e| format!("weft cluster status: {e}"))?;
        let of_node = |report: &Value| {
            let counter = report[1]["counters"].as_array()?.iter().find(|pair| pair[0] == name)?;
            Some((report[0].as_u64()?, counter[1].as_u64()?))
        };
        Ok(status["reports"].as_array().into_iter().flatten().filter_map(of_node).collect())
    }

    fn status(&self) -> Result<Status, String> {
        let output = capture(&mut self.weft(&["dev", "status", "--json"]))?;
        serde_json::from_slice(&output.stdout).map_err(|e| format!("weft dev status: {e}"))
    }

    pub fn stop(mut self) -> Result<(), String> {
        self.halt()
    }

    /// Stops it and keeps its data.
    pub fn halt(&mut self) -> Result<(), String> {
        capture(&mut self.weft(&["dev", "stop"]))?;
        if let Some(mut child) = self.foreground.take() {
            child.wait().map_err(|e| format!("could not wait for weft dev: {e}"))?;
        }
        Ok(())
    }

    fn delete(&mut self) {
        if self.data().join("dev.json").exists() {
            attempt(&mut self.weft(&["dev", "stop"]));
            attempt(&mut self.weft(&["dev", "reset", "--yes"]));
        }
        if let Some(mut child) = self.foreground.take() {
            // After `dev stop` it has ended; if that failed, it must not outlive the bench.
            let _ = child.kill();
            let _ = child.wait();
        }
        // Most clusters have none.
        let _ = fs::remove_dir_all(self.new_disks());
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        self.delete();
    }
}
