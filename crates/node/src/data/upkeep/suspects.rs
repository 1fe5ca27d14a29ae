//! Verifies and repairs the whole of each chunk in which anybody has met a bad block, without waiting for the scrub.
//!
//! Guarantees: such a chunk is a suspect of its store, and so in health, until all of it verifies; one chunk of a disk is read at a time,
//! at the rate of a verification on request. Must not know: who has met the block.

use super::background_work::{BackgroundWork, Occasion};
use super::repair::{Aim, ChunkRepair};
use super::verification::Verifications;
use crate::data::group_key::GroupKey;
use crate::data::groups::Machines;
use crate::data::host::Host;
use crate::data::settings::NodeSettings;
use crate::data::tasks::{Access, Rooms};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use weft_proto::admin::{WorkPace, WorkProgress};
use weft_types::{BootTime, ChunkId, DiskId, LogPosition, PgId};

/// Before each pass over the suspects of a disk. Whoever has met a bad block repairs it meanwhile.
const PASS_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a failed repair doubles up to this.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// Its limit for a chunk that was written or deleted since, which may have ended the damage.
const PAUSE_OF_CHANGED: Duration = Duration::from_secs(10);
/// The failure that is told, after some 15 s. Until then members may merely have yet to connect.
const TOLD_FAILURE: u32 = 4;
/// So many are looked at between two turns.
const SUSPECTS_PER_LOOK: usize = 256;
const LOOK_PAUSE: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(crate) struct Suspects {
    pub(super) verifications: Verifications,
    /// The disks whose task runs.
    running: Rc<RefCell<BTreeSet<DiskId>>>,
}

type Suspect = (PgId, ChunkId);

/// Of a chunk that could not be repaired.
#[derive(Clone, Copy)]
struct PutOff {
    failures: u32,
    at: BootTime,
    version: Option<LogPosition>,
}

impl PutOff {
    fn is_due(self, now: BootTime, version: Option<LogPosition>) -> bool {
        let longest = if version == self.version { LONGEST_PAUSE } else { PAUSE_OF_CHANGED };
        now.since(self.at) >= PASS_PAUSE.saturating_mul(2u32.saturating_pow(self.failures)).min(longest)
    }
}

impl<N: Access> BackgroundWork<N> for Suspects {
    fn name(&self) -> &'static str {
        "repair"
    }

    fn state(&self, rooms: &Rooms<'_, N::Host>) -> (String, Option<WorkProgress>) {
        let chunks: u64 = rooms.machines.disks.healthy().map(|(_, disk)| disk.store.known_damage().chunks).sum();
        let state = if chunks == 0 { "idle".to_owned() } else { format!("fetches good copies for chunks: {chunks}") };
        (state, None)
    }

    fn pace(&self, _: &NodeSettings) -> WorkPace {
        WorkPace::BytesPerSecondAndDisk(self.verifications.bytes_per_second())
    }

    fn step(&mut self, occasion: Occasion, rooms: &mut Rooms<'_, N::Host>, node: &N) {
        let machines = &mut rooms.machines;
        accuse(machines);
        if occasion != Occasion::Tick || !machines.run.is_running() {
            return;
        }
        for (id, disk) in machines.disks.healthy() {
            disk.store.take_uncopied_blocks().into_iter().for_each(|it| disk.store.suspect(it.pg, it.chunk));
            if !disk.store.suspects_after(None, 1).is_empty() && self.running.borrow_mut().insert(id) {
                let (node, verifications, running) =
                    (node.clone(), self.verifications.clone(), Rc::clone(&self.running));
                machines.host.spawn(async move {
                    repair_all(&node, &verifications, id).await;
                    running.borrow_mut().remove(&id);
                });
            }
        }
    }
}

/// Makes suspects of the chunks in which reads have met bad blocks.
fn accuse<H: Host>(machines: &mut Machines<'_, H>) {
    for (key, chunk) in machines.counters.damage.take_met() {
        machines.disks.get(key.disk).into_iter().for_each(|disk| disk.store.suspect(key.pg, chunk));
    }
}

/// Ends when the disk has no suspect left, or is out of service.
async fn repair_all<N: Access>(node: &N, verifications: &Verifications, disk: DiskId) -> Option<()> {
    let (host, mut put_off) = (node.host(), BTreeMap::<Suspect, PutOff>::new());
    loop {
        host.sleep(PASS_PAUSE).await;
        let (mut of_last_pass, mut last) = (std::mem::take(&mut put_off), None);
        while let Some(page) = Some(suspects_after(node, disk, last)?).filter(|page| !page.is_empty()) {
            for (suspect @ (pg, chunk), version) in page {
                last = Some(suspect);
                let before = of_last_pass.remove(&suspect);
                let failures = before.map_or(0, |it| it.failures);
                if let Some(before) = before.filter(|it| !it.is_due(host.now(), version)) {
                    put_off.insert(suspect, before);
                } else if !repair(node, verifications, (GroupKey { pg, disk }, chunk), failures).await {
                    put_off.insert(suspect, PutOff { failures: failures + 1, at: host.now(), version });
                }
            }
            host.sleep(LOOK_PAUSE).await;
        }
        last?;
    }
}

/// With their versions.
fn suspects_after<N: Access>(
    node: &N,
    disk: DiskId,
    last: Option<Suspect>,
) -> Option<Vec<(Suspect, Option<LogPosition>)>> {
    node.act(|rooms| {
        let machines = &rooms.machines;
        let disk = machines.disks.get(disk).filter(|disk| disk.failure().is_none() && machines.run.is_running())?;
        let with_version = |(pg, chunk)| ((pg, chunk), disk.store.chunk_info(pg, chunk).map(|info| info.version));
        Some(disk.store.suspects_after(last, SUSPECTS_PER_LOOK).into_iter().map(with_version).collect())
    })
}

/// Whether all of the chunk verifies now.
async fn repair<N: Access>(
    node: &N,
    verifications: &Verifications,
    (key, chunk): (GroupKey, ChunkId),
    failures: u32,
) -> bool {
    let is_suspect =
        node.act(|rooms| rooms.machines.disks.get(key.disk).is_some_and(|disk| disk.store.is_suspect(key.pg, chunk)));
    if !is_suspect {
        return true;
    }
    // Waiting for one chunk would hold up the others.
    let (mut repair, mut due) = (ChunkRepair::new(Aim::Repair, Duration::ZERO), node.host().now());
    if verifications.read_chunk(node, (key, chunk), &mut due, &mut repair).await.is_err() {
        return false;
    }
    if failures + 1 == TOLD_FAILURE {
        repair.give_up(node);
    }
    repair.end(node, key, chunk);
    repair.left.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_beyond_repair_is_tried_less_and_less_often_unless_it_changes() {
        let version = Some(LogPosition::ZERO);
        let pause = |failures, now_version| {
            let put_off = PutOff { failures, at: BootTime::default(), version };
            (0..1000).find(|seconds| put_off.is_due(BootTime::from_millis(seconds * 1000), now_version))
        };
        assert_eq!([1, 2, 4, 100].map(|failures| pause(failures, version)), [2, 4, 16, 300].map(Some));
        assert_eq!(pause(100, None), Some(10));
    }
}
