//! Finding, taking and rolling back snapshots, with the care that commands, schedules and replication share.

use crate::error::{Error, Result, While};
use crate::path::TreePath;
use rustix::rand::{GetRandomFlags, getrandom};
use std::path::Path;
pub use weft_proto::snapshots::LEFT_OUT_ATTRIBUTE;
use weft_types::ErrorKind;
use weft_types::limits::{MAX_SNAPSHOT_NAME_BYTES, MAX_SNAPSHOT_NAMES};
use weft_volume::{NewSnapshot, Sealed, Snapshot, SnapshotId, Volume, VolumeSpace};

/// After a snapshot every overwrite takes room, and guests pause when there is none.
pub const LEAST_FREE_PERCENT: u64 = 10;

/// # Errors
/// When no snapshot can have this name.
pub fn check_name(name: &str) -> Result {
    let is_good = name.len() <= MAX_SNAPSHOT_NAME_BYTES
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:+".contains(c));
    if is_good { Ok(()) } else { Err(Error::BadName(name.to_owned())) }
}

/// # Errors
/// When the kernel gives no random bytes.
pub fn random_id() -> Result<SnapshotId> {
    // A request of up to 256 bytes is never answered in part.
    let mut bytes = [0; 16];
    getrandom(&mut bytes, GetRandomFlags::empty())
        .map_err(|cause| Error::System { doing: "generate an id", cause: cause.into() })?;
    Ok(SnapshotId(u128::from_le_bytes(bytes)))
}

/// # Errors
/// When the cluster does not answer.
pub async fn list(volume: &Volume) -> Result<Vec<Snapshot>> {
    volume.snapshots().await.doing("list the snapshots")
}

/// # Errors
/// When there is none of this name.
pub async fn find(volume: &Volume, name: &str) -> Result<Snapshot> {
    named(volume, name).await?.ok_or_else(|| Error::NoSnapshot(name.to_owned()))
}

/// The cost does not depend on the snapshots of other VMs.
async fn named(volume: &Volume, name: &str) -> Result<Option<Snapshot>> {
    let prefix = name.char_indices().next_back().map_or("", |(last, _)| &name[..last]);
    let similar = volume.snapshots_named(prefix).await.doing("list the snapshots")?;
    Ok(similar.into_iter().find(|found| found.name == name))
}

/// Finds a snapshot that a difference can begin at.
///
/// # Errors
/// When it is missing or doubtful.
pub async fn find_base(volume: &Volume, name: &str) -> Result<Snapshot> {
    let base = find(volume, name).await?;
    if base.doubtful { Err(Error::DoubtfulBase(base.name)) } else { Ok(base) }
}

/// Snapshots are read by name. This shows afterwards that the name stood for the same one all the time.
pub(crate) async fn check_unchanged(volume: &Volume, used: &Snapshot) -> Result {
    let is_same = |now: &Snapshot| now.directory == used.directory && now.doubtful == used.doubtful;
    if named(volume, &used.name).await?.iter().any(is_same) { Ok(()) } else { Err(Error::Vanished(used.name.clone())) }
}

/// # Errors
/// When the cluster does not answer.
pub async fn exists(volume: &Volume, path: impl AsRef<Path>) -> Result<bool> {
    match volume.metadata(&path).await {
        Err(ErrorKind::NotFound | ErrorKind::NotDirectory) => Ok(false),
        found => found.map(|_| true).doing(format!("look for {:?}", path.as_ref())),
    }
}

/// # Errors
/// When there is nothing at the path that a snapshot can be taken of.
pub async fn check_source(volume: &Volume, path: &TreePath) -> Result {
    if path.is_reserved() {
        return Err(Error::NotLive(path.clone()));
    }
    if crate::links::target_of(volume, path).await?.is_some() {
        return Err(Error::IsLink(path.clone()));
    }
    let missing = if path.is_pattern() { Error::NoPattern } else { Error::NoPath };
    if exists(volume, path).await? { Ok(()) } else { Err(missing(path.clone())) }
}

/// For a path that a user may have mistyped.
///
/// # Errors
/// When it neither exists nor has a snapshot.
pub async fn check_known(volume: &Volume, path: &TreePath) -> Result {
    let path = &path.parent().filter(|_| path.is_pattern()).unwrap_or_else(|| path.clone());
    let is_known =
        exists(volume, path).await? || list(volume).await?.iter().any(|one| TreePath::of(one).is_within(path));
    if is_known { Ok(()) } else { Err(Error::NoPath(path.clone())) }
}

