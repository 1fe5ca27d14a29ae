//! The session of a mount that ended without a word, for the next one at its place: that strikes it off at once, instead of when its lease is over.
//!
//! Guarantees: a session is named only when the process that had it is gone, for that held a lock on the file which names it. Without the
//! file, as after a restart of the machine, leases decide as ever. Must not know: what a session holds.

use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use weft_command::mount_status::{DIRECTORY, EXTENSION};
use weft_types::{ClusterId, SessionId};

/// The file of a place, held for as long as the mount is served.
pub struct Claim {
    file: File,
    /// Of the process before.
    former: String,
}

fn line(cluster: ClusterId, session: SessionId) -> String {
    format!("{cluster} {}\n", session.0)
}

fn name(mount_point: &Path) -> String {
    blake3::hash(mount_point.as_os_str().as_bytes()).to_hex().to_string()
}

impl Claim {
    /// `None` when there can be no such file, or somebody else serves there.
    pub fn take(mount_point: &Path) -> Option<Self> {
        Self::take_in(Path::new(DIRECTORY), mount_point)
            .inspect_err(|error| tracing::debug!(%error, "the session of a mount that crashed here is evicted when its lease expires"))
            .ok()
    }

    fn take_in(directory: &Path, mount_point: &Path) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let path = directory.join(name(mount_point));
        let mut file = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        let mut former = String::new();
        file.read_to_string(&mut former)?;
        Ok(Self { file, former })
    }

    /// The claim of a process that leaves the mount to this one: the lock goes with the file.
    pub fn after(file: OwnedFd) -> Self {
        Self { file: file.into(), former: String::new() }
    }

    /// What a process has to have that goes on with the mount.
    pub fn file(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }

    /// Where the process that serves a place can be asked.
    pub fn socket(mount_point: &Path) -> PathBuf {
        Path::new(DIRECTORY).join(name(mount_point)).with_extension("socket")
    }

    /// A detached mount and the next one at its place have one each.
    pub fn status_file(mount_point: &Path, session: SessionId) -> PathBuf {
        Path::new(DIRECTORY).join(format!("{}-{session}.{EXTENSION}", name(mount_point)))
    }

    /// The session that the process before had with this cluster, and did not close.
    pub fn former(&self, cluster: ClusterId) -> Option<SessionId> {
        let (of, session) = self.former.trim_end().split_once(' ')?;
        (of == cluster.to_string()).then(|| session.parse().ok().map(SessionId))?
    }

    /// Names the session that is served from now on.
    pub fn by(&self, cluster: ClusterId, session: SessionId) {
        let written = self.file.set_len(0).and_then(|()| self.file.write_all_at(line(cluster, session).as_bytes(), 0));
        if let Err(error) = written {
            tracing::debug!(%error, "if this mount crashes, its session is evicted only when its lease expires");
        }
    }

    /// The session was closed.
    pub fn ended(&self) {
        // What is left over names a session that nobody knows any more.
        let _ = self.file.set_len(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_named_once_its_process_has_let_go_and_to_its_cluster_only() {
        let directory = tempfile::tempdir().unwrap();
        let take = || Claim::take_in(directory.path(), Path::new("/mnt/vms"));
        let (here, elsewhere) = (ClusterId(5), ClusterId(6));
        let first = take().unwrap();
        assert_eq!(first.former(here), None);
        first.by(here, SessionId(12));
        assert!(take().is_err(), "somebody serves there");
        drop(first);
        let second = take().unwrap();
        assert_eq!((second.former(here), second.former(elsewhere)), (Some(SessionId(12)), None));
        second.by(here, SessionId(13));
        second.ended();
        drop(second);
        assert_eq!(take().unwrap().former(here), None);
    }
}
