//! Paces the writes to slow disks whose journals fill up, on this node and on others (design 12.2).
//!
//! A hard disk drains its journal a hundred times slower than guests can fill it. Without pacing they would run at full speed and then stand
//! still until a checkpoint ends. Guarantees: the pace settles at the rate of the disk, before the journal is full; no write waits longer than
//! `MAX_WAIT`; sessions get equal shares, however deep their queues are. Must not know: what is written.

use crate::mutants::{Mutant, planted};
use std::collections::BTreeMap;
use std::time::Duration;
use weft_types::{BootTime, DiskId, SessionId};

/// Share of the journal from which writes are paced.
const PACE_FROM_SHARE: f64 = 0.7;
/// A resync stops here, so that it leaves the guests a part of the disk's rate.
pub(crate) const RESYNC_UNTIL_SHARE: f64 = 0.75;
/// Halfway between `PACE_FROM_SHARE` and a full journal: about what three primaries together can write to a hard disk.
const MIDDLE_SPACING: Duration = Duration::from_millis(20);
const MAX_SPACING: Duration = Duration::from_secs(1);
/// A write whose slot is further away is refused, and books none.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(2);
/// The sender repeats its word with every tick.
const HOLDS_FOR: Duration = Duration::from_secs(1);
/// So many bytes take a hard disk about as long as one seek.
const BYTES_PER_SEEK: u32 = 512 << 10;

/// The time between two writes of one primary's node, as in the write throttle of ZFS. `None` below `PACE_FROM_SHARE`.
pub(crate) fn spacing_at(share: f64) -> Option<Duration> {
    let x = ((share - PACE_FROM_SHARE) / (1.0 - PACE_FROM_SHARE)).min(0.999);
    (x > 0.0 && !planted(Mutant::NeverPace)).then(|| MIDDLE_SPACING.mul_f64(x / (1.0 - x)).min(MAX_SPACING))
}

struct Pace {
    spacing: Duration,
    heard_at: BootTime,
    next_slots: BTreeMap<SessionId, BootTime>,
}

#[derive(Default)]
pub(crate) struct Pacing {
    disks: BTreeMap<DiskId, Pace>,
}

impl Pacing {
    pub(crate) fn is_idle(&self) -> bool {
        self.disks.is_empty()
    }

    pub(crate) fn heard(&mut self, disk: DiskId, spacing: Duration, now: BootTime) {
        let next_slots = self.disks.remove(&disk).map(|pace| pace.next_slots).unwrap_or_default();
        self.disks.insert(disk, Pace { spacing: spacing.min(MAX_SPACING), heard_at: now, next_slots });
    }

    pub(crate) fn expire(&mut self, now: BootTime) {
        self.disks.retain(|_, pace| now.since(pace.heard_at) < HOLDS_FOR);
    }

    /// Until the session has a slot on each paced disk among `members`.
    pub(crate) fn delay(
        &self,
        members: impl IntoIterator<Item = DiskId>,
        session: SessionId,
        now: BootTime,
    ) -> Duration {
        let slots = members.into_iter().filter_map(|disk| self.disks.get(&disk)?.next_slots.get(&session).copied());
        slots.fold(now, BootTime::max).since(now)
    }

    /// Takes those slots.
    pub(crate) fn book(
        &mut self,
        members: impl IntoIterator<Item = DiskId>,
        session: SessionId,
        bytes: usize,
        now: BootTime,
    ) {
        let seeks = 1.0 + bytes as f64 / f64::from(BYTES_PER_SEEK);
        for disk in members {
            let Some(pace) = self.disks.get_mut(&disk) else { continue };
            pace.next_slots.retain(|_, next| *next > now);
            let own = pace.next_slots.remove(&session).unwrap_or(now);
            let sessions = 1.0 + pace.next_slots.len() as f64;
            pace.next_slots.insert(session, own + pace.spacing.mul_f64(seeks * sessions));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;

    const DISK: DiskId = DiskId(1);

    /// The delay of a write, unless it is refused.
    fn write(pacing: &mut Pacing, disk: DiskId, session: u64, bytes: usize, now: BootTime) -> Option<Duration> {
        let delay = Some(pacing.delay([disk], SessionId(session), now)).filter(|delay| *delay <= MAX_WAIT)?;
        pacing.book([disk], SessionId(session), bytes, now);
        Some(delay)
    }

    /// 32 writers fill a journal of 20,000 entries that drains 750 every ten seconds. Returns the fewest writes in a second of the last minute.
    fn slowest_second() -> u32 {
        let (mut pacing, mut backlog, mut seconds) = (Pacing::default(), 0_u32, [0; 180]);
        let mut booked: [Option<BootTime>; 32] = [None; 32];
        for ms in 0..180_000 {
            let now = BootTime::from_millis(ms);
            if ms % 10_000 == 0 {
                backlog = backlog.saturating_sub(750);
            }
            if let Some(spacing) = spacing_at(f64::from(backlog) / 20_000.0).filter(|_| ms % 50 == 0) {
                pacing.heard(DISK, spacing, now);
            }
            pacing.expire(now);
            for slot in &mut booked {
                *slot = slot.or_else(|| Some(now + write(&mut pacing, DISK, 1, 4096, now)?));
                if backlog < 20_000 && slot.take_if(|at| *at <= now).is_some() {
                    backlog += 1;
                    seconds[ms as usize / 1000] += 1;
                }
            }
        }
        seconds[120..].iter().copied().min().unwrap()
    }

    #[test]
    fn writers_settle_at_the_rate_of_the_disk_and_never_stand_still() {
        assert!((50..=75).contains(&slowest_second()), "{}", slowest_second());
        plant(Some(Mutant::NeverPace));
        assert_eq!(slowest_second(), 0);
    }

    #[test]
    fn a_session_does_not_wait_behind_the_queue_of_another() {
        let (mut pacing, now) = (Pacing::default(), BootTime::from_millis(1000));
        pacing.heard(DISK, MIDDLE_SPACING, now);
        while write(&mut pacing, DISK, 1, 0, now).is_some() {}
        let slots = [(); 2].map(|()| write(&mut pacing, DISK, 2, 0, now));
        assert_eq!(slots, [Some(Duration::ZERO), Some(2 * MIDDLE_SPACING)]);
    }

    #[test]
    fn only_groups_on_the_disk_wait_and_only_while_it_asks() {
        let (mut pacing, now) = (Pacing::default(), BootTime::from_millis(1000));
        pacing.heard(DISK, Duration::MAX, now);
        let slots = [DISK, DISK, DiskId(2), DISK, DISK].map(|disk| write(&mut pacing, disk, 1, 0, now));
        assert_eq!(slots, [Some(Duration::ZERO), Some(MAX_SPACING), Some(Duration::ZERO), Some(MAX_WAIT), None]);
        pacing.expire(now + HOLDS_FOR);
        assert!(pacing.is_idle());
    }
}
