//! Finds the files that two mounts write in turn, from the mounts' reports of their I/O (design 4.9).
//!
//! Guarantees: one entry for each file that was written in the last minutes. Must not know: whether a file is an image, or shared on purpose.

use std::collections::BTreeMap;
use std::time::Duration;
use weft_proto::admin::{ContestedImage, MountUse};
use weft_types::{BootTime, SessionId, VolumeId};

/// The last report of a migration's source can follow the first of its destination, which makes three changes of the writer. A
/// migration there and back makes six.
const LEAST_CHANGES: u32 = 8;
/// An idle guest writes its journal more often than this.
const LONGEST_PAUSE: Duration = Duration::from_secs(120);

#[derive(Clone, Copy)]
struct Writers {
    latest: SessionId,
    previous: SessionId,
    changes: u32,
    /// The last change of the writer, or the first write.
    changed_at: BootTime,
}

#[derive(Default)]
pub(super) struct Alternations {
    files: BTreeMap<(VolumeId, Vec<u8>), Writers>,
    swept_at: BootTime,
}

impl Alternations {
    pub(super) fn hear(&mut self, now: BootTime, volume: VolumeId, report: &MountUse) {
        if now.since(self.swept_at) >= LONGEST_PAUSE / 10 {
            self.files.retain(|_, writers| now.since(writers.changed_at) < LONGEST_PAUSE);
            self.swept_at = now;
        }
        let session = report.session;
        for file in report.files.iter().filter(|file| file.writes > 0) {
            let first = Writers { latest: session, previous: session, changes: 0, changed_at: now };
            let writers = self.files.entry((volume, file.path.clone())).or_insert(first);
            if writers.latest != session {
                let changes = writers.changes.saturating_add(1);
                *writers = Writers { previous: writers.latest, changes, ..first };
            }
        }
    }

    pub(super) fn found(&self, now: BootTime) -> Vec<ContestedImage> {
        let goes_on =
            |writers: &Writers| writers.changes >= LEAST_CHANGES && now.since(writers.changed_at) < LONGEST_PAUSE;
        let found = self.files.iter().filter(|(_, writers)| goes_on(writers));
        found
            .map(|((volume, path), Writers { latest, previous, .. })| ContestedImage {
                volume: *volume,
                path: path.clone(),
                sessions: [*latest.min(previous), *latest.max(previous)],
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_proto::control::FileUse;

    /// Each pair is a second, and the session that reports writes then.
    fn found_after(reports: &[(u64, u64)], at_second: u64) -> Vec<[SessionId; 2]> {
        let (mut alternations, at) = (Alternations::default(), |second| BootTime::ZERO + Duration::from_secs(second));
        for (second, session) in reports {
            let files = vec![FileUse { path: b"a.raw".to_vec(), writes: 1, ..FileUse::default() }];
            alternations.hear(
                at(*second),
                VolumeId(1),
                &MountUse { session: SessionId(*session), over_ms: 4000, files },
            );
        }
        alternations.found(at(at_second)).into_iter().map(|image| image.sessions).collect()
    }

    #[test]
    fn two_mounts_that_keep_writing_are_found_and_migrations_are_not() {
        let in_turn: Vec<_> = (0..10).map(|turn| (30 * turn, 1 + turn % 2)).collect();
        assert_eq!(found_after(&in_turn, 280), [[SessionId(1), SessionId(2)]]);
        assert!(found_after(&in_turn, 400).is_empty());
        let there_and_back = [(0, 1), (4, 2), (5, 1), (8, 2), (12, 2), (16, 1), (17, 2), (20, 1), (24, 1)];
        assert!(found_after(&there_and_back, 25).is_empty());
        let hourly: Vec<_> = (0..20).map(|turn| (3600 * turn, 1 + turn % 2)).collect();
        assert!(found_after(&hourly, 19 * 3600).is_empty());
    }
}
