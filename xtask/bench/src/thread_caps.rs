//! Holds each thread of some processes to a tenth of a core, so that two cores behave like twenty slow ones.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

/// The least quota that the kernel takes, so that a throttled thread is never gone for long.
const QUOTA_US: u32 = 1000;
const PERIOD_US: u32 = 10 * QUOTA_US;
/// A new thread shares the cap of its parent for so long at most.
const LOOK_EVERY: Duration = Duration::from_millis(50);
const VERSION_1: &str = "/sys/fs/cgroup/cpu";
const VERSION_2: &str = "/sys/fs/cgroup";

/// The caps end when this is dropped.
pub struct ThreadCaps {
    stop: Option<Sender<()>>,
    watcher: Option<JoinHandle<()>>,
}

impl ThreadCaps {
    pub fn hold(processes: Vec<u32>) -> Result<Self, String> {
        let mut groups = Groups::create(processes)?;
        groups.cap_new_threads()?;
        let (stop, stopped) = mpsc::channel();
        let watcher = std::thread::spawn(move || {
            while stopped.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
                if let Err(why) = groups.cap_new_threads() {
                    eprintln!("warning: a thread runs without a cap of its own: {why}");
                }
            }
        });
        Ok(Self { stop: Some(stop), watcher: Some(watcher) })
    }
}

impl Drop for ThreadCaps {
    fn drop(&mut self) {
        self.stop = None;
        self.watcher.take().map(JoinHandle::join);
    }
}

/// One cgroup for each thread, below one of the benchmark's own.
struct Groups {
    top: PathBuf,
    is_version_1: bool,
    /// Each with the cgroup that it came from.
    processes: Vec<(u32, PathBuf)>,
    capped: BTreeSet<u32>,
}

fn put(directory: &Path, file: &str, value: &impl ToString) -> Result<(), String> {
    let path = directory.join(file);
    fs::write(&path, value.to_string()).map_err(|e| format!("could not write to {}: {e}", path.display()))
}

fn make(directory: &Path) -> Result<(), String> {
    fs::create_dir(directory).map_err(|e| format!("could not create the cgroup {}: {e}", directory.display()))
}

/// From the text of `/proc/PID/cgroup`.
fn group_in(memberships: &str, is_version_1: bool) -> Option<&str> {
    memberships.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        let is_it = if is_version_1 { controllers.split(',').any(|one| one == "cpu") } else { controllers.is_empty() };
        is_it.then_some(path)
    })
}

impl Groups {
    fn create(processes: Vec<u32>) -> Result<Self, String> {
        let is_version_1 = Path::new(VERSION_1).join("tasks").exists();
        let root = Path::new(if is_version_1 { VERSION_1 } else { VERSION_2 });
        let with_home = |pid| {
            let memberships = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
            let home = group_in(&memberships, is_version_1).ok_or("this machine has no cpu cgroup")?;
            Ok((pid, root.join(home)))
        };
        let processes = processes.into_iter().map(with_home).collect::<Result<Vec<_>, String>>()?;
        let top = root.join(format!("weft-bench-{}", std::process::id()));
        make(&top)?;
        let groups = Self { top, is_version_1, processes, capped: BTreeSet::new() };
        if !is_version_1 {
            put(root, "cgroup.subtree_control", &"+cpu")?;
            put(&groups.top, "cgroup.subtree_control", &"+cpu")?;
            groups.processes.iter().try_for_each(|(pid, _)| put(&groups.top, "cgroup.procs", pid))?;
        }
        Ok(groups)
    }

    fn cap_new_threads(&mut self) -> Result<(), String> {
        let tasks = self.processes.iter().filter_map(|(pid, _)| fs::read_dir(format!("/proc/{pid}/task")).ok());
        let threads = tasks.flatten().flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        for thread in threads.filter(|thread| self.capped.insert(*thread)) {
            let group = self.top.join(thread.to_string());
            make(&group)?;
            let moved = if self.is_version_1 {
                put(&group, "cpu.cfs_period_us", &PERIOD_US)?;
                put(&group, "cpu.cfs_quota_us", &QUOTA_US)?;
                put(&group, "tasks", &thread)
            } else {
                put(&group, "cgroup.type", &"threaded")?;
                put(&group, "cpu.max", &format!("{QUOTA_US} {PERIOD_US}"))?;
                put(&group, "cgroup.threads", &thread)
            };
            // It may have ended meanwhile.
            if Path::new(&format!("/proc/{thread}")).exists() {
                moved?;
            }
        }
        Ok(())
    }
}

impl Drop for Groups {
    fn drop(&mut self) {
        for (pid, home) in &self.processes {
            // One that has ended is in no group.
            let _ = put(home, "cgroup.procs", pid);
        }
        let groups = self.capped.iter().map(|thread| self.top.join(thread.to_string()));
        for group in groups.chain([self.top.clone()]) {
            if let Err(error) = fs::remove_dir(&group) {
                eprintln!("warning: could not delete the cgroup {}: {error}", group.display());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cpu_controller_is_not_taken_for_one_with_a_longer_name() {
        let memberships = "3:cpuset:/other\n2:cpu,cpuacct:/jobs/a\n0::/unified\n";
        assert_eq!([true, false].map(|version| group_in(memberships, version)), [Some("jobs/a"), Some("unified")]);
    }
}
