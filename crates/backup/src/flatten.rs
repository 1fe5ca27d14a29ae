//! Gives a file that may be in use one layer in the place of all that it has: copies its data, and has the cluster put it on the copy.
//!
//! Guarantees: the file is unchanged until the last step, so this may be killed at any time. The next user of the staging directory
//! deletes what is left. The copy hides every block of the old layers, with data or with a hole, so it reads the same on top of them:
//! that is where a recovery from older metadata puts it.

use crate::error::{Result, While};
use crate::path::TreePath;
use crate::space::{Floor, Reserve, Sample};
use crate::staging::{PRIVATE_MODE, Staging};
use crate::{REQUESTS_IN_FLIGHT, snapshots};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use std::ops::Range;
use std::time::Duration;
use weft_types::limits::MAX_IO_BYTES;
use weft_types::{BLOCK_SIZE, ErrorKind, RunKind};
use weft_volume::{Access, Change, File, NewInode, Volume};

const NAMES: [&str; 2] = ["view", "flat"];
const RETRY: Duration = Duration::from_secs(2);
/// A backup that has begun meanwhile may take hours.
const PATIENCE: Duration = Duration::from_secs(24 * 3600);

pub enum Progress<'a> {
    /// Up to this offset of a file of this size.
    Copied { offset: u64, size_bytes: u64 },
    /// The copy is complete, and cannot be used yet.
    Waits(&'a str),
}

/// Takes the volume's one place for a flattening. [`Staging::remove`] gives it back, and deletes the temporary files.
///
/// # Errors
/// [`crate::Error::UnderWay`] while another image of the volume is flattened.
pub async fn claim(volume: &Volume) -> Result<Staging> {
    Staging::claim(volume, "flatten").await
}

/// Returns the bytes that it has copied.
///
/// # Errors
/// When the volume gets short of free space, or the file was emptied or replaced meanwhile.
pub async fn flatten(staging: &Staging, path: &TreePath, progress: &impl Fn(Progress<'_>)) -> Result<u64> {
    let (volume, doing) = (&staging.volume, &format!("flatten {path}"));
    let [view, flat] = NAMES.map(|name| staging.directory.join(name));
    snapshots::check_source(volume, path).await?;
    let (file, mut floor) = (volume.listed_file(path).await.doing(doing)?, Floor::new(volume, Reserve::Keep));
    floor.check(file.allocated_bytes.unwrap_or(0), async || data_bytes(volume, path).await.doing(doing)).await?;
    volume.make(&staging.directory, NewInode::Directory, PRIVATE_MODE).await.doing(doing)?;
    volume.begin_flatten(path, &staging.directory, NAMES).await.doing(doing)?;
    let from = volume.open(&view, Access::Read).await.doing(doing)?;
    let to = volume.open(&flat, Access::Write).await.doing(doing)?;
    let copied_bytes = copy(floor, [&from, &to], doing, progress).await?;
    to.flush().await.and(to.close().await).and(from.close().await).doing(doing)?;
    let began = tokio::time::Instant::now();
    loop {
        match volume.finish_flatten(path, &flat).await {
            Err(ErrorKind::Busy(why)) if began.elapsed() < PATIENCE => progress(Progress::Waits(&why)),
            finished => return finished.map(|()| copied_bytes).doing(doing),
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// An estimate of what the copy takes.
async fn data_bytes(volume: &Volume, path: &TreePath) -> std::result::Result<u64, ErrorKind> {
    let (file, listed) = (volume.open(path, Access::Read).await?, volume.listed_file(path).await?);
    let (mut ranges, mut sample) =
        (file.data_ranges(0..listed.size_bytes), Sample::new(listed.allocated_bytes.unwrap_or(0)));
    while let Some(range) = ranges.next().await? {
        for block in sample.blocks_in(&range) {
            sample.count(&file.read(block.start, (block.end - block.start) as usize).await?);
        }
    }
    file.close().await.map(|()| sample.data_bytes())
}

async fn copy(mut floor: Floor, [from, to]: [&File; 2], doing: &str, progress: &impl Fn(Progress<'_>)) -> Result<u64> {
    let size_bytes = from.metadata().await.doing(doing)?.size_bytes;
    let (mut runs, mut running) = (from.changes_since(None).await.doing(doing)?, FuturesUnordered::new());
    runs.include_holes();
    let mut copied_bytes = 0;
    while let Some(Change { bytes: range, kind }) = runs.next().await.doing(doing)? {
        for offset in range.clone().step_by(MAX_IO_BYTES) {
            running.push(copy_piece(from, to, offset..range.end.min(offset + MAX_IO_BYTES as u64), kind));
            if running.len() >= REQUESTS_IN_FLIGHT {
                let piece_bytes = running.next().await.unwrap_or(Ok(0)).doing(doing)?;
                copied_bytes += piece_bytes;
                // Only now is it known how much of the piece were zeros.
                floor.admit(piece_bytes).await?;
                progress(Progress::Copied { offset, size_bytes });
            }
        }
    }
    while let Some(piece) = running.next().await {
        copied_bytes += piece.doing(doing)?;
    }
    Ok(copied_bytes)
}

/// Blocks of zeros become holes.
async fn copy_piece(from: &File, to: &File, piece: Range<u64>, kind: RunKind) -> std::result::Result<u64, ErrorKind> {
    if kind == RunKind::Zeros {
        return to.discard(piece).await.map(|()| 0);
    }
    let bytes = from.read(piece.start, (piece.end - piece.start) as usize).await?;
    if bytes.len() as u64 != piece.end - piece.start {
        return Err(ErrorKind::Io("another program has truncated the temporary files".to_owned()));
    }
    let blocks: Vec<bool> = bytes.chunks(BLOCK_SIZE).map(|block| block != &[0; BLOCK_SIZE][..block.len()]).collect();
    let (mut start, mut copied_bytes) = (0, 0);
    for run in blocks.chunk_by(|a, b| a == b) {
        let end = bytes.len().min(start + run.len() * BLOCK_SIZE);
        if run[0] {
            to.write(piece.start + start as u64, bytes.slice(start..end)).await?;
            copied_bytes += (end - start) as u64;
        } else {
            to.discard(piece.start + start as u64..piece.start + end as u64).await?;
        }
        start = end;
    }
    Ok(copied_bytes)
}
