//! Moving an image between a source or target outside and a file of a volume, several pieces at a time.

use crate::source::{Reader, Source};
use crate::target::Target;
use crate::{PIECE_BYTES, PIECES_IN_FLIGHT};
use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use std::collections::VecDeque;
use std::ops::Range;
use std::path::Path;
use tokio::task::JoinSet;
use weft_backup::space::Floor;
use weft_command::{Failure, Outcome, While};
use weft_volume::{Error, File};

/// A bar with rate and time left; quiet when standard error is no terminal.
#[must_use]
pub fn progress(bytes: u64, name: &str) -> ProgressBar {
    let bar = ProgressBar::new(bytes);
    if let Ok(style) = ProgressStyle::with_template(
        "{msg} {bar:30} {binary_bytes}/{binary_total_bytes}  {binary_bytes_per_sec}, {eta} left",
    ) {
        bar.set_style(style);
    }
    bar.set_message(name.to_owned());
    bar
}

/// Copies the data ranges of `source` into the file and leaves its holes alone. The file has its size already.
/// Pieces of nothing but zeros are left out too: a hole reads the same and takes no space.
///
/// # Errors
/// When a read or a write fails; what was written so far is not taken back.
pub async fn import(source: &mut Source, file: &File, floor: &mut Floor, bar: &ProgressBar) -> Outcome {
    let mut under_way: JoinSet<Result<(), Failure>> = JoinSet::new();
    let copied = import_pieces(source, file, floor, bar, &mut under_way).await;
    // After a failure nothing may go on writing behind our back.
    under_way.shutdown().await;
    copied
}

async fn import_pieces(
    source: &mut Source,
    file: &File,
    floor: &mut Floor,
    bar: &ProgressBar,
    under_way: &mut JoinSet<Result<(), Failure>>,
) -> Outcome {
    let is_over_base = source.is_over_base;
    // Returns whether the piece has data.
    let mut write = async |offset: u64, buffer: Vec<u8>| -> Outcome<bool> {
        let (length, has_data) = (buffer.len() as u64, !is_zero(&buffer));
        bar.inc(length);
        if has_data {
            floor.admit(length).await?;
        } else if !is_over_base {
            return Ok(false);
        }
        if under_way.len() >= PIECES_IN_FLIGHT {
            finish_one(under_way).await?;
        }
        let file = file.clone();
        under_way.spawn(async move {
            let written =
                if has_data { file.write(offset, buffer).await } else { file.discard(offset..offset + length).await };
            written.map_err(|error| write_failure(&error))
        });
        Ok(has_data)
    };
    for piece in pieces(&source.data.clone()) {
        let mut buffer = vec![0u8; usize::try_from(piece.end - piece.start).doing("copy a piece")?];
        source.read(piece.start, &mut buffer).doing(format!("read the image at byte {}", piece.start))?;
        write(piece.start, buffer).await?;
    }
    if let Reader::Stream(stream) = &mut source.reader {
        while let Some(buffer) = stream.next().await? {
            let piece = source.size_bytes..source.size_bytes + buffer.len() as u64;
            source.size_bytes = piece.end;
            source.data.extend(write(piece.start, buffer).await?.then_some(piece));
        }
    }
    while !under_way.is_empty() {
        finish_one(under_way).await?;
    }
    if let Reader::Stream(stream) = &source.reader {
        source.size_bytes = stream.disk_bytes(source.size_bytes)?;
        file.set_size(source.size_bytes).await.map_err(|error| write_failure(&error))?;
    }
    Ok(())
}

async fn finish_one(under_way: &mut JoinSet<Result<(), Failure>>) -> Outcome {
    match under_way.join_next().await {
        None => Ok(()),
        Some(Ok(written)) => written,
        Some(Err(error)) => Err(Failure::failed(format!("copying was interrupted: {error}"))),
    }
}

fn write_failure(error: &Error) -> Failure {
    match error {
        Error::NoSpace => Failure::failed(
            "the cluster's disks are full, or the volume's quota: delete something, add disks or raise the quota (see `weft cluster health`), then import again",
        ),
        other => Failure::failed(format!("could not write to the volume: {other}")),
    }
}

