//! A cgroup for one container, below that of the test.
//!
//! In a common one, units of the same name share a cgroup across containers, and systemd waits for the processes of the others when it stops one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Where systemd tracks processes: the name in `/proc/PID/cgroup`, and the mount point. A host has the first, or the other two.
const HIERARCHIES: [(&str, &str); 3] =
    [("", "/sys/fs/cgroup"), ("", "/sys/fs/cgroup/unified"), ("name=systemd", "/sys/fs/cgroup/systemd")];

pub struct ControlGroup {
    directories: Vec<PathBuf>,
}

impl ControlGroup {
    pub fn new() -> Self {
        let memberships = fs::read_to_string("/proc/self/cgroup").unwrap();
        let parent = |(name, mount): &(&str, &str)| {
            let own =
                memberships.lines().find_map(|line| line.split_once(':')?.1.strip_prefix(&format!("{name}:/")))?;
            Some(Path::new(mount).join(own)).filter(|parent| parent.join("cgroup.procs").exists())
        };
        // systemd expects the same path in each hierarchy.
        let name = format!("weft-test-{}", fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap().trim());
        let directories: Vec<PathBuf> = HIERARCHIES.iter().filter_map(parent).map(|it| it.join(&name)).collect();
        for directory in &directories {
            fs::create_dir(directory).unwrap();
        }
        Self { directories }
    }

    /// The program starts in this cgroup.
    pub fn command(&self, program: &str) -> Command {
        let enter = r#"while [ "$1" != -- ]; do echo $$ > "$1/cgroup.procs"; shift; done; shift; exec "$@""#;
        let mut command = Command::new("sh");
        command.args(["-ec", enter, "sh"]).args(&self.directories).args(["--", program]);
        command
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        for directory in &self.directories {
            // The files of a cgroup cannot be deleted. They go with its directory.
            let _ = Command::new("find").arg(directory).args(["-type", "d", "-delete"]).output();
        }
    }
}
