//! Saves one chunk of a local replica before it is overwritten or deleted, for the scrub and for a diverged replica.

use crate::data::group_key::GroupKey;
use crate::data::tasks::Access;
use weft_store::StoreError;
use weft_store::scrub::AsideDir;
use weft_types::ChunkId;

/// A checkpoint may move the blocks of a chunk while they are read.
const SAVE_ATTEMPTS: u32 = 10;

pub(super) enum NotSaved {
    /// The disk is busy or out of service.
    NotNow,
    Failed(StoreError),
}

/// `chunks_left` includes this one. The disk must have space for all of them.
pub(super) async fn save<N: Access>(
    node: &N,
    (key, chunk): (GroupKey, ChunkId),
    directory: AsideDir,
    chunks_left: u64,
) -> Result<(), NotSaved> {
    for _ in 0..SAVE_ATTEMPTS {
        let saving = node.act(|rooms| {
            let disks = &mut *rooms.machines.disks;
            let job = disks.store(key).and_then(|store| {
                store.write_staged().and_then(|()| store.prepare_aside(key.pg, chunk, directory, chunks_left))
            });
            disks.run_for_task(key.disk, move || job?.map_or(Ok(true), |job| job.run()))
        });
        if saving.await.map_err(|_| NotSaved::NotNow)?.map_err(NotSaved::Failed)? {
            return Ok(());
        }
    }
    Err(NotSaved::NotNow)
}
