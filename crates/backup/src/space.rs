//! The free space that voluntary work may take from a volume: imports, restores, transfers, flattenings and snapshots (design 21).
//!
//! Guarantees: such work leaves the floor to the guests, as a move of replicas does; the trash counts as free. Must not know: what the work is.

use crate::error::{Error, Result, While};
use crate::mutants::{Mutant, planted};
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;
use weft_proto::trash::Trash;
use weft_types::fullness::rebuild_headroom_bytes;
use weft_volume::{Volume, VolumeSpace};

/// A write shows in the reported free space within this time: a node's heartbeat, and the session's cache.
const REPORT_LAG: Duration = Duration::from_secs(3);
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Nodes free the space of deleted files in the background, so work at the floor waits so long for a rise.
const RISE_PATIENCE: Duration = Duration::from_secs(20);
/// The same once it has asked for a purge, which the leader makes in steps.
const PURGE_PATIENCE: Duration = Duration::from_secs(120);
/// Each costs requests to the placement groups, and the largest files hold nearly all that a trash can free.
const MEASURED_FILES: usize = 256;
const SAMPLES: u64 = 1024;

/// Whether work may take the space below the floor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reserve {
    Keep,
    Use,
}

/// What a purge of the trash would free on each replica. It counts no further than `enough_bytes`, and leaves out what it cannot measure.
pub async fn trash_bytes(volume: &Volume, enough_bytes: u64) -> u64 {
    let mut files = volume.deleted_files().await.map(|deleted| deleted.files).unwrap_or_default();
    files.retain(|file| file.is_in_trash && file.guest.is_none());
    files.sort_by_key(|file| std::cmp::Reverse(file.size_bytes));
    let mut sum = 0;
    for file in files.iter().take(MEASURED_FILES) {
        match volume.own_bytes_of_deleted(file.inode).await {
            Err(weft_types::ErrorKind::TimedOut { .. }) => break,
            measured => sum += measured.unwrap_or(0),
        }
        if sum >= enough_bytes {
            break;
        }
    }
    sum
}

/// Admits the writes of one piece of work, and stops it at the floor.
pub struct Floor {
    volume: Volume,
    reserve: Reserve,
    /// What may still be written before the next look, and the time of the last one.
    allowance: Option<(u64, Instant)>,
    /// Writes that the reported free space may not show yet.
    recent: VecDeque<(Instant, u64)>,
    /// What the trash held when it was last measured.
    trash: Option<(Trash, u64)>,
}

impl Floor {
    #[must_use]
    pub fn new(volume: &Volume, reserve: Reserve) -> Self {
        Self { volume: volume.clone(), reserve, allowance: None, recent: VecDeque::new(), trash: None }
    }

    /// The free space with the trash in it, if it takes that for `wanted_bytes` above the floor.
    async fn space(&mut self, wanted_bytes: u64) -> Result<VolumeSpace> {
        let mut space = self.volume.disk_space().await.doing("read the free space")?;
        if lacking_bytes(space, wanted_bytes) > 0
            && let Ok(trash @ Trash { files: 1.., .. }) = self.volume.trash().await
        {
            let bytes = match self.trash {
                Some((measured, bytes)) if measured == trash => bytes,
                _ => self.trash.insert((trash, trash_bytes(&self.volume, space.total_bytes).await)).1,
            };
            space.free_bytes = space.total_bytes.min(space.free_bytes.saturating_add(bytes));
        }
        Ok(space)
    }

    /// The forecast. `estimate` gives the data that will be written, and runs only if `most_bytes` would not fit.
    ///
    /// # Errors
    /// `LacksSpace`, and those of `estimate`.
    pub async fn check<E: From<Error>>(
        &mut self,
        most_bytes: u64,
        estimate: impl AsyncFnOnce() -> std::result::Result<u64, E>,
    ) -> std::result::Result<(), E> {
        if self.reserve == Reserve::Use || lacking_bytes(self.space(most_bytes).await?, most_bytes) == 0 {
            return Ok(());
        }
        let needed_bytes = estimate().await?;
        match lacking_bytes(self.space(needed_bytes).await?, needed_bytes) {
            lacking_bytes @ 1.. if needed_bytes > 0 => Err(Error::LacksSpace { needed_bytes, lacking_bytes }.into()),
            _ => Ok(()),
        }
    }

