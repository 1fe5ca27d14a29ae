//! Reads every block of one replica from its device, checks it against its hash, and repairs what is damaged.
//!
//! Guarantees: one read at a time, within the pace; the position is noted after each chunk. Must not know: why it is this replica's turn.

use super::super::read_limit::{next_read, pause_after};
use super::super::repair::{self, Aim, ChunkRepair};
use super::super::verification::{damaged_in, occupied_runs};
use super::state::Shared;
use crate::data::group_key::GroupKey;
use crate::data::host::Host;
use crate::data::tasks::Access;
use std::time::Duration;
use weft_types::{BootTime, ChunkId, ChunkIndex, ObjectId};

pub(super) const FIRST_CHUNK: ChunkId = ChunkId { object: ObjectId(0), index: ChunkIndex(0) };
const RETRY: Duration = Duration::from_secs(5);

pub(super) async fn replica<N: Access>(node: N, state: Shared, key: GroupKey) {
    let was_asked_for = state.borrow_mut().replica(key).is_some_and(|it| it.verify_now);
    let ended = chunks(&node, &state, key).await;
    let mut state = state.borrow_mut();
    // The administrator who has waited looks at the events next.
    if was_asked_for && state.disks.get(&key.disk).is_some_and(|disk| disk.replicas.values().all(|it| !it.verify_now)) {
        node.act(|rooms| rooms.machines.tell_damage_now(|disk| disk == key.disk));
    }
    state.has_news = true;
    state.disks.entry(key.disk).and_modify(|disk| disk.running = None);
    if let (None, Some(replica)) = (ended, state.replica(key)) {
        replica.verify_after = node.host().now() + RETRY;
    }
}

/// `None` when the replica cannot be read now.
async fn chunks<N: Access>(node: &N, state: &Shared, key: GroupKey) -> Option<()> {
    let mut due = node.host().now();
    while state.borrow().disks.get(&key.disk)?.chosen == Some(key.pg) {
        let (asked, from) =
            state.borrow_mut().replica(key).map(|it| (it.asked, it.progress.resume.unwrap_or(FIRST_CHUNK)))?;
        let (blocks, listed) = node.act(|rooms| {
            let machines = &mut rooms.machines;
            let blocks = machines.groups.groups.get(&key).filter(|_| machines.run.is_running())?.chunk_size.blocks();
            let store = machines.disks.store(key).ok()?;
            let listed = store.chunks_from(key.pg, from, 2).ok()?;
            if !listed.is_empty() {
                store.note_scrubbed();
            }
            Some((blocks, listed))
        })?;
        let (repaired, unrepairable) = match listed.first() {
            Some((first, _)) => chunk(node, state, key, (*first, blocks), &mut due).await?,
            None => (0, 0),
        };
        if listed.len() < 2 && repaired + state.borrow_mut().replica(key)?.repaired_blocks > 0 {
            repair::until_written(node, key).await;
        }
        let mut state = state.borrow_mut();
        let replica = state.change(key)?;
        replica.repaired_blocks += repaired;
        replica.awaits_repair |= unrepairable > 0;
        if replica.asked != asked {
            continue;
        }
        let progress = &mut replica.progress;
        progress.unrepairable_so_far += unrepairable;
        progress.resume = listed.get(1).map(|(chunk, _)| *chunk);
        if progress.resume.is_none() {
            progress.unrepairable_blocks = std::mem::take(&mut progress.unrepairable_so_far);
            (progress.verified_at, progress.was_verified) = (node.host().wall_seconds(), true);
            replica.verify_now = false;
            break;
        }
    }
    Some(())
}

/// Returns how many blocks were repaired, and how many could not be.
async fn chunk<N: Access>(
    node: &N,
    state: &Shared,
    key: GroupKey,
    (chunk, blocks): (ChunkId, u16),
    due: &mut BootTime,
) -> Option<(u64, u64)> {
    let (host, mut first, mut repair) = (node.host(), 0, ChunkRepair::new(Aim::Repair, repair::PATIENCE));
    let runs = occupied_runs(node, key, chunk);
    while first < blocks {
        let pace = state.borrow().disks.get(&key.disk)?.bytes_per_second;
        let range = next_read(first, blocks, &runs, pace);
        let passed = range.first.0 + range.count - first;
        first += passed;
        let damaged = damaged_in(node, key, chunk, range).await.ok()?;
        node.act(|rooms| rooms.machines.counters.scrubbed_blocks += u64::from(passed));
        repair.mend(node, damaged).await.ok()?;
        pause_after(&host, range, pace, due).await;
    }
    repair.give_up(node);
    repair.end(node, key, chunk);
    Some((repair.repaired_blocks, repair.left.len() as u64))
}
