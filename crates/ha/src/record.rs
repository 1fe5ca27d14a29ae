//! The records of protected VMs and of hosts (ON-DISK.md). They are JSON, and a new field needs a default.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use weft_command::process::ProcessName;
use weft_proto::control::SessionLife;
use weft_proto::pins::PinKind;
use weft_types::SessionId;

pub const DEFAULT_GRACE: Duration = Duration::from_secs(30);
/// A session's lease lasts 10 s, and its guests have to be off the network before the grace time ends.
pub const LEAST_GRACE: Duration = Duration::from_secs(15);
pub const MOST_GRACE: Duration = Duration::from_secs(3600);
/// Of one volume. A host's record names them all, and has to fit into an extended attribute.
pub const MOST_VMS: usize = 400;
pub const MOST_NAME_BYTES: usize = 100;
pub const MOST_FAILURES: usize = 3;

/// A host, and the mount session through which it uses a VM's disks.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Holder {
    pub host: String,
    pub session: SessionId,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum Wanted {
    Running,
    Stopped,
}

/// A start that failed, or a guest that crashed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Failure {
    pub host: String,
    pub why: String,
}

/// The first starts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum Priority {
    High,
    #[default]
    Normal,
    Low,
}

/// Why a guest does not work although its QEMU runs.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum Halt {
    IoError,
    Crashed,
}

/// MiB by the size of their pages in KiB, or by [`ORDINARY_PAGES`].
pub type Memory = BTreeMap<u64, u64>;
pub const ORDINARY_PAGES: u64 = 0;

/// What a VM uses beside its writable disks, as of its last run.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
#[serde(default)]
pub struct Footprint {
    pub memory: Memory,
    /// By their paths within the volume.
    pub files: BTreeMap<PathBuf, PinKind>,
    /// The backing files of its disks. Those within the volume are relative to its root.
    pub bases: Vec<PathBuf>,
    /// Within the volume.
    pub tpm_state: Option<PathBuf>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Vm {
    pub wanted: Wanted,
    /// The hosts that may start it, the preferred one first. Empty allows all.
    pub hosts: Vec<String>,
    pub grace_seconds: u64,
    /// The paths of its writable disks within the volume, sorted.
    pub disks: Vec<String>,
    pub owner: Option<Holder>,
    /// The destination of a migration that is under way.
    pub target: Option<Holder>,
    /// Whether the owner's guest has been seen to run.
    pub has_started: bool,
    /// Makes the record of one start differ from that of the next.
    pub starts: u64,
    /// Since the guest last ran for a minute.
    pub failures: Vec<Failure>,
    /// The backing files of its disks that are outside the volume, as of its last run.
    #[serde(default)]
    pub local_bases: Vec<PathBuf>,
    /// What was attached to the running guest that the fence does not cover.
    #[serde(default)]
    pub uncovered: Option<String>,
    #[serde(default)]
    pub priority: Priority,
    /// The VMs that are to run on other hosts. It holds for both, whichever record has it.
    #[serde(default)]
    pub apart: Vec<String>,
    #[serde(default)]
    pub footprint: Footprint,
    #[serde(default)]
    pub halt: Option<Halt>,
    /// Where it ran or was added last. That host's definition counts while the VM is stopped.
    #[serde(default)]
    pub last_host: Option<String>,
}

impl Vm {
    #[must_use]
    pub fn new(disks: Vec<String>) -> Self {
        Self {
            wanted: Wanted::Stopped,
            hosts: Vec::new(),
            grace_seconds: DEFAULT_GRACE.as_secs(),
            disks,
            owner: None,
            target: None,
            has_started: false,
            starts: 0,
            failures: Vec::new(),
            local_bases: Vec::new(),
            uncovered: None,
            priority: Priority::Normal,
            apart: Vec::new(),
            footprint: Footprint::default(),
            halt: None,
            last_host: None,
        }
    }

    #[must_use]
    pub fn grace(&self) -> Duration {
        Duration::from_secs(self.grace_seconds).clamp(LEAST_GRACE, MOST_GRACE)
    }

    #[must_use]
    pub const fn is_given_up(&self) -> bool {
        self.failures.len() >= MOST_FAILURES
    }

    /// The record for a start on this host.
    #[must_use]
    pub fn claimed_by(&self, holder: &Holder) -> Self {
        let (owner, starts) = (Some(holder.clone()), self.starts.wrapping_add(1));
        Self { wanted: Wanted::Running, owner, target: None, has_started: false, halt: None, starts, ..self.clone() }
    }

