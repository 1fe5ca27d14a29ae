//! Verifying writers on two mounts: two disk images, a sparse file and a directory of small files.
//!
//! They run in a process of their own. A process with files open on a mount cannot start programs while the cluster is down: each child would
//! wait for the cluster when it closes the inherited files. Guarantees: any error or unexpected byte is a violation, except ENOSPC while a
//! disk is full; that write is repeated, as QEMU does.

mod blocks;
mod names;
mod server;
mod sparse;

pub use blocks::CHUNK_BYTES;
pub use server::serve;

use super::lock;
use super::report::{Check, Doing, Outcome};
use super::rig::Cluster;
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::io::{self, BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const WORKERS: usize = 4;
/// Steps of each worker that count as progress: one for each chunk of an image, and the one that was under way.
const PROGRESS_STEPS: u64 = blocks::CHUNKS as u64 + 1;
const NO_SPACE_REST: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
pub struct Settings {
    pub mounts: [PathBuf; 2],
    pub seed: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Done when no request of a worker is under way.
    Pause,
    Resume,
    /// Syncs and closes all files, so that the mounts can go. The workers have to be paused.
    Close,
    /// Reads everything, snapshots included.
    Audit,
    AllowNoSpace(bool),
    SnapshotBegins,
    /// It has to hold what was acknowledged at `SnapshotBegins`, and stay as it is.
    SnapshotTaken(String),
    ForgetSnapshot(String),
    /// The metadata went back to a backup. `cluster check` has named these paths as blocked or lost.
    Restored {
        unreadable: Vec<String>,
    },
}

#[derive(Serialize, Deserialize)]
enum Message {
    Progress(Vec<Progress>),
    Done,
    Violation(String),
}

#[derive(Clone, Serialize, Deserialize)]
struct Progress {
    steps: u64,
    /// The system call under way, and for how long.
    waiting: Option<(String, Duration)>,
}

trait Worker {
    /// Makes one change and verifies a part of the data.
    fn step(&mut self, pulse: &Pulse) -> Result<(), String>;
    /// Verifies all data.
    fn audit(&mut self, pulse: &Pulse) -> Result<(), String>;
    fn close(&mut self, pulse: &Pulse) -> Result<(), String>;
}

/// What one thread is doing, readable while it hangs.
#[derive(Default)]
struct Pulse {
    steps: AtomicU64,
    waiting: Mutex<Option<(String, Instant)>>,
    allows_no_space: AtomicBool,
}

impl Pulse {
    fn call<T>(&self, what: impl Display, mut call: impl FnMut() -> io::Result<T>) -> Result<T, String> {
        loop {
            *lock(&self.waiting) = Some((what.to_string(), Instant::now()));
            let allowed_before = self.allows_no_space.load(Ordering::SeqCst);
            let result = call();
            *lock(&self.waiting) = None;
            let allowed = allowed_before || self.allows_no_space.load(Ordering::SeqCst);
            match result {
                Err(error) if error.kind() == io::ErrorKind::StorageFull && allowed => {
                    // An answer, and so no hang.
                    self.steps.fetch_add(1, Ordering::Relaxed);
                    std::thread::sleep(NO_SPACE_REST);
                }
                result => return result.map_err(|error| format!("{what} failed: {error}")),
            }
        }
    }

    fn progress(&self) -> Progress {
        let waiting = lock(&self.waiting).as_ref().map(|(what, since)| (what.clone(), since.elapsed()));
        Progress { steps: self.steps.load(Ordering::Relaxed), waiting }
    }
}

/// Bytes that name their origin in every 16.
fn pattern(origin: [u64; 2], length: usize) -> Vec<u8> {
    let mut bytes = origin.map(u64::to_le_bytes).concat().repeat(length.div_ceil(16));
    bytes.truncate(length);
    bytes
}

#[derive(Default)]
struct Heard {
    progress: Vec<Progress>,
    requests_done: u64,
    /// The life is over. The workload ends when its input is closed.
    is_dismissed: bool,
}

/// The handle of the workload's process.
pub struct Workload {
    cluster: Arc<Cluster>,
    /// With the number of requests that were sent to it.
    process: Mutex<(Child, u64)>,
    heard: Arc<Mutex<Heard>>,
}

impl Drop for Workload {
    fn drop(&mut self) {
        lock(&self.heard).is_dismissed = true;
    }
}

impl Workload {
    pub fn start(cluster: &Arc<Cluster>, settings: &Settings) -> Outcome<Self> {
        let mut command = Command::new("/proc/self/exe");
        command.arg("--workload").arg(serde_json::to_string(settings).doing("write the settings")?);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().doing("start the workload")?;
        let (output, heard) = (child.stdout.take(), Arc::<Mutex<Heard>>::default());
        let this = Self { cluster: Arc::clone(cluster), process: Mutex::new((child, 0)), heard: Arc::clone(&heard) };
        let cluster = Arc::clone(cluster);
        std::thread::spawn(move || {
            let lines = output.into_iter().flat_map(|output| BufReader::new(output).lines().map_while(Result::ok));
            for message in lines.map_while(|line| serde_json::from_str(&line).ok()) {
                match message {
                    Message::Progress(progress) => lock(&heard).progress = progress,
                    Message::Done => lock(&heard).requests_done += 1,
                    Message::Violation(what) => cluster.record(Err(Check::Data.violated(what))),
                }
            }
            if !lock(&heard).is_dismissed {
                cluster.record(Err(Check::Rig.violated("the workload ended")));
            }
        });
        // The answer comes when its files exist.
        this.ask(&Request::Resume)?;
        Ok(this)
    }

    /// Sends a request without waiting for it; its number.
    fn send(&self, request: &Request) -> Outcome<u64> {
        let line = serde_json::to_string(request).doing("write a request")?;
        let (child, sent) = &mut *lock(&self.process);
        // If the workload has ended, the thread that reads from it records why.
        let _ = child.stdin.as_mut().map(|input| writeln!(input, "{line}"));
        *sent += 1;
        Ok(*sent)
    }

    pub fn ask(&self, request: &Request) -> Outcome {
        let number = self.send(request)?;
        self.cluster.wait_for(Check::Hang, &format!("the workload's {request:?}"), || {
            let is_done = lock(&self.heard).requests_done >= number;
            Ok(if is_done { Ok(()) } else { Err(self.waits()) })
        })
    }

    fn steps(&self) -> [u64; WORKERS] {
        let heard = lock(&self.heard);
        std::array::from_fn(|worker| heard.progress.get(worker).map_or(0, |progress| progress.steps))
    }

    pub fn total_steps(&self) -> u64 {
        self.steps().iter().sum()
    }

    fn waits(&self) -> String {
        let heard = lock(&self.heard);
        let waiting = heard.progress.iter().filter_map(|progress| progress.waiting.as_ref());
        waiting.map(|(what, time)| format!("{what} has waited {time:.1?}")).collect::<Vec<_>>().join("; ")
    }

    /// Waits until every worker has made progress, unless the cluster is `excused` first. Whether they did.
    pub fn expect_progress(&self, check: Check, when: &str, excused: impl Fn() -> bool) -> Outcome<bool> {
        let before = self.steps();
        self.cluster.wait_for(check, &format!("the writers {when}"), || {
            let has_progressed = self.steps().iter().zip(before).all(|(now, then)| *now >= then + PROGRESS_STEPS);
            Ok(if has_progressed || excused() { Ok(has_progressed) } else { Err(self.waits()) })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub struct Directory(pub PathBuf);

    impl Directory {
        pub fn new(name: &str) -> Self {
            let path = std::env::temp_dir().join(format!("weft-lifetime-{}-{name}", std::process::id()));
            std::fs::create_dir(&path).unwrap();
            Self(path)
        }
    }

    impl Drop for Directory {
        fn drop(&mut self) {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }

    #[test]
    fn no_space_is_an_error_unless_a_disk_was_filled() {
        let pulse = Pulse::default();
        let write = || {
            let mut answers = [Err(io::ErrorKind::StorageFull.into()), Ok(())].into_iter();
            pulse.call("write", || answers.next().unwrap())
        };
        assert!(write().unwrap_err().contains("write failed"));
        pulse.allows_no_space.store(true, Ordering::SeqCst);
        write().unwrap();
    }
}
