//! What the procedures of one export share: its settings, its handles, and the attributes of its files.

use crate::handles::Handles;
use crate::results::{FileSystemId, Status};
use crate::rights::Caller;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;
use weft_client::{Access, Client};
use weft_export::{Disks, LEAST_IMAGE_BYTES, Permission};
use weft_proto::snapshots::{GATEWAYS_DIRECTORY, HA_DIRECTORY};
use weft_types::{Attributes, ErrorKind, FileKind, InodeNumber};

/// READ and WRITE go by a mode and an owner that are at most about so old, if another host than this gateway has changed them.
const ATTRIBUTES_SERVE_FOR: Duration = Duration::from_secs(1);

pub struct Settings {
    /// Clients mount `/NAME`.
    pub name: String,
    pub root: InodeNumber,
    /// Signs the handles.
    pub key: [u8; 32],
    pub permission: Permission,
    /// Of NFS and MOUNT.
    pub port: u16,
    pub source_ports: SourcePorts,
    /// The addresses and networks that `showmount` lists.
    pub clients: Vec<String>,
}

/// From which ports a client may send its requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SourcePorts {
    /// Only root of the client's host may use them. Any other user there could claim to be root.
    Privileged,
    Any,
}

impl SourcePorts {
    pub(crate) fn admit(self, port: u16) -> bool {
        self == Self::Any || port < 1024
    }
}

pub(crate) struct Export {
    pub settings: Settings,
    pub disks: Rc<Disks>,
    pub handles: Handles,
    pub file_system: FileSystemId,
    recent: RefCell<BTreeMap<InodeNumber, (Instant, Attributes)>>,
    /// Counts changes of attributes, so that an answer from before one is not kept.
    changes: Cell<u64>,
}

/// The services of the volume, with their keys and lists of clients, are not for any client to see or change.
pub(crate) fn is_hidden(directory: InodeNumber, name: &[u8]) -> bool {
    directory == InodeNumber::ROOT && [GATEWAYS_DIRECTORY, HA_DIRECTORY].map(str::as_bytes).contains(&name)
}

impl Export {
    pub fn new(settings: Settings, disks: Rc<Disks>) -> Self {
        let handles = Handles(settings.key);
        Self {
            settings,
            disks,
            file_system: handles.file_system(),
            handles,
            recent: RefCell::default(),
            changes: Cell::new(0),
        }
    }

    pub fn client(&self) -> &Client {
        self.disks.client()
    }

    /// Of the file of a handle, as they are now.
    pub async fn attributes(&self, inode: InodeNumber) -> Result<Attributes, Status> {
        match self.client().attributes(inode).await {
            Ok(attributes) if attributes.links > 0 => Ok(attributes),
            Ok(_) | Err(ErrorKind::NotFound) => Err(Status::STALE),
            Err(error) => Err(error.into()),
        }
    }

    /// Of a directory in which the caller has these rights.
    pub async fn directory(&self, inode: InodeNumber, caller: &Caller, rights: u16) -> Result<Attributes, Status> {
        let directory = self.attributes(inode).await?;
        if directory.kind != FileKind::Directory {
            return Err(Status::NOT_DIRECTORY);
        }
        caller.needs(rights, &directory).map(|()| directory)
    }

    /// For READ and WRITE, which must not ask the metadata leader each time.
    pub async fn recent_attributes(&self, inode: InodeNumber) -> Result<Attributes, Status> {
        if let Some((asked, attributes)) = self.recent.borrow_mut().get_mut(&inode) {
            if asked.elapsed() < ATTRIBUTES_SERVE_FOR {
                return Ok(attributes.clone());
            }
            // This request asks, and the others go on meanwhile.
            *asked = Instant::now();
        }
        let changes = self.changes.get();
        let attributes = Box::pin(self.attributes(inode)).await.inspect_err(|_| self.forget(inode))?;
        if self.changes.get() == changes {
            self.recent.borrow_mut().insert(inode, (Instant::now(), attributes.clone()));
        } else {
            self.recent.borrow_mut().remove(&inode);
        }
        Ok(attributes)
    }

    /// Before an image is truncated or loses a name: no VM on a mount and no other service may use it.
    pub async fn check_unused(&self, file: &Attributes) -> Result<(), Status> {
        if file.kind != FileKind::Regular || file.size_bytes < LEAST_IMAGE_BYTES {
            return Ok(());
        }
        match self.disks.get(file.inode).file(Access::Write).await {
            Err(ErrorKind::Refused(why) | ErrorKind::Busy(why)) => Err(ErrorKind::Refused(why).into()),
            // A file that cannot be opened can still be deleted.
            _ => Ok(()),
        }
    }

    pub fn forget(&self, inode: InodeNumber) {
        self.changes.set(self.changes.get() + 1);
        self.recent.borrow_mut().remove(&inode);
    }

    pub fn forget_old(&self) {
        self.recent.borrow_mut().retain(|_, (asked, _)| asked.elapsed() < 2 * ATTRIBUTES_SERVE_FOR);
    }

    /// What `..` means. It never leads out of the export, also from a directory that a mount has moved elsewhere.
    pub async fn parent(&self, directory: InodeNumber) -> Result<InodeNumber, Status> {
        const MAX_DEPTH: usize = 2048;
        let above = async |inode| self.client().read_directory(inode, u64::MAX, 1).await.map(|page| page.parent);
        if directory == self.settings.root {
            return Ok(directory);
        }
        let parent = above(directory).await?;
        let mut ancestor = parent;
        for _ in 0..MAX_DEPTH {
            if [ancestor, InodeNumber::ROOT].contains(&self.settings.root) {
                return Ok(parent);
            }
            if ancestor == InodeNumber::ROOT {
                break;
            }
            ancestor = above(ancestor).await?;
        }
        Err(Status::STALE)
    }
}
