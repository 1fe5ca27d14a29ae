//! How long the requests of this machine's mounts take: each mount counts, and tells whoever asks it.
//!
//! Guarantees: a child process asks, never the monitor itself. A thread that waits for a hanging mount outlives SIGKILL, and would keep
//! the monitor's port bound. Each mount has at most one such process. Must not know: who reads it.

use crate::memory::Memory;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use weft_command::{Outcome, While, mounts};

/// Answered by the mount itself, without asking the cluster.
const STATISTICS: &str = "weft.statistics";
const LOOK_EVERY: Duration = Duration::from_secs(5);
const ANSWERS_WITHIN: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(50);
/// Less than a pipe holds, so the child ends before its output is read.
const LONGEST_ANSWER_BYTES: usize = 16 << 10;

/// What one mount has counted since it began.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalMount {
    pub volume: String,
    pub mount_point: String,
    /// `None` when the mount does not answer.
    pub counters: Option<Vec<(String, u64)>>,
}

/// The work of the child process, `weft monitor --statistics-of MOUNTPOINT`.
///
/// # Errors
/// When the mount is dead, or is not of Weft.
pub fn print_mount_statistics(mount_point: &Path) -> Outcome {
    let mut answer = vec![0; LONGEST_ANSWER_BYTES];
    let length = rustix::fs::getxattr(mount_point, STATISTICS, &mut answer[..]).doing("read the mount's counters")?;
    std::io::stdout().write_all(&answer[..length]).doing("print the mount's counters")
}

fn ask(mount_point: &Path) -> std::io::Result<Child> {
    // This path names the running program even after an upgrade has replaced its file.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("weft").args(["monitor", "--statistics-of"]).arg(mount_point);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()
}

fn runs(child: &mut Child) -> bool {
    matches!(child.try_wait(), Ok(None))
}

/// For ever.
pub fn watch(memory: &Arc<Mutex<Memory>>) {
    let mut asking = BTreeMap::<PathBuf, Child>::new();
    loop {
        // Of mounts on top of each other, only the last one can be asked.
        let mut mounted: BTreeMap<_, _> = mounts::all().into_iter().map(|it| (it.point.clone(), it)).collect();
        mounted.retain(|_, mounted| mounted.is_weft());
        asking.retain(|_, child| runs(child));
        for path in mounted.keys() {
            if !asking.contains_key(path) {
                asking.extend(ask(path).ok().map(|child| (path.clone(), child)));
            }
        }
        let deadline = Instant::now() + ANSWERS_WITHIN;
        while asking.values_mut().any(runs) && Instant::now() < deadline {
            std::thread::sleep(POLL);
        }
        let all = mounted.into_iter().map(|(path, mounted)| {
            let has_ended = asking.get_mut(&path).is_some_and(|child| !runs(child));
            let output = has_ended.then(|| asking.remove(&path)?.wait_with_output().ok()).flatten();
            let answer = output.filter(|output| output.status.success());
            LocalMount {
                volume: mounted.source.strip_prefix("weft:").unwrap_or(&mounted.source).to_owned(),
                mount_point: path.display().to_string(),
                counters: answer.map(|output| read(&String::from_utf8_lossy(&output.stdout))),
            }
        });
        let all = all.collect();
        for child in asking.values_mut() {
            // It may end only when the mount answers or is aborted.
            let _ = child.kill();
        }
        if let Ok(mut memory) = memory.lock() {
            memory.mounts_here = all;
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

/// A line `NAME VALUE` for each counter.
fn read(lines: &str) -> Vec<(String, u64)> {
    let counter =
        |line: &str| line.split_once(' ').and_then(|(name, value)| Some((name.to_owned(), value.parse().ok()?)));
    lines.lines().filter_map(counter).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_read_and_other_lines_are_not() {
        assert_eq!(read("mount_read_count 12\nsomething\nx y\n"), [("mount_read_count".to_owned(), 12)]);
    }
}