/// Gives `write` what is present of the file, with its offset; absent ranges are left out. Returns the bytes that are present.
pub(crate) async fn export(
    file: &File,
    size_bytes: u64,
    image: &Path,
    write: impl FnMut(u64, &[u8]) -> Outcome,
) -> Outcome<u64> {
    let bar = progress(size_bytes, &image.to_string_lossy());
    let copied = export_ranges(file, size_bytes, write, &bar).await;
    bar.finish_and_clear();
    copied
}

/// Copies the data of one image outside into another.
pub(crate) async fn convert(source: &mut Source, target: &mut Target, image: &Path) -> Outcome {
    let bar = progress(source.data_bytes(), &format!("converting {}", image.display()));
    for piece in pieces(&source.data) {
        let mut buffer = vec![0; (piece.end - piece.start) as usize];
        source.read(piece.start, &mut buffer).doing(format!("read the image at byte {}", piece.start))?;
        if !is_zero(&buffer) {
            target.write(piece.start, &buffer)?;
        }
        bar.inc(piece.end - piece.start);
        // Lets the caller notice a signal.
        tokio::task::yield_now().await;
    }
    bar.finish_and_clear();
    Ok(())
}

async fn export_ranges(
    file: &File,
    size_bytes: u64,
    mut write: impl FnMut(u64, &[u8]) -> Outcome,
    bar: &ProgressBar,
) -> Outcome<u64> {
    // Reads run ahead in order, so that the target is written from front to back.
    let mut under_way = VecDeque::new();
    let (mut ranges, mut upcoming, mut data_bytes) = (file.data_ranges(0..size_bytes), pieces(&[]), 0);
    loop {
        while under_way.len() < PIECES_IN_FLIGHT {
            if let Some(piece) = upcoming.next() {
                let (file, bytes) = (file.clone(), piece.clone());
                under_way.push_back((piece, tokio::spawn(async move { read_exactly(&file, bytes).await })));
            } else if let Some(range) = ranges.next().await.doing("find the holes of the image")? {
                upcoming = pieces(&[range]);
            } else {
                break;
            }
        }
        let Some((piece, read)) = under_way.pop_front() else { return Ok(data_bytes) };
        let bytes = read.await.doing("read the volume")?.doing(format!("read the volume at byte {}", piece.start))?;
        if !is_zero(&bytes) {
            write(piece.start, &bytes)?;
        }
        data_bytes += piece.end - piece.start;
        bar.set_position(piece.end);
    }
}

async fn read_exactly(file: &File, range: Range<u64>) -> Result<Bytes, Error> {
    let length = usize::try_from(range.end - range.start).map_err(|_| Error::TooLarge)?;
    let bytes = file.read(range.start, length).await?;
    if bytes.len() == length { Ok(bytes) } else { Err(Error::Io("the file got shorter while it was read".to_owned())) }
}

/// Cuts ranges at multiples of the piece size, so that a piece lies within one chunk and on whole blocks.
fn pieces(ranges: &[Range<u64>]) -> impl Iterator<Item = Range<u64>> + use<> {
    let mut rest: VecDeque<Range<u64>> = ranges.iter().cloned().collect();
    std::iter::from_fn(move || {
        let range = rest.pop_front()?;
        let cut = ((range.start / PIECE_BYTES + 1) * PIECE_BYTES).min(range.end);
        if cut < range.end {
            rest.push_front(cut..range.end);
        }
        Some(range.start..cut)
    })
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    // Compared with itself shifted by one: one memcmp, which is the fastest way std offers.
    bytes.first().is_none_or(|first| *first == 0) && bytes.get(1..).is_none_or(|rest| rest == &bytes[..rest.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_cover_the_ranges_and_never_cross_a_piece_boundary() {
        let ranges = [512..PIECE_BYTES + 1, 3 * PIECE_BYTES..5 * PIECE_BYTES];
        let cut: Vec<_> = pieces(&ranges).collect();
        assert_eq!(
            cut,
            [
                512..PIECE_BYTES,
                PIECE_BYTES..PIECE_BYTES + 1,
                3 * PIECE_BYTES..4 * PIECE_BYTES,
                4 * PIECE_BYTES..5 * PIECE_BYTES
            ]
        );
    }

    #[test]
    fn only_bytes_that_are_all_zero_count_as_a_hole() {
        assert!(is_zero(&[]) && is_zero(&[0]) && is_zero(&[0; 4096]));
        assert!(!is_zero(&[1]) && !is_zero(&[7; 64]));
        let mut last = [0u8; 4096];
        last[4095] = 1;
        assert!(!is_zero(&last));
    }
}
