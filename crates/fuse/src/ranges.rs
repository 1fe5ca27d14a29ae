//! Ranges of an open file: fallocate, copy_file_range, SEEK_DATA and SEEK_HOLE.

use crate::errno::reported;
use crate::files::answer;
use crate::killed::unless_killed;
use crate::server::Server;
use fuser::{Errno, ReplyCopyFileRange, ReplyEmpty, ReplyLseek, Whence};
use weft_client::{FileHandle, KernelThread, Seek, SizeEffect};
use weft_types::ErrorKind;

/// Handles and offsets of copy_file_range(2).
pub struct CopyRange {
    pub from: (fuser::FileHandle, u64),
    pub to: (fuser::FileHandle, u64),
    pub length: u64,
}

impl Server {
    pub async fn fallocate(&self, handle: fuser::FileHandle, offset: u64, length: u64, mode: i32, reply: ReplyEmpty) {
        let allocate = async {
            let open = self.handles.file(handle)?;
            open.rollback.borrow_mut().other_request();
            let end = offset.checked_add(length).ok_or(ErrorKind::FileTooLarge)?;
            let keep_size = mode & libc::FALLOC_FL_KEEP_SIZE != 0;
            let size = if keep_size { SizeEffect::Keep } else { SizeEffect::Extend };
            let done = match mode & !libc::FALLOC_FL_KEEP_SIZE {
                0 => {
                    self.check_space(&open.file, length).await?;
                    open.file.reserve(offset..end, size).await
                }
                libc::FALLOC_FL_ZERO_RANGE => {
                    self.check_space(&open.file, length).await?;
                    open.file.zero(offset..end, size).await
                }
                libc::FALLOC_FL_PUNCH_HOLE if keep_size => open.file.discard(offset..end).await,
                _ => Err(ErrorKind::NotSupported),
            };
            if done.is_ok() && !keep_size {
                open.kernel_size.borrow_mut().reached(end);
            }
            done
        };
        answer("fallocate", allocate.await, reply);
    }

    pub async fn copy_file_range(&self, range: CopyRange, reply: ReplyCopyFileRange) {
        let copy = async {
            let (from, to) = (self.handles.file(range.from.0)?, self.handles.file(range.to.0)?);
            to.rollback.borrow_mut().other_request();
            let copied = from.file.copy_to(range.from.1, &to.file, range.to.1, range.length).await?;
            to.kernel_size.borrow_mut().reached(range.to.1 + copied);
            Ok(copied)
        };
        match copy.await {
            Ok(copied) => reply.copied(copied),
            Err(error) => reply.error(reported("copy_file_range", &error)),
        }
    }

    /// What cannot be had at all is refused before anything is reserved: a volume that was filled in vain is full for
    /// everybody. What the file has already it need not find.
    async fn check_space(&self, file: &FileHandle, length: u64) -> Result<(), ErrorKind> {
        let free = self.client.disk_space().await?.free_bytes;
        if length <= free {
            return Ok(());
        }
        let had = file.allocated_bytes().await?;
        let in_trash = self.client.trash().await.map_or(0, |deleted| deleted.all_trash_bytes);
        if length > free.saturating_add(had).saturating_add(in_trash) { Err(ErrorKind::NoSpace) } else { Ok(()) }
    }

    pub async fn lseek(
        &self,
        handle: fuser::FileHandle,
        offset: u64,
        whence: Whence,
        thread: Option<KernelThread>,
        reply: ReplyLseek,
    ) {
        let seek = match whence {
            Whence::Data => Seek::Data,
            Whence::Hole => Seek::Hole,
        };
        let found = async { self.handles.file(handle)?.file.seek(offset, seek).await };
        match unless_killed("lseek", thread, found).await {
            Ok(Some(at)) => reply.offset(at),
            Ok(None) => reply.error(Errno::from_i32(libc::ENXIO)),
            Err(errno) => reply.error(errno),
        }
    }
}
