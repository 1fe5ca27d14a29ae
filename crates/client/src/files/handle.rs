//! An open file: what it consists of, how it is opened and closed. Its operations are in the modules below.
//!
//! Guarantees: a write is answered when the placement groups acknowledged it and its effect on the size is known as
//! design 7 wants it; a flush fails once per open file when unflushed writes may have been lost; nothing that failed
//! makes the file longer. Must not know: other open files, but as the source of a copy.

mod copying;
mod difference;
mod errors;
mod filling;
mod first_use;
mod flushing;
mod locking;
mod presence;
mod read_ahead;
mod reading;
mod space_wait;
mod writing;

pub use difference::{Change, Difference};
pub use locking::LockRequest;
pub use presence::Seek;

use super::open_inode::OpenInode;
use super::requests::{record_in, record_of};
use super::table::FileTable;
use crate::core::{DescriptionId, Life, LossWatch};
use crate::options::{Access, Durability, OpenContents};
use crate::session::Session;
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use weft_proto::namespace::{AttributeChange, Credentials, FileRecord, Mutation, NamespaceReply, NewInode, Query};
use weft_types::geometry::ChunkPart;
use weft_types::limits::MAX_FILE_BYTES;
use weft_types::{AckMode, ErrorKind, InodeNumber, LockOwner, LossGeneration};

/// Chunk operations of one discard or presence request that are under way at a time.
const PARTS_AT_A_TIME: usize = 64;

/// An open file; clones are the same one. Close it with [`FileHandle::close`]; when the last clone of one that was not
/// closed is dropped, it is closed in the background.
pub struct FileHandle<S: Session>(Rc<OpenFile<S>>);

pub struct OpenFile<S: Session> {
    files: Rc<FileTable<S>>,
    file: Rc<OpenInode<S>>,
    description: DescriptionId,
    losses: RefCell<LossWatch>,
    ahead: RefCell<read_ahead::ReadAhead>,
    flushes: flushing::Flushes,
    access: Access,
    first_use: first_use::FirstUse,
    closed: Cell<bool>,
}

impl<S: Session> Clone for FileHandle<S> {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

impl<S: Session> std::ops::Deref for FileHandle<S> {
    type Target = OpenFile<S>;
    fn deref(&self) -> &OpenFile<S> {
        &self.0
    }
}

impl<S: Session> FileHandle<S> {
    /// Opens a regular file of a session.
    ///
    /// # Errors
    /// `NotFound` or `Stale` when it is gone, `IsDirectory`, and others that the metadata group refuses with.
    pub async fn open(
        files: &Rc<FileTable<S>>,
        inode: InodeNumber,
        access: Access,
        contents: OpenContents,
    ) -> Result<Self, ErrorKind> {
        // What may be lost from now on is what this open file has to hear of.
        let losses = files.session().losses();
        let file = files.open(inode, access, contents).await?;
        Ok(Self::new(files, file, access, losses))
    }

    /// Makes a regular file and opens it for writing, in one request.
    ///
    /// # Errors
    /// `Exists`, and others that the metadata group refuses with.
    pub async fn create(
        files: &Rc<FileTable<S>>,
        parent: InodeNumber,
        name: &[u8],
        mode: u16,
        credentials: Credentials,
        access: Access,
    ) -> Result<(FileRecord, Self), ErrorKind> {
        let session = files.session();
        let losses = session.losses();
        let (name, new) = (name.to_vec(), NewInode::Regular);
        let reply = session.mutate(Mutation::Create { parent, name, new, mode, credentials, open: true }).await?;
        let (record, size_cap) = match reply {
            NamespaceReply::Opened { record, size_cap, .. } => (record, size_cap),
            reply => (record_in(reply)?, false),
        };
        let file = files.created(&record, size_cap, access).await;
        let created = Self::new(files, file, access, losses);
        created.first_use.note_creation();
        Ok((record, created))
    }

    /// Goes on with a file that another process of the session had open.
    ///
    /// # Errors
    /// What the metadata group refuses.
    pub async fn after(files: &Rc<FileTable<S>>, left: FileLeft) -> Result<Self, ErrorKind> {
        let access = left.access();
        let FileLeft { inode, losses, locks, .. } = left;
        let file = files.open(inode, access, OpenContents::Keep).await?;
        let open = Self::new(files, file, access, LossWatch::new(Arc::new(losses)));
        for owner in locks {
            open.file.locks.borrow_mut().locking(owner, open.description);
        }
        Ok(open)
    }

    fn new(files: &Rc<FileTable<S>>, file: Rc<OpenInode<S>>, access: Access, losses: LossWatch) -> Self {
        let description = files.next_description();
        let (files, losses, closed) = (Rc::clone(files), RefCell::new(losses), Cell::new(false));
        let (ahead, flushes, first_use) = Default::default();
        Self(Rc::new(OpenFile { files, file, description, losses, ahead, flushes, access, first_use, closed }))
    }

    /// Waits until everything of the file is answered, commits, closes. Clones must not be used any more.
    ///
    /// # Errors
    /// When the metadata group could not be told; the session then keeps the file open until it ends.
    pub async fn close(self) -> Result<(), ErrorKind> {
        if self.closed.replace(true) {
            return Ok(());
        }
        self.files.close(&self.file, self.description).await
    }
}

/// What another process needs to go on with an open file.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FileLeft {
    pub inode: InodeNumber,
    writes: bool,
    /// Of which losses of power it was told, by group number.
    losses: Vec<LossGeneration>,
    /// Who may hold locks through it.
    locks: Vec<LockOwner>,
}

