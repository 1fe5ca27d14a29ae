//! Which program each process of a cluster runs, and the settings with which a node runs.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;
use weft_types::{DiskId, FeatureLevel, NodeId, SessionId};

/// A process repeats its report so often, because a new leader begins without any.
pub const REPORT_EVERY: Duration = Duration::from_secs(10);

const RELEASE_COUNTER: &str = "program_release";
const BUILD_COUNTER: &str = "program_build";
const COMMIT_COUNTER: &str = "program_commit";
const REPLACED_COUNTER: &str = "program_replaced";
const FEATURES_COUNTER: &str = "features_known";

/// Major, minor and patch number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub struct Release(pub u16, pub u16, pub u16);

/// The first eight hexadecimal digits of a commit's hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Commit(pub u32);

impl fmt::Display for Commit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// The program of a running process.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Program {
    pub features: FeatureLevel,
    /// `None` for a program that is too old to report it.
    pub release: Option<Release>,
    /// Rises with each commit. Only the program of a package has one.
    pub build: Option<u32>,
    /// Another file has taken the place of the one that the process was started from.
    pub is_replaced: bool,
    /// Sent only among a node's counters, because released messages have no field for it.
    #[serde(skip)]
    pub commit: Option<Commit>,
}

impl Program {
    /// Of a process that has only stated its feature level.
    #[must_use]
    pub const fn knowing(features: FeatureLevel) -> Self {
        Self { features, release: None, build: None, is_replaced: false, commit: None }
    }

    /// With the commit and the feature level.
    #[must_use]
    pub fn in_full(&self) -> String {
        match (self.release, self.commit) {
            (None, _) => self.to_string(),
            (Some(_), None) => format!("{self}, feature level {}", self.features),
            (Some(_), Some(commit)) => format!("{self}, commit {commit}, feature level {}", self.features),
        }
    }

    /// What only one of the two reports does not count.
    #[must_use]
    pub fn is_older_than(&self, other: &Self) -> bool {
        let order = self.features.cmp(&other.features);
        let order = order.then(self.release.zip(other.release).map_or(order, |(own, other)| own.cmp(&other)));
        order.then(self.build.zip(other.build).map_or(order, |(own, other)| own.cmp(&other))).is_lt()
    }

    /// For a node's report, which every release can pass on.
    pub fn counters(&self) -> impl Iterator<Item = (String, u64)> {
        let packed = |Release(major, minor, patch)| u64::from(major) << 32 | u64::from(minor) << 16 | u64::from(patch);
        let values = [
            (FEATURES_COUNTER, Some(self.features.0.into())),
            (RELEASE_COUNTER, self.release.map(packed)),
            (BUILD_COUNTER, self.build.map(u64::from)),
            (COMMIT_COUNTER, self.commit.map(|commit| commit.0.into())),
            (REPLACED_COUNTER, Some(self.is_replaced.into())),
        ];
        values.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)))
    }

    #[must_use]
    pub fn from_counters(counters: &[(String, u64)]) -> Self {
        let value = |wanted| counters.iter().find(|(name, _)| name == wanted).map(|(_, value)| *value);
        Self {
            features: FeatureLevel(value(FEATURES_COUNTER).and_then(|level| level.try_into().ok()).unwrap_or(0)),
            release: value(RELEASE_COUNTER).map(|all| Release((all >> 32) as u16, (all >> 16) as u16, all as u16)),
            build: value(BUILD_COUNTER).and_then(|build| build.try_into().ok()),
            is_replaced: value(REPLACED_COUNTER) == Some(1),
            commit: value(COMMIT_COUNTER).and_then(|commit| commit.try_into().ok()).map(Commit),
        }
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.release, self.build) {
            (None, _) => write!(f, "feature level {}", self.features),
            (Some(Release(major, minor, patch)), None) => write!(f, "{major}.{minor}.{patch}"),
            (Some(Release(major, minor, patch)), Some(build)) => write!(f, "{major}.{minor}.{patch} build {build}"),
        }
    }
}

/// A long-lived process that is not a node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum Process {
    /// A mount, a gateway or the agent of `weft ha`.
    Session(SessionId),
    /// The monitor that uses the identity of this node.
    MonitorOf(NodeId),
    /// A monitor with an administrator's identity, by its host name.
    MonitorOn(String),
}

/// What only a node itself knows of its settings.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NodeDescription {
    pub host: String,
    pub directory: String,
    pub program: Program,
    pub replication_address: Option<IpAddr>,
    /// The configuration that it was started with, as TOML.
    pub settings: String,
    /// Without the disks whose own directory cannot be read.
    pub journals: Vec<JournalPlace>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct JournalPlace {
    pub disk: DiskId,
    pub size_bytes: u64,
    /// `None` when the journal is in the disk's own directory.
    pub directory: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_ordered_by_what_both_report() {
        let program = |level, patch, build| Program {
            features: FeatureLevel(level),
            release: Some(Release(0, 2, patch)),
            build,
            is_replaced: false,
            commit: Some(Commit(0x00c0_ffee)),
        };
        let packaged = program(19, 1, Some(700));
        for older in [Program::knowing(FeatureLevel(15)), program(19, 0, None), program(19, 1, Some(699))] {
            assert!(older.is_older_than(&packaged) && !packaged.is_older_than(&older), "{older}");
        }
        for alike in [Program::knowing(FeatureLevel(19)), program(19, 1, None), packaged] {
            assert!(!alike.is_older_than(&packaged) && !packaged.is_older_than(&alike), "{alike}");
        }
        let replaced = Program { is_replaced: true, ..packaged };
        assert_eq!(Program::from_counters(&replaced.counters().collect::<Vec<_>>()), replaced);
        assert_eq!(packaged.in_full(), "0.2.1 build 700, commit 00c0ffee, feature level 19");
    }
}
