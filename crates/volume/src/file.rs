//! An open file: its data, its size, its lock.

use crate::metadata::Metadata;
use crate::session::{FileNumber, Session};
use crate::volume::Volume;
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use tokio::task::JoinHandle;
use weft_client::{Durability, FileHandle, FlushScope, LockOutcome, LockRequest, Seek};
use weft_proto::namespace::LockWait;
use weft_types::limits::MAX_IO_BYTES;
use weft_types::{ErrorKind, InodeNumber, LockKind, LockOwner, LockRange};

/// A request for data is cut at multiples of this, so that each piece lies within one chunk and on whole blocks.
const PIECE_BYTES: u64 = MAX_IO_BYTES as u64;
/// Bytes that are looked through for data at once: bounds the answer.
const LOOKED_THROUGH_BYTES: u64 = 1 << 30;
/// Locks of this program: there is one owner for each open file.
const OWNER: LockOwner = LockOwner(1);

/// An open file. Clones are the same one; it is closed when the last is dropped.
#[derive(Clone)]
pub struct File {
    open: Arc<Open>,
}

struct Open {
    volume: Volume,
    inode: InodeNumber,
    number: FileNumber,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.volume.session.forget(self.number);
    }
}

impl File {
    pub(crate) fn new(volume: &Volume, inode: InodeNumber, number: FileNumber) -> Self {
        Self { open: Arc::new(Open { volume: volume.clone(), inode, number }) }
    }

    pub(crate) fn inode(&self) -> InodeNumber {
        self.open.inode
    }

    pub(crate) async fn ask<T, A>(
        &self,
        data_bytes: usize,
        work: impl FnOnce(FileHandle) -> A + Send + 'static,
    ) -> Result<T, ErrorKind>
    where
        T: Send + 'static,
        A: Future<Output = Result<T, ErrorKind>> + 'static,
    {
        let number = self.open.number;
        let on_file = move |session: std::rc::Rc<Session>| async move { work(session.file(number)?).await };
        self.open.volume.session.ask(data_bytes, on_file).await
    }

    /// Up to `length` bytes at `offset`; fewer only at the end of the file.
    ///
    /// # Errors
    /// `Io` when no replica has a good copy; `TimedOut`; `Invalid` for more than [`MAX_REQUEST_BYTES`](crate::MAX_REQUEST_BYTES).
    pub async fn read(&self, offset: u64, length: usize) -> Result<Bytes, ErrorKind> {
        self.ask(length, move |file| read(file, offset..offset.saturating_add(length as u64))).await
    }

    /// Writes all of `data` at `offset`, and makes the file longer if it has to be.
    ///
    /// # Errors
    /// `NoSpace`, `TimedOut`, `Io`: a part may have been written. `Invalid` for more than
    /// [`MAX_REQUEST_BYTES`](crate::MAX_REQUEST_BYTES).
    pub async fn write(&self, offset: u64, data: impl Into<Bytes>) -> Result<(), ErrorKind> {
        let data = data.into();
        self.ask(data.len(), move |file| write(file, offset, data)).await
    }

    /// Writes at the end of the file, whichever host made it so long, and returns where that was. Up to 1 MiB at a time.
    ///
    /// # Errors
    /// As [`File::write`].
    pub async fn append(&self, data: impl Into<Bytes>) -> Result<u64, ErrorKind> {
        let data = data.into();
        if data.len() > MAX_IO_BYTES {
            return Err(ErrorKind::Invalid(format!("{} bytes are appended, and {MAX_IO_BYTES} can be", data.len())));
        }
        self.ask(data.len(), move |file| async move {
            file.append(data, Durability::Volume).await.map(|(offset, _)| offset)
        })
        .await
    }

    /// Makes everything durable that was written to this file, by any host.
    ///
    /// # Errors
    /// `Io` once when something that was not flushed before may have been lost: write it again, or tell the user.
    pub async fn flush(&self) -> Result<(), ErrorKind> {
        self.ask(0, |file| async move { file.flush(FlushScope::DataAndTimes).await }).await
    }

    /// # Errors
    /// `TimedOut`.
    pub async fn metadata(&self) -> Result<Metadata, ErrorKind> {
        self.open.volume.metadata_of(self.open.inode).await
    }

    /// Cuts the file off, or makes it longer by a hole.
    ///
    /// # Errors
    /// `FileTooLarge`, `TimedOut`.
    pub async fn set_size(&self, size_bytes: u64) -> Result<(), ErrorKind> {
        self.ask(0, move |file| async move { file.truncate(size_bytes).await }).await
    }

    /// The parts of a range that are no holes, in order: what a copy has to read.
    #[must_use]
    pub fn data_ranges(&self, range: Range<u64>) -> DataRanges {
        DataRanges { file: self.clone(), rest: range, found: VecDeque::new() }
    }

    /// Locks the whole file against locks of all other programs, on any host, until it is closed. `false`: somebody else has it.
    ///
    /// # Errors
    /// `TimedOut`, `NoLocks`.
    pub async fn try_lock(&self) -> Result<bool, ErrorKind> {
        let request = LockRequest {
            owner: OWNER,
            range: LockRange::WHOLE_FILE,
            kind: LockKind::Exclusive,
            process_id: std::process::id(),
            wait: LockWait::No,
        };
        self.ask(
            0,
            move |file| async move { Ok(file.lock(request, std::future::pending()).await? == LockOutcome::Locked) },
        )
        .await
    }

