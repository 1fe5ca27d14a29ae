//! Verification on request: reads one page of a replica, checks every block, and repairs damaged blocks from other replicas.
//!
//! Unlike the scrub it has no rate limit, because an administrator waits for it. Guarantees: one read at a time, and bounded work
//! per request. Must not know: why the replica is verified.

use super::repair::{self, BadBlock};
use crate::data::group_key::GroupKey;
use crate::data::host::Host;
use crate::data::jobs::{BlockRead, Reader};
use crate::data::tasks::Access;
use tokio::sync::{mpsc, oneshot};
use weft_proto::admin::{DamagedBlock, Verified, VerifyReplica};
use weft_replication::ReadOutcome;
use weft_types::{BlockIndex, BlockRange, ChunkId, ErrorKind, Lineage};

/// 64 MiB, which even a busy hard disk reads well within the deadline of a request.
const BLOCKS_PER_PAGE: usize = 16 << 10;
const BLOCKS_PER_READ: u16 = 256;

pub(crate) fn start<N: Access>(node: &N, request: VerifyReplica, reply: oneshot::Sender<Result<Verified, ErrorKind>>) {
    let (host, node) = (node.host(), node.clone());
    host.spawn(async move {
        // The caller may have given up.
        let _ = reply.send(page(&node, request).await);
    });
}

async fn page<N: Access>(node: &N, request: VerifyReplica) -> Result<Verified, ErrorKind> {
    let key = GroupKey { pg: request.pg, disk: request.disk };
    let listed = node.act(|rooms| {
        let blocks = rooms.machines.groups.groups.get(&key)?.chunk_size.blocks();
        let count = (BLOCKS_PER_PAGE / usize::from(blocks)).max(1);
        let mut chunks = rooms.machines.disks.store(key).ok()?.chunks_from(key.pg, request.from, count + 1).ok()?;
        let next = if chunks.len() > count { chunks.pop().map(|(chunk, _)| chunk) } else { None };
        Some((blocks, chunks, next))
    });
    let (blocks, chunks, next) = listed.ok_or(ErrorKind::NotFound)?;
    let mut verified = Verified { repairable_blocks: 0, unrepairable: None, next };
    for (chunk, _) in chunks {
        for first in (0..blocks).step_by(BLOCKS_PER_READ.into()) {
            let range = BlockRange::new(BlockIndex(first), BLOCKS_PER_READ.min(blocks - first));
            let damaged = damaged_in(node, key, chunk, range).await?;
            if damaged.is_empty() {
                continue;
            }
            if let Some(bad) = first_unrepairable(node, &damaged, range, request.repair).await? {
                let unrepairable = Some(DamagedBlock { chunk, block: bad.block.0 });
                return Ok(Verified { unrepairable, ..verified });
            }
            verified.repairable_blocks += damaged.len() as u64;
        }
    }
    Ok(verified)
}

async fn first_unrepairable<N: Access>(
    node: &N,
    damaged: &[BadBlock],
    range: BlockRange,
    writes: bool,
) -> Result<Option<BadBlock>, ErrorKind> {
    for &bad in damaged {
        let has_good_copy = if writes { repair::repair(node, bad).await } else { repair::is_possible(node, bad).await };
        // A guest may have overwritten the block since it was read.
        if !has_good_copy && damaged_in(node, bad.key, bad.chunk, range).await?.iter().any(|it| it.block == bad.block) {
            return Ok(Some(bad));
        }
    }
    match damaged.first() {
        Some(bad) if writes => Ok(damaged_in(node, bad.key, bad.chunk, range).await?.first().copied()),
        _ => Ok(None),
    }
}

pub(super) async fn damaged_in<N: Access>(
    node: &N,
    key: GroupKey,
    chunk: ChunkId,
    range: BlockRange,
) -> Result<Vec<BadBlock>, ErrorKind> {
    let (sender, mut later) = mpsc::channel(1);
    let read = BlockRead { key, reader: Reader::Verification(sender), chunk, range, lineage: Lineage::NONE };
    let outcome = match node.act(|rooms| rooms.machines.disks.read(read, rooms.machines.counters)) {
        None => later.recv().await,
        at_once => at_once,
    };
    let Some(ReadOutcome::Done { bad, .. }) = outcome else {
        return Err(ErrorKind::Io(format!("chunk {chunk} cannot be read")));
    };
    Ok(bad.iter().map(|bad| BadBlock { key, chunk, block: bad.block, expected: bad.expected }).collect())
}
