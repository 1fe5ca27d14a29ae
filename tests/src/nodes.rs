//! A cluster whose nodes are set up one by one, each with settings of its own, as an operator does it. Node N is `boxN` at 127.1.0.N.

use crate::cluster::{HEAL_PATIENCE, wait_until, weft_on};
use crate::isolation::Isolation;
use crate::program::{output, run, said, weft_binary};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

pub struct Nodes {
    running: BTreeMap<usize, Child>,
    isolation: Isolation,
}

impl Nodes {
    /// Each of `settings` is appended to the `node.toml` of one node. A node joins when the one before it is live.
    ///
    /// # Panics
    /// When a node does not become live.
    #[must_use]
    pub fn start(isolation: Isolation, settings: &[String]) -> Self {
        let mut nodes = Self { running: BTreeMap::new(), isolation };
        for (number, more) in (1..).zip(settings) {
            nodes.add(number, more);
        }
        nodes
    }

    fn add(&mut self, number: usize, settings: &str) {
        let name = format!("box{number}");
        let directory = self.files().join(&name);
        fs::create_dir(&directory).unwrap();
        let text = format!("name = \"{name}\"\nlisten = \"127.1.0.{number}\"\njournal_mib = 64\n{settings}\n");
        fs::write(directory.join("node.toml"), text).unwrap();
        let mut setup = Command::new(weft_binary());
        if number == 1 {
            setup.args(["cluster", "init", "--admin"]).arg(self.files().join("admin"));
        } else {
            let token = run(&mut self.weft(&["token", "create", "--role", "node", "--name", &name]));
            setup.args(["node", "join", token.trim()]);
        }
        let _ = run(setup.arg("--dir").arg(&directory));
        let log = File::create(directory.with_extension("log")).unwrap();
        let mut node = Command::new(weft_binary());
        node.args(["node", "run", "--dir"]).arg(&directory).stdin(Stdio::null()).stderr(log).process_group(0);
        self.running.insert(number, node.spawn().unwrap());
        wait_until(&format!("{name} to be live"), HEAL_PATIENCE, || {
            self.list().iter().any(|node| node["name"] == name.as_str() && node["state"] == "live")
        });
    }

    #[must_use]
    pub fn files(&self) -> &Path {
        self.isolation.files()
    }

    /// A `weft` command on this cluster.
    #[must_use]
    pub fn weft(&self, words: &[&str]) -> Command {
        weft_on(&self.files().join("admin"), words)
    }

    /// The nodes as `weft node list --json` has them. Empty if the cluster does not answer.
    #[must_use]
    pub fn list(&self) -> Vec<Value> {
        serde_json::from_slice(&output(&mut self.weft(&["node", "list", "--json"])).stdout).unwrap_or_default()
    }

    /// What `weft cluster health` prints.
    #[must_use]
    pub fn health(&self) -> String {
        said(&output(&mut self.weft(&["cluster", "health"])))
    }

    /// Repeats a command until it succeeds.
    ///
    /// # Panics
    /// When that takes too long.
    pub fn insist(&self, words: &[&str]) {
        wait_until(&words.join(" "), HEAL_PATIENCE, || output(&mut self.weft(words)).status.success());
    }

    /// Creates the volume `vms` with three replicas and eight groups, and returns where it is mounted.
    ///
    /// # Panics
    /// When it cannot be created or mounted.
    #[must_use]
    pub fn mount_new_volume(&self) -> PathBuf {
        self.insist(&["volume", "create", "vms", "--replica", "3", "--groups", "8"]);
        self.insist(&["cluster", "health"]);
        let mount = self.files().join("mnt");
        fs::create_dir(&mount).unwrap();
        let _ = run(self.weft(&["mount", "vms"]).arg(&mount).arg("--log").arg(self.files().join("mount.log")));
        mount
    }

    /// SIGKILL to a node's parent and worker at once, so that it does not give up its lease.
    pub fn kill(&mut self, number: usize) {
        if let Some(mut process) = self.running.remove(&number) {
            let _ = kill_process_group(Pid::from_child(&process), Signal::KILL);
            let _ = process.wait();
        }
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        let _ = Command::new(weft_binary()).args(["unmount", "--force"]).arg(self.files().join("mnt")).output();
        for process in self.running.values_mut() {
            crate::program::end(process);
        }
    }
}
