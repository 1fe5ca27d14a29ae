//! fcntl and flock on the mount: from the kernel's numbers to the client's locks (SEMANTICS S4).
//!
//! flock(2) is a lock on all bytes, as on NFS. The owner is a number that
//! the kernel makes of the process (POSIX) or of the open file description (OFD, flock).

use crate::errno::reported;
use crate::files::answer;
use crate::killed::unless_killed;
use crate::marks::{LockUse, lock_use};
use crate::server::Server;
use fuser::{Errno, LockType, ReplyEmpty, ReplyLock};
use std::future::pending;
use weft_client::{KernelThread, LockOutcome, LockRequest};
use weft_proto::namespace::LockWait;
use weft_types::{ErrorKind, LockKind, LockOwner, LockRange};

/// A lock as the kernel describes it.
pub struct Wish {
    pub owner: fuser::LockOwner,
    /// First and last byte.
    pub start: u64,
    pub end: u64,
    pub kind: LockType,
    pub thread: Option<KernelThread>,
}

/// Who asks.
pub struct Asking {
    /// The number of the kernel's request.
    pub request: u64,
    pub process: u32,
    /// F_SETLKW
    pub sleeps: bool,
}

impl Wish {
    fn range(&self) -> Result<LockRange, ErrorKind> {
        LockRange::new(self.start, self.end).ok_or_else(|| ErrorKind::Invalid("not a range of bytes".to_owned()))
    }

    const fn owner(&self) -> LockOwner {
        LockOwner(self.owner.0)
    }

    /// `None` to unlock.
    const fn kind(&self) -> Option<LockKind> {
        match self.kind {
            LockType::Read => Some(LockKind::Shared),
            LockType::Write => Some(LockKind::Exclusive),
            LockType::Unlock => None,
        }
    }
}

const fn kernel_kind(kind: LockKind) -> LockType {
    match kind {
        LockKind::Shared => LockType::Read,
        LockKind::Exclusive => LockType::Write,
    }
}

impl Server {
    pub async fn setlk(&self, handle: fuser::FileHandle, wish: Wish, asking: Asking, reply: ReplyEmpty) {
        let outcome = async {
            let open = self.handles.file(handle)?;
            let range = wish.range()?;
            let Some(kind) = wish.kind() else {
                open.file.unlock(wish.owner(), range).await?;
                return Ok(LockOutcome::Locked);
            };
            self.before_lock(handle, wish.thread, lock_use(range, kind)).await?;
            self.log_owner(handle, wish.owner());
            let wait = if asking.sleeps { LockWait::Yes } else { LockWait::No };
            let request = LockRequest { owner: wish.owner(), range, kind, process_id: asking.process, wait };
            let signals = self.interrupts.listen(asking.request);
            // Who does not ask to wait knows of no signal there: on a local file system such a call is over at once.
            let interrupted = async {
                if !asking.sleeps {
                    return pending().await;
                }
                tokio::select! {
                    () = signals.interrupted() => {}
                    () = self.unanswered.until_lock_waits_are_left() => {}
                }
            };
            let outcome = open.file.lock(request, interrupted).await?;
            if outcome == LockOutcome::Locked {
                open.file.freshen_size().await;
            }
            Ok(outcome)
        };
        match outcome.await {
            Ok(LockOutcome::Locked) => reply.ok(),
            Ok(LockOutcome::Conflict) => reply.error(Errno::from_i32(libc::EAGAIN)),
            // The kernel asks the next process of this mount.
            Ok(LockOutcome::Interrupted) if *self.unanswered.leaves_lock_waits.borrow() => {
                self.unanswered.left.update(|left| left + 1);
                // Dropped it would answer.
                std::mem::forget(reply);
            }
            // The kernel starts the call anew after the signal, or ends it, as the handler was installed.
            Ok(LockOutcome::Interrupted) => reply.error(Errno::from_i32(libc::EINTR)),
            Err(error) => answer("lock", Err(error), reply),
        }
    }

    /// Who asks may have to wait until it is known whether the holder of a lock lives. Only a kill ends that: QEMU takes EINTR for a lock that
    /// is in its way, and a process gets signals that it never sees (io_uring, threads that end).
    pub async fn getlk(&self, handle: fuser::FileHandle, wish: Wish, reply: ReplyLock) {
        // This may give up the mount's own mark, so it runs to its end.
        if let Err(error) = self.before_lock(handle, wish.thread, LockUse::Harmless).await {
            return reply.error(reported("getlk", &error));
        }
        let test = async {
            let open = self.handles.file(handle)?;
            let kind =
                wish.kind().ok_or_else(|| ErrorKind::Invalid("nothing is in the way of unlocking".to_owned()))?;
            let holder = open.file.lock_conflict(wish.owner(), wish.range()?, kind).await?;
            if holder.is_none() {
                open.file.freshen_size().await;
            }
            Ok(holder.map(|holder| {
                // A process of another host has no number here.
                let process = if open.file.is_of_this_host(&holder) { holder.process_id } else { 0 };
                (holder, process)
            }))
        };
        match unless_killed("getlk", wish.thread, test).await {
            Ok(Some((holder, process))) => {
                reply.locked(holder.range.first, holder.range.last, kernel_kind(holder.kind), process);
            }
            Ok(None) => reply.locked(wish.start, wish.end, LockType::Unlock, 0),
            Err(errno) => reply.error(errno),
        }
    }
}
