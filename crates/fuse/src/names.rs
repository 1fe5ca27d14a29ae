//! Requests on names, attributes and extended attributes.

use crate::attributes::kernel_attributes;
use crate::errno::{look_again, reported};
use crate::files::answer;
use crate::killed::unless_killed;
use crate::moved::NodeId;
use crate::server::{Server, TTL};
use fuser::{Errno, Generation, RenameFlags, ReplyData, ReplyEmpty, ReplyEntry, ReplyStatfs, ReplyXattr};
use weft_client::KernelThread;
use weft_proto::namespace::{Credentials, FileRecord, NewInode, RenameMode, XattrMode};
use weft_types::limits::MAX_NAME_BYTES;
use weft_types::{Attributes, BLOCK_SIZE, ErrorKind, FileKind, InodeNumber};

/// Of the root only: how long this mount's requests took. It is in no list, and asking for it asks nobody else.
const STATISTICS_XATTR: &[u8] = b"weft.statistics";

/// A name within a directory.
#[derive(Clone)]
pub struct Place {
    pub parent: InodeNumber,
    /// As the kernel has named the parent.
    pub parent_node: NodeId,
    pub name: Vec<u8>,
}

/// The kernel asks for the length first, or says how much room it has.
fn answer_xattr(result: Result<Vec<u8>, Errno>, room: u32, reply: ReplyXattr) {
    match result {
        Ok(value) if room == 0 => reply.size(u32::try_from(value.len()).unwrap_or(u32::MAX)),
        Ok(value) if value.len() > room as usize => reply.error(Errno::from_i32(libc::ERANGE)),
        Ok(value) => reply.data(&value),
        Err(errno) => reply.error(errno),
    }
}

/// What mknod makes.
pub fn new_inode(kind: fuser::FileType, device: u32) -> Option<NewInode> {
    let kind = match kind {
        fuser::FileType::RegularFile => return Some(NewInode::Regular),
        fuser::FileType::NamedPipe => FileKind::Fifo,
        fuser::FileType::Socket => FileKind::Socket,
        fuser::FileType::CharDevice => FileKind::CharacterDevice,
        fuser::FileType::BlockDevice => FileKind::BlockDevice,
        fuser::FileType::Directory | fuser::FileType::Symlink => return None,
    };
    Some(NewInode::Device { kind, device })
}

pub fn rename_mode(flags: RenameFlags) -> Option<RenameMode> {
    let modes = [
        (RenameFlags::empty(), RenameMode::Replace),
        (RenameFlags::RENAME_NOREPLACE, RenameMode::NoReplace),
        (RenameFlags::RENAME_EXCHANGE, RenameMode::Exchange),
        (RenameFlags::RENAME_WHITEOUT, RenameMode::Cover),
        (RenameFlags::RENAME_WHITEOUT | RenameFlags::RENAME_NOREPLACE, RenameMode::CoverNoReplace),
    ];
    modes.into_iter().find_map(|(known, mode)| (known == flags).then_some(mode))
}

impl Server {
    /// # Errors
    /// As the client's.
    pub async fn lookup(&self, parent: InodeNumber, name: &[u8]) -> Result<Attributes, ErrorKind> {
        let attributes = self.client.lookup(parent, name).await?.attributes;
        self.handles.told(&attributes);
        self.handles.uses.named(attributes.inode, parent, name);
        Ok(attributes)
    }

    fn answer_entry(&self, what: &'static str, result: Result<FileRecord, ErrorKind>, reply: ReplyEntry) {
        match result {
            Ok(record) => {
                self.handles.told(&record.attributes);
                // Inode numbers are never reused, so one generation is enough.
                reply.entry(&TTL, &kernel_attributes(&record.attributes), Generation(0));
            }
            Err(error) => reply.error(reported(what, &error)),
        }
    }

    /// What came of a request on an inode. Whoever works in a directory that was removed finds nothing there, as on a local file system;
    /// a file that is gone was replaced, or will be found missing by its name.
    pub fn by_number<T>(&self, inode: InodeNumber, result: Result<T, ErrorKind>) -> Result<T, ErrorKind> {
        result.map_err(|error| if self.handles.is_file(inode) { look_again(error) } else { error })
    }

    /// # Errors
    /// As the client's; a file that is gone is to be looked up again.
    pub async fn attributes(&self, inode: InodeNumber) -> Result<Attributes, ErrorKind> {
        let attributes = self.by_number(inode, self.client.attributes(inode).await)?;
        self.handles.told(&attributes);
        Ok(attributes)
    }

