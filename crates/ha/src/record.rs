//! The records of protected VMs and of hosts (ON-DISK.md). They are JSON, and a new field needs a default.

use crate::edits::Edits;
use crate::layout::Layout;
use crate::mutants::{Mutant, planted};
use crate::pending::Pending;
use crate::phase::{Condition, Phase};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use weft_command::process::ProcessName;
use weft_proto::control::SessionLife;
use weft_proto::pins::PinKind;
use weft_types::{RequestNumber, SessionId};

pub use weft_proto::pins::Holder;

pub const DEFAULT_GRACE: Duration = Duration::from_secs(30);
/// A session's lease lasts 10 s, and its guests have to be off the network before the grace time ends.
pub const LEAST_GRACE: Duration = Duration::from_secs(15);
pub const MOST_GRACE: Duration = Duration::from_secs(3600);
/// For a guest to obey a shutdown, before it is destroyed.
pub const DEFAULT_SHUTDOWN_TIME: Duration = Duration::from_secs(180);
pub const LEAST_SHUTDOWN_TIME: Duration = Duration::from_secs(10);
pub const MOST_SHUTDOWN_TIME: Duration = Duration::from_secs(6 * 3600);
/// Of one volume. A host's record names them all, and has to fit into an extended attribute.
pub const MOST_VMS: usize = 400;
pub const MOST_NAME_BYTES: usize = 100;
pub const MOST_FAILURES: usize = 3;
const MOST_SIDE_FILES: usize = 16;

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

/// The write locks of a guest's QEMU that the record accounts for: none of them is for a pivot that it does not show.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct KnownLocks {
    /// Not last, because below feature level 31 the metadata group would take it for a holder (ON-DISK.md).
    pub session: SessionId,
    /// The request of that session which took the last of them.
    pub up_to: Option<RequestNumber>,
}

/// The settings that the administrator has chosen with `weft ha add`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Settings {
    /// The hosts that may start the VM, the preferred one first. Empty allows all.
    pub hosts: Vec<String>,
    pub grace_seconds: u64,
    #[serde(default)]
    pub priority: Priority,
    /// The VMs that are to run on other hosts. It holds for both, whichever record has it.
    #[serde(default)]
    pub apart: Vec<String>,
    #[serde(default)]
    pub shutdown_seconds: Option<u64>,
}

/// The evidence of whether the recorded disks have the guest's latest writes (design 14.5).
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
#[serde(default)]
pub struct Evidence {
    /// A disk of the running guest whose block job ends with a pivot.
    pub copying: Option<String>,
    /// No QEMU has run since the disks were last known to be right.
    pub is_at_rest: bool,
    /// Why the disks may lack writes.
    pub doubt: Option<String>,
    /// The last files beside the disks that its QEMU has written to: former disks, and the targets of block jobs.
    pub side_files: Vec<String>,
    /// `None` also under an agent of an earlier release.
    pub known_locks: Option<KnownLocks>,
}

/// The JSON is one flat object, which agents of the last release read and write too.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Vm {
    pub wanted: Wanted,
    #[serde(flatten)]
    pub settings: Settings,

    #[serde(flatten)]
    pub phase: Phase,
    /// The destination of a migration that is under way.
    pub target: Option<Holder>,
    /// Makes the record of one start differ from that of the next.
    pub starts: u64,
    /// Since the guest last ran for a minute.
    pub failures: Vec<Failure>,

    /// Where it ran or was added last. That host's definition counts while the VM is stopped.
    #[serde(default)]
    pub last_host: Option<String>,
    #[serde(default)]
    pub uuid: Option<String>,
    /// Its name on its last host.
    #[serde(default)]
    pub renamed_to: Option<String>,

    /// The paths of its writable disks within the volume, sorted.
    pub disks: Vec<String>,
    /// Its `disks` in full. `None` in a record of an earlier release.
    #[serde(default)]
    pub layout: Option<Layout>,
    /// The backing files of its disks that are outside the volume, as of its last run.
    #[serde(default)]
    pub local_bases: Vec<PathBuf>,
    #[serde(default)]
    pub footprint: Footprint,
    /// What was attached to the running guest that the fence does not cover.
    #[serde(default)]
    pub uncovered: Option<String>,
    #[serde(default)]
    pub pending: Pending,
    #[serde(flatten)]
    pub evidence: Evidence,
}

impl Vm {
    #[must_use]
    pub fn new(disks: Vec<String>) -> Self {
        Self {
            wanted: Wanted::Stopped,
            settings: Settings {
                hosts: Vec::new(),
                grace_seconds: DEFAULT_GRACE.as_secs(),
                priority: Priority::Normal,
                apart: Vec::new(),
                shutdown_seconds: None,
            },
            phase: Phase::Unowned { has_run: false },
            target: None,
            starts: 0,
            failures: Vec::new(),
            last_host: None,
            uuid: None,
            renamed_to: None,
            disks,
            layout: None,
            local_bases: Vec::new(),
            footprint: Footprint::default(),
            uncovered: None,
            pending: Pending::default(),
            evidence: Evidence::default(),
        }
    }

    #[must_use]
    pub const fn owner(&self) -> Option<&Holder> {
        match &self.phase {
            Phase::Unowned { .. } => None,
            Phase::Starting(owner) | Phase::Started(owner, _) => Some(owner),
        }
    }

    /// The hosts on which the VM may run: its owner, and the destination of a migration.
    pub fn holders(&self) -> impl Iterator<Item = &Holder> {
        self.owner().into_iter().chain(&self.target)
    }

