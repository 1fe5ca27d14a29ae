//! The mount option `guest_locks`: the mount takes QEMU's locks, a *mark*, for a program that writes to an image and takes none (design 4.8).
//!
//! Guarantees: an open returns only when the mark is committed, and its first read or write only when every other host that has one is alive or fenced; a mark goes after the
//! writes of its last handle; a handle is logged with the mark's owner before it can hold the mark, so that any successor frees it. Must not
//! know: what the cluster guards by a guest's locks.

mod openers;
#[cfg(test)]
mod tests;

pub mod mutants {
    weft_types::planted_bugs! {
        /// The first read does not wait for the verdict on another host's mark.
        MarkWithoutTest,
        /// A program that only looks at a running guest's image takes the mark away.
        AnyLockUnmarks,
        /// The mark goes with the first of two handles.
        MarkOfOneHandle,
        /// An image that a gateway writes to is opened.
        MarkBesideGateway,
    }
}

pub use openers::{LockUse, Role};

use crate::server::Server;
use fuser::FileHandle;
use futures_util::future::{join, join_all};
use mutants::{Mutant, planted};
use openers::{Openers, ProcessId};
use std::cell::RefCell;
use std::collections::HashMap;
use std::future::pending;
use std::rc::Rc;
use tokio::sync::Mutex;
use weft_client::{KernelThread, LockOutcome, LockRequest};
use weft_proto::namespace::LockWait;
use weft_types::{ErrorKind, InodeNumber, LockKind, LockOwner, LockRange};