impl FileLeft {
    #[must_use]
    pub const fn access(&self) -> Access {
        if self.writes { Access::Write } else { Access::Read }
    }

    /// An owner is about to lock through it.
    pub fn add_owner(&mut self, owner: LockOwner) {
        if !self.locks.contains(&owner) {
            self.locks.push(owner);
        }
    }

    #[must_use]
    pub fn owners(&self) -> &[LockOwner] {
        &self.locks
    }

    /// The owner's locks are released.
    pub fn remove_owner(&mut self, owner: LockOwner) {
        self.locks.retain(|known| *known != owner);
    }

    /// Takes over the losses that the file has reported since.
    pub fn update_losses(&mut self, now: Self) {
        self.losses = now.losses;
    }

    /// [`OpenFile::left`] cannot tell the access while another open or close of the inode is under way.
    #[must_use]
    pub fn with_access(self, access: Access) -> Self {
        Self { writes: access == Access::Write, ..self }
    }
}

impl<S: Session> OpenFile<S> {
    /// While nothing is under way.
    #[must_use]
    pub fn left(&self) -> FileLeft {
        let locks = self.file.locks.borrow().through(self.description).collect();
        let (inode, writes) = (self.inode(), self.file.access() == Access::Write);
        FileLeft { inode, writes, losses: self.losses.borrow().seen().to_vec(), locks }
    }

    #[must_use]
    pub fn inode(&self) -> InodeNumber {
        self.file.inode()
    }

    /// Counts a guest's read or write against the image's limits. A read waits for the delay first; a write is done at once, and its answer waits.
    pub fn charge(&self, bytes: u64) -> Option<super::LimitDelay> {
        super::admission::hold(&self.file, bytes, 0)
    }

    /// Counts a request from the kernel against the mount's budget.
    pub fn take(&self, write_bytes: usize) -> super::Taken {
        self.file.admission.take(self.session().now(), write_bytes)
    }

    /// Ends and charges a write from the kernel. Returns what its answer has to wait for.
    pub fn give_back(&self, taken: super::Taken) -> Option<super::LimitDelay> {
        let bytes = taken.write_bytes;
        drop(taken);
        super::admission::hold(&self.file, bytes as u64, bytes)
    }

    /// Size as this session knows it now.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.file.known.size_bytes()
    }

    /// Brings attributes that were read earlier up to date with the size and the times that this session knows.
    pub fn amend(&self, attributes: &mut weft_types::Attributes) {
        self.file.known.amend(attributes);
    }

    /// Contents that the session works on now.
    ///
    /// # Errors
    /// `Stale` when the file is closed.
    pub fn life(&self) -> Result<Life, ErrorKind> {
        self.file.known.life()
    }

    /// The size as it is now is known here and to the kernel, when this returns: for an answer after which a program counts on what
    /// another host wrote. A host that alone knows it and is silent is waited for only once, and for a limited time.
    pub async fn freshen_size(&self) {
        self.file.freshen().await;
    }

    /// # Errors
    /// What the metadata group refuses, and as `write`.
    pub async fn truncate(&self, size_bytes: u64) -> Result<(), ErrorKind> {
        end_of(size_bytes, 0)?;
        let change = AttributeChange { size_bytes: Some(size_bytes), ..AttributeChange::default() };
        self.files.change_attributes(self.inode(), change).await.map(drop)
    }

    /// Bytes that the file takes on one copy, as of now.
    ///
    /// # Errors
    /// What the metadata group refuses.
    pub async fn allocated_bytes(&self) -> Result<u64, ErrorKind> {
        let record = record_of(self.session(), Query::Attributes { inode: self.inode() }).await?;
        self.contents_changed();
        Ok(self.files.shown(record).await.attributes.allocated_bytes)
    }

    fn session(&self) -> &S {
        self.files.session()
    }

    /// What is remembered of the room that the file takes is old.
    fn contents_changed(&self) {
        self.files.allocations.changed(self.inode());
    }

    fn ack(&self, durability: Durability) -> AckMode {
        match durability {
            Durability::Volume => self.session().volume().ack,
            Durability::Disk => AckMode::Disk,
        }
    }

    fn parts(&self, bytes: Range<u64>) -> Result<Vec<ChunkPart>, ErrorKind> {
        let object = self.life()?.object;
        Ok(self.session().volume().chunk_size.split(object, bytes).collect())
    }
}

impl<S: Session> Drop for OpenFile<S> {
    fn drop(&mut self) {
        if self.closed.get() || !self.session().is_open() {
            return;
        }
        let (files, file, description) = (Rc::clone(&self.files), Rc::clone(&self.file), self.description);
        self.session().spawn(async move {
            if let Err(error) = files.close(&file, description).await {
                tracing::warn!(inode = %file.inode(), %error, "a file was not closed");
            }
        });
    }
}

fn end_of(offset: u64, length: u64) -> Result<u64, ErrorKind> {
    offset.checked_add(length).filter(|end| *end <= MAX_FILE_BYTES).ok_or(ErrorKind::FileTooLarge)
}
