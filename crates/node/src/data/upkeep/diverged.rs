//! Saves and reports the committed writes that only a returning replica has, before a resync overwrites them or the replica is deleted
//! (design 5.17).
//!
//! Guarantees: without an accepted loss, the replica stays untouched until every copy is durable; a disk saves for one member at a time.
//! Must not know: how a divergence is found.

use super::aside::{self, NotSaved};
use super::background_work::{BackgroundWork, Occasion};
use crate::bridge::ToControl;
use crate::data::group_key::GroupKey;
use crate::data::host::Host;
use crate::data::settings::NodeSettings;
use crate::data::tasks::{Access, Rooms};
use crate::mutants::{Mutant, planted};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use weft_proto::admin::{WorkPace, WorkProgress};
use weft_replication::{Divergence, DivergenceCause, Event};
use weft_store::scrub::{AsideDir, write_note};
use weft_types::{ChunkId, DiskId, EventKind, LogPosition};

/// The data thread looks at so many chunks between two turns.
const CHUNKS_PER_PAGE: usize = 1024;
const PAGE_PAUSE: Duration = Duration::from_millis(1);
/// The pause after a failed save, which usually fails until the administrator has freed space.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The replicas whose failed save was reported in an event. Clones share the set.
#[derive(Clone, Default)]
pub(super) struct Reported(Rc<RefCell<BTreeSet<GroupKey>>>);

#[derive(Default)]
pub(crate) struct Diverged {
    busy_disks: Rc<RefCell<BTreeSet<DiskId>>>,
    reported: Reported,
}

impl<N: Access> BackgroundWork<N> for Diverged {
    fn name(&self) -> &'static str {
        "diverged replicas"
    }

    fn state(&self, _: &Rooms<'_, N::Host>) -> (String, Option<WorkProgress>) {
        let state = match (self.busy_disks.borrow().len(), self.reported.0.borrow().len()) {
            (0, 0) => "none".to_owned(),
            (_, 0) => "saves their chunks".to_owned(),
            (_, failing) => format!("cannot save their chunks: {failing}"),
        };
        (state, None)
    }

    fn pace(&self, _: &NodeSettings) -> WorkPace {
        WorkPace::AtATime(1)
    }

    fn step(&mut self, occasion: Occasion, Rooms { machines, .. }: &mut Rooms<'_, N::Host>, node: &N) {
        if occasion != Occasion::Tick {
            return;
        }
        self.reported.0.borrow_mut().retain(|key| machines.groups.groups.contains_key(key));
        machines.groups.diverged.retain(|&key, &mut divergence| {
            if !self.busy_disks.borrow_mut().insert(key.disk) {
                return true;
            }
            let (node, busy_disks, reported) = (node.clone(), Rc::clone(&self.busy_disks), self.reported.clone());
            machines.host.spawn(async move {
                let is_released = release(&node, key, divergence, &reported).await;
                busy_disks.borrow_mut().remove(&key.disk);
                if !is_released {
                    node.host().sleep(RETRY_PAUSE).await;
                }
                let event = if is_released { Event::DivergedReleased(divergence) } else { Event::DivergedKept };
                node.act(|rooms| rooms.machines.step(key, event));
                node.settle();
            });
            false
        });
    }
}

