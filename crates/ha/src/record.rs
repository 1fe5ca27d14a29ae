//! The records of protected VMs and of hosts (ON-DISK.md). They are JSON, and a new field needs a default.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use weft_command::process::ProcessName;
use weft_proto::control::SessionLife;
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
}

impl Vm {
    #[must_use]
    pub const fn new(disks: Vec<String>) -> Self {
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
        Self { wanted: Wanted::Running, owner, target: None, has_started: false, starts, ..self.clone() }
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
fn shortened(text: &str) -> String {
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
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Unprotected {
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
