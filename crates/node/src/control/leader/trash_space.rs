//! Frees space on a disk by purging a trash: measures its oldest files, and commits the purge of as many as it takes (design 17.2).
//!
//! Guarantees: a file that cannot be measured counts as enough, so a slow group delays a purge by a second and never widens it.

use super::extents::Extents;
use super::leadership::Leadership;
use crate::control::cluster::maps::Maps;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use weft_local::clock::wall_clock;
use weft_meta::Command;
use weft_meta::leader::SpaceWanted;
use weft_meta::namespace::trash::candidates;
use weft_raft::MetaGroup;

const MEASURE_TIMEOUT: Duration = Duration::from_secs(1);
/// What has been measured by then is purged, because writers may wait for it.
const COMMIT_AFTER: Duration = Duration::from_millis(300);

pub(super) async fn free(
    leader: &Rc<Leadership>,
    (group, maps, extents): (&MetaGroup, &Maps, &Extents),
    SpaceWanted { volume, disk, bytes, shortage }: SpaceWanted,
) {
    let (mut lacking_bytes, mut last) = (bytes, 0);
    while lacking_bytes > 0 {
        let Ok(oldest) = group.read(|view| candidates(view, volume, shortage, wall_clock())) else { return };
        let (map, began, before) = (maps.current(), Instant::now(), last);
        for candidate in oldest.into_iter().filter(|candidate| candidate.number > before) {
            last = candidate.number;
            for object in candidate.objects {
                let measured = timeout(MEASURE_TIMEOUT, extents.bytes_on(&map, (volume, disk), object)).await;
                lacking_bytes = measured.ok().flatten().map_or(0, |bytes| lacking_bytes.saturating_sub(bytes));
                if lacking_bytes == 0 {
                    break;
                }
            }
            if lacking_bytes == 0 || began.elapsed() >= COMMIT_AFTER {
                break;
            }
        }
        if last == before || leader.commit(Command::PurgeForSpace { volume, last }).await.is_err() {
            return;
        }
    }
}
