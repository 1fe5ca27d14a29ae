//! Open files: open, create, close, and the attributes that an open file may change.

use crate::attributes::kernel_attributes;
use crate::create_race::mutants::{Mutant, planted};
use crate::errno::{look_again, reported};
use crate::moved::NodeId;
use crate::names::Place;
use crate::rollback::SizeChange;
use crate::server::{Server, TTL};
use crate::transfer::SetId;
use fuser::{FopenFlags, Generation, OpenAccMode, OpenFlags, ReplyAttr, ReplyCreate, ReplyEmpty};
use weft_client::crash::Key;
use weft_client::{Access, KernelThread, OpenContents};
use weft_proto::namespace::{AttributeChange, Credentials, NO_NAME};
use weft_types::{ErrorKind, InodeNumber, LockOwner};

/// The kernel keeps no data, and lets writes of one file run in parallel. Each close is told, also of files that are open
/// only for reading: it is what ends the locks of a process.
const OPEN_FLAGS: FopenFlags = FopenFlags::FOPEN_DIRECT_IO.union(FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES);

/// The kernel's `__FMODE_EXEC`.
const FOR_EXECUTION: i32 = 0x20;

fn access(flags: OpenFlags) -> Access {
    match flags.acc_mode() {
        OpenAccMode::O_RDONLY => Access::Read,
        OpenAccMode::O_WRONLY | OpenAccMode::O_RDWR => Access::Write,
    }
}

fn contents(flags: OpenFlags) -> OpenContents {
    if flags.0 & libc::O_TRUNC == 0 { OpenContents::Keep } else { OpenContents::Truncate }
}

pub struct Opener {
    /// `None` where the kernel does not name it.
    pub thread: Option<KernelThread>,
    /// What its `O_TRUNC` does. The kernel says that only of writes and of truncate(2), so the user decides here.
    pub set_id: SetId,
}

pub struct Create {
    pub parent: InodeNumber,
    pub name: Vec<u8>,
    pub mode: u16,
    pub credentials: Credentials,
    pub flags: OpenFlags,
    /// `None` where the kernel does not name it.
    pub thread: Option<KernelThread>,
}

impl Server {
    /// For `O_RDONLY | O_TRUNC`, the kernel looks for a running program only after the mount has emptied the file.
    pub fn would_empty_a_program(&self, inode: InodeNumber, flags: OpenFlags) -> bool {
        matches!((access(flags), contents(flags)), (Access::Read, OpenContents::Truncate))
            && self.handles.files().iter().any(|open| open.is_program.get() && open.file.inode() == inode)
    }

    /// # Errors
    /// As the client's; a file that is gone is to be looked up again.
    pub async fn open(
        &self,
        inode: InodeNumber,
        flags: OpenFlags,
        Opener { thread, set_id }: Opener,
    ) -> Result<(fuser::FileHandle, FopenFlags), ErrorKind> {
        let file = self.client.open(inode, access(flags), contents(flags)).await.map_err(look_again)?;
        if contents(flags) == OpenContents::Truncate && set_id == SetId::Drop {
            file.drop_set_id().await?;
        }
        self.show_size(inode, file.size_bytes()).await;
        let handle = self.handles.add_file(file);
        self.handles.file(handle)?.is_program.set(flags.0 & FOR_EXECUTION != 0);
        self.log_file(handle, access(flags));
        if contents(flags) == OpenContents::Truncate {
            self.handles.emptied(inode);
        } else if access(flags) == Access::Write
            && let Err(error) = self.mark(handle, thread).await
        {
            // The program has to hear why the open failed.
            let _ = self.release(handle).await;
            return Err(error);
        }
        Ok((handle, OPEN_FLAGS))
    }

    pub async fn create(&self, wish: Create, reply: ReplyCreate) {
        match self.create_new(&wish).await {
            Ok((attributes, file)) => {
                self.handles.told(&attributes);
                if wish.name != NO_NAME {
                    self.handles.uses.named(attributes.inode, wish.parent, &wish.name);
                }
                let handle = self.handles.add_file(file);
                self.log_file(handle, access(wish.flags));
                let attributes = kernel_attributes(&attributes);
                reply.created(&TTL, &attributes, Generation(0), handle, OPEN_FLAGS);
            }
            Err(error) => reply.error(reported("create", &error)),
        }
    }