/// The kernel's owners are hashes of 64 bits. Later releases have to use the same, since they take over mounts with marks.
pub const OWNER: LockOwner = LockOwner(u64::from_be_bytes(*b"weftmark"));
/// It reads and writes.
const PERMISSIONS: LockRange = LockRange { first: 100, last: 101 };
const WRITER_BYTE: LockRange = LockRange { first: 101, last: 101 };
/// No other program may write. The NFS gateway goes by this byte.
const SOLE_WRITER_BYTE: LockRange = LockRange { first: 201, last: 201 };
const FILE_SERVER_BYTE: LockRange = LockRange { first: 255, last: 255 };
/// One sector. Lock files are shorter, and programs on several hosts keep them open for writing.
const LEAST_DISK_BYTES: u64 = 512;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GuestLocks {
    On,
    Off,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum Mark {
    #[default]
    Absent,
    Held,
    /// A program or a gateway on another host has an exclusive lock.
    Refused,
}

#[derive(Default)]
struct MarkedFile {
    openers: RefCell<Openers>,
    /// Locked over each request for the mark, so that a release cannot overtake a later lock.
    mark: Mutex<Mark>,
}

/// Roles are kept without the option too, for a process that takes the mount over with it.
pub struct Marks {
    option: GuestLocks,
    files: RefCell<HashMap<InodeNumber, Rc<MarkedFile>>>,
}

impl Marks {
    pub fn new(option: GuestLocks) -> Self {
        Self { option, files: RefCell::default() }
    }

    fn entry(&self, inode: InodeNumber) -> Rc<MarkedFile> {
        Rc::clone(self.files.borrow_mut().entry(inode).or_default())
    }

    fn find(&self, inode: InodeNumber) -> Option<Rc<MarkedFile>> {
        self.files.borrow().get(&inode).cloned()
    }

    fn forget_if_unused(&self, inode: InodeNumber, file: Rc<MarkedFile>) {
        // One reference is the table's.
        if Rc::strong_count(&file) == 2 && file.openers.borrow().is_empty() {
            self.files.borrow_mut().remove(&inode);
        }
    }

    pub fn role_of(&self, inode: InodeNumber, handle: u64) -> Option<Role> {
        self.find(inode)?.openers.borrow().role_of(handle)
    }

    fn process_of(&self, thread: Option<KernelThread>) -> Option<ProcessId> {
        let thread = thread.filter(|_| self.option == GuestLocks::On)?;
        let status = std::fs::read(format!("/proc/{}/status", thread.0)).ok()?;
        let status = String::from_utf8_lossy(&status);
        status.lines().find_map(|line| line.strip_prefix("Tgid:")?.trim().parse().ok()).map(ProcessId)
    }
}

pub fn lock_use(range: LockRange, kind: LockKind) -> LockUse {
    let meets_mark = range.overlaps(PERMISSIONS) || range.overlaps(SOLE_WRITER_BYTE);
    if kind == LockKind::Exclusive && meets_mark { LockUse::AgainstMark } else { LockUse::Harmless }
}

/// The role of a handle that can write, and that a release without marks has left.
pub fn role_without_history(size_bytes: u64, has_locks: bool) -> Option<Role> {
    (size_bytes >= LEAST_DISK_BYTES && !has_locks).then_some(Role::Guest(None))
}

fn served_by_gateway() -> ErrorKind {
    ErrorKind::Busy("a gateway serves the image for writing: see `weft lock list`".to_owned())
}

impl Server {
    /// A program has opened an existing file for writing, and keeps its contents.
    ///
    /// # Errors
    /// `Busy` when a gateway writes to the file, or a silent host is neither heard nor fenced. The caller releases the handle.
    pub async fn mark(&self, handle: FileHandle, thread: Option<KernelThread>) -> Result<(), ErrorKind> {
        let open = self.handles.file(handle)?;
        if open.file.size_bytes() < LEAST_DISK_BYTES {
            return Ok(());
        }
        let file = self.add_role(handle, Role::Guest(self.marks.process_of(thread)))?;
        match self.update_mark(&file, &open.file).await? {
            Mark::Held => {}
            Mark::Absent => return Ok(()),
            // The opener may be about to wait for the lock of another program.
            Mark::Refused => {
                return match open.file.is_locked_by_service().await {
                    Ok(true) if !planted(Mutant::MarkBesideGateway) => Err(served_by_gateway()),
                    Ok(_) => Ok(()),
                    Err(error) => Err(error),
                };
            }
        }
        if planted(Mutant::MarkWithoutTest) {
            return Ok(());
        }
        // As in QEMU, the tests follow the locks: of two that open at once, at least one sees the other.
        open.file.test_lock_at_first_use(OWNER, WRITER_BYTE);
        match open.file.lock_conflict(OWNER, FILE_SERVER_BYTE, LockKind::Exclusive).await {
            Ok(Some(holder)) if holder.range == LockRange::OF_FILE_SERVER && !planted(Mutant::MarkBesideGateway) => {
                Err(served_by_gateway())
            }
            Ok(_) => {
                open.file.freshen_size().await;
                Ok(())
            }
            Err(ErrorKind::WouldBlock) => Err(ErrorKind::Busy("a silent host has not been fenced yet".to_owned())),
            Err(error) => Err(error),
        }
    }

    fn add_role(&self, handle: FileHandle, role: Role) -> Result<Rc<MarkedFile>, ErrorKind> {
        let open = self.handles.file(handle)?;
        let file = self.marks.entry(open.file.inode());
        file.openers.borrow_mut().add(handle.0, role);
        self.log_role(handle, Some(role));
        Ok(file)
    }

    /// Before a program sets or tests a lock.
    ///
    /// # Errors
    /// When the mark could not be released.
    pub async fn before_lock(
        &self,
        handle: FileHandle,
        thread: Option<KernelThread>,
        lock_use: LockUse,
    ) -> Result<(), ErrorKind> {
        let open = self.handles.file(handle)?;
        open.file.before_use().await?;
        let inode = open.file.inode();
        let file =
            if lock_use == LockUse::AgainstMark { Some(self.marks.entry(inode)) } else { self.marks.find(inode) };
        let Some(file) = file else { return Ok(()) };
        let process = self.marks.process_of(thread.filter(|_| !file.openers.borrow().guests().is_empty()));
        let changed = file.openers.borrow_mut().locks_used(handle.0, process, lock_use);
        for number in changed {
            self.log_role(FileHandle(number), file.openers.borrow().role_of(number));
        }
        let updated = self.update_mark(&file, &open.file).await;
        self.marks.forget_if_unused(inode, file);
        updated.map(drop)
    }

    /// Closes a handle that the kernel has released. The file's last close frees a mark that is left after an error.
    ///
    /// # Errors
    /// Those of the close.
    pub async fn close_marked(&self, handle: FileHandle, closing: &weft_client::FileHandle) -> Result<(), ErrorKind> {
        let inode = closing.inode();
        let remove = || self.marks.find(inode).into_iter().for_each(|file| file.openers.borrow_mut().remove(handle.0));
        // The mark can come back only when the close has freed the lock that kept it away.
        let excludes = self.marks.role_of(inode, handle.0) == Some(Role::Excludes);
        if !excludes {
            remove();
        }
        self.settle_mark(closing).await;
        let closed = closing.clone().close().await;
        if excludes {
            remove();
            self.settle_mark(closing).await;
        }
        closed
    }

    async fn settle_mark(&self, any: &weft_client::FileHandle) {
        let Some(file) = self.marks.find(any.inode()) else { return };
        if let Err(error) = self.update_mark(&file, any).await {
            tracing::warn!(inode = %any.inode(), %error, "the locks of a guest that takes none were not updated");
        }
        self.marks.forget_if_unused(any.inode(), file);
    }

    /// Goes on with a handle of another process. [`Self::settle_marks`] follows the last of them.
    pub fn inherit_role(&self, handle: FileHandle, role: Option<Role>, owners: &[LockOwner]) {
        let Ok(open) = self.handles.file(handle) else { return };
        if let Some(role) = role {
            drop(self.add_role(handle, role));
        }
        if owners.contains(&OWNER) {
            drop(self.marks.entry(open.file.inode()));
        }
    }

    /// Takes the marks that the inherited handles call for, and releases the others.
    pub async fn settle_marks(&self) {
        let by_inode: HashMap<_, _> = self.handles.files().into_iter().map(|open| (open.file.inode(), open)).collect();
        let settled = by_inode.into_values().map(|open| async move { self.settle_mark(&open.file).await });
        join_all(settled).await;
    }

    /// Takes or releases the mark, as the handles call for. `any` is a handle of the file.
    async fn update_mark(&self, file: &MarkedFile, any: &weft_client::FileHandle) -> Result<Mark, ErrorKind> {
        let mut mark = file.mark.lock().await;
        let guests = if self.marks.option == GuestLocks::On { file.openers.borrow().guests() } else { Vec::new() };
        // The client frees an owner's locks with the last handle that it knows of.
        for (handle, _) in guests.iter().filter(|_| !planted(Mutant::MarkOfOneHandle)) {
            self.log_owner(FileHandle(*handle), OWNER);
            self.handles.file(FileHandle(*handle))?.file.share_locks_of(OWNER);
        }
        let Some((handle, process)) = guests.first() else {
            *mark = Mark::Absent;
            return any.descriptor_closed(OWNER).await.map(|()| Mark::Absent);
        };
        if *mark != Mark::Held {
            let (open, process_id) = (self.handles.file(FileHandle(*handle))?, process.map_or(0, |process| process.0));
            let lock = |range| {
                let request =
                    LockRequest { owner: OWNER, range, kind: LockKind::Shared, process_id, wait: LockWait::No };
                open.file.lock(request, pending())
            };
            let (first, second) = join(lock(PERMISSIONS), lock(SOLE_WRITER_BYTE)).await;
            *mark = if [first?, second?] == [LockOutcome::Locked; 2] { Mark::Held } else { Mark::Refused };
        }
        Ok(*mark)
    }
}
