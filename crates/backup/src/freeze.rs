//! Snapshots of guests whose file systems are frozen meanwhile. Must not know: how a guest is reached.

use crate::error::Result;
use crate::path::TreePath;
use crate::series::Interval;
use crate::settings::{self, Setting};
use crate::snapshots;
use crate::time_of_day::TimeOfDay;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weft_volume::{Snapshot, SnapshotId, Volume};

/// How long a due snapshot waits for a machine that can freeze: a tick of its timer, and the other snapshots of that run.
pub(crate) const LEFT_TO_OTHERS_SECONDS: u64 = 300;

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
    /// `None` when a guest may have run that was not found. The snapshot then claims nothing.
    pub guests: Option<GuestState>,
    /// What an administrator has to fix. A guest that is paused or boots is not frozen, and is no failure.
    pub failure: Option<String>,
}

/// The guests that run from a volume.
pub trait Guests {
    /// Whether this machine may find out where guests run. Without that it freezes none.
    fn can_freeze(&self) -> bool;

    /// Tells the operator that the due snapshot of `path` is left to a machine that can.
    fn say_left_to_others(&self, path: &TreePath);

    /// Does the work while those that write to files at or below `path` are frozen, and thaws them. The work is also done when that fails.
    fn frozen<T, E>(
        &self,
        volume: &Volume,
        path: &TreePath,
        work: impl Future<Output = std::result::Result<T, E>>,
    ) -> impl Future<Output = (std::result::Result<T, E>, Freeze)>;
}

/// When a setting takes its snapshots.
#[derive(Clone, Copy)]
pub(crate) struct Timing<'a> {
    pub(crate) every: Interval,
    pub(crate) at: Option<&'a TimeOfDay>,
    /// That of the newest.
    pub(crate) last_seconds: Option<i64>,
}

impl Timing<'_> {
    /// Whether a snapshot that is due may wait. It never waits after an interval without one: a run by cron may come only at the
    /// beginning of each interval.
    fn can_wait(self, set_seconds: Option<i64>, now: Timestamp) -> bool {
        let slot_at = |seconds| Some(self.every.slot_at(self.at, Timestamp::from_second(seconds).ok()?)?.as_second());
        let (Some(slot), Some(latest)) = (slot_at(now.as_second()), self.last_seconds.max(set_seconds)) else {
            return false;
        };
        let waited_seconds = now.as_second().abs_diff(slot.max(set_seconds.unwrap_or(slot)));
        waited_seconds < LEFT_TO_OTHERS_SECONDS.min(self.every.seconds() / 2)
            && slot_at(slot - 1).is_none_or(|previous| latest >= previous)
    }
}

/// Whether this run leaves a due snapshot to a machine that can freeze. It does so for minutes only, because there may be none.
pub(crate) async fn leaves_to_others(
    volume: &Volume,
    setting: &impl Setting,
    guests: Option<&impl Guests>,
    (timing, now): (Timing<'_>, Timestamp),
) -> Result<bool> {
    let Some(guests) = guests.filter(|guests| !guests.can_freeze()) else { return Ok(false) };
    let leaves = timing.can_wait(settings::since_seconds_in(&settings::state_of(volume, setting).await?, setting), now);
    if leaves {
        guests.say_left_to_others(setting.path());
    }
    Ok(leaves)
}

/// A snapshot without a freeze, or without one of its files, is better than none. So either is only kept as the setting's trouble,
/// until the next snapshot.
pub(crate) async fn take(
    volume: &Volume,
    setting: &impl Setting,
    name: &str,
    guests: Option<&impl Guests>,
) -> Result<Snapshot> {
    let path = setting.path();
    let begin = snapshots::begin_what_can_be(volume, path, name);
    let (snapshot, failure) = match guests {
        Some(guests) => {
            with_frozen(volume, path, begin, guests).await.map(|(taken, freeze)| (taken, freeze.failure))?
        }
        None => (snapshots::finish(volume, path, begin.await?).await?, None),
    };
    let lack = snapshots::left_out(volume, &snapshot).await?.map(|files| {
        format!("its last snapshot lacks {files}, with too many layers: run `weft image flatten` on each")
    });
    let trouble = lack.or(failure.map(|why| format!("its last snapshot is only crash-consistent: {why}")));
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
    with_frozen(volume, path, snapshots::begin(volume, path, name), guests).await
}

async fn with_frozen(
    volume: &Volume,
    path: &TreePath,
    begin: impl Future<Output = Result<weft_volume::Sealed>>,
    guests: &impl Guests,
) -> Result<(Snapshot, Freeze)> {
    let (taken, freeze) = guests.frozen(volume, path, begin).await;
    let snapshot = snapshots::finish(volume, path, taken?).await?;
    // Two hosts that record at once may drop an entry, and that snapshot then claims nothing.
    let (existing, before) = (snapshots::list(volume).await?, GuestStates::read(volume).await?);
    let state_of = |other: &Snapshot| if other.id == snapshot.id { freeze.guests } else { before.of(other.id) };
    let entries = existing
        .iter()
        .filter(|other| part(other.id) == part(snapshot.id))
        .filter_map(|other| Some([&key(other.id)[..], &[state_of(other)? as u8]].concat()));
    settings::store_guest_states(volume, part(snapshot.id), &entries.flatten().collect::<Vec<u8>>()).await?;
    Ok((snapshot, freeze))
}

/// Ids are random, so half of one names its snapshot.
type Key = [u8; 8];

/// The extended attribute that has a snapshot's entry. One could not hold those of a volume at its limit.
const fn part(id: SnapshotId) -> u8 {
    key(id)[0] % 32
}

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

#[cfg(test)]
mod tests {
    use super::*;
    use std::num::NonZeroU32;

    const HOUR: i64 = 3600;

    #[test]
    fn a_due_snapshot_waits_for_minutes_and_never_in_two_intervals_in_a_row() {
        let waits = |every_seconds, last_seconds, set_seconds, now| {
            let timing = Timing { every: Interval(NonZeroU32::new(every_seconds).unwrap()), at: None, last_seconds };
            timing.can_wait(set_seconds, Timestamp::from_second(now).unwrap())
        };
        let hourly = |last, set, now| waits(3600, last, set, now);
        assert_eq!([0, 299, 300].map(|late| hourly(Some(9 * HOUR), Some(0), 10 * HOUR + late)), [true, true, false]);
        assert!(!hourly(Some(9 * HOUR - 1), Some(0), 10 * HOUR), "the interval before has no snapshot");
        let set = 10 * HOUR + 1000;
        assert_eq!([0, 300].map(|late| hourly(None, Some(set), set + late)), [true, false], "a new schedule");
        assert!(!hourly(None, None, 10 * HOUR));
        assert_eq!([29, 30].map(|late| waits(60, Some(HOUR - 60), Some(0), HOUR + late)), [true, false]);
    }
}
