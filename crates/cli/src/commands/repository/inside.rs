//! Refuses a repository that lies on a volume of the cluster which it is meant to outlive.

use crate::sessions::Sessions;
use std::os::unix::fs::MetadataExt;
use weft_command::{Failure, Outcome, mounts};
use weft_repository::Location;
use weft_volume::Volume;

/// A mount of another cluster is a good place. So it asks this cluster whether it has the very same directory.
pub async fn refuse(sessions: &Sessions, location: &Location) -> Outcome {
    let Location::Directory(path) = location else { return Ok(()) };
    let (Ok(path), Ok(table)) = (path.canonicalize(), mounts::MountTable::read()) else { return Ok(()) };
    let Some(mounted) = table.holding(&path).filter(|mounted| mounted.is_weft()) else { return Ok(()) };
    let (Ok(seen), Ok(within)) = (path.metadata(), path.strip_prefix(&mounted.point)) else { return Ok(()) };
    let is_same = async |volume: &Volume| {
        let found = volume.attributes(within).await;
        Ok(found.is_ok_and(|found| {
            found.inode.0 == seen.ino()
                && found.modified.seconds == seen.mtime()
                && i64::from(found.modified.nanoseconds) == seen.mtime_nsec()
        }))
    };
    let volume = mounted.source.trim_start_matches("weft:");
    if sessions.with_own(volume, is_same).await.unwrap_or(false) {
        return Err(Failure::input(format!(
            "{} lies on volume {volume} of this cluster, and would be lost with it: choose a disk or a bucket outside",
            path.display()
        )));
    }
    Ok(())
}