    /// Before each write.
    ///
    /// # Errors
    /// `AtFloor`.
    pub async fn admit(&mut self, bytes: u64) -> Result {
        let (mut patience, mut last_rise) = (RISE_PATIENCE, None::<(u64, Instant)>);
        while self.reserve == Reserve::Keep {
            if let Some((left, looked)) = &mut self.allowance
                && *left >= bytes
                && looked.elapsed() < LOOK_INTERVAL
            {
                *left -= bytes;
                match self.recent.back_mut() {
                    Some((at, sum)) if at == looked => *sum += bytes,
                    _ => self.recent.push_back((*looked, bytes)),
                }
                break;
            }
            self.recent.retain(|(at, _)| at.elapsed() < REPORT_LAG);
            let unreported: u64 = self.recent.iter().map(|(_, bytes)| bytes).sum();
            let space = self.volume.disk_space().await.doing("read the free space")?;
            let left = allowance_bytes(space, unreported);
            self.allowance = Some((left, Instant::now()));
            if left >= bytes {
                continue;
            }
            if unreported == 0 {
                // The trash has to be gone before its space is written, or the guests would lack it meanwhile.
                let has_trash_enough = lacking_bytes(self.space(2 * bytes).await?, 2 * bytes) == 0;
                if has_trash_enough && self.volume.want_trash_purged().await.is_ok() {
                    patience = PURGE_PATIENCE;
                }
                last_rise.take_if(|(free_bytes, _)| space.free_bytes > *free_bytes);
                if last_rise.get_or_insert((space.free_bytes, Instant::now())).1.elapsed() >= patience {
                    return Err(Error::AtFloor);
                }
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
        Ok(())
    }
}

fn floor_bytes(space: VolumeSpace) -> u64 {
    if planted(Mutant::SpendGuestsSpace) { 0 } else { rebuild_headroom_bytes(space.total_bytes) }
}

/// The total is zero until a new leader has received the reports of the disks.
fn above_floor(space: VolumeSpace) -> u64 {
    if space.total_bytes == 0 { u64::MAX } else { space.free_bytes.saturating_sub(floor_bytes(space)) }
}

/// Until its checkpoint has ended, a write to an incoming slot takes its space twice: there, and as a reservation (design 5.10).
/// On a disk that is small beside its journal, those reservations are more than the floor.
fn allowance_bytes(space: VolumeSpace, unreported_bytes: u64) -> u64 {
    (above_floor(space) / 2).saturating_sub(unreported_bytes)
}

fn lacking_bytes(space: VolumeSpace, wanted_bytes: u64) -> u64 {
    if space.total_bytes == 0 {
        return 0;
    }
    wanted_bytes.saturating_add(floor_bytes(space)).saturating_sub(space.free_bytes)
}

/// The free space of a volume for work that writes nothing itself, as a snapshot.
pub(crate) async fn with_trash(volume: &Volume) -> Result<VolumeSpace> {
    Floor::new(volume, Reserve::Keep).space(0).await
}

/// Estimates how much of some ranges is not zeros, from evenly spread blocks. Zeros take no space in a copy.
pub struct Sample {
    stride_bytes: u64,
    /// How far into the next range the next block lies.
    skip_bytes: u64,
    hits: u64,
}

impl Sample {
    /// The ranges have no more than `most_bytes` together.
    #[must_use]
    pub fn new(most_bytes: u64) -> Self {
        // An odd number of blocks, so that the sample does not follow a pattern in the data.
        let stride_bytes = ((most_bytes / SAMPLES / BLOCK_BYTES) | 1) * BLOCK_BYTES;
        // A small change in a large image must not count as a whole stride.
        Self { stride_bytes, skip_bytes: stride_bytes - BLOCK_BYTES, hits: 0 }
    }

    /// The blocks to read of the next range.
    pub fn blocks_in(&mut self, range: &Range<u64>) -> Vec<Range<u64>> {
        let (mut at, mut blocks) = (range.start + self.skip_bytes, Vec::new());
        while at < range.end {
            blocks.push(at..range.end.min(at + BLOCK_BYTES));
            at += self.stride_bytes;
        }
        self.skip_bytes = at - range.end;
        blocks
    }

    pub fn count(&mut self, block: &[u8]) {
        self.hits += u64::from(block.iter().any(|byte| *byte != 0));
    }

    #[must_use]
    pub const fn data_bytes(&self) -> u64 {
        self.hits * self.stride_bytes
    }
}

const BLOCK_BYTES: u64 = weft_types::BLOCK_SIZE as u64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_tells_data_from_zeros_across_ranges() {
        let mut sample = Sample::new(1 << 30);
        for range in (0..1024).map(|number| (number << 21)..(number << 21) + (1 << 20)) {
            for block in sample.blocks_in(&range) {
                assert!(range.contains(&block.start));
                sample.count(&[u8::from(block.start < 1 << 29)]);
            }
        }
        assert!(sample.data_bytes().abs_diff(1 << 28) < 1 << 22, "{}", sample.data_bytes());
    }

    #[test]
    fn work_may_take_what_lies_above_a_tenth() {
        let space = |total_bytes, free_bytes| VolumeSpace { total_bytes, free_bytes, inodes: 0 };
        assert_eq!([200, 201, 500].map(|wanted| lacking_bytes(space(1000, 300), wanted)), [0, 1, 300]);
        assert_eq!([above_floor(space(1000, 300)), above_floor(space(1000, 50))], [200, 0]);
        assert_eq!(lacking_bytes(space(0, 0), 1 << 40), 0);
        assert_eq!([0, 60, 150].map(|unreported| allowance_bytes(space(1000, 300), unreported)), [100, 40, 0]);

        crate::mutants::plant(Some(Mutant::SpendGuestsSpace));
        assert_eq!((lacking_bytes(space(1000, 300), 201), above_floor(space(1000, 50))), (0, 50));
    }
}
