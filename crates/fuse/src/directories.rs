//! Directory streams: pages of the metadata group, entries for the kernel.
//!
//! The offset of an entry is its cookie, which stays while the entry exists, so that a stream goes on where it was
//! however the directory changes. Cookies begin at 3; 1 and 2 stand for `.` and `..`.

use crate::attributes::{file_type, kernel_attributes};
use crate::killed::unless_killed;
use crate::moved::NodeId;
use crate::server::{Server, TTL};
use fuser::{FileType, Generation, INodeNo, ReplyDirectory, ReplyDirectoryPlus};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use weft_client::{DirectoryPage, KernelThread};
use weft_proto::namespace::DirectoryEntry;
use weft_types::limits::MAX_DIRECTORY_PAGE_ENTRIES;
use weft_types::{ErrorKind, InodeNumber};

const DOT: u64 = 1;
const DOT_DOT: u64 = 2;

pub struct DirectoryStream {
    inode: InodeNumber,
    /// The page at hand, and the offset after which it begins.
    page: Option<(u64, DirectoryPage)>,
}

/// What takes entries until it is full.
trait Listing {
    /// Whether the kernel gets the entries' attributes as well.
    const WITH_ATTRIBUTES: bool;

    /// Returns whether it is full; the entry was not taken then.
    fn add(
        &mut self,
        inode: InodeNumber,
        offset: u64,
        kind: FileType,
        name: &[u8],
        entry: Option<&DirectoryEntry>,
    ) -> bool;
}

impl Listing for ReplyDirectory {
    const WITH_ATTRIBUTES: bool = false;

    fn add(
        &mut self,
        inode: InodeNumber,
        offset: u64,
        kind: FileType,
        name: &[u8],
        _: Option<&DirectoryEntry>,
    ) -> bool {
        ReplyDirectory::add(self, INodeNo(inode.0), offset, kind, OsStr::from_bytes(name))
    }
}

impl Listing for ReplyDirectoryPlus {
    const WITH_ATTRIBUTES: bool = true;

    fn add(
        &mut self,
        inode: InodeNumber,
        offset: u64,
        kind: FileType,
        name: &[u8],
        entry: Option<&DirectoryEntry>,
    ) -> bool {
        let attributes = match entry {
            Some(entry) => kernel_attributes(&entry.record.attributes),
            // The kernel takes nothing but inode and kind of `.` and `..`.
            None => dot_attributes(inode, kind),
        };
        let name = OsStr::from_bytes(name);
        ReplyDirectoryPlus::add(self, offset, name, &TTL, &attributes, Generation(0))
    }
}

fn dot_attributes(inode: InodeNumber, kind: FileType) -> fuser::FileAttr {
    let epoch = std::time::UNIX_EPOCH;
    fuser::FileAttr {
        ino: INodeNo(inode.0),
        size: 0,
        blocks: 0,
        atime: epoch,
        mtime: epoch,
        ctime: epoch,
        crtime: epoch,
        kind,
        perm: 0o755,
        nlink: 2,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

impl DirectoryStream {
    pub fn new(inode: InodeNumber) -> Self {
        Self { inode, page: None }
    }

    pub const fn inode(&self) -> InodeNumber {
        self.inode
    }

    async fn fill<L: Listing>(
        &mut self,
        server: &Server,
        node: NodeId,
        offset: u64,
        listing: &mut L,
    ) -> Result<(), ErrorKind> {
        if offset == 0 {
            // A rewind shows the directory as it is now.
            self.page = None;
        }
        let mut after = offset;
        self.load::<L>(server, after).await?;
        let parent = self.page.as_ref().map_or(self.inode, |(_, page)| page.parent);
        if after < DOT {
            if listing.add(self.inode, DOT, FileType::Directory, b".", None) {
                return Ok(());
            }
            after = DOT;
        }
        if after < DOT_DOT {
            if listing.add(parent, DOT_DOT, FileType::Directory, b"..", None) {
                return Ok(());
            }
            after = DOT_DOT;
        }
        loop {
            self.load::<L>(server, after).await?;
            let Some((_, page)) = &self.page else { return Ok(()) };
            let from = page.entries.partition_point(|entry| entry.cookie <= after);
            for entry in &page.entries[from..] {
                let attributes = &entry.record.attributes;
                let kind = file_type(attributes.kind);
                if listing.add(attributes.inode, entry.cookie, kind, &entry.name, Some(entry)) {
                    return Ok(());
                }
                if L::WITH_ATTRIBUTES {
                    server.handles.told(attributes);
                    server.moved.borrow_mut().told(node, &entry.name, Some(attributes));
                }
                after = entry.cookie;
            }
            if page.complete {
                return Ok(());
            }
        }
    }

    /// Makes the page at hand one that goes on after `after`.
    async fn load<L: Listing>(&mut self, server: &Server, after: u64) -> Result<(), ErrorKind> {
        let serves = self.page.as_ref().is_some_and(|(begins_after, page)| {
            *begins_after <= after && (page.complete || page.entries.last().is_some_and(|last| last.cookie > after))
        });
        if !serves {
            // Offsets 1 and 2 come before every entry.
            let after = if after <= DOT_DOT { 0 } else { after };
            let page = if L::WITH_ATTRIBUTES {
                server.client.survey_directory(self.inode, after).await?
            } else {
                server.client.read_directory(self.inode, after, MAX_DIRECTORY_PAGE_ENTRIES).await?
            };
            self.page = Some((after, page));
        }
        Ok(())
    }
}

impl Server {
    pub async fn readdir(
        &self,
        node: NodeId,
        handle: fuser::FileHandle,
        offset: u64,
        thread: Option<KernelThread>,
        mut reply: ReplyDirectory,
    ) {
        match unless_killed("readdir", thread, self.fill(node, handle, offset, &mut reply)).await {
            Ok(()) => reply.ok(),
            Err(errno) => reply.error(errno),
        }
    }

    pub async fn readdirplus(
        &self,
        node: NodeId,
        handle: fuser::FileHandle,
        offset: u64,
        thread: Option<KernelThread>,
        mut reply: ReplyDirectoryPlus,
    ) {
        match unless_killed("readdirplus", thread, self.fill(node, handle, offset, &mut reply)).await {
            Ok(()) => reply.ok(),
            Err(errno) => reply.error(errno),
        }
    }

    async fn fill(
        &self,
        node: NodeId,
        handle: fuser::FileHandle,
        offset: u64,
        listing: &mut impl Listing,
    ) -> Result<(), ErrorKind> {
        let stream = self.handles.directory(handle)?;
        let mut stream = stream.lock().await;
        stream.fill(self, node, offset, listing).await
    }
}
