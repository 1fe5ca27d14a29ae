//! What only a repository in a directory needs: listing, reading around bad sectors, a lock for prunes, and clearing up after killed puts.

use crate::bucket::{Listed, is_own_name};
use crate::error::{Error, Result};
use bytes::Bytes;
use rustix::io::Errno;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

/// No put of a run that is alive takes this long.
const LEFT_OVER_AFTER: Duration = Duration::from_secs(24 * 3600);
const BLOCK_BYTES: u64 = 4096;
/// A disk takes seconds for each. So many are beyond repair anyway.
const MOST_BAD_BLOCKS: usize = 64;

/// The files below a prefix, without foreign ones: the library's listing fails at a name that is no valid path.
pub(crate) fn list(top: &Path, prefix: String) -> io::Result<Vec<Listed>> {
    let (mut found, mut prefixes) = (Vec::new(), vec![prefix]);
    while let Some(prefix) = prefixes.pop() {
        for entry in unless_deleted(fs::read_dir(top.join(&prefix)))?.into_iter().flatten() {
            let path = Path::new(&prefix).join(entry?.file_name());
            let Some(name) = path.to_str().filter(|name| is_own_name(name)).map(str::to_owned) else { continue };
            match unless_deleted(top.join(&name).metadata())? {
                Some(file) if file.is_file() => {
                    found.push(Listed { name, bytes: file.len(), modified_seconds: file.mtime() })
                }
                Some(other) if other.is_dir() => prefixes.push(name),
                _ => {}
            }
        }
    }
    Ok(found)
}

fn unless_deleted<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

/// What disks and file systems answer for data that they have lost.
pub(crate) fn is_bad_sector(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN | Errno::NODATA))
}

/// The bytes of a file within a range, with zeros for the blocks that cannot be read.
pub(crate) fn salvage(path: &Path, range: Range<u64>) -> io::Result<Bytes> {
    let file = File::open(path)?;
    // A failed read-ahead would take good blocks along.
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random)?;
    salvage_with(range.start..range.end.min(file.metadata()?.len()), |bytes, at| file.read_exact_at(bytes, at))
}

fn salvage_with(range: Range<u64>, read: impl Fn(&mut [u8], u64) -> io::Result<()>) -> io::Result<Bytes> {
    let (mut bytes, mut at, mut bad) = (vec![0; range.end.saturating_sub(range.start) as usize], range.start, 0);
    while at < range.end && bad < MOST_BAD_BLOCKS {
        let end = (at + 1).next_multiple_of(BLOCK_BYTES).min(range.end);
        match read(&mut bytes[(at - range.start) as usize..(end - range.start) as usize], at) {
            Err(error) if is_bad_sector(&error) => bad += 1,
            done => done?,
        }
        at = end;
    }
    Ok(bytes.into())
}

/// A sweep relies on listings in the order of names. A directory gives none, so only one prune at a time deletes manifests there.
pub(crate) fn exclude_other_prunes(directory: &Path) -> Result<File> {
    let lock = File::create(directory.join("prune.lock")).map_err(|why| Error::store("create prune.lock", why))?;
    match rustix::fs::flock(&lock, rustix::fs::FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => Err(Error::PruneRunning),
        locked => locked.map(|()| lock).map_err(|why| Error::store("lock prune.lock", why)),
    }
}

/// A killed put leaves a file `NAME#1` that no listing shows, and a swept run leaves its empty directory.
/// What cannot be removed now is tried again by the next sweep.
pub(crate) fn remove_left_overs(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        let is_old = metadata.modified().is_ok_and(|at| at.elapsed().is_ok_and(|age| age > LEFT_OVER_AFTER));
        if metadata.is_dir() {
            remove_left_overs(&entry.path());
            let _ = is_old && fs::remove_dir(entry.path()).is_ok();
        } else if is_old && entry.file_name().as_encoded_bytes().contains(&b'#') {
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_block_that_gives_an_io_error_is_lost() {
        let with = |errno: Errno| {
            salvage_with(100..10_000, |bytes, at| {
                if at == 4096 { Err(errno.into()) } else { io::Read::read_exact(&mut io::repeat(1), bytes) }
            })
        };
        assert_eq!(with(Errno::IO).unwrap(), [vec![1; 3996], vec![0; 4096], vec![1; 1808]].concat());
        with(Errno::STALE).unwrap_err();
    }
}