/// # Errors
/// When less than [`LEAST_FREE_PERCENT`] are free.
pub async fn check_room(volume: &Volume) -> Result {
    judge_room(crate::space::with_trash(volume).await?)
}

/// As [`check_source`], for a path that is to get snapshots again and again.
///
/// # Errors
/// Also when it has more names than a snapshot takes.
pub async fn check_schedulable(volume: &Volume, path: &TreePath) -> Result {
    check_source(volume, path).await?;
    let names = crate::references::names_below(volume, Path::new(""), path, MAX_SNAPSHOT_NAMES).await?;
    if names.len() > MAX_SNAPSHOT_NAMES { Err(Error::TooManyNames(path.clone())) } else { Ok(()) }
}

fn judge_room(space: VolumeSpace) -> Result {
    // The total is zero until a new leader has heard of the disks.
    match space.free_bytes.saturating_mul(100).checked_div(space.total_bytes) {
        Some(free_percent) if free_percent < LEAST_FREE_PERCENT => Err(Error::LittleRoom { free_percent }),
        _ => Ok(()),
    }
}

/// # Errors
/// When the name is taken, the path is missing, or a host does not pause.
pub async fn take(volume: &Volume, path: &TreePath, name: &str) -> Result<Snapshot> {
    finish(volume, path, begin(volume, path, name).await?).await
}

/// The moment of the snapshot has passed when this returns, so frozen guests can be thawed.
///
/// # Errors
/// As [`take`].
pub async fn begin(volume: &Volume, path: &TreePath, name: &str) -> Result<Sealed> {
    match volume.begin_snapshot(path, NewSnapshot { name: name.to_owned(), id: random_id()?, taken: None }).await {
        Err(ErrorKind::Exists) => Err(Error::NameTaken(name.to_owned())),
        Err(ErrorKind::NotFound | ErrorKind::NotDirectory) => Err(Error::NoPath(path.clone())),
        taken => taken.doing(format!("take a snapshot of {path}")),
    }
}

/// For runs that nobody watches: one file with too many layers must not cost all others their snapshot.
pub(crate) async fn begin_what_can_be(volume: &Volume, path: &TreePath, name: &str) -> Result<Sealed> {
    match begin(volume, path, name).await {
        Err(refusal @ Error::Volume { cause: ErrorKind::Invalid(_), .. }) => {
            let new = NewSnapshot { name: name.to_owned(), id: random_id()?, taken: None };
            volume.begin_partial_snapshot(path, new).await.map_err(|_| refusal)
        }
        begun => begun,
    }
}

/// The files that a snapshot lacks, for people.
///
/// # Errors
/// When the cluster does not answer.
pub async fn left_out(volume: &Volume, snapshot: &Snapshot) -> Result<Option<String>> {
    let paths = match volume.xattr(TreePath::default().in_snapshot(snapshot), LEFT_OUT_ATTRIBUTE).await {
        Err(ErrorKind::NotFound) => None,
        read => read.doing("read the snapshot")?,
    };
    // A restore of one path brings the list of the whole backup along.
    let top = TreePath::of(snapshot);
    Ok(name_some(paths_left_out(&paths.unwrap_or_default()).filter(|path| path.is_within(&top))))
}

/// Decodes the value of [`LEFT_OUT_ATTRIBUTE`].
pub fn paths_left_out(value: &[u8]) -> impl Iterator<Item = TreePath> {
    value.split(|byte| *byte == 0).filter(|path| !path.is_empty()).filter_map(|path| path.to_vec().try_into().ok())
}

/// The first few, and the number of the others.
pub fn name_some(mut paths: impl Iterator<Item = TreePath>) -> Option<String> {
    const NAMED: usize = 5;
    let shown = |path: TreePath| format!("/{}", path.as_ref().display()).replace(char::is_control, "?");
    let named = paths.by_ref().take(NAMED).map(shown).collect::<Vec<_>>().join(", ");
    match paths.count() {
        0 => Some(named).filter(|named| !named.is_empty()),
        more => Some(format!("{named} and {more} more")),
    }
}