    pub async fn readlink(&self, inode: InodeNumber, thread: Option<KernelThread>, reply: ReplyData) {
        match unless_killed("readlink", thread, async { self.client.read_link(inode).await.map_err(look_again) }).await
        {
            Ok(target) => reply.data(&target),
            Err(errno) => reply.error(errno),
        }
    }

    pub async fn make(&self, place: Place, new: NewInode, mode: u16, credentials: Credentials, reply: ReplyEntry) {
        let made = self.client.create(place.parent, &place.name, new, mode, credentials).await;
        if let Ok(record) = &made {
            self.moved.borrow_mut().told(place.parent_node, &place.name, Some(&record.attributes));
        }
        self.answer_entry("create", made, reply);
    }

    pub async fn link(&self, inode: InodeNumber, place: Place, reply: ReplyEntry) {
        self.answer_entry("link", self.client.link(inode, place.parent, &place.name).await, reply);
    }

    pub async fn unlink(&self, place: Place, reply: ReplyEmpty) {
        let unlink = self.client.unlink(place.parent, &place.name);
        answer("unlink", self.change_names(&[&place], unlink).await, reply);
    }

    pub async fn rmdir(&self, place: Place, reply: ReplyEmpty) {
        let remove = self.client.remove_directory(place.parent, &place.name);
        answer("rmdir", self.change_names(&[&place], remove).await, reply);
    }

    pub async fn rename(&self, from: Place, to: Place, mode: RenameMode, reply: ReplyEmpty) {
        let rename = self.client.rename(from.parent, &from.name, to.parent, &to.name, mode);
        let renamed = self.change_names(&[&from, &to], rename).await;
        if renamed.is_ok() {
            self.moved.borrow_mut().renamed((from.parent_node, &from.name), (to.parent_node, &to.name), mode);
        }
        answer("rename", renamed, reply);
    }

    pub async fn statfs(&self, thread: Option<KernelThread>, reply: ReplyStatfs) {
        match unless_killed("statfs", thread, self.client.space()).await {
            Ok(space) => {
                let block = BLOCK_SIZE as u64;
                let free = space.free_bytes / block;
                // Inodes are limited by space only; as on XFS, the free ones are what would fit.
                let files = space.inodes.saturating_add(free);
                let size = BLOCK_SIZE as u32;
                reply.statfs(space.total_bytes / block, free, free, files, free, size, MAX_NAME_BYTES as u32, size);
            }
            Err(errno) => reply.error(errno),
        }
    }

    pub async fn setxattr(
        &self,
        inode: InodeNumber,
        name: Vec<u8>,
        value: Vec<u8>,
        mode: XattrMode,
        reply: ReplyEmpty,
    ) {
        let set = self.client.set_xattr(inode, &name, &value, mode).await;
        answer("setxattr", self.by_number(inode, set), reply);
    }

    /// # Errors
    /// As the client's; a file that is gone is to be looked up again.
    pub async fn getxattr(&self, inode: InodeNumber, name: &[u8]) -> Result<Vec<u8>, ErrorKind> {
        if inode == InodeNumber::ROOT && name == STATISTICS_XATTR {
            let (lines, lost_lines) = (self.client.statistics().lines(), weft_command::log::lost_lines());
            return Ok(format!("{lines}log_lines_lost {lost_lines}\n").into_bytes());
        }
        self.by_number(inode, self.client.get_xattr(inode, name).await)
    }

    pub async fn listxattr(&self, inode: InodeNumber, room: u32, thread: Option<KernelThread>, reply: ReplyXattr) {
        /// `XATTR_LIST_MAX`: the kernel fails a longer list, and with it `cp -a` and `rsync -X` of the volume's root.
        const LIST_BYTES: usize = 64 << 10;
        let list = async { self.by_number(inode, self.client.list_xattrs(inode).await) };
        let names = unless_killed("listxattr", thread, list).await.map(|mut names| {
            if names.iter().map(|name| name.len() + 1).sum::<usize>() > LIST_BYTES {
                names.retain(|name| !weft_proto::job_settings::is_job_setting(name));
            }
            names.into_iter().flat_map(|name| name.into_iter().chain(std::iter::once(0))).collect()
        });
        answer_xattr(names, room, reply);
    }

    pub async fn removexattr(&self, inode: InodeNumber, name: Vec<u8>, reply: ReplyEmpty) {
        let removed = self.client.remove_xattr(inode, &name).await;
        answer("removexattr", self.by_number(inode, removed), reply);
    }
}
