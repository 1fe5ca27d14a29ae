//! Deletes the snapshot of an image of which little has changed since, so that most of the pruned layer has to stay (design 8.4).
//!
//! The other images are small and change fast, and so seldom have a stored upper layer with blocks below its gaps.

use super::{BLOCK, CHUNK_BYTES, Done, Image, ROOT, User, indices};
use crate::workloads::sim_session::Files;
use std::ops::Range;
use std::rc::Rc;
use weft_client::Durability;
use weft_proto::namespace::Mutation;
use weft_proto::snapshots::SnapshotChange;

const ROUNDS: usize = 12;
const THINK_MS: u64 = 100;
/// The lower layer gets the first half of each piece, and the upper one its first block.
const PIECE_BLOCKS: u64 = 8;
const PIECES: u64 = 2 * CHUNK_BYTES as u64 / BLOCK / PIECE_BLOCKS;
/// Mostly long enough for a checkpoint, or for a prune.
const REST_MS: u64 = 1000;

pub fn start(files: &Rc<Files>) {
    User::start_rounds(files, ROUNDS, THINK_MS, async |user| {
        let mut image = user.create(format!("pruned{}", user.session.ledger.new_value()).into_bytes()).await?;
        user.judge(user.outlast_snapshot(&mut image).await);
        user.judge(user.close(&mut image).await);
        user.session.mutate(Mutation::Unlink { parent: ROOT, name: image.name }).await.map(drop)
    });
}

impl User {
    async fn outlast_snapshot(&self, image: &mut Image) -> Done {
        for first in (0..PIECES).map(|piece| piece * PIECE_BLOCKS) {
            self.fill(image, first..first + PIECE_BLOCKS / 2).await?;
        }
        let name = self.take(&image.name).await?.name;
        for block in (0..PIECES).map(|piece| piece * PIECE_BLOCKS) {
            self.fill(image, block..block + 1).await?;
        }
        self.flush(image).await;
        self.session.think(REST_MS).await;
        self.change(SnapshotChange::Delete { name }).await?;
        for _ in 0..2 {
            self.session.think(REST_MS).await;
            self.check_image(image).await?;
        }
        Ok(())
    }

    async fn fill(&self, image: &mut Image, blocks: Range<u64>) -> Done {
        let (file, range) = (self.opened(image).await?, blocks.start * BLOCK..blocks.end * BLOCK);
        let Some(mut bytes) = image.bytes.take() else { return Ok(()) };
        bytes.resize(bytes.len().max(range.end as usize), 0);
        bytes[indices(&range)].fill(1 + self.session.ledger.below(255) as u8);
        file.write(range.start, bytes[indices(&range)].to_vec().into(), Durability::Volume).await?;
        image.bytes = Some(bytes);
        Ok(())
    }
}
