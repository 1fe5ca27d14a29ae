//! Which replica of a disk the scrub verifies next, and how fast, so that none goes unverified for longer than the period.
//!
//! The oldest goes first, at the lowest pace that meets every deadline. Must not know: how a replica is verified.

use weft_store::scrub::ReplicaProgress;
use weft_types::PgId;

/// A small disk is read in bursts at this pace, and rests in between.
pub(super) const USUAL_BYTES_PER_SECOND: u64 = 4 << 20;
/// What a hard disk reads. An overdue round gets no more.
const MOST_BYTES_PER_SECOND: u64 = 200 << 20;
/// Of the period, one part in so many is kept in reserve: a day of 14.
const PARTS: u64 = 14;

#[derive(Clone, Copy, Debug)]
pub(super) struct Replica {
    pub(super) pg: PgId,
    pub(super) bytes: u64,
    pub(super) progress: ReplicaProgress,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Next {
    pub(super) pg: PgId,
    pub(super) bytes_per_second: u64,
}

/// `None` while the disk may rest.
pub(super) fn next(mut replicas: Vec<Replica>, now_seconds: u64, period_seconds: u64) -> Option<Next> {
    let reserve = (period_seconds / PARTS).max(1);
    let age = |replica: &Replica| now_seconds.saturating_sub(replica.progress.verified_at);
    replicas.sort_by_key(|replica| (replica.progress.verified_at, replica.pg));
    let (mut bytes, mut needed) = (0, 0);
    for replica in &replicas {
        bytes += replica.bytes;
        let seconds_left = period_seconds.saturating_sub(reserve + age(replica));
        // Past its deadline a replica still gets the reserve, or the pace would know no bounds.
        needed = needed.max(bytes / seconds_left.max(reserve));
    }
    let is_due = |replica: &&Replica| {
        let ReplicaProgress { was_verified, unrepairable_blocks, .. } = replica.progress;
        let rest = if unrepairable_blocks > 0 { reserve } else { period_seconds / 2 };
        !was_verified || age(replica) >= rest || needed >= USUAL_BYTES_PER_SECOND
    };
    let begun = replicas.iter().find(|replica| replica.progress.resume.is_some());
    let pg = begun.or_else(|| replicas.iter().find(is_due))?.pg;
    Some(Next { pg, bytes_per_second: needed.clamp(USUAL_BYTES_PER_SECOND, MOST_BYTES_PER_SECOND) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::VolumeId;

    const DAY: u64 = 24 * 3600;

    /// Scrubs a disk for 60 days. Returns the greatest age that a replica reached, and the highest pace.
    fn scrubbed(sizes: impl Iterator<Item = u64>) -> (u64, u64) {
        let progress = ReplicaProgress { was_verified: true, ..ReplicaProgress::default() };
        let replica = |(bytes, index)| Replica { pg: PgId { volume: VolumeId(1), index }, bytes, progress };
        let mut replicas: Vec<Replica> = sizes.zip(0..).map(replica).collect();
        let (mut now, mut oldest, mut fastest) = (0, 0, 0);
        while now < 60 * DAY {
            let Some(Next { pg, bytes_per_second }) = next(replicas.clone(), now, 14 * DAY) else {
                now += 3600;
                continue;
            };
            let replica = &mut replicas[usize::from(pg.index)];
            now += replica.bytes.div_ceil(bytes_per_second);
            (oldest, fastest) = (oldest.max(now - replica.progress.verified_at), fastest.max(bytes_per_second));
            replica.progress.verified_at = now;
        }
        (oldest, fastest)
    }

    #[test]
    fn a_full_disk_of_20_tb_is_verified_within_14_days_at_an_even_pace() {
        let (oldest, fastest) = scrubbed((0..100).map(|index| if index % 2 == 0 { 390 << 30 } else { 1 << 30 }));
        assert!(oldest <= 14 * DAY, "{oldest}");
        assert!(fastest < 20 << 20, "{fastest}");
    }

    #[test]
    fn a_small_disk_rests_for_half_the_period() {
        let (oldest, fastest) = scrubbed((0..32).map(|_| 1 << 30));
        assert!((7 * DAY..8 * DAY).contains(&oldest), "{oldest}");
        assert_eq!(fastest, USUAL_BYTES_PER_SECOND);
    }
}
