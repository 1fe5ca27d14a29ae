//! What commands tell people about symbolic links in a path, and about data that lie outside of it.

use crate::place::Place;
use std::fmt::Display;
use weft_backup::references::References;
use weft_backup::{TreePath, links};
use weft_command::Outcome;
use weft_volume::{Snapshot, Volume};

/// A root file system has hundreds of links.
const WARNINGS_SHOWN: usize = 10;

/// The place that a snapshot, a clone, a schedule or a replication of `typed` is about.
///
/// # Errors
/// When a link in the path cannot be followed.
pub async fn follow(volume: &Volume, typed: &Place) -> Outcome<Place> {
    Ok(Place::new(&typed.volume, &links::resolve_source(volume, &typed.path).await?))
}

/// For standard error, once the command has succeeded.
pub fn tell_if_followed(typed: &Place, used: &Place) {
    if typed.path != used.path {
        eprintln!("weft: followed a symbolic link from {typed} to {used}");
    }
}

/// The place of an existing schedule or replication. One that is stored under the typed path comes before one of a link's target.
///
/// # Errors
/// When a link in the path cannot be followed.
pub async fn among(volume: &Volume, typed: &Place, mut stored: impl Iterator<Item = &TreePath>) -> Outcome<Place> {
    let is_stored = stored.any(|path| path.is_within(&typed.path));
    let path = if is_stored { typed.path.clone() } else { links::resolve(volume, &typed.path).await? };
    Ok(Place::new(&typed.volume, &path))
}

/// Warns of each file at or below `path` whose data lie outside of it. `consequence` completes "FILE is a symbolic link to TARGET, which ...".
pub async fn warn_of_outside(volume: &Volume, path: &TreePath, consequence: &str) {
    // The runs of a pattern warn of each VM.
    if path.is_pattern() {
        return;
    }
    match References::below(volume, path).await {
        Ok(references) => {
            let outside = references.outside_snapshot();
            warn(outside.iter().map(|reference| format!("{reference}, which {consequence}")));
        }
        Err(error) => eprintln!("weft: warning: links and backing files were not checked: {error}"),
    }
}

/// The same for a path in a snapshot.
pub async fn warn_of_outside_in(volume: &Volume, snapshot: &Snapshot, path: &TreePath, consequence: &str) {
    if let Some(path) = TreePath::from_path(&path.in_snapshot(snapshot)) {
        warn_of_outside(volume, &path, consequence).await;
    }
}

/// The same for all of a snapshot that was just made.
pub async fn warn_of_snapshot(volume: &Volume, name: &str) {
    // Another host may have deleted it already, and then nothing is left to warn of.
    if let Ok(snapshot) = weft_backup::snapshots::find(volume, name).await {
        warn_of_outside_in(volume, &snapshot, &TreePath::of(&snapshot), &format!("is outside of snapshot {name}"))
            .await;
    }
}

pub fn warn(warnings: impl ExactSizeIterator<Item = impl Display>) {
    let more = warnings.len().saturating_sub(WARNINGS_SHOWN);
    warnings.take(WARNINGS_SHOWN).for_each(|warning| eprintln!("weft: warning: {warning}"));
    if more > 0 {
        eprintln!("weft: warning: the same is true of {more} more files");
    }
}
