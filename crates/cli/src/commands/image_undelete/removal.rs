//! Which of the deleted files below a directory went together, as with one `rm -r`, and which of those have left the trash since.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use weft_command::{Outcome, While};
use weft_proto::trash::DeletedFile;
use weft_types::Timestamp;
use weft_volume::Volume;

/// A program deletes its next file sooner, also across a change of leaders. A person types longer.
const GAP_MILLISECONDS: i64 = 3000;

/// From its first deletion to its last, in milliseconds since 1970.
#[derive(PartialEq, Eq, Debug)]
pub struct Removal {
    first: i64,
    last: i64,
}

fn milliseconds(time: Timestamp) -> i64 {
    time.seconds.saturating_mul(1000).saturating_add((time.nanoseconds / 1_000_000).into())
}

/// The last one that took a file whose name is still free. `files` has the earliest first.
pub async fn latest(volume: &Volume, files: &[(PathBuf, DeletedFile)]) -> Outcome<Option<Removal>> {
    let (mut last, mut taken) = (files.len(), BTreeSet::new());
    for (place, (path, _)) in files.iter().enumerate().rev().filter(|(_, (path, _))| taken.insert(path)) {
        if !weft_backup::snapshots::exists(volume, path).await? {
            last = place + 1;
            break;
        }
    }
    Ok(Removal::ending_with(files[..last].iter().map(|(path, file)| (path.as_path(), milliseconds(file.deleted)))))
}

impl Removal {
    /// Only the last version of each path counts, or a file that a job replaces every second would join all removals.
    fn ending_with<'p>(deletions: impl DoubleEndedIterator<Item = (&'p Path, i64)>) -> Option<Self> {
        let mut seen = BTreeSet::new();
        let mut times = deletions.rev().filter(|(path, _)| seen.insert(*path)).map(|(_, at)| at);
        let last = times.next()?;
        let mut first = last;
        for at in times {
            if first.saturating_sub(at) > GAP_MILLISECONDS {
                break;
            }
            first = at;
        }
        Some(Self { first, last })
    }

    pub fn has(&self, deleted: Timestamp) -> bool {
        (self.first..=self.last).contains(&milliseconds(deleted))
    }

    /// The trash gives up its oldest files first, so those were deleted just before or among the ones that are left.
    pub async fn missing(
        &self,
        volume: &Volume,
        top: &Path,
        left: &BTreeMap<PathBuf, DeletedFile>,
    ) -> Outcome<BTreeSet<PathBuf>> {
        let one_of_each: BTreeMap<_, _> = left.iter().filter_map(|(path, file)| Some((path.parent()?, file))).collect();
        let (mut missing, times) = (BTreeSet::new(), self.first.saturating_sub(GAP_MILLISECONDS)..=self.last);
        for (directory, file) in one_of_each {
            let purged = volume.purged_beside(file.inode).await.doing("list the files that have left the trash")?;
            for (directory, files) in directory.ancestors().zip(purged) {
                let of_it = files.iter().filter(|file| times.contains(&milliseconds(file.deleted)));
                missing.extend(of_it.map(|file| directory.join(OsStr::from_bytes(&file.path))));
            }
        }
        missing.retain(|path| path.starts_with(top) && !left.contains_key(path));
        for path in missing.clone() {
            if weft_backup::snapshots::exists(volume, &path).await? {
                missing.remove(&path);
            }
        }
        Ok(missing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_reaches_back_to_the_first_pause_and_not_through_a_file_that_is_replaced_all_the_time() {
        let deletions =
            [("old.raw", 0), ("status", 2000), ("status", 4000), ("a", 6000), ("status", 6100), ("b", 8500)];
        let removal = Removal::ending_with(deletions.into_iter().map(|(path, at)| (Path::new(path), at)));
        assert_eq!(removal, Some(Removal { first: 6000, last: 8500 }));
    }
}
