//! Caps on the processor time of single threads, each by a cgroup of its own. They are lifted when the value is dropped.

use std::fs;
use std::path::{Path, PathBuf};

const CONTROLLER: &str = "/sys/fs/cgroup/cpu";
/// Short, so that a capped thread is like a slow one and not like one that stops. The kernel takes no smaller quota.
const PERIOD_US: u32 = 20_000;
const QUOTA_US: u32 = 1000;
pub const PERCENT: u32 = 100 * QUOTA_US / PERIOD_US;

pub struct Caps {
    groups: Vec<PathBuf>,
}

impl Caps {
    pub fn check() -> Result<(), String> {
        if Path::new(CONTROLLER).join("cpu.cfs_quota_us").exists() {
            return Ok(());
        }
        Err(format!(
            "--shards caps threads with the cpu controller of cgroup v1, and this machine has none at {CONTROLLER}; cgroup v2 is not supported"
        ))
    }

    pub fn on(threads: impl IntoIterator<Item = u32>) -> Result<Self, String> {
        let mut caps = Self { groups: Vec::new() };
        for thread in threads {
            let group = present_group(thread).join(format!("weft-bench-{thread}"));
            fs::create_dir_all(&group).map_err(|e| format!("could not create {}: {e}", group.display()))?;
            caps.groups.push(group.clone());
            for (file, value) in [("cpu.cfs_period_us", PERIOD_US), ("cpu.cfs_quota_us", QUOTA_US), ("tasks", thread)] {
                let path = group.join(file);
                fs::write(&path, value.to_string()).map_err(|e| format!("could not write {}: {e}", path.display()))?;
            }
        }
        Ok(caps)
    }
}

impl Drop for Caps {
    fn drop(&mut self) {
        for group in &self.groups {
            // Threads that it has started meanwhile are there too. One that has ended needs no moving.
            for thread in fs::read_to_string(group.join("tasks")).unwrap_or_default().lines() {
                let _ = fs::write(group.with_file_name("tasks"), thread);
            }
            if let Err(error) = fs::remove_dir(group) {
                eprintln!("could not remove {}: {error}", group.display());
            }
        }
    }
}

/// The cap goes below it, so that the limits that the thread has stay in force. A container sees its own group as the root.
fn present_group(thread: u32) -> PathBuf {
    let listed = fs::read_to_string(format!("/proc/{thread}/cgroup")).unwrap_or_default();
    let group = cpu_group(&listed).map(|group| Path::new(CONTROLLER).join(group));
    group.filter(|group| group.is_dir()).unwrap_or_else(|| CONTROLLER.into())
}

fn cpu_group(listed: &str) -> Option<&str> {
    listed.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        controllers.split(',').any(|controller| controller == "cpu").then_some(path)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_group_is_that_of_the_cpu_controller() {
        assert_eq!(cpu_group("3:cpuset:/a\n2:cpuacct,cpu:/b/c\n0::/d\n"), Some("b/c"));
        assert_eq!(cpu_group("0::/d\n"), None);
    }
}
