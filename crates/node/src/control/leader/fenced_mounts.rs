//! The images of the guests that lost their mount by an eviction, for health. The fence frees their locks, which were the only record.
//!
//! Guarantees: an image is listed until a guest starts on it, and for an hour at most. It is not replicated: a new leader knows none.

use std::collections::BTreeMap;
use std::time::Duration;
use weft_proto::admin::{LockState, LockSummary};
use weft_proto::control::FencedMount;
use weft_proto::namespace::{LockChange, Mutation};
use weft_types::{BootTime, SessionId, SessionKind, VolumeId};

const KEPT_FOR: Duration = Duration::from_secs(3600);
const MOST_MOUNTS: usize = 64;

#[derive(Default)]
pub(crate) struct FencedMounts(BTreeMap<SessionId, (BootTime, FencedMount)>);

impl FencedMounts {
    /// `locks` are those of the session's volume.
    pub(crate) fn evicting(&mut self, session: SessionId, locks: &[LockSummary], now: BootTime) {
        let of_guests = locks.iter().filter(|lock| lock.state == LockState::Held && lock.range.is_of_writing_guest());
        let (own, others): (Vec<_>, Vec<_>) = of_guests.partition(|lock| lock.session == session);
        let is_of_mount = |place: &str| SessionKind::of(place) == SessionKind::Ordinary && place.starts_with('/');
        let Some(first) = own.first().filter(|lock| is_of_mount(&lock.mount_point)) else { return };
        // A guest that starts takes its own locks before it tests for those of its predecessor.
        let images =
            own.iter().map(|lock| lock.inode).filter(|inode| others.iter().all(|lock| lock.inode != *inode)).collect();
        let (host, mount_point) = (first.host.clone(), first.mount_point.clone());
        self.0.insert(session, (now, FencedMount { host, mount_point, volume: first.volume, images, seconds_ago: 0 }));
        if self.0.len() > MOST_MOUNTS {
            self.0.pop_first();
        }
    }

    pub(crate) fn take_in(&mut self, session: SessionId, volume: VolumeId, mutation: &Mutation) {
        if let Mutation::Lock { inode, change: LockChange::Set { range, .. } } = mutation
            && range.is_of_writing_guest()
            && !self.0.contains_key(&session)
        {
            for (_, mount) in self.0.values_mut().filter(|(_, mount)| mount.volume == volume) {
                mount.images.retain(|image| image != inode);
            }
        }
    }

    pub(crate) fn list(&mut self, now: BootTime) -> Vec<FencedMount> {
        self.0.retain(|_, (at, mount)| now.since(*at) < KEPT_FOR && !mount.images.is_empty());
        self.0
            .values()
            .map(|(at, mount)| FencedMount { seconds_ago: now.since(*at).as_secs(), ..mount.clone() })
            .collect()
    }
}
