//! A pattern such as `vms/*`, which gives a job to every VM in a directory, now and later (decision 0077).
//!
//! Each run gives every VM an ordinary setting that is marked as inherited, so that health, metrics and listings need not know patterns.
//! Guarantees: a VM's own settings are never changed; a directory that is missing is an error, and never taken for an empty one.

use crate::error::{Result, While};
use crate::path::TreePath;
use crate::settings::{self, Setting};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::Path;
use weft_volume::{FileKind, Volume};

const WILDCARD: &str = "*";
const DISK_ENDINGS: [&str; 8] = ["raw", "qcow2", "img", "vmdk", "vdi", "vhd", "vhdx", "qed"];

/// Whether a file is named like the disk of a VM.
#[must_use]
pub fn is_disk(file: &Path) -> bool {
    file.extension().is_some_and(|ending| DISK_ENDINGS.iter().any(|known| ending.eq_ignore_ascii_case(known)))
}

/// Where the settings of a path come from.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
#[serde(rename_all = "lowercase")]
pub enum Origin {
    #[default]
    Own,
    Inherited,
}

impl Origin {
    #[must_use]
    pub fn is_own(&self) -> bool {
        *self == Self::Own
    }
}

impl TreePath {
    #[must_use]
    pub fn is_pattern(&self) -> bool {
        self.as_ref().file_name().is_some_and(|name| name == WILDCARD)
    }

    /// The pattern that would cover this path.
    #[must_use]
    pub fn pattern(&self) -> Option<Self> {
        self.parent()?.child(OsStr::new(WILDCARD))
    }

    /// Whether `pattern` would cover this path.
    #[must_use]
    pub fn matches(&self, pattern: &Self) -> bool {
        self.pattern().as_ref() == Some(pattern)
    }

    /// Whether this path is at or below `typed`, or at or below a path that `typed` would cover as a pattern.
    #[must_use]
    pub fn is_named_by(&self, typed: &Self) -> bool {
        std::iter::successors(Some(self.clone()), Self::parent).any(|path| path == *typed || path.matches(typed))
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "lowercase")]
pub enum Job {
    Schedule,
    Replication,
    /// With the name of the repository.
    Backup(String),
}

/// A VM that its administrator has taken out of a pattern. It ends with the VM, so a later one of that name is protected.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Exemption {
    pub path: TreePath,
    pub job: Job,
}

impl Setting for Exemption {
    /// As for a [`crate::waiver::Waiver`], the prefix makes the cluster keep it as a setting.
    const KIND: &str = "since.exemption";

    fn path(&self) -> &TreePath {
        &self.path
    }

    fn tag(&self) -> String {
        match &self.job {
            Job::Schedule => format!("{}.schedule", self.path.tag()),
            Job::Replication => format!("{}.replication", self.path.tag()),
            Job::Backup(repository) => format!("{}.backup.{repository}", self.path.tag()),
        }
    }
}

impl Job {
    /// # Errors
    /// When the cluster does not answer.
    pub async fn exempt(&self, volume: &Volume, path: &TreePath) -> Result {
        settings::store_value(volume, &Exemption { path: path.clone(), job: self.clone() }).await
    }

    /// # Errors
    /// When the cluster does not answer.
    pub async fn end_exemption(&self, volume: &Volume, path: &TreePath) -> Result {
        settings::remove(volume, &Exemption { path: path.clone(), job: self.clone() }).await
    }

    /// The VMs that the pattern covers now: the directories and disks in its directory, except hidden and exempt ones.
    ///
    /// # Errors
    /// When the directory is missing, or the cluster does not answer.
    pub async fn covered(&self, volume: &Volume, pattern: &TreePath) -> Result<BTreeSet<TreePath>> {
        let directory = pattern.parent().unwrap_or_default();
        crate::snapshots::check_source(volume, &directory).await?;
        // The exemptions are read first, so that none is taken for that of a deleted VM because its VM is new.
        let exemptions = self.exemptions(volume, pattern).await?;
        let (doing, mut covered) = (format!("list {directory}"), BTreeSet::new());
        let mut entries = volume.list(&directory).await.doing(&doing)?;
        while let Some(entry) = entries.next().await.doing(&doing)? {
            let name = entry.name();
            let is_vm = match entry.kind() {
                FileKind::Directory => name != "lost+found",
                kind => kind == FileKind::Regular && is_disk(Path::new(name)),
            };
            let path = directory.child(name).filter(|path| !path.is_pattern());
            covered.extend(path.filter(|_| is_vm && !name.as_encoded_bytes().starts_with(b".")));
        }
        for exemption in exemptions {
            if !covered.remove(&exemption.path) {
                settings::remove(volume, &exemption).await?;
            }
        }
        Ok(covered)
    }

    async fn exemptions(&self, volume: &Volume, pattern: &TreePath) -> Result<Vec<Exemption>> {
        let all = settings::all::<Exemption>(volume).await?.into_iter();
        Ok(all.filter(|exemption| exemption.job == *self && exemption.path.matches(pattern)).collect())
    }

    /// For a pattern that is removed.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn end_exemptions(&self, volume: &Volume, pattern: &TreePath) -> Result {
        for exemption in self.exemptions(volume, pattern).await? {
            settings::remove(volume, &exemption).await?;
        }
        Ok(())
    }
}
