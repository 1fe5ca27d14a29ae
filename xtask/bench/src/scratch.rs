//! A directory and the processes that work in it, which are ended and deleted when the value is dropped.

use super::Outcome;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Of a sparse file that stands for a peer's disk.
pub const fn disk_bytes(image_bytes: u64) -> u64 {
    2 * image_bytes + (8 << 30)
}

pub struct Scratch {
    pub directory: PathBuf,
    processes: Vec<Child>,
}

impl Scratch {
    pub fn new(directory: &Path) -> Outcome<Self> {
        fs::create_dir(directory)
            .map_err(|error| format!("{}: {error}; delete what an earlier run has left", directory.display()))?;
        Ok(Self { directory: directory.canonicalize()?, processes: Vec::new() })
    }

    pub fn keep(&mut self, process: Child) {
        self.processes.push(process);
    }

    pub fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Child::id).collect()
    }

    pub fn serve(&mut self, mut daemon: Command) -> Outcome {
        self.keep(daemon.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        Ok(())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // What cannot be taken away is named by the next run.
        for process in &mut self.processes {
            let _ = process.kill().and_then(|()| process.wait());
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}
