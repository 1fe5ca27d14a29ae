//! Hash over the contents of each replica of a volume, for tests and for people who want to be sure.
//!
//! Guarantees: replicas with the same present blocks have the same digest, whether a block is still in the journal or
//! already in its slot. Another thread reads the hashes, one at a time. Must not know: what the blocks hold.

use crate::bridge::DigestProgress;
use crate::data::group_key::GroupKey;
use crate::data::host::Host;
use crate::data::tasks::{Access, Rooms};
use std::sync::Weak;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;
use weft_proto::admin::ReplicaDigest;
use weft_store::StoreError;
use weft_types::{BlockHash, BlockIndex, BlockState, ChunkId, VolumeId};

/// A hard disk reads their hashes in a second.
const CHUNKS_PER_JOB: usize = 64;

pub(crate) fn start<N: Access>(
    node: &N,
    volume: VolumeId,
    progress: Weak<DigestProgress>,
    reply: oneshot::Sender<Vec<ReplicaDigest>>,
) {
    let (host, node) = (node.host(), node.clone());
    host.spawn(async move {
        let replicas: Vec<(GroupKey, u64)> = node.act(|Rooms { machines, .. }| {
            let of_volume = machines.groups.groups.iter().filter(|(key, _)| key.pg.volume == volume);
            let length_bytes =
                |key: &GroupKey| machines.disks.get(key.disk).map_or(0, |disk| disk.store.bytes_to_scrub(key.pg));
            of_volume.map(|(key, group)| (*key, length_bytes(key) / u64::from(group.chunk_size.bytes()))).collect()
        });
        if let Some(progress) = progress.upgrade() {
            progress.chunks_total.fetch_add(replicas.iter().map(|(_, chunks)| chunks).sum(), Ordering::Relaxed);
        }
        let mut digests = Vec::with_capacity(replicas.len());
        for (key, _) in replicas {
            digests.extend(of_replica(&node, key, &progress).await);
        }
        // Whoever asked may have given up.
        let _ = reply.send(digests);
    });
}

/// `None` when the replica is gone or cannot be read, has lost hashes, or nobody waits any more.
async fn of_replica<N: Access>(node: &N, key: GroupKey, progress: &Weak<DigestProgress>) -> Option<ReplicaDigest> {
    let (mut digest, mut next) = (Digest::default(), Some(ChunkId::FIRST));
    while let Some(from) = next {
        let summed = node.act(|rooms| {
            let store = rooms.machines.disks.store(key).ok()?;
            let listed = store.chunks_from(key.pg, from, CHUNKS_PER_JOB + 1).ok()?;
            next = listed.get(CHUNKS_PER_JOB).map(|(chunk, _)| *chunk);
            let jobs: Vec<_> = listed
                .into_iter()
                .take(CHUNKS_PER_JOB)
                .map(|(chunk, _)| (chunk, store.prepare_sum(key.pg, chunk)))
                .collect();
            progress.upgrade()?.chunks_done.fetch_add(jobs.len() as u64, Ordering::Relaxed);
            Some(rooms.machines.disks.run_for_task(key.disk, move || -> Result<Option<Digest>, StoreError> {
                for (chunk, job) in jobs {
                    let Some(hashes) = job?.hashes()? else { return Ok(None) };
                    digest.add(chunk, hashes);
                }
                Ok(Some(digest))
            }))
        });
        digest = summed?
            .await
            .ok()?
            .inspect_err(
                |error| tracing::warn!(pg = %key.pg, %error, "no digest: the hashes of a chunk cannot be read"),
            )
            .ok()??;
    }
    Some(digest.finish(key))
}

#[derive(Default)]
struct Digest {
    hasher: blake3::Hasher,
    blocks: u64,
    chunks: u64,
}

impl Digest {
    fn add(&mut self, chunk: ChunkId, blocks: Vec<(BlockIndex, BlockHash)>) {
        let before = self.blocks;
        for (block, hash) in blocks {
            self.hasher.update(&chunk.object.0.to_le_bytes());
            self.hasher.update(&chunk.index.0.to_le_bytes());
            self.hasher.update(&u64::from(block.0).to_le_bytes());
            self.hasher.update(&hash.0.to_le_bytes());
            self.blocks += u64::from(BlockState::decode(Some(hash)).may_hold_data());
        }
        // A chunk without a present block looks the same as none.
        self.chunks += u64::from(self.blocks > before);
    }

    fn finish(self, key: GroupKey) -> ReplicaDigest {
        let digest = self.hasher.finalize().to_hex().to_string();
        ReplicaDigest { pg: key.pg, disk: key.disk, digest, blocks: self.blocks, chunks: self.chunks }
    }
}
