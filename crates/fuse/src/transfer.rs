//! Reads, writes and fsync on an open file.
//!
//! Each request allocates and copies its whole future. So here and in the client, what a read or a write seldom awaits is boxed.

use crate::handles::OpenFile;
use crate::server::Server;
use bytes::Bytes;
use fuser::OpenFlags;
use std::time::Instant;
use weft_client::{Durability, FlushScope};
use weft_types::ErrorKind;

/// A write as the kernel asked for it.
pub struct Write {
    pub handle: fuser::FileHandle,
    pub offset: u64,
    pub data: Bytes,
    pub flags: OpenFlags,
    pub set_id: SetId,
}

/// What a write does to the set-id bits: the kernel says whether the writer may keep them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SetId {
    Keep,
    Drop,
}

fn durability(flags: OpenFlags) -> Durability {
    // O_SYNC contains O_DSYNC.
    if flags.0 & libc::O_DSYNC == 0 { Durability::Volume } else { Durability::Disk }
}

impl Server {
    pub async fn read(&self, open: &OpenFile, offset: u64, length: u32, flags: OpenFlags) -> Result<Bytes, ErrorKind> {
        let began = Instant::now();
        let is_direct = flags.0 & libc::O_DIRECT != 0;
        let read = if is_direct {
            open.file.read(offset, length).await
        } else {
            open.file.read_buffered(offset, length).await
        };
        open.used.read(read.as_ref().map_or(0, Bytes::len), began.elapsed());
        read
    }

    /// Returns how much was written.
    pub async fn write(&self, write: Write) -> Result<usize, ErrorKind> {
        let Write { handle, offset, data, flags, set_id } = write;
        let (open, began) = (self.handles.file(handle)?, Instant::now());
        if set_id == SetId::Drop {
            open.file.drop_set_id().await?;
        }
        let believed_bytes = open.kernel_size.borrow().at_least();
        let written = write_to(&open, offset, data, flags).await;
        if open.kernel_size.borrow().at_least() != believed_bytes && self.handles.file(handle).is_ok() {
            self.log_kernel_size(&open);
        }
        open.used.written(*written.as_ref().unwrap_or(&0), began.elapsed());
        written
    }

    pub async fn fsync(&self, handle: fuser::FileHandle, scope: FlushScope) -> Result<(), ErrorKind> {
        let (open, began) = (self.handles.file(handle)?, Instant::now());
        open.rollback.borrow_mut().other_request();
        let flushed = open.file.flush(scope).await;
        open.used.synced(began.elapsed());
        if flushed.is_err() {
            self.log_reported_loss(handle, open.file.left());
        }
        flushed
    }
}

async fn write_to(open: &OpenFile, offset: u64, data: Bytes, flags: OpenFlags) -> Result<usize, ErrorKind> {
    open.rollback.borrow_mut().other_request();
    let (length, durability) = (data.len() as u64, durability(flags));
    let end = offset.saturating_add(length);
    let begun = open.kernel_size.borrow_mut().begin(end);
    let result = if flags.0 & libc::O_APPEND == 0 {
        open.file.write(offset, data, durability).await
    } else {
        // The kernel's offset is the end of the file as it knew it, which may be old.
        Box::pin(open.file.append(data, durability)).await.map(|(_, written)| written)
    };
    let result = match result {
        // Data that could not be read back without the size are not durable without it.
        Ok(written) if durability == Durability::Disk => Box::pin(open.file.publish_size()).await.map(|()| written),
        result => result,
    };
    match &result {
        Ok(written) => open.kernel_size.borrow_mut().reached(offset.saturating_add(*written as u64)),
        // The kernel rolls back what a program began asynchronously: since Linux 6.13 also without O_DIRECT. A request does not say so.
        Err(_) => open.rollback.borrow_mut().write_failed(&open.kernel_size.borrow(), end),
    }
    open.kernel_size.borrow_mut().end(begun);
    result
}
