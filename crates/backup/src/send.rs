//! A snapshot becomes records. Of the data only those are read that differ from the base.

use crate::REQUESTS_IN_FLIGHT;
use crate::error::{Error, Result};
use crate::reader::{FileData, Position, ReadRange, Reader};
use crate::record::{Contents, Entry, MAX_DATA_BYTES, Record, Sharing, Summary};
use crate::relatives::Relatives;
use crate::space::Sample;
use futures_util::stream::{self, TryStreamExt};
use std::ops::Range;
use std::pin::pin;
use tokio::sync::mpsc;
use weft_volume::{Change, RunKind, Snapshot, Volume};

/// Sends all records of a snapshot, for somebody who has `base`. The last one is sent only when all others were right.
///
/// # Errors
/// When the base is doubtful or the volume fails; [`Error::BrokenOff`] when nobody takes the records.
pub async fn send(
    volume: &Volume,
    snapshot: &Snapshot,
    base: Option<&Snapshot>,
    to: mpsc::Sender<Record>,
) -> Result<Summary> {
    send_from((volume, None), snapshot, base, None, to).await
}

/// The same without the data before `done`, which the receiver has, and without those of the relatives in the volume `there`.
pub(crate) async fn send_from(
    (volume, there): (&Volume, Option<&Volume>),
    snapshot: &Snapshot,
    base: Option<&Snapshot>,
    done: Option<Position>,
    to: mpsc::Sender<Record>,
) -> Result<Summary> {
    let (header, mut reader) = Reader::open(volume, snapshot, base).await?;
    (reader.skip_to, reader.relatives) = (done, there.map(|there| Relatives::new(volume, there, snapshot)));
    let mut summary = Summary::default();
    let mut put = async |record: Record| {
        summary.count(&record);
        to.send(record).await.map_err(|_| Error::BrokenOff)
    };
    put(Record::Begin(header)).await?;
    while let Some((name, data)) = reader.next_name().await? {
        let kept_bytes = match (&name, &reader.sharing) {
            (Record::Entry(Entry { contents: Contents::File { earlier: Some(earlier), .. }, .. }), _)
            | (_, Some(Sharing::Relative(_, earlier))) => earlier.kept_bytes,
            _ => 0,
        };
        if let Some(sharing) = reader.sharing.take() {
            put(Record::Sharing(sharing)).await?;
        }
        put(name).await?;
        let Some(FileData { changes, read }) = data else { continue };
        let pieces = changes.map_ok(|change| stream::iter(pieces(change).map(Ok))).try_flatten();
        let mut records = pin!(pieces.map_ok(|piece| record_of(&read, piece)).try_buffered(REQUESTS_IN_FLIGHT));
        while let Some(record) = records.try_next().await? {
            // Behind what is kept the receiver has zeros anyway.
            if !matches!(&record, Record::Zeros(range) if range.start >= kept_bytes) {
                put(record).await?;
            }
        }
    }
    put(Record::End).await?;
    Ok(summary)
}

/// An estimate of the space that the records of [`send_from`] take at the receiver.
pub(crate) async fn data_to_send(
    (volume, there): (&Volume, &Volume),
    snapshot: &Snapshot,
    base: Option<&Snapshot>,
    done: Option<Position>,
) -> Result<u64> {
    let ((_, mut reader), mut sample) = (Reader::open(volume, snapshot, base).await?, Sample::new(snapshot.size_bytes));
    (reader.skip_to, reader.relatives) = (done, Some(Relatives::new(volume, there, snapshot)));
    while let Some((_, data)) = reader.next_name().await? {
        let Some(FileData { mut changes, read }) = data else { continue };
        while let Some(Change { bytes, kind }) = changes.try_next().await? {
            for block in if kind == RunKind::Data { sample.blocks_in(&bytes) } else { Vec::new() } {
                sample.count(&read(block).await?);
            }
        }
    }
    Ok(sample.data_bytes())
}

fn pieces(change: Change) -> impl Iterator<Item = Change> {
    let Change { bytes: Range { mut start, end }, kind } = change;
    std::iter::from_fn(move || {
        let bytes = match kind {
            RunKind::Data => start..end.min((start + 1).next_multiple_of(MAX_DATA_BYTES)),
            RunKind::Zeros => start..end,
        };
        start = bytes.end;
        (!bytes.is_empty()).then_some(Change { bytes, kind })
    })
}

async fn record_of(read: &ReadRange, piece: Change) -> Result<Record> {
    if piece.kind == RunKind::Data {
        let bytes = read(piece.bytes.clone()).await?;
        if bytes.iter().any(|byte| *byte != 0) {
            return Ok(Record::Data { offset: piece.bytes.start, bytes });
        }
    }
    Ok(Record::Zeros(piece.bytes))
}
