//! The socket on which a mount receives the data file of one chunk (design 15.3).
//!
//! Guarantees: no other user can bind its path or learn it, so only the node that was told the id can send to it.

use crate::mutants::{Mutant, planted};
use rustix::rand::{GetRandomFlags, getrandom};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use weft_proto::local::{SocketId, is_private};

/// A node need not be root, so anybody may reach a socket whose name they know.
const DIRECTORY_MODE: u32 = 0o711;
const SOCKET_MODE: u32 = 0o666;
/// Sockets are bound in this subdirectory, which no other user can enter.
const DRAFTS: &str = "drafts";
const DRAFTS_MODE: u32 = 0o700;

pub fn random() -> io::Result<u64> {
    let mut bytes = [0; 8];
    getrandom(&mut bytes, GetRandomFlags::empty())?;
    Ok(u64::from_ne_bytes(bytes))
}

pub struct Inbox {
    pub id: SocketId,
    pub socket: UnixDatagram,
    path: PathBuf,
}

impl Inbox {
    pub fn bind(directory: &Path) -> io::Result<Self> {
        let (id, drafts) = (SocketId(random()?), directory.join(DRAFTS));
        prepare(directory, DIRECTORY_MODE)?;
        prepare(&drafts, DRAFTS_MODE)?;
        // `/proc/net/unix` shows everybody the path that was bound, and not what it is renamed to.
        let listed = if planted(Mutant::PublishSocketName) { id } else { SocketId(random()?) }.path_in(&drafts);
        let mut inbox = Self { id, socket: UnixDatagram::bind(&listed)?, path: listed };
        fs::rename(&inbox.path, id.path_in(directory))?;
        inbox.path = id.path_in(directory);
        fs::set_permissions(&inbox.path, Permissions::from_mode(SOCKET_MODE))?;
        Ok(inbox)
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        // Otherwise the next mount removes it.
        let _ = fs::remove_file(&self.path);
    }
}

fn prepare(directory: &Path, mode: u32) -> io::Result<()> {
    if fs::DirBuilder::new().mode(mode).create(directory).is_ok() {
        // Whatever the umask is.
        fs::set_permissions(directory, Permissions::from_mode(mode))?;
    }
    check(directory)
}

fn check(directory: &Path) -> io::Result<()> {
    let found = directory.symlink_metadata()?;
    if is_private(found.mode(), found.uid(), rustix::process::geteuid().as_raw()) {
        return Ok(());
    }
    Err(io::Error::other(format!("other users can list or change {}: remove it", directory.display())))
}

/// Removes the sockets of mounts that have crashed.
pub fn remove_abandoned(directory: &Path) {
    let places = check(directory).map(|()| [directory.to_owned(), directory.join(DRAFTS)]);
    for entry in places.into_iter().flatten().flat_map(fs::read_dir).flatten().flatten() {
        let reached = UnixDatagram::unbound().and_then(|probe| probe.connect(entry.path()));
        if reached.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            // Another mount may have been faster.
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::without_and_with;

    #[test]
    fn no_other_user_can_learn_the_name_of_a_mounts_socket() {
        let files = tempfile::tempdir().unwrap();
        let directory = files.path().join("sockets");
        let is_listed = || {
            let inbox = Inbox::bind(&directory).unwrap();
            UnixDatagram::unbound().unwrap().send_to(b"file", inbox.id.path_in(&directory)).unwrap();
            // This is the name that `/proc/net/unix` lists.
            inbox.socket.local_addr().unwrap().as_pathname().unwrap().file_name() == inbox.path.file_name()
        };
        assert_eq!(without_and_with(Mutant::PublishSocketName, is_listed), [false, true]);
        for mode in [0o755, 0o733] {
            fs::set_permissions(&directory, Permissions::from_mode(mode)).unwrap();
            assert!(Inbox::bind(&directory).is_err());
        }
    }

    #[test]
    fn only_the_sockets_that_are_in_use_stay() {
        let files = tempfile::tempdir().unwrap();
        let directory = files.path().join("sockets");
        let (used, closed) = (Inbox::bind(&directory).unwrap(), Inbox::bind(&directory).unwrap().id);
        assert!(!closed.path_in(&directory).exists());
        drop(UnixDatagram::bind(closed.path_in(&directory)).unwrap());
        remove_abandoned(&directory);
        assert_eq!([used.id, closed].map(|id| id.path_in(&directory).exists()), [true, false]);
    }
}
