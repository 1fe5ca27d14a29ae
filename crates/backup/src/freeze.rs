//! Snapshots of guests whose file systems are frozen meanwhile. Must not know: how a guest is reached.

use crate::error::Result;
use crate::path::TreePath;
use crate::settings::{self, Setting};
use crate::snapshots;
use weft_volume::{Snapshot, Volume};

/// The guests that run from a volume.
pub trait Guests {
    /// Does the work while those that write to files at or below `path` are frozen, and thaws them. The work is also done when that
    /// fails: then the reason is returned with its result.
    fn frozen<T>(
        &self,
        volume: &Volume,
        path: &TreePath,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = (T, Option<String>)>;
}

/// A snapshot without a freeze is better than none. So a failed freeze is only kept as the setting's trouble, until the next snapshot.
pub(crate) async fn take(
    volume: &Volume,
    setting: &impl Setting,
    name: &str,
    guests: Option<&impl Guests>,
) -> Result<Snapshot> {
    let taking = snapshots::take(volume, setting.path(), name);
    let (taken, failure) = match guests {
        Some(guests) => guests.frozen(volume, setting.path(), taking).await,
        None => (taking.await, None),
    };
    let snapshot = taken?;
    let trouble = failure.map(|why| format!("its last snapshot is only crash-consistent: {why}"));
    settings::note_freeze(volume, setting, trouble.as_deref()).await?;
    Ok(snapshot)
}
