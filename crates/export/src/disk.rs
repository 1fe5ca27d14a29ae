//! One file as a gateway serves it.
//!
//! Guarantees: with [`Locking::Exclusive`] nothing is written without the lock (design 11.1); whatever is read or answered is on the disks
//! (design 11.2); a request holds its range from its start until it is dropped (design 11.3). Must not know: other files.

use crate::mutants::{Mutant, planted};
use crate::order::{Order, Ticket, Use};
use bytes::Bytes;
use futures_util::future::join_all;
use std::cell::Cell;
use std::future::{pending, poll_fn};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::{Mutex, OnceCell};
use tokio::time::Instant;
use weft_client::{
    Access, Client, Durability, FileHandle, FlushScope, LockOutcome, LockRequest, OpenContents, SizeEffect,
};
use weft_proto::namespace::LockWait;
use weft_types::limits::MAX_IO_BYTES;
use weft_types::{ErrorKind, InodeNumber, LockKind, LockOwner, LockRange};

pub const WHOLE_DISK: Range<u64> = 0..u64::MAX;

/// Whether a file is locked when it is opened for writing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Locking {
    /// Against QEMU on a mount, and against other services.
    Exclusive,
    /// The clients of a file server agree among themselves.
    None,
}

pub struct Disk {
    client: Client,
    inode: InodeNumber,
    locking: Locking,
    /// Held while files are closed: the former `Disk` of this inode may still have the lock.
    closing: Arc<Mutex<()>>,
    reader: OnceCell<FileHandle>,
    writer: OnceCell<FileHandle>,
    order: Order,
    pub(crate) last_use: Cell<Instant>,
}

impl Disk {
    pub(crate) fn new(client: Client, inode: InodeNumber, locking: Locking, closing: Arc<Mutex<()>>) -> Self {
        let (reader, writer, order) = Default::default();
        Self { client, inode, locking, closing, reader, writer, order, last_use: Cell::new(Instant::now()) }
    }

    #[must_use]
    pub const fn inode(&self) -> InodeNumber {
        self.inode
    }

    /// The file if it is open.
    #[must_use]
    pub fn opened(&self) -> Option<&FileHandle> {
        self.writer.get().or_else(|| self.reader.get())
    }

    /// As this session knows it; 0 before the file is open.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.opened().map_or(0, |file| file.size_bytes())
    }

    /// Opens the file at its first use.
    ///
    /// # Errors
    /// `Busy` when another program has a lock on it, and what the cluster refuses.
    pub async fn file(&self, access: Access) -> Result<&FileHandle, ErrorKind> {
        let cell = if access == Access::Write || self.writer.initialized() { &self.writer } else { &self.reader };
        // Boxed, so that the future of each request does not carry that of an open.
        match cell.get() {
            Some(file) => Ok(file),
            None => Box::pin(cell.get_or_try_init(|| self.open(access))).await,
        }
    }

    async fn open(&self, access: Access) -> Result<FileHandle, ErrorKind> {
        drop(self.closing.lock().await);
        let file = self.client.open(self.inode, access, OpenContents::Keep).await?;
        if access == Access::Write && self.locking == Locking::Exclusive && !planted(Mutant::WriteWithoutLock) {
            let request = LockRequest {
                owner: LockOwner(self.inode.0),
                range: LockRange::WHOLE_FILE,
                kind: LockKind::Exclusive,
                process_id: std::process::id(),
                wait: LockWait::No,
            };
            if file.lock(request, pending()).await? != LockOutcome::Locked {
                file.close().await?;
                return Err(ErrorKind::Busy("a VM or another service uses it: see `weft lock list`".to_owned()));
            }
        }
        if !planted(Mutant::ServeWithoutFlush) {
            file.flush(FlushScope::Data).await?;
        }
        Ok(file)
    }

    pub(crate) async fn close(&self) {
        for file in [self.reader.get(), self.writer.get()].into_iter().flatten() {
            if let Err(error) = file.clone().close().await {
                tracing::warn!(inode = %self.inode, %error, "a file stays open until the session ends");
            }
        }
    }

    /// Gives a request its place in the order. Call it when the request arrives, before anything is awaited.
    #[must_use]
    pub fn queue(self: &Rc<Self>, bytes: Range<u64>, usage: Use) -> Queued {
        Queued { disk: Rc::clone(self), ticket: self.order.enter(bytes, usage) }
    }
}

/// A request that waits for those before it.
pub struct Queued {
    disk: Rc<Disk>,
    ticket: Ticket,
}

