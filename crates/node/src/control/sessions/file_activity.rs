//! Recent I/O on each file as the mounts report it, for `weft top`.
//!
//! Guarantees: bounded, and forgotten after some seconds. It is not replicated: a new leader gets the next reports. Must not know: names of mounts.

use super::alternations::Alternations;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;
use weft_proto::admin::{ContestedImage, MountUse};
use weft_proto::waits::{FileWaits, WaitReason};
use weft_types::limits::{MAX_FILES_TOLD, MAX_PATH_TOLD_BYTES};
use weft_types::{BootTime, SessionId, VolumeId};

/// Several times as long as a mount waits between two words.
const KEPT: Duration = Duration::from_secs(12);

#[derive(Default)]
pub(crate) struct FileActivity {
    uses: RefCell<BTreeMap<SessionId, (BootTime, MountUse)>>,
    waits: RefCell<BTreeMap<SessionId, (BootTime, Vec<FileWaits>)>>,
    alternations: RefCell<Alternations>,
}

impl FileActivity {
    /// Whatever is beyond the limits is left out.
    pub(crate) fn told(&self, now: BootTime, volume: Option<VolumeId>, mut told: MountUse) {
        told.files.truncate(MAX_FILES_TOLD);
        told.files.retain(|file| file.path.len() <= MAX_PATH_TOLD_BYTES);
        volume.into_iter().for_each(|volume| self.alternations.borrow_mut().hear(now, volume, &told));
        let mut uses = self.uses.borrow_mut();
        uses.retain(|_, (at, _)| now.since(*at) < KEPT);
        uses.insert(told.session, (now, told));
    }

    pub(crate) fn told_waits(&self, now: BootTime, session: SessionId, mut files: Vec<FileWaits>) {
        files.truncate(MAX_FILES_TOLD);
        files.retain(|file| file.path.len() <= MAX_PATH_TOLD_BYTES && file.requests.len() <= WaitReason::COUNT);
        let mut waits = self.waits.borrow_mut();
        waits.retain(|_, (at, _)| now.since(*at) < KEPT);
        waits.insert(session, (now, files));
    }

    pub(crate) fn waits(&self, now: BootTime) -> Vec<(SessionId, Vec<FileWaits>)> {
        let waits = self.waits.borrow();
        waits
            .iter()
            .filter(|(_, (at, _))| now.since(*at) < KEPT)
            .map(|(session, (_, files))| (*session, files.clone()))
            .collect()
    }

    /// The files that two mounts keep writing.
    pub(crate) fn written_in_turn(&self, now: BootTime) -> Vec<ContestedImage> {
        self.alternations.borrow().found(now)
    }

    pub(crate) fn lately(&self, now: BootTime) -> Vec<MountUse> {
        let uses = self.uses.borrow();
        uses.values().filter(|(at, _)| now.since(*at) < KEPT).map(|(_, told)| told.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_proto::control::FileUse;

    #[test]
    fn what_was_told_is_bounded_and_forgotten() {
        let uses = FileActivity::default();
        let file = |length| FileUse { path: vec![b'x'; length], ..FileUse::default() };
        let told = |session, files| MountUse { session: SessionId(session), over_ms: 5000, files };
        uses.told(BootTime::from_millis(0), None, told(1, vec![file(5); MAX_FILES_TOLD + 9]));
        uses.told(BootTime::from_millis(9000), None, told(2, vec![file(5), file(MAX_PATH_TOLD_BYTES + 1)]));
        let files =
            |now| uses.lately(BootTime::from_millis(now)).iter().map(|told| told.files.len()).collect::<Vec<_>>();
        assert_eq!(files(10_000), [MAX_FILES_TOLD, 1]);
        assert_eq!(files(20_000), [1]);
        assert!(files(30_000).is_empty());
    }
}
