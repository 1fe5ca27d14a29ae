//! All of the state for whoever keeps it elsewhere: the snapshot file, piece by piece.
//!
//! Guarantees: what was committed before the first piece was asked for is in it; pieces of two snapshots are not mixed.

use crate::group::MetaGroup;
use crate::snapshot_file::{SnapshotError, SnapshotReader, SnapshotWriter};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::time::Duration;
use weft_meta::MemoryView;

const PIECE_BYTES: u64 = 1 << 20;
/// For a disk that writes a gigabyte while guests use it.
const BUILD_PATIENCE: Duration = Duration::from_secs(60);
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedPiece {
    pub snapshot: String,
    pub total_bytes: u64,
    pub bytes: Vec<u8>,
}

impl MetaGroup {
    /// The piece at an offset of the snapshot that was named with the first one; `None` when another one has taken its place since. Without a
    /// name the first piece of a new one.
    ///
    /// # Errors
    /// When it cannot be built or read, or this node does not lead.
    pub async fn saved_piece(&self, snapshot: Option<String>, offset: u64) -> Result<Option<SavedPiece>, String> {
        if snapshot.is_none() {
            self.linearizable().await.map_err(|error| error.to_string())?;
            tokio::time::timeout(BUILD_PATIENCE, self.build_newest())
                .await
                .map_err(|_| "the snapshot was not built in time; check the disk".to_owned())??;
        }
        let path = self.snapshot_file.clone();
        tokio::task::spawn_blocking(move || read_piece(&path, snapshot.as_deref(), offset))
            .await
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())
    }

    /// A snapshot file with all that this node has applied, and its size. The node need not lead.
    ///
    /// # Errors
    /// When it cannot be built or opened.
    pub async fn newest_snapshot(&self) -> Result<(File, u64), String> {
        tokio::time::timeout(BUILD_PATIENCE, self.build_newest())
            .await
            .map_err(|_| "the snapshot was not built in time; check the disk".to_owned())??;
        let path = self.snapshot_file.clone();
        let open = move || File::open(path).and_then(|file| Ok((file.metadata()?.len(), file)));
        let opened = tokio::task::spawn_blocking(open).await.map_err(|error| error.to_string())?;
        opened.map(|(bytes, file)| (file, bytes)).map_err(|error| error.to_string())
    }

    async fn build_newest(&self) -> Result<(), String> {
        let applied = self.status().applied;
        while self.status().snapshot < applied {
            self.snapshot_now().await.map_err(|error| error.to_string())?;
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
        Ok(())
    }
}

fn read_piece(path: &Path, wanted: Option<&str>, offset: u64) -> Result<Option<SavedPiece>, SnapshotError> {
    let mut file = File::open(path)?;
    let snapshot = SnapshotReader::open(&file)?.meta().snapshot_id.clone();
    if wanted.is_some_and(|wanted| wanted != snapshot) {
        return Ok(None);
    }
    let (total_bytes, mut bytes) = (file.metadata()?.len(), Vec::new());
    file.seek(SeekFrom::Start(offset))?;
    file.take(PIECE_BYTES).read_to_end(&mut bytes)?;
    Ok(Some(SavedPiece { snapshot, total_bytes, bytes }))
}

/// Reads a saved state from where the file stands to its end.
///
/// # Errors
/// What is wrong with it.
pub fn check_saved(file: &File) -> Result<(), String> {
    let read = || {
        let mut reader = SnapshotReader::open(file)?;
        while reader.next_pair()?.is_some() {}
        Ok(())
    };
    read().map_err(|error: SnapshotError| error.to_string())
}

/// A saved state in memory, with the number of the last entry that it has.
///
/// # Errors
/// What is wrong with it.
pub fn read_saved(path: &Path) -> Result<(u64, MemoryView), String> {
    let read = || {
        let (mut reader, mut view) = (SnapshotReader::open(File::open(path)?)?, MemoryView::new());
        while let Some((key, value)) = reader.next_pair()? {
            view.write(vec![(key, Some(value))]);
        }
        Ok((reader.meta().last_log_id.map_or(0, |last| last.index), view))
    };
    read().map_err(|error: SnapshotError| error.to_string())
}

/// Copies a saved state, with the value that `edit` gives for a record in the place of its own.
///
/// # Errors
/// When `from` is damaged, or `to` cannot be written.
pub fn copy_saved(from: impl Read, to: File, edit: impl Fn(&[u8], &[u8]) -> Option<Vec<u8>>) -> Result<(), String> {
    let copy = || {
        let mut reader = SnapshotReader::open(from)?;
        let mut writer = SnapshotWriter::to(to, reader.meta())?;
        while let Some((key, value)) = reader.next_pair()? {
            writer.pair(&key, &edit(&key, &value).unwrap_or(value))?;
        }
        writer.finish()
    };
    copy().map_err(|error: SnapshotError| error.to_string())
}

/// Whether a saved state has such a record.
///
/// # Errors
/// When it is damaged before that record.
pub fn saved_has(from: impl Read, is_such: impl Fn(&[u8], &[u8]) -> bool) -> Result<bool, String> {
    let mut reader = SnapshotReader::open(from).map_err(|error| error.to_string())?;
    while let Some((key, value)) = reader.next_pair().map_err(|error| error.to_string())? {
        if is_such(&key, &value) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot_file::SnapshotWriter;
    use crate::types::SnapshotMeta;

    #[test]
    fn pieces_are_the_file_and_those_of_another_snapshot_are_not_mixed_in() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("snapshot");
        let write = |name: &str| {
            let meta = SnapshotMeta { snapshot_id: name.to_owned(), ..SnapshotMeta::default() };
            let mut writer = SnapshotWriter::create(&path, &meta).unwrap();
            writer.pair(b"key", &vec![7; 5 << 19]).unwrap();
            writer.finish().unwrap();
        };
        write("one");
        let (mut bytes, mut pieces) = (Vec::<u8>::new(), 0);
        loop {
            let piece = read_piece(&path, (pieces > 0).then_some("one"), bytes.len() as u64).unwrap().unwrap();
            bytes.extend(&piece.bytes);
            pieces += 1;
            if bytes.len() as u64 == piece.total_bytes {
                break;
            }
        }
        assert_eq!((pieces, bytes == std::fs::read(&path).unwrap()), (3, true));
        check_saved(&File::open(&path).unwrap()).unwrap();
        write("two");
        assert_eq!(read_piece(&path, Some("one"), 0).unwrap(), None);
    }
}