impl Queued {
    pub async fn start(self) -> Started {
        poll_fn(|context| self.disk.order.poll_start(self.ticket, context)).await;
        Started(self)
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        self.disk.order.leave(self.ticket);
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Comparison {
    Equal,
    /// The first byte that differs, counted from the start of the request.
    DiffersAt(usize),
}

/// A request that has its range. Its operations must stay within that range, and must not be cancelled: a write would go on without it.
pub struct Started(Queued);

fn durability() -> Durability {
    if planted(Mutant::WriteBack) { Durability::Volume } else { Durability::Disk }
}

/// A request as the client takes it, relative to its start.
fn pieces(length_bytes: usize) -> impl Iterator<Item = Range<usize>> {
    (0..length_bytes).step_by(MAX_IO_BYTES).map(move |start| start..length_bytes.min(start + MAX_IO_BYTES))
}

impl Started {
    #[must_use]
    pub fn disk(&self) -> &Disk {
        &self.0.disk
    }

    /// Returns fewer bytes only at the end of the file.
    ///
    /// # Errors
    /// What the cluster refuses.
    pub async fn read(&self, offset: u64, length_bytes: usize) -> Result<Bytes, ErrorKind> {
        let file = self.disk().file(Access::Read).await?;
        if let Some(delay) = file.charge(length_bytes as u64) {
            delay.wait().await;
        }
        let read = |piece: Range<usize>| file.read(offset.saturating_add(piece.start as u64), piece.len() as u32);
        if length_bytes <= MAX_IO_BYTES {
            return read(0..length_bytes).await;
        }
        let pieces: Result<Vec<Bytes>, _> = join_all(pieces(length_bytes).map(read)).await.into_iter().collect();
        Ok(pieces?.concat().into())
    }

    /// # Errors
    /// Also when the file was truncated meanwhile.
    pub async fn read_exact(&self, offset: u64, length_bytes: usize) -> Result<Bytes, ErrorKind> {
        let data = self.read(offset, length_bytes).await?;
        if data.len() == length_bytes { Ok(data) } else { Err(ErrorKind::Io("the image was truncated".to_owned())) }
    }

    /// # Errors
    /// `NoSpace` only when nothing worse happened; what else the cluster refuses.
    pub async fn write(&self, offset: u64, data: Bytes) -> Result<(), ErrorKind> {
        let file = self.disk().file(Access::Write).await?;
        let write = |piece: Range<usize>| {
            file.write(offset.saturating_add(piece.start as u64), data.slice(piece), durability())
        };
        let delay = file.charge(data.len() as u64);
        let written = match data.len() {
            0 => Ok(()),
            length_bytes @ ..=MAX_IO_BYTES => write(0..length_bytes).await.map(drop),
            length_bytes => {
                let errors = join_all(pieces(length_bytes).map(write)).await.into_iter().filter_map(Result::err);
                errors.min_by_key(|error| *error == ErrorKind::NoSpace).map_or(Ok(()), Err)
            }
        };
        if let Some(delay) = delay {
            delay.wait().await;
        }
        written
    }

    /// Fills a range with copies of one block.
    ///
    /// # Errors
    /// As `write`.
    pub async fn write_repeated(&self, bytes: Range<u64>, block: &[u8]) -> Result<(), ErrorKind> {
        let length_bytes = |from: u64| (bytes.end - from).min(MAX_IO_BYTES as u64) as usize;
        let copies = Bytes::from(block.repeat(length_bytes(bytes.start).div_ceil(block.len())));
        for offset in bytes.clone().step_by(MAX_IO_BYTES) {
            self.write(offset, copies.slice(..length_bytes(offset))).await?;
        }
        Ok(())
    }

    /// The range reads as zeros, and its whole blocks are free.
    ///
    /// # Errors
    /// As `write`.
    pub async fn discard(&self, bytes: Range<u64>) -> Result<(), ErrorKind> {
        Box::pin(self.disk().file(Access::Write).await?.discard_with(bytes, durability())).await
    }

    /// The range reads as zeros, and has its space.
    ///
    /// # Errors
    /// As `write`.
    pub async fn zero(&self, bytes: Range<u64>) -> Result<(), ErrorKind> {
        Box::pin(self.disk().file(Access::Write).await?.zero_with(bytes, SizeEffect::Keep, durability())).await
    }

    /// The runs of the range that hold data, in order.
    ///
    /// # Errors
    /// What the cluster refuses.
    pub async fn allocated(&self, bytes: Range<u64>) -> Result<Vec<Range<u64>>, ErrorKind> {
        Box::pin(self.disk().file(Access::Read).await?.presence(bytes)).await
    }

    /// # Errors
    /// As `read_exact`.
    pub async fn compare(&self, offset: u64, expected: &[u8]) -> Result<Comparison, ErrorKind> {
        let found = self.read_exact(offset, expected.len()).await?;
        Ok(found
            .iter()
            .zip(expected)
            .position(|(found, expected)| found != expected)
            .map_or(Comparison::Equal, Comparison::DiffersAt))
    }

    /// Writes only if the disk has the expected bytes.
    ///
    /// # Errors
    /// As `read_exact` and `write`.
    pub async fn compare_and_write(&self, offset: u64, expected: &[u8], new: Bytes) -> Result<Comparison, ErrorKind> {
        if planted(Mutant::CompareWithoutHold) {
            self.0.disk.order.leave(self.0.ticket);
        }
        let comparison = self.compare(offset, expected).await?;
        if comparison == Comparison::Equal {
            self.write(offset, new).await?;
        }
        Ok(comparison)
    }
}
