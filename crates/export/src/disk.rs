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
    Access, Client, Durability, FileHandle, FlushScope, LimitDelay, LockOutcome, LockRequest, OpenContents, SizeEffect,
};
use weft_proto::namespace::LockWait;
use weft_types::limits::MAX_IO_BYTES;
use weft_types::{ErrorKind, InodeNumber, LockKind, LockOwner, LockRange};

pub const WHOLE_DISK: Range<u64> = 0..u64::MAX;
/// A smaller file is no image, and a file server spares it the requests for a lock.
pub const LEAST_IMAGE_BYTES: u64 = 1 << 20;
/// QEMU has a shared lock on this byte while it writes.
const WRITER_BYTE: LockRange = LockRange { first: 101, last: 101 };
/// And on this one while it lets no other program write.
const SOLE_WRITER_BYTE: LockRange = LockRange { first: 201, last: 201 };
const SOLE_WRITER_OF_SERVER: LockRange = LockRange::OF_FILE_SERVER;

/// Whether a file is locked when it is opened for writing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Locking {
    /// Against QEMU on a mount, and against other services.
    Exclusive,
    /// The clients of a file server agree among themselves. An image is locked as QEMU locks it, against everything else (design 11.8).
    Shared,
}

pub struct Disk {
    client: Client,
    inode: InodeNumber,
    locking: Locking,
    /// Held while files are closed: the former `Disk` of this inode may still have the lock.
    closing: Arc<Mutex<()>>,
    reader: OnceCell<FileHandle>,
    writer: OnceCell<FileHandle>,
    locked_as_writer: OnceCell<()>,
    order: Order,
    pub(crate) last_use: Cell<Instant>,
}

impl Disk {
    pub(crate) fn new(client: Client, inode: InodeNumber, locking: Locking, closing: Arc<Mutex<()>>) -> Self {
        let (reader, writer, locked_as_writer, order) = Default::default();
        Self {
            client,
            inode,
            locking,
            closing,
            reader,
            writer,
            locked_as_writer,
            order,
            last_use: Cell::new(Instant::now()),
        }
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
    /// `Busy` or `Refused` when another program has a lock on it, and what the cluster refuses.
    pub async fn file(&self, access: Access) -> Result<&FileHandle, ErrorKind> {
        let cell = if access == Access::Write || self.writer.initialized() { &self.writer } else { &self.reader };
        // Boxed, so that the future of each request does not carry that of an open.
        let file = match cell.get() {
            Some(file) => file,
            None => Box::pin(cell.get_or_try_init(|| self.open(access))).await?,
        };
        let is_shared_write = (access, self.locking) == (Access::Write, Locking::Shared);
        if is_shared_write && !self.locked_as_writer.initialized() && file.size_bytes() >= LEAST_IMAGE_BYTES {
            Box::pin(self.locked_as_writer.get_or_try_init(|| self.lock_as_writer(file))).await?;
        }
        Ok(file)
    }

    fn lock_request(&self, range: LockRange, kind: LockKind) -> LockRequest {
        LockRequest { owner: LockOwner(self.inode.0), range, kind, process_id: std::process::id(), wait: LockWait::No }
    }

    /// A writer in the way is `Refused`: a write that waited for it would land on what that VM has written. A reader is `Busy`.
    async fn lock_as_writer(&self, file: &FileHandle) -> Result<(), ErrorKind> {
        let (owner, in_use) = (LockOwner(self.inode.0), "a VM or another service uses the image: see `weft lock list`");
        for range in [WRITER_BYTE, SOLE_WRITER_OF_SERVER] {
            if file.lock(self.lock_request(range, LockKind::Shared), pending()).await? != LockOutcome::Locked {
                file.unlock(owner, LockRange::WHOLE_FILE).await?;
                return Err(ErrorKind::Refused(in_use.to_owned()));
            }
        }
        let is_of_qemu = async |byte| {
            let holder = file.lock_conflict(owner, byte, LockKind::Exclusive).await?;
            Ok::<_, ErrorKind>(holder.is_some_and(|holder| holder.range.last < SOLE_WRITER_OF_SERVER.last))
        };
        if !is_of_qemu(SOLE_WRITER_BYTE).await? || planted(Mutant::WriteBesideVm) {
            return Ok(());
        }
        file.unlock(owner, LockRange::WHOLE_FILE).await?;
        Err(if is_of_qemu(WRITER_BYTE).await? { ErrorKind::Refused } else { ErrorKind::Busy }(in_use.to_owned()))
    }

    /// Counts a read against the image's limits. The caller waits for the delay before it queues the read.
    pub fn charge_read(&self, length_bytes: usize) -> Option<LimitDelay> {
        self.opened()?.charge(length_bytes as u64)
    }

    async fn open(&self, access: Access) -> Result<FileHandle, ErrorKind> {
        drop(self.closing.lock().await);
        let file = self.client.open(self.inode, access, OpenContents::Keep).await?;
        if access == Access::Write && self.locking == Locking::Exclusive && !planted(Mutant::WriteWithoutLock) {
            let request = self.lock_request(LockRange::WHOLE_FILE, LockKind::Exclusive);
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
        Started(self, Cell::new(None))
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
pub struct Started(Queued, Cell<Option<LimitDelay>>);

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

    /// Gives the range up. The answer has to wait for the delay that the image's limits have put on its writes.
    pub fn end(self) -> Option<LimitDelay> {
        self.1.into_inner()
    }

    /// Returns fewer bytes only at the end of the file.
    ///
    /// # Errors
    /// What the cluster refuses.
    pub async fn read(&self, offset: u64, length_bytes: usize) -> Result<Bytes, ErrorKind> {
        let file = self.disk().file(Access::Read).await?;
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
        self.1.set(file.charge(data.len() as u64));
        match data.len() {
            0 => Ok(()),
            length_bytes @ ..=MAX_IO_BYTES => write(0..length_bytes).await.map(drop),
            length_bytes => {
                let errors = join_all(pieces(length_bytes).map(write)).await.into_iter().filter_map(Result::err);
                errors.min_by_key(|error| *error == ErrorKind::NoSpace).map_or(Ok(()), Err)
            }
        }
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

    /// Where the hole at this offset ends. `None`: with the disk.
    ///
    /// # Errors
    /// What the cluster refuses.
    pub async fn next_data(&self, offset: u64) -> Result<Option<u64>, ErrorKind> {
        Box::pin(self.disk().file(Access::Read).await?.seek(offset, weft_client::Seek::Data)).await
    }

    /// # Errors
    /// As `read_exact`.
    pub async fn compare(&self, offset: u64, expected: &[u8]) -> Result<Comparison, ErrorKind> {
        self.1.set(self.disk().charge_read(expected.len()));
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
