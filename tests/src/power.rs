//! Power cuts of all nodes of a cluster, on a real file system that loses what was not synced.

use crate::cluster::{Cluster, is_dead, wait_until};
use crate::loop_device::{self, Format};
use crate::program::run;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

pub const NODES: u64 = 3;
const FILESYSTEM_BYTES: u64 = 6 << 30;

/// One file system below the directories of all nodes, so that they lose power in the same instant.
pub struct Boxes {
    image: PathBuf,
    mounted: PathBuf,
    nodes: Vec<PathBuf>,
    cuts: u32,
}

impl Boxes {
    /// Moves the nodes of a stopped cluster onto it.
    ///
    /// # Panics
    /// When a tool fails.
    #[must_use]
    pub fn take_in(cluster: &Cluster) -> Self {
        let (image, mounted) = (cluster.files().join("boxes.img"), cluster.files().join("boxes"));
        loop_device::create(&image, FILESYSTEM_BYTES, Format::Ext4, &mounted).unwrap();
        let nodes = (1..=NODES).map(|number| cluster.data().join(format!("node-{number}")));
        let boxes = Self { image, mounted, nodes: nodes.filter(|node| node.exists()).collect(), cuts: 0 };
        for node in &boxes.nodes {
            let _ = run(Command::new("cp").arg("-a").arg(node).arg(&boxes.mounted));
            fs::remove_dir_all(node).unwrap();
            fs::create_dir(node).unwrap();
        }
        rustix::fs::syncfs(File::open(&boxes.mounted).unwrap()).unwrap();
        boxes.bind();
        boxes
    }

    fn bind(&self) {
        for node in &self.nodes {
            let _ =
                run(Command::new("mount").arg("--bind").arg(self.mounted.join(node.file_name().unwrap())).arg(node));
        }
    }

    /// Mounts what had reached the device. From a copy: another mount namespace may still hold the file system that was shut down, and
    /// the same device would be mounted as that.
    fn start_up(&mut self) {
        for place in self.nodes.iter().chain([&self.mounted]) {
            // Threads of a killed process may hold it for another moment.
            let _ = run(Command::new("umount").arg("--lazy").arg(place));
        }
        self.cuts += 1;
        let survived = self.image.with_extension(format!("survived-{}", self.cuts));
        let _ = run(Command::new("cp").args(["--sparse=always", "--reflink=auto"]).arg(&self.image).arg(&survived));
        fs::remove_file(std::mem::replace(&mut self.image, survived)).unwrap();
        loop_device::mount(&self.image, &self.mounted).unwrap();
        self.bind();
    }

    /// Kills all nodes and cuts their power in one instant. What had reached their disks is there afterwards, and no node runs.
    ///
    /// # Panics
    /// When a node does not run or does not end.
    pub fn lose_power(&mut self, cluster: &Cluster) {
        self.lose_power_with(&(1..=NODES).flat_map(|number| cluster.processes_of_node(number)).collect::<Vec<_>>());
    }

    /// The same for these processes, which are all that use the file system.
    ///
    /// # Panics
    /// When one does not run or does not end.
    pub fn lose_power_with(&mut self, processes: &[Pid]) {
        processes.iter().try_for_each(|process| kill_process(*process, Signal::KILL)).unwrap();
        loop_device::shut_down(&self.mounted).unwrap();
        let processes: Vec<String> = processes.iter().map(|process| process.as_raw_nonzero().to_string()).collect();
        wait_until("the boxes to be off", Duration::from_secs(30), || processes.iter().all(|process| is_dead(process)));
        self.start_up();
    }
}
