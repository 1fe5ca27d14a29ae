//! A hypervisor of a test: a mount of the volume, with an address of its own on which it can be cut off or killed.
//!
//! Responsible for: mounting; dropping every packet from and to the mount's address, in silence, as a pulled cable does;
//! SIGKILL to the mount. Guarantees: nothing outside the test's network namespace is filtered. Must not know: guests.

use crate::cluster::{Cluster, wait_until};
use crate::program::{children, run, signal_family};
use rustix::process::{Pid, Signal};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use weft_types::time_limits;

const EXIT_PATIENCE: Duration = Duration::from_secs(30);

/// Drops packets (`-I`), or no longer (`-D`). Where they arrive: one that is refused where it leaves would tell its sender.
pub fn filter(change: &str, packets: &[&str]) {
    let _ = run(Command::new("iptables").args(["-w", change, "INPUT"]).args(packets).args(["-j", "DROP"]));
}

/// The time in which another host has to get the locks of a dead one (SEMANTICS S4.14).
pub struct Takeover {
    began: Instant,
    term: u64,
}

impl Takeover {
    const LIMIT: Duration = Duration::from_secs(15);
    /// A new leader gives every session a whole TTL.
    const PER_ELECTION: Duration = Duration::from_secs(10);

    /// `kill` ends the host.
    #[must_use]
    pub fn after(cluster: &Cluster, kill: impl FnOnce()) -> Self {
        let term = Self::term(cluster);
        kill();
        Self { began: Instant::now(), term }
    }

    fn term(cluster: &Cluster) -> u64 {
        cluster.counters("raft_term").into_iter().max().unwrap_or(0)
    }

    /// The other host has the locks now.
    ///
    /// # Panics
    /// When that is later than promised, and time limits are enforced.
    pub fn is_done(self, cluster: &Cluster) {
        let took = self.began.elapsed();
        let elections = u32::try_from(Self::term(cluster).saturating_sub(self.term)).unwrap();
        eprintln!("another host had the dead one's locks after {took:.1?} and {elections} elections");
        time_limits::check("the takeover", took, Self::LIMIT + Self::PER_ELECTION * elections);
    }
}

pub struct Host {
    mount: PathBuf,
    address: String,
    pid: Pid,
}

impl Host {
    /// The one that has the cluster's first mount.
    ///
    /// # Panics
    /// When the cluster does not know it.
    #[must_use]
    pub fn first(cluster: &Cluster) -> Self {
        Self::at(cluster, cluster.mount().to_owned())
    }

    /// Another one, with a mount beside the first.
    ///
    /// # Panics
    /// When it cannot be mounted.
    #[must_use]
    pub fn another(cluster: &Cluster, name: &str) -> Self {
        let mount = cluster.mount().with_file_name(name);
        eprint!("{}", run(cluster.weft(&["dev", "mount"]).arg(&mount)));
        Self::at(cluster, mount)
    }

    /// Another one, whose mount has these options. `weft dev` does not know it. Hosts of one test have different numbers, below 50.
    ///
    /// # Panics
    /// When it cannot be mounted.
    #[must_use]
    pub fn with_options(cluster: &Cluster, number: u8, options: &str) -> Self {
        let (mount, address) =
            (cluster.mount().with_file_name(format!("hv{number}")), format!("127.1.1.{}", 200 + number));
        let mut host = Self { mount, address, pid: Pid::INIT };
        host.serve(cluster, &["-o", options], "mounted");
        host
    }

    /// A new process takes the mount of [`Self::with_options`] over.
    ///
    /// # Panics
    /// When it does not.
    pub fn take_over(&mut self, cluster: &Cluster, options: &str) {
        self.serve(cluster, &["-o", options, "--take-over"], "programs waited");
    }

    /// The test's guard ends the process.
    fn serve(&mut self, cluster: &Cluster, words: &[&str], says_when_ready: &str) {
        let log = self.mount.with_extension("log");
        let ready = || std::fs::read_to_string(&log).unwrap_or_default().matches(says_when_ready).count();
        let (before, file) = (ready(), crate::program::append_to(&log).unwrap());
        let mut command = cluster.weft(&["mount", "--foreground", "--bind", &self.address, "vms"]);
        self.pid = Pid::from_child(&command.arg(&self.mount).args(words).stderr(file).spawn().unwrap());
        wait_until("the mount", crate::cluster::HEAL_PATIENCE, || ready() > before);
    }

    fn at(cluster: &Cluster, mount: PathBuf) -> Self {
        let here = |value: &Value| value["mount_point"].as_str() == mount.to_str();
        let status = cluster.json(&["dev", "status"]);
        let shown = status["mounts"].as_array().and_then(|mounts| mounts.iter().find(|m| here(m))).expect("the mount");
        let pid = shown["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        Self {
            address: shown["address"].as_str().expect("its address").to_owned(),
            pid: pid.expect("its process"),
            mount,
        }
    }

    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    #[must_use]
    pub fn mount(&self) -> &Path {
        &self.mount
    }

    /// From now on no packet reaches the mount, and none from it reaches anybody; nobody is told.
    pub fn cut_off(&self) {
        self.filter("-I");
    }

    pub fn reconnect(&self) {
        self.filter("-D");
    }

    fn filter(&self, change: &str) {
        for direction in ["-s", "-d"] {
            filter(change, &[direction, &self.address]);
        }
    }

    /// The mount's process stands still meanwhile, and its kernel goes on.
    pub fn while_stopped<T>(&self, act: impl FnOnce() -> T) -> T {
        signal_family(self.pid, Signal::STOP);
        let result = act();
        signal_family(self.pid, Signal::CONT);
        result
    }

    /// SIGKILL, as if the host lost power. The mountpoint stays behind, dead.
    ///
    /// # Panics
    /// When it does not go.
    pub fn kill(&self) {
        let processes: Vec<Pid> = std::iter::once(self.pid).chain(children(self.pid)).collect();
        signal_family(self.pid, Signal::KILL);
        let is_dead = |pid: &Pid| crate::cluster::is_dead(&pid.as_raw_pid().to_string());
        wait_until("the killed mount to be gone", EXIT_PATIENCE, || processes.iter().all(is_dead));
    }

    #[must_use]
    pub const fn supervisor(&self) -> Pid {
        self.pid
    }

    /// Takes the mountpoint of a mount away that is dead or good for nothing any more.
    pub fn clear(&self) {
        let _ = run(Command::new("umount").arg("-l").arg(&self.mount));
    }
}