/// Saves the chunks that the diverged entries have changed. Returns whether the replica may now be overwritten or deleted.
pub(super) async fn release<N: Access>(node: &N, key: GroupKey, divergence: Divergence, reported: &Reported) -> bool {
    let Some((path, chunks, has_removed)) = survey(node, key, divergence.after).await else { return false };
    // Entries that open an epoch, and those of other replicas' resyncs, change nothing here.
    if chunks == 0 && !has_removed {
        return true;
    }
    let (directory, kind, why) = match divergence.cause {
        DivergenceCause::AcceptedLoss => {
            (AsideDir::Outvoted, EventKind::ReplicaOutvoted, "changes that the group gave up while the disk was away")
        }
        DivergenceCause::Unexplained => {
            (AsideDir::Diverged, EventKind::ReplicasDiffer, "acknowledged changes that the other replicas have lost")
        }
    };
    let (GroupKey { pg, disk }, Divergence { after, end, .. }) = (key, divergence);
    let what = format!(
        "group {pg} on disk {disk}: the replica has returned with {why} ({chunks} chunks, log positions {after} to {end})"
    );
    let (is_released, outcome) = match save(node, key, (after, chunks), directory, what.clone()).await {
        Ok(()) => (true, format!("its copies of them are in {}", path.join(directory.name()).display())),
        Err(NotSaved::NotNow) => return false,
        // The loss is known already, and holding the replica back would cost redundancy too.
        Err(NotSaved::Failed(error)) if directory == AsideDir::Outvoted || planted(Mutant::ReleaseUnsaved) => {
            (true, format!("they could not all be saved: {error}"))
        }
        Err(NotSaved::Failed(error)) => (
            false,
            format!(
                "it stays as it is, because they cannot be saved ({error}): free space on that disk, or replace it"
            ),
        ),
    };
    if is_released {
        reported.0.borrow_mut().remove(&key);
    }
    if is_released || reported.0.borrow_mut().insert(key) {
        let text = format!("{what}; {outcome}");
        tracing::warn!("{text}");
        node.act(|rooms| rooms.machines.tell_control(ToControl::Event(kind, text)));
    }
    is_released
}

/// The disk's path, how many chunks have changed behind a position, and whether any were removed.
async fn survey<N: Access>(node: &N, key: GroupKey, after: LogPosition) -> Option<(std::path::PathBuf, u64, bool)> {
    let (mut chunks, mut next) = (0, Some(ChunkId::FIRST));
    while let Some(from) = next {
        let changed;
        (changed, next) = changed_page(node, key, from, after).await?;
        chunks += changed.len() as u64;
    }
    node.act(|rooms| {
        let disk = rooms.machines.disks.get(key.disk)?;
        let removals = disk.store.removed_since(key.pg, after).ok()?;
        Some((disk.path.clone(), chunks, !(removals.chunks.is_empty() && removals.removed.is_empty())))
    })
}

async fn save<N: Access>(
    node: &N,
    key: GroupKey,
    (after, mut chunks_left): (LogPosition, u64),
    directory: AsideDir,
    note: String,
) -> Result<(), NotSaved> {
    if directory == AsideDir::Diverged {
        // Health goes by this directory, also if no copy fits or the entries have only removed chunks.
        let writing = node.act(|rooms| {
            let files = rooms.machines.disks.get(key.disk)?.disk.clone();
            Some(rooms.machines.disks.run_for_task(key.disk, move || write_note(&files, key.pg, after, &note)))
        });
        writing.ok_or(NotSaved::NotNow)?.await.map_err(|_| NotSaved::NotNow)?.map_err(NotSaved::Failed)?;
    }
    let mut next = Some(ChunkId::FIRST);
    while let Some(from) = next {
        let changed;
        (changed, next) = changed_page(node, key, from, after).await.ok_or(NotSaved::NotNow)?;
        for chunk in changed {
            aside::save(node, (key, chunk), directory, chunks_left).await?;
            chunks_left = chunks_left.saturating_sub(1);
        }
    }
    Ok(())
}

/// The chunks of one page that have changed behind a position, and where the next page begins.
async fn changed_page<N: Access>(
    node: &N,
    key: GroupKey,
    from: ChunkId,
    after: LogPosition,
) -> Option<(Vec<ChunkId>, Option<ChunkId>)> {
    node.host().sleep(PAGE_PAUSE).await;
    let listed =
        node.act(|rooms| rooms.machines.disks.store(key).ok()?.chunks_from(key.pg, from, CHUNKS_PER_PAGE + 1).ok())?;
    let changed = listed.iter().take(CHUNKS_PER_PAGE).filter(|(_, info)| info.version > after);
    Some((changed.map(|(chunk, _)| *chunk).collect(), listed.get(CHUNKS_PER_PAGE).map(|(chunk, _)| *chunk)))
}