    /// Whether another program has a lock on some of these bytes. QEMU locks single bytes of the images that it uses.
    ///
    /// # Errors
    /// `TimedOut`; `Invalid` for an empty range.
    pub async fn is_locked(&self, bytes: Range<u64>) -> Result<bool, ErrorKind> {
        let range = lock_range(&bytes)?;
        self.ask(
            0,
            move |file| async move { Ok(file.lock_conflict(OWNER, range, LockKind::Exclusive).await?.is_some()) },
        )
        .await
    }

    /// As [`Self::is_locked`], but the lock of a silent host counts, and that host is not evicted.
    ///
    /// # Errors
    /// The same.
    pub async fn may_be_locked(&self, bytes: Range<u64>) -> Result<bool, ErrorKind> {
        let range = lock_range(&bytes)?;
        self.ask(0, move |file| async move { Ok(file.lock_holder(OWNER, range).await?.is_some()) }).await
    }

    /// The other sessions that have the file open for writing, with or without a lock.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn other_writers(&self) -> Result<Vec<weft_proto::namespace::Writer>, ErrorKind> {
        self.ask(0, move |file| async move { file.other_writers().await }).await
    }

    /// Waits until everything of the file is answered, and closes it for all clones.
    ///
    /// # Errors
    /// When the cluster could not be told in time.
    pub async fn close(self) -> Result<(), ErrorKind> {
        let number = self.open.number;
        let closing = self.open.volume.session.ask(0, move |session| async move {
            match session.take(number) {
                Some(file) => file.close().await,
                None => Ok(()),
            }
        });
        closing.await
    }
}

/// Of [`File::data_ranges`].
pub struct DataRanges {
    file: File,
    /// What was not looked at.
    rest: Range<u64>,
    found: VecDeque<Range<u64>>,
}

impl DataRanges {
    /// # Errors
    /// `TimedOut`.
    pub async fn next(&mut self) -> Result<Option<Range<u64>>, ErrorKind> {
        // The last one may go on in what was not looked at.
        while self.found.len() < 2 && !self.rest.is_empty() {
            let window = self.rest.start..self.rest.end.min(self.rest.start.saturating_add(LOOKED_THROUGH_BYTES));
            self.rest.start = window.end;
            let is_last = self.rest.is_empty();
            let looked = self.file.ask(0, move |file| async move {
                let found = file.presence(window.clone()).await?;
                // A seek passes over a long hole at once, and finds nothing behind the end.
                let next = if found.is_empty() && !is_last {
                    file.seek(window.end, Seek::Data).await?
                } else {
                    Some(window.end)
                };
                Ok((found, next))
            });
            let (found, next) = looked.await?;
            self.rest.start = next.unwrap_or(self.rest.end);
            for range in found {
                match self.found.back_mut() {
                    Some(last) if last.end == range.start => last.end = range.end,
                    _ => self.found.push_back(range),
                }
            }
        }
        Ok(self.found.pop_front())
    }
}

fn pieces(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let mut at = range.start;
    std::iter::from_fn(move || {
        let piece = at..((at / PIECE_BYTES + 1) * PIECE_BYTES).min(range.end);
        at = piece.end;
        (!piece.is_empty()).then_some(piece)
    })
}

async fn finished<T>(task: JoinHandle<Result<T, ErrorKind>>) -> Result<T, ErrorKind> {
    task.await.unwrap_or_else(|error| Err(ErrorKind::Io(format!("a request was interrupted: {error}"))))
}

async fn read(file: FileHandle, range: Range<u64>) -> Result<Bytes, ErrorKind> {
    let one = |piece: Range<u64>| {
        let file = file.clone();
        async move { file.read(piece.start, (piece.end - piece.start) as u32).await }
    };
    let mut pieces: Vec<_> = pieces(range).collect();
    if pieces.len() <= 1 {
        let Some(piece) = pieces.pop() else { return Ok(Bytes::new()) };
        return one(piece).await;
    }
    let reads: Vec<_> = pieces.iter().cloned().map(|piece| weft_client::spawn_local(one(piece))).collect();
    let mut whole = BytesMut::new();
    for (piece, read) in pieces.into_iter().zip(reads) {
        let bytes = finished(read).await?;
        whole.extend_from_slice(&bytes);
        if (bytes.len() as u64) < piece.end - piece.start {
            // Here the file ends, whatever others have appended since.
            break;
        }
    }
    Ok(whole.freeze())
}

async fn write(file: FileHandle, offset: u64, data: Bytes) -> Result<(), ErrorKind> {
    let end = offset.checked_add(data.len() as u64).ok_or(ErrorKind::FileTooLarge)?;
    let writes: Vec<_> = pieces(offset..end)
        .map(|piece| {
            let (file, data) =
                (file.clone(), data.slice((piece.start - offset) as usize..(piece.end - offset) as usize));
            weft_client::spawn_local(async move { file.write(piece.start, data, Durability::Volume).await })
        })
        .collect();
    let mut outcome = Ok(());
    for write in writes {
        // All of them: what is still under way may not land after an error was told. "No space" is only said when nothing worse happened.
        if let (Err(error), Ok(()) | Err(ErrorKind::NoSpace)) = (finished(write).await, &outcome) {
            outcome = Err(error);
        }
    }
    outcome
}

fn lock_range(bytes: &Range<u64>) -> Result<LockRange, ErrorKind> {
    let range = bytes.end.checked_sub(1).and_then(|last| LockRange::new(bytes.start, last));
    range.ok_or_else(|| ErrorKind::Invalid("this range has no bytes".to_owned()))
}