    /// The record after the owner's guest failed to start or has crashed.
    #[must_use]
    pub fn failed_on(&self, host: &str, why: &str) -> Self {
        let mut next = Self { owner: None, ..self.clone() };
        next.failures.push(Failure { host: host.to_owned(), why: shortened(why) });
        next
    }
}

/// QEMU's cause comes last, behind its whole command line.
pub(crate) fn shortened(text: &str) -> String {
    const HEAD: usize = 80;
    const TAIL: usize = 220;
    let characters: Vec<char> = text.chars().collect();
    match characters.len().checked_sub(TAIL).filter(|tail| *tail > HEAD) {
        Some(tail) => {
            format!("{} ... {}", String::from_iter(&characters[..HEAD]), String::from_iter(&characters[tail..]))
        }
        None => text.to_owned(),
    }
}

/// Why a host could not start a VM.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    NoLibvirt,
    NotDefined,
    NotMounted,
    OtherDisks,
    Autostart,
    MissingDevice,
    NoMemory,
    /// Also what a later release has written.
    #[serde(other)]
    Refused,
}

impl Obstacle {
    /// Follows the name of the host.
    #[must_use]
    pub const fn explain(self) -> &'static str {
        match self {
            Self::NoLibvirt => "gets no answer from libvirt",
            Self::NotDefined => "does not define it",
            Self::NotMounted => "has no working mount at the path of its disks",
            Self::OtherDisks => "defines it with other disks",
            Self::Autostart => "has libvirt's autostart set for it",
            Self::MissingDevice => "lacks one of its bridges, read-only disks or backing files",
            Self::NoMemory => "has too little free memory",
            Self::Refused => "has a definition that `weft ha add` refuses",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Host {
    /// The session of its agent. The rest is true only while that is alive.
    pub agent: SessionId,
    pub in_maintenance: bool,
    /// `None` for each VM that it could start.
    pub vms: BTreeMap<String, Option<Obstacle>>,
    /// Why the kernel does not block the network of its guests when their lease has ended.
    pub network_trouble: Option<String>,
    /// The other guests that run from the volume here. An eviction fences them too, and their locks no longer name them then.
    #[serde(default)]
    pub unprotected: BTreeMap<String, Unprotected>,
    /// It is being shut down.
    #[serde(default)]
    pub is_leaving: bool,
    /// Without what its starting guests are about to take. `None` from an earlier release.
    #[serde(default)]
    pub free_memory: Option<Memory>,
    /// By VM: its obstacle in full, or else a doubt, to follow the name of the host.
    #[serde(default)]
    pub reasons: BTreeMap<String, String>,
    /// By VM.
    #[serde(default)]
    pub definitions: BTreeMap<String, crate::drift::Digest>,
}

impl Host {
    /// Drops details until the record fits into an extended attribute.
    pub(crate) fn fit(&mut self) {
        let size_bytes = serde_json::to_vec(self).map_or(0, |json| json.len());
        let mut excess_bytes = size_bytes.saturating_sub(weft_types::limits::MAX_XATTR_VALUE_BYTES - 1);
        while excess_bytes > 0 {
            let digest = || self.definitions.pop_last().map(|(name, digest)| (name, digest.0));
            let Some((name, text)) = self.reasons.pop_last().or_else(digest) else { return };
            excess_bytes = excess_bytes.saturating_sub(name.len() + text.len());
        }
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Unprotected {
    /// Its first writable disk within the volume. The guest is given up when that is deleted.
    #[serde(default)]
    pub disk: Option<PathBuf>,
    pub session: SessionId,
    pub process: ProcessName,
}

/// What the leader knows of the volume's sessions. One that it does not list is fenced or closed.
#[derive(Clone, Default, Debug)]
pub struct Lives(BTreeMap<SessionId, SessionLife>);

impl Lives {
    #[must_use]
    pub fn new(lives: impl IntoIterator<Item = SessionLife>) -> Self {
        Self(lives.into_iter().map(|life| (life.session, life)).collect())
    }

    #[must_use]
    pub fn get(&self, session: SessionId) -> Option<&SessionLife> {
        self.0.get(&session)
    }

    #[must_use]
    pub fn is_alive(&self, session: SessionId) -> bool {
        self.get(session).is_some_and(|life| !life.struck && life.silent_ms.is_none())
    }
}
