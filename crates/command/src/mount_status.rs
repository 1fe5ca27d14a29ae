//! The status file that each mount of this machine rewrites every second, for programs that must not wait for the mount or the cluster.

use crate::process::ProcessName;
use serde::{Deserialize, Serialize};
use std::io::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};
use weft_types::{BootTime, SessionId};

/// Is empty when the machine has started: what was mounted then is gone, and so is its lease.
pub const DIRECTORY: &str = "/run/weft/mounts";
pub const EXTENSION: &str = "status";

/// A later release reads it too, so a new field needs a default.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MountStatus {
    pub mount_point: PathBuf,
    pub volume: String,
    pub identity: PathBuf,
    pub bind: Option<IpAddr>,
    pub host: String,
    /// The arguments of `weft` that mount it again.
    pub command: Vec<String>,
    pub session: SessionId,
    /// Before this time the leader gives none of the session's locks to another one, unless an administrator evicts it.
    pub lease_end: BootTime,
    pub is_fenced: bool,
    #[serde(default)]
    pub has_guest_locks: bool,
    /// The worker and its supervisor.
    pub processes: Vec<ProcessName>,
}

impl MountStatus {
    /// A reader sees the old contents or the new. In a full `/run` the file is overwritten in place, because guests are frozen when its lease ends.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn write(&self, file: &Path) -> io::Result<()> {
        replace(file, self).or_else(|_| {
            let (mut existing, mut text) = (fs::File::options().write(true).open(file)?, serde_json::to_vec(self)?);
            // Truncating it would give its page away.
            text.resize(text.len().max(existing.metadata()?.len() as usize), b' ');
            existing.write_all(&text)
        })
    }

    /// Each with its file. That of a mount which did not end in order stays.
    ///
    /// # Errors
    /// When the directory or a file cannot be read.
    pub fn all() -> io::Result<Vec<(PathBuf, Self)>> {
        read_all(Path::new(DIRECTORY), EXTENSION)
    }

    /// The newest of each mount point. An earlier one there is detached, and serves only the files that are open on it.
    ///
    /// # Errors
    /// As [`Self::all`].
    pub fn attached() -> io::Result<Vec<Self>> {
        let mut all: Vec<Self> = Self::all()?.into_iter().map(|(_, mount)| mount).collect();
        all.sort_by(|one, other| (&one.mount_point, other.session).cmp(&(&other.mount_point, one.session)));
        all.dedup_by(|earlier, newest| earlier.mount_point == newest.mount_point);
        Ok(all)
    }

    #[must_use]
    pub fn has_process(&self) -> bool {
        self.processes.iter().any(|process| process.is_alive())
    }
}

/// Replaces a file of JSON in `/run` in one step.
///
/// # Errors
/// When it cannot be written.
pub fn replace(file: &Path, value: &impl Serialize) -> io::Result<()> {
    let draft = file.with_extension(format!("{}.new", std::process::id()));
    fs::write(&draft, serde_json::to_vec(value)?)?;
    fs::rename(&draft, file)
}

/// Reads the files that [`replace`] has written. A missing directory has none.
///
/// # Errors
/// When the directory or a file cannot be read.
pub fn read_all<T: serde::de::DeserializeOwned>(directory: &Path, extension: &str) -> io::Result<Vec<(PathBuf, T)>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut all = Vec::new();
    for entry in entries {
        let file = entry?.path();
        match file.extension().filter(|ending| *ending == extension).map(|_| fs::read(&file)) {
            Some(Ok(text)) => all.push((file, serde_json::from_slice(&text)?)),
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_published_when_no_new_file_can_be_written() {
        let status = |host: &str, lease_end_ms| MountStatus {
            mount_point: "/mnt".into(),
            volume: "vms".to_owned(),
            identity: PathBuf::new(),
            bind: None,
            host: host.to_owned(),
            command: Vec::new(),
            session: SessionId(1),
            lease_end: BootTime::from_millis(lease_end_ms),
            is_fenced: false,
            has_guest_locks: false,
            processes: Vec::new(),
        };
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("mnt.status");
        status("a longer name", 1).write(&file).unwrap();
        fs::create_dir(file.with_extension(format!("{}.new", std::process::id()))).unwrap();
        assert!(replace(&file, &0).is_err());
        status("short", 2).write(&file).unwrap();
        assert_eq!(read_all::<MountStatus>(directory.path(), EXTENSION).unwrap(), [(file, status("short", 2))]);
    }
}