    /// Never opens a file that exists: the kernel checks no permissions on what CREATE returns (see `create_race`).
    async fn create_new(&self, wish: &Create) -> Result<(weft_types::Attributes, weft_client::FileHandle), ErrorKind> {
        let Create { parent, ref name, mode, credentials, flags, thread } = *wish;
        loop {
            match self.client.create_file(parent, name, mode, credentials, access(flags)).await {
                Ok((record, file)) => return Ok((record.attributes, file)),
                // The kernel saw no such name; another host was quicker. Without O_EXCL that is an open.
                Err(ErrorKind::Exists) if flags.0 & libc::O_EXCL == 0 => {}
                Err(error) => return Err(error),
            }
            let found = match self.client.lookup(parent, name).await {
                Ok(record) => record.attributes,
                Err(ErrorKind::NotFound) => continue,
                Err(error) => return Err(error),
            };
            if planted(Mutant::CreateOpensExisting) {
                let file = self.client.open(found.inode, access(flags), contents(flags)).await?;
                return Ok((found, file));
            }
            self.lost_creates.note(
                thread,
                Place { parent, parent_node: NodeId(parent.0), name: name.clone() },
                found.inode,
            );
            return Err(ErrorKind::Stale);
        }
    }

    /// close(2) of one descriptor.
    ///
    /// # Errors
    /// When other hosts could not be told how long the file is, or a lock was not freed.
    pub async fn flush(&self, handle: fuser::FileHandle, owner: LockOwner) -> Result<(), ErrorKind> {
        let open = self.handles.file(handle)?;
        let published = open.file.publish_size().await;
        // The descriptor is gone whatever became of the size.
        open.file.descriptor_closed(owner).await?;
        self.log_owner_gone(handle, owner);
        published
    }

    /// The last close. Nobody waits for the answer.
    ///
    /// # Errors
    /// When the cluster could not be told.
    pub async fn release(&self, handle: fuser::FileHandle) -> Result<(), ErrorKind> {
        self.log_released(handle);
        let closed = match self.handles.remove_file(handle) {
            Some(open) => {
                // All handles of a file share it.
                if std::rc::Rc::strong_count(&open.used) == 1 {
                    self.log.remove(Key::KernelSize(open.file.inode()));
                }
                self.close_marked(handle, &open.file).await
            }
            None => Ok(()),
        };
        self.log_closed(handle);
        closed
    }

    pub async fn setattr(
        &self,
        inode: InodeNumber,
        handle: Option<fuser::FileHandle>,
        mut change: AttributeChange,
        reply: ReplyAttr,
    ) {
        if let (Some(size), Some(handle)) = (change.size_bytes, handle)
            && let Ok(open) = self.handles.file(handle)
            && open.rollback.borrow_mut().set_size(&open.kernel_size.borrow(), size) == SizeChange::Ignore
        {
            tracing::debug!(%inode, size, "the kernel rolls back a failed write: the size stays");
            change.size_bytes = None;
        }
        if let (Some(size), Some(handle)) = (change.size_bytes, handle)
            && self.may_be_rollback()
            && self.handles.file(handle).is_ok_and(|open| size < open.file.size_bytes())
        {
            let why = "a file cannot be shrunk in the first second after a restart of the mount that failed requests";
            return reply.error(reported("setattr", &ErrorKind::Io(why.to_owned())));
        }
        let attributes = if change == AttributeChange::default() {
            self.client.attributes(inode).await
        } else {
            self.client.set_attributes(inode, change).await
        };
        match self.by_number(inode, attributes) {
            Ok(attributes) => {
                self.handles.set(&attributes);
                reply.attr(&TTL, &kernel_attributes(&attributes));
            }
            Err(error) => reply.error(reported("setattr", &error)),
        }
    }
}

pub fn answer(what: &'static str, result: Result<(), ErrorKind>, reply: ReplyEmpty) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(reported(what, &error)),
    }
}