/// # Errors
/// When the cluster does not answer, or has given the snapshot up.
pub async fn finish(volume: &Volume, path: &TreePath, sealed: Sealed) -> Result<Snapshot> {
    volume.finish_snapshot(sealed).await.doing(format!("complete the snapshot of {path}"))
}

/// Deletes it unless it is gone, protected or kept for somebody, and says whether it did.
pub(crate) async fn delete_if_free(volume: &Volume, snapshot: &Snapshot) -> Result<bool> {
    if snapshot.protected || !snapshot.kept_for.is_empty() {
        return Ok(false);
    }
    match volume.delete_snapshot(&snapshot.name).await {
        Err(ErrorKind::NotFound | ErrorKind::Busy(_)) => Ok(false),
        deleted => deleted.map(|()| true).doing(format!("delete snapshot `{}`", snapshot.name)),
    }
}

/// What becomes of the files that a rollback replaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Replaced {
    Keep,
    Discard,
}

/// # Errors
/// When the path cannot be rolled back to this snapshot.
pub async fn check_holds(volume: &Volume, snapshot: &Snapshot, path: &TreePath) -> Result {
    if path.is_within(&TreePath::of(snapshot)) && exists(volume, path.in_snapshot(snapshot)).await? {
        return Ok(());
    }
    Err(Error::NotInSnapshot { name: snapshot.name.clone(), path: path.clone() })
}

/// Returns the name of the snapshot that keeps what was there.
///
/// # Errors
/// When a host has one of the files open.
pub async fn roll_back(
    volume: &Volume,
    snapshot: &Snapshot,
    path: &TreePath,
    replaced: Replaced,
) -> Result<Option<String>> {
    let mut kept = None;
    if let Some(name) = name_to_keep(volume, snapshot, path, replaced).await? {
        let taken = volume.take_snapshot(path, NewSnapshot { name, id: random_id()?, taken: None }).await;
        kept = Some(taken.map_err(|cause| not_kept(path, cause))?);
    }
    let rolled = volume.roll_back(&snapshot.name, path).await;
    // After any other error the rollback may have happened, and then this is the only copy.
    if let (Err(ErrorKind::Busy(_) | ErrorKind::Invalid(_) | ErrorKind::NotFound), Some(kept)) = (&rolled, &kept) {
        delete_if_free(volume, kept).await?;
    }
    rolled.doing(format!("roll {path} back"))?;
    Ok(kept.map(|kept| kept.name))
}

/// The name of the snapshot that a rollback takes first, if it takes one.
///
/// # Errors
/// When the cluster does not answer.
pub async fn name_to_keep(
    volume: &Volume,
    snapshot: &Snapshot,
    path: &TreePath,
    replaced: Replaced,
) -> Result<Option<String>> {
    if replaced == Replaced::Discard || !exists(volume, path).await? {
        return Ok(None);
    }
    let all = list(volume).await?;
    Ok(Some(name_before_rollback(&snapshot.name, |name| all.iter().any(|other| other.name == name))))
}

/// That snapshot is refused.
#[must_use]
pub fn not_kept(path: &TreePath, cause: ErrorKind) -> Error {
    Error::of(cause, format!("keep the present {path} as a snapshot (--discard goes on without one)"))
}

fn name_before_rollback(name: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let numbered = |number: u32| {
        let ending = if number == 1 { "-before-rollback".to_owned() } else { format!("-before-rollback-{number}") };
        name.chars().take(MAX_SNAPSHOT_NAME_BYTES - ending.len()).chain(ending.chars()).collect::<String>()
    };
    (1..u32::MAX).map(numbered).find(|name| !is_taken(name)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_rollback_replaces_gets_a_name_that_is_free_and_fits() {
        assert_eq!(name_before_rollback("a", |_| false), "a-before-rollback");
        assert_eq!(name_before_rollback("a", |name| name == "a-before-rollback"), "a-before-rollback-2");
        check_name(&name_before_rollback(&"n".repeat(MAX_SNAPSHOT_NAME_BYTES), |_| false)).unwrap();
    }

    #[test]
    fn a_snapshot_wants_a_tenth_of_the_room() {
        let judge = |free_bytes, total_bytes| judge_room(VolumeSpace { total_bytes, free_bytes, inodes: 0 });
        assert!(matches!(judge(99, 1000), Err(Error::LittleRoom { free_percent: 9 })));
        assert!(judge(100, 1000).is_ok() && judge(0, 0).is_ok());
    }
}
