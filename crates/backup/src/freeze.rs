//! Snapshots of guests whose file systems are frozen meanwhile. Must not know: how a guest is reached.

use crate::error::Result;
use crate::path::TreePath;
use crate::settings::{self, Setting};
use crate::snapshots;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weft_volume::{Snapshot, SnapshotId, Volume};

/// The state of the guests when a snapshot was taken with `--freeze`. Volumes and repositories store the position of a variant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum GuestState {
    NoneRunning,
    Frozen,
    /// At least one was not frozen, so the snapshot is only crash-consistent.
    NotFrozen,
}

impl GuestState {
    const ALL: [Self; 3] = [Self::NoneRunning, Self::Frozen, Self::NotFrozen];

    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::NoneRunning => "no guest ran",
            Self::Frozen => "frozen",
            Self::NotFrozen => "not frozen",
        }
    }
}

/// What came of a freeze.
pub struct Freeze {
    pub guests: GuestState,
    /// What an administrator has to fix. A guest that is paused or boots is not frozen, and is no failure.
    pub failure: Option<String>,
}

/// The guests that run from a volume.
pub trait Guests {
    /// Does the work while those that write to files at or below `path` are frozen, and thaws them. The work is also done when that fails.
    fn frozen<T>(
        &self,
        volume: &Volume,
        path: &TreePath,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = (T, Freeze)>;
}

/// A snapshot without a freeze is better than none. So a failed freeze is only kept as the setting's trouble, until the next snapshot.
pub(crate) async fn take(
    volume: &Volume,
    setting: &impl Setting,
    name: &str,
    guests: Option<&impl Guests>,
) -> Result<Snapshot> {
    let (snapshot, failure) = match guests {
        Some(guests) => {
            take_frozen(volume, setting.path(), name, guests).await.map(|(taken, freeze)| (taken, freeze.failure))?
        }
        None => (snapshots::take(volume, setting.path(), name).await?, None),
    };
    let trouble = failure.map(|why| format!("its last snapshot is only crash-consistent: {why}"));
    settings::note_freeze(volume, setting, trouble.as_deref()).await?;
    Ok(snapshot)
}

/// Takes a snapshot, and records the state of its guests.
///
/// # Errors
/// When no snapshot was taken, or the cluster does not answer.
pub async fn take_frozen(
    volume: &Volume,
    path: &TreePath,
    name: &str,
    guests: &impl Guests,
) -> Result<(Snapshot, Freeze)> {
    let (taken, freeze) = guests.frozen(volume, path, snapshots::take(volume, path, name)).await;
    let snapshot = taken?;
    // Two hosts that record at once may drop an entry, and that snapshot then claims nothing.
    let (existing, before) = (snapshots::list(volume).await?, GuestStates::read(volume).await?);
    let state_of = |other: &Snapshot| if other.id == snapshot.id { Some(freeze.guests) } else { before.of(other.id) };
    let entries = existing.iter().filter_map(|other| Some([&key(other.id)[..], &[state_of(other)? as u8]].concat()));
    settings::store_guest_states(volume, &entries.flatten().collect::<Vec<u8>>()).await?;
    Ok((snapshot, freeze))
}

/// Ids are random, so half of one names its snapshot, and the entries of all snapshots fit into one extended attribute.
type Key = [u8; 8];

const fn key(id: SnapshotId) -> Key {
    (id.0 as u64).to_le_bytes()
}

/// Of the snapshots of one volume that were taken there with `--freeze`.
pub struct GuestStates(BTreeMap<Key, GuestState>);

impl GuestStates {
    /// # Errors
    /// When the cluster does not answer.
    pub async fn read(volume: &Volume) -> Result<Self> {
        let entry = |bytes: &[u8]| {
            let (key, state) = bytes.split_first_chunk()?;
            Some((*key, *GuestState::ALL.get(usize::from(*state.first()?))?))
        };
        Ok(Self(settings::guest_states(volume).await?.chunks(size_of::<Key>() + 1).filter_map(entry).collect()))
    }

    #[must_use]
    pub fn of(&self, snapshot: SnapshotId) -> Option<GuestState> {
        self.0.get(&key(snapshot)).copied()
    }
}