    /// Whether the guest of its owner, or else of its last owner, has been seen to run.
    #[must_use]
    pub const fn has_started(&self) -> bool {
        matches!(self.phase, Phase::Started(..) | Phase::Unowned { has_run: true })
    }

    /// Whether the VM has no owner, and `host` was its last one.
    pub(crate) fn was_left_on(&self, host: &str) -> bool {
        self.owner().is_none() && self.last_host.as_deref() == Some(host)
    }

    #[must_use]
    pub const fn halt(&self) -> Option<Halt> {
        if let Phase::Started(_, Condition::Halted(halt)) = self.phase { Some(halt) } else { None }
    }

    #[must_use]
    pub(crate) fn with_doubt(mut self, doubt: Option<String>) -> Self {
        self.evidence.doubt = doubt;
        self
    }

    /// The record when no QEMU has run since its disks were last known to be right.
    #[must_use]
    pub(crate) fn at_rest(mut self) -> Self {
        self.evidence.is_at_rest = true;
        self
    }

    #[must_use]
    pub(crate) fn with_layout(&self, layout: Layout) -> Self {
        let disks = layout.disks();
        let mut next = Self { disks, layout: Some(layout), ..self.clone() };
        next.note_side_files(self.disks.iter());
        next
    }

    pub(crate) fn note_side_files<'f>(&mut self, files: impl Iterator<Item = &'f String>) {
        for file in files.filter(|file| !self.disks.contains(file)) {
            if !self.evidence.side_files.contains(file) {
                self.evidence.side_files.push(file.clone());
            }
        }
        self.evidence.side_files.drain(..self.evidence.side_files.len().saturating_sub(MOST_SIDE_FILES));
    }

    #[must_use]
    pub fn shutdown_time(&self) -> Duration {
        let time = self.settings.shutdown_seconds.map_or(DEFAULT_SHUTDOWN_TIME, Duration::from_secs);
        time.clamp(LEAST_SHUTDOWN_TIME, MOST_SHUTDOWN_TIME)
    }

    /// No host starts it before a person has run `weft ha add`.
    #[must_use]
    pub fn is_held_back(&self) -> bool {
        (self.evidence.doubt.is_some() || self.renamed_to.is_some()) && !planted(Mutant::StartDespiteDoubt)
    }

    /// Why it is held back, and what to do.
    #[must_use]
    pub fn objection(&self, name: &str) -> Option<String> {
        let word = |name: &str| weft_command::shell_word(name.as_bytes());
        let (name, host) = (word(name), self.last_host.as_deref().unwrap_or("its last host"));
        match (&self.evidence.doubt, &self.renamed_to) {
            _ if !self.is_held_back() => None,
            (Some(doubt), _) => Some(format!(
                "{doubt}: run `weft ha add {name} --sync` on a host that defines it with its latest disks, all in one volume, or run `weft ha remove {name}`"
            )),
            (None, new) => new.as_deref().map(word).map(|new| {
                format!("it was renamed to {new}, which is not protected: run `weft ha add {new} --sync` on {host}")
            }),
        }
    }

    #[must_use]
    pub fn grace(&self) -> Duration {
        Duration::from_secs(self.settings.grace_seconds).clamp(LEAST_GRACE, MOST_GRACE)
    }

    #[must_use]
    pub const fn is_given_up(&self) -> bool {
        self.failures.len() >= MOST_FAILURES
    }

    /// The record for a start on this host.
    #[must_use]
    pub fn claimed_by(&self, holder: &Holder) -> Self {
        let (phase, starts) = (Phase::Starting(holder.clone()), self.starts.wrapping_add(1));
        let mut next = Self { wanted: Wanted::Running, phase, target: None, starts, ..self.clone() };
        next.evidence.is_at_rest = false;
        next
    }

    /// The record for a guest that was found running on this host.
    #[must_use]
    pub fn adopted_by(&self, holder: &Holder) -> Self {
        Self { phase: Phase::Started(holder.clone(), Condition::Working), ..self.claimed_by(holder) }
    }

    /// The record after its owner has given it up.
    #[must_use]
    pub(crate) fn released(&self) -> Self {
        Self { phase: Phase::Unowned { has_run: self.has_started() }, ..self.clone() }
    }

    /// The record after the owner's guest failed to start or has crashed.
    #[must_use]
    pub fn failed_on(&self, host: &str, why: &str) -> Self {
        let mut next = self.released();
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
    /// By VM.
    #[serde(default)]
    pub edits: BTreeMap<String, Edits>,
    /// By VM that runs here: why it could not migrate.
    #[serde(default)]
    pub unmovable: BTreeMap<String, String>,
    #[serde(default)]
    pub lacks_ssh_key: bool,
}

impl Host {
    /// Drops details until the record fits into an extended attribute.
    pub(crate) fn fit(&mut self) {
        let size_bytes = serde_json::to_vec(self).map_or(0, |json| json.len());
        let mut excess_bytes = size_bytes.saturating_sub(weft_types::limits::MAX_XATTR_VALUE_BYTES - 1);
        while excess_bytes > 0 {
            let digest = || self.definitions.pop_last().map(|(name, digest)| (name, digest.0));
            let edits =
                || self.edits.pop_last().map(|(name, it)| (name, serde_json::to_string(&it).unwrap_or_default()));
            let detail = self.unmovable.pop_last().or_else(|| self.reasons.pop_last()).or_else(digest).or_else(edits);
            let Some((name, text)) = detail else { return };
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

#[cfg(test)]
mod tests;
