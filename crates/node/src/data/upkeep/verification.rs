//! Verification on request: reads one page of a replica, checks every block, and repairs damaged blocks from other replicas.
//!
//! It has the rate limit of a scrub that an administrator asked for. Guarantees: one read at a time, and bounded work per request.
//! Must not know: why the replica is verified.

use super::read_limit::{next_read, pause_after};
use super::repair::{self, Aim, BadBlock, ChunkRepair};
use crate::data::group_key::GroupKey;
use crate::data::host::Host;
use crate::data::jobs::{BlockRead, Reader};
use crate::data::tasks::Access;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use weft_proto::admin::{DamagedBlock, Verified, VerifyReplica};
use weft_replication::ReadOutcome;
use weft_types::io_route::IoRoute;
use weft_types::{BLOCK_SIZE, BlockRange, BootTime, ChunkId, ErrorKind, Lineage};

/// 64 MiB, which even a busy hard disk reads well within the deadline of a request.
const BLOCKS_PER_PAGE: usize = 16 << 10;
/// At a low rate a page ends early, with the chunk that passes this time. The command waits a minute for it.
const PAGE_TIME: Duration = Duration::from_secs(10);
/// A page cannot end within a chunk, so the rate is never too low to read one in this time.
const MOST_SECONDS_PER_CHUNK: u64 = 20;
/// Longer than the pause after a read at the least rate, and than the command takes to ask for the next page.
const RUNS_AFTER_READ: Duration = Duration::from_secs(2);

/// What the verifications of a shard share with the budget. Clones are the same one.
#[derive(Clone, Default)]
pub(crate) struct Verifications {
    /// Of each disk.
    bytes_per_second: Rc<Cell<u64>>,
    run_until: Rc<Cell<BootTime>>,
}

impl Verifications {
    pub(super) fn allow(&self, bytes_per_second: u64) {
        self.bytes_per_second.set(bytes_per_second);
    }

    pub(super) fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second.get()
    }

    /// Reads all of a chunk, and mends the bad blocks of each read. `due` is that of [`pause_after`].
    pub(super) async fn read_chunk<N: Access>(
        &self,
        node: &N,
        (key, chunk): (GroupKey, ChunkId),
        due: &mut BootTime,
        repair: &mut ChunkRepair,
    ) -> Result<(), ErrorKind> {
        let blocks = node.act(|rooms| Some(rooms.machines.groups.groups.get(&key)?.chunk_size.blocks()));
        let (host, blocks) = (node.host(), blocks.ok_or(ErrorKind::NotFound)?);
        let least_bytes_per_second = u64::from(blocks) * BLOCK_SIZE as u64 / MOST_SECONDS_PER_CHUNK;
        let (mut first, runs) = (0, occupied_runs(node, key, chunk));
        while first < blocks {
            self.run_until.set(host.now() + RUNS_AFTER_READ);
            let bytes_per_second = self.bytes_per_second().max(least_bytes_per_second);
            let range = next_read(first, blocks, &runs, bytes_per_second);
            first = range.first.0 + range.count;
            repair.mend(node, damaged_in(node, key, chunk, range).await?).await?;
            pause_after(&host, range, bytes_per_second, due).await;
        }
        Ok(())
    }

    pub(super) fn are_running(&self, now: BootTime) -> bool {
        now < self.run_until.get()
    }

    pub(crate) fn start<N: Access>(
        self,
        node: &N,
        request: VerifyReplica,
        reply: oneshot::Sender<Result<Verified, ErrorKind>>,
    ) {
        let (host, node) = (node.host(), node.clone());
        host.spawn(async move {
            // The caller may have given up.
            let _ = reply.send(page(&node, &self, request).await);
        });
    }
}

async fn page<N: Access>(node: &N, shared: &Verifications, request: VerifyReplica) -> Result<Verified, ErrorKind> {
    let key = GroupKey { pg: request.pg, disk: request.disk };
    let listed = node.act(|rooms| {
        let blocks = rooms.machines.groups.groups.get(&key)?.chunk_size.blocks();
        let count = (BLOCKS_PER_PAGE / usize::from(blocks)).max(1);
        let mut chunks = rooms.machines.disks.store(key).ok()?.chunks_from(key.pg, request.from, count + 1).ok()?;
        let next = if chunks.len() > count { chunks.pop().map(|(chunk, _)| chunk) } else { None };
        Some((chunks, next))
    });
    let (chunks, next) = listed.ok_or(ErrorKind::NotFound)?;
    let mut verified = Verified { repairable_blocks: 0, unrepairable: None, next };
    let host = node.host();
    let began = host.now();
    let mut due = began;
    for (chunk, _) in chunks {
        if host.now().since(began) >= PAGE_TIME {
            verified.next = Some(chunk);
            break;
        }
        let mut repair = ChunkRepair::new(if request.repair { Aim::Repair } else { Aim::Rehearse }, repair::PATIENCE);
        shared.read_chunk(node, (key, chunk), &mut due, &mut repair).await?;
        verified.repairable_blocks += repair.repaired_blocks;
        repair.end(node, key, chunk);
        if let Some(bad) = repair.left.first() {
            repair.give_up(node);
            verified.unrepairable = Some(DamagedBlock { chunk, block: bad.block.0 });
            return Ok(verified);
        }
    }
    // Whoever asks may delete the other replicas next. Good copies that others have fetched count as well.
    if request.repair && !repair::until_written(node, key).await {
        return Err(ErrorKind::Io("repaired blocks are not written yet".to_owned()));
    }
    Ok(verified)
}

pub(super) fn occupied_runs<N: Access>(node: &N, key: GroupKey, chunk: ChunkId) -> Vec<BlockRange> {
    node.act(|rooms| {
        rooms.machines.disks.store(key).map(|store| store.occupied_runs(key.pg, chunk)).unwrap_or_default()
    })
}

pub(super) async fn damaged_in<N: Access>(
    node: &N,
    key: GroupKey,
    chunk: ChunkId,
    range: BlockRange,
) -> Result<Vec<BadBlock>, ErrorKind> {
    let (sender, mut later) = mpsc::channel(1);
    let read = BlockRead {
        key,
        reader: Reader::Verification(sender),
        chunk,
        range,
        lineage: Lineage::NONE,
        route: IoRoute::Direct,
    };
    let outcome = match node.act(|rooms| rooms.machines.disks.read(read, rooms.machines.counters)) {
        None => later.recv().await,
        at_once => at_once,
    };
    let Some(ReadOutcome::Done { bad, .. }) = outcome else {
        return Err(ErrorKind::Io(format!("chunk {chunk} cannot be read")));
    };
    Ok(bad.iter().map(|bad| BadBlock { key, chunk, block: bad.block, expected: bad.expected }).collect())
}
