//! The kernel's handles in the crash log.
//!
//! Guarantees: a handle is logged before the kernel gets it, and a lock owner before it can hold a lock. Both stay until the metadata group
//! has released what they held, so a successor leaks neither. Must not know: how a successor opens the files.

use crate::handles::OpenFile;
use crate::marks::Role;
use crate::server::Server;
use fuser::FileHandle;
use serde::{Deserialize, Serialize};
use weft_client::crash::{KernelRequest, Key, served};
use weft_client::{Access, FileLeft};
use weft_types::{InodeNumber, LockOwner};

#[derive(Serialize, Deserialize)]
pub struct LoggedHandle {
    /// If the kernel sends this request again, it never got the handle.
    pub opened_by: Option<KernelRequest>,
    pub target: Target,
    /// The kernel has released it.
    pub is_released: bool,
    pub role: Option<Role>,
}

#[derive(Serialize, Deserialize)]
pub enum Target {
    File { left: FileLeft, path: Vec<u8> },
    Directory(InodeNumber),
}

impl Server {
    fn log_handle(&self, handle: FileHandle, target: Target) {
        // In steps, so that few opens write it.
        self.log.put(Key::LastHandle, &(self.handles.last_number() | 0xffff));
        self.log
            .put(Key::Handle(handle.0), &LoggedHandle { opened_by: served(), target, is_released: false, role: None });
    }

    pub fn log_file(&self, handle: FileHandle, access: Access) {
        if let Ok(open) = self.handles.file(handle) {
            let left = open.file.left().with_access(access);
            self.log_handle(handle, Target::File { left, path: open.used.path().to_vec() });
            self.log_kernel_size(&open);
        }
    }

    /// A successor shows the kernel a size only if that is news: showing one writes into a page that a program may have mapped.
    pub fn log_kernel_size(&self, open: &OpenFile) {
        self.log.put(Key::KernelSize(open.file.inode()), &open.kernel_size.borrow().at_least());
    }

    pub fn log_directory(&self, handle: FileHandle, inode: InodeNumber) {
        self.log_handle(handle, Target::Directory(inode));
    }

    fn amend_logged(&self, handle: FileHandle, amend: impl FnOnce(&mut FileLeft, &mut bool)) {
        let key = Key::Handle(handle.0);
        if let Some(mut logged) = self.log.get::<LoggedHandle>(key)
            && let Target::File { left, .. } = &mut logged.target
        {
            amend(left, &mut logged.is_released);
            self.log.put(key, &logged);
        }
    }

    pub fn log_owner(&self, handle: FileHandle, owner: LockOwner) {
        self.amend_logged(handle, |left, _| left.add_owner(owner));
    }

    pub fn log_role(&self, handle: FileHandle, role: Option<Role>) {
        if let Some(logged) = self.log.get::<LoggedHandle>(Key::Handle(handle.0)) {
            self.log.put(Key::Handle(handle.0), &LoggedHandle { role, ..logged });
        }
    }

    pub fn log_owner_gone(&self, handle: FileHandle, owner: LockOwner) {
        self.amend_logged(handle, |left, _| left.remove_owner(owner));
    }

    /// So that a successor does not report the same loss again. To be called in the step that answers the flush.
    pub fn log_reported_loss(&self, handle: FileHandle, now: FileLeft) {
        self.amend_logged(handle, |left, _| left.update_losses(now));
    }

    pub fn log_released(&self, handle: FileHandle) {
        self.amend_logged(handle, |_, is_released| *is_released = true);
    }

    pub fn log_closed(&self, handle: FileHandle) {
        self.log.remove(Key::Handle(handle.0));
    }
}
