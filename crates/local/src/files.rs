//! Small files that survive a power cut: configuration, identities, secrets, what `weft dev` knows of its processes.
//!
//! Responsible for: replacing one file, making and removing entries of a directory, and seeing what a program without
//! this care left. Guarantees: whenever the power is cut during a replacement, the file is the old or the new one, whole,
//! and once the call has returned it is the new one; several processes may replace one file at once; a sync that failed is
//! an error and is not tried again. Must not know: what is in a file. (The store's own files stand on its `Disk`, so that
//! the simulator can fail them.)

use rustix::fs::{FlockOperation, flock};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Ending of a file that is not complete yet. One that a power cut left is replaced by the next attempt.
pub const NEW_SUFFIX: &str = ".new";
/// Another process needs the directory for a few syncs of a small file.
const LOCK_PATIENCE: Duration = Duration::from_secs(30);
const LOCK_INTERVAL: Duration = Duration::from_millis(5);

/// Who may read a file or enter a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Readers {
    /// As the umask of the process says.
    Everybody,
    /// Secrets.
    OwnerOnly,
}

/// Replaces a file, or makes it.
///
/// # Errors
/// When any step fails; the old contents are then still in place, or the new ones are.
pub fn replace(path: &Path, contents: &[u8], readers: Readers) -> io::Result<()> {
    replace_with(path, readers, |file| file.write_all(contents))
}

/// The same with contents that are written piece by piece. The file can also be read.
///
/// # Errors
/// As [`replace`], and when `write` fails.
pub fn replace_with(path: &Path, readers: Readers, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let directory = File::open(parent(path))?;
    // Whoever else replaces a file here would write into the same draft.
    lock(&directory)?;
    let draft = draft_of(path);
    // A draft that was left may have other readers, who have it open.
    remove_if_there(&draft)?;
    let mode = if readers == Readers::OwnerOnly { 0o600 } else { 0o666 };
    let mut file = OpenOptions::new().read(true).write(true).create_new(true).mode(mode).open(&draft)?;
    let replaced = write(&mut file).and_then(|()| file.sync_all()).and_then(|()| fs::rename(&draft, path));
    if let Err(error) = replaced {
        // A full disk is not to stay fuller for it. If this fails too, the next attempt removes it.
        let _ = fs::remove_file(&draft);
        return Err(error);
    }
    directory.sync_all()
}

/// Removes a file for good.
///
/// # Errors
/// When it is not there, or its directory cannot be synced.
pub fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path)?;
    File::open(parent(path))?.sync_all()
}

/// Makes a directory with all that are missing above it. One that is there is left as it is.
///
/// # Errors
/// When one cannot be made or synced.
pub fn make_directory(path: &Path, readers: Readers) -> io::Result<()> {
    let mode = if readers == Readers::OwnerOnly { 0o700 } else { 0o777 };
    let missing: Vec<&Path> = path.ancestors().take_while(|place| !is_here(place) && !place.exists()).collect();
    for place in missing.into_iter().rev() {
        match DirBuilder::new().mode(mode).create(place) {
            // Another process was quicker; its sync may be still to come.
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => File::open(parent(place))?.sync_all()?,
        }
    }
    if path.is_dir() || is_here(path) { Ok(()) } else { Err(io::ErrorKind::NotADirectory.into()) }
}

/// Whether nothing was ever written here: empty, blank, or the zeros of blocks that were allocated and not filled. That is
/// what a power cut leaves of a file that was renamed into place and not synced.
#[must_use]
pub fn is_blank(contents: &[u8]) -> bool {
    contents.iter().all(|byte| *byte == 0 || byte.is_ascii_whitespace())
}

/// Where the next contents of a file are written.
fn draft_of(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(NEW_SUFFIX);
    PathBuf::from(name)
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !is_here(parent) => parent,
        _ => Path::new("."),
    }
}

/// A relative path ends with this one.
fn is_here(path: &Path) -> bool {
    path.as_os_str().is_empty()
}

/// Until the directory is closed.
fn lock(directory: &File) -> io::Result<()> {
    let deadline = Instant::now() + LOCK_PATIENCE;
    loop {
        match flock(directory, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(()),
            Err(rustix::io::Errno::WOULDBLOCK) if Instant::now() < deadline => std::thread::sleep(LOCK_INTERVAL),
            Err(rustix::io::Errno::WOULDBLOCK) => {
                let why = format!("another process has had its directory locked for {} s", LOCK_PATIENCE.as_secs());
                return Err(io::Error::new(io::ErrorKind::WouldBlock, why));
            }
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn a_secret_is_readable_by_its_owner_only_and_nothing_is_left_beside_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key.pem");
        replace(&path, b"one", Readers::OwnerOnly).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        fs::write(directory.path().join("key.pem.new"), b"left over, and longer than what comes").unwrap();
        replace(&path, b"two", Readers::OwnerOnly).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert_eq!(mode(&path), 0o600);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn directories_are_made_for_their_readers_and_a_file_in_the_way_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let inner = directory.path().join("a/b");
        make_directory(&inner, Readers::OwnerOnly).unwrap();
        make_directory(&inner, Readers::Everybody).unwrap();
        assert_eq!(mode(&inner), 0o700);
        replace(&inner.join("file"), b"x", Readers::Everybody).unwrap();
        assert!(make_directory(&inner.join("file"), Readers::Everybody).is_err());
        remove(&inner.join("file")).unwrap();
        assert!(remove(&inner.join("file")).is_err());
    }

    #[test]
    fn several_may_replace_one_file_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::thread::scope(|scope| {
            for writer in 0..4_u8 {
                let path = &path;
                scope.spawn(move || {
                    for _ in 0..8 {
                        replace(path, &[writer; 3000], Readers::Everybody).unwrap();
                        let read = fs::read(path).unwrap();
                        assert!(read.len() == 3000 && read.iter().all(|byte| *byte == read[0]), "a mixture");
                    }
                });
            }
        });
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn blank_is_what_was_never_written() {
        assert!(is_blank(b"") && is_blank(b"\n") && is_blank(&[0; 4096]));
        assert!(!is_blank(b"{}") && !is_blank(b"\0\0x"));
    }
}
