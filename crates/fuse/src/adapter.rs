//! fuser's callbacks, for everything that is not served without it (see `direct`): decode, hand over to the client's thread.

use crate::attributes::{self, time_change};
use crate::directories::DirectoryStream;
use crate::files::Create;
use crate::killed::unless_killed;
use crate::locks::{Asking, Wish};
use crate::moved::NodeId;
use crate::names::{Place, new_inode, rename_mode};
use crate::nobody::{ADD, NOBODY, Need, READ, Refuse, WRITE};
use crate::ranges::CopyRange;
use crate::recovery::kernel_request;
use crate::server::{Job, Server};
use fuser::{
    CopyFileRangeFlags, Errno, FallocateFlags, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, InitFlags,
    IoctlFlags, KernelConfig, LockOwner, LockType, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCopyFileRange,
    ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock,
    ReplyLseek, ReplyOpen, ReplyStatfs, ReplyXattr, Request, SecurityContext, SetAttr, TimeOrNow, Whence, XattrFlags,
};
use std::ffi::OsStr;
use std::future::Future;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::rc::Rc;
use tokio::sync::mpsc;
use weft_client::KernelThread;
use weft_proto::namespace::{AttributeChange, Credentials, NO_NAME, NewInode, XattrMode};
use weft_types::InodeNumber;
use weft_types::limits::MAX_IO_BYTES;

/// The kernel's default of 16 would hold a guest back long before the network does. Guests that wait for their I/O limits keep
/// their slots, and must leave enough for the others.
const MAX_BACKGROUND: u16 = 8192;

/// Asked of the kernel where it offers them. Left out on purpose: WRITEBACK_CACHE (breaks coherence between hosts);
/// SETXATTR_EXT, SECURITY_CTX, CREATE_SUPP_GROUP, HANDLE_KILLPRIV_V2 (they pass duties of the kernel to the mount, which does not perform them).
const WANTED: [InitFlags; 12] = [
    InitFlags::FUSE_POSIX_LOCKS,
    InitFlags::FUSE_FLOCK_LOCKS,
    InitFlags::FUSE_ASYNC_DIO,
    InitFlags::FUSE_PARALLEL_DIROPS,
    InitFlags::FUSE_DO_READDIRPLUS,
    InitFlags::FUSE_READDIRPLUS_AUTO,
    InitFlags::FUSE_AUTO_INVAL_DATA,
    InitFlags::FUSE_CACHE_SYMLINKS,
    InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP,
    // The umask counts only where no default ACL does, which only the metadata group knows.
    InitFlags::FUSE_POSIX_ACL,
    InitFlags::FUSE_DONT_MASK,
    // An NFS server names files by handle: what the kernel forgot is looked up again by `.` and `..`.
    InitFlags::FUSE_EXPORT_SUPPORT,
];
/// O_TRUNC comes with the open, not as a truncate after it.
const WANTED_FOR_OPEN: InitFlags = InitFlags::FUSE_ATOMIC_O_TRUNC;

fn thread_of(request: &Request) -> Option<KernelThread> {
    Some(KernelThread(request.pid())).filter(|thread| thread.0 != 0)
}

/// Who this machine's root is on the volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Root {
    Root,
    Nobody,
}

pub struct Adapter {
    jobs: mpsc::Sender<Job>,
    root: Root,
}

impl Adapter {
    pub fn new(jobs: mpsc::Sender<Job>, root: Root) -> Self {
        Self { jobs, root }
    }

    fn is_nobody(&self, request: &Request) -> bool {
        self.root == Root::Nobody && request.uid() == Some(0)
    }

    /// In whose name files are made.
    fn credentials(&self, request: &Request, owner: Owner, umask: Mode) -> Credentials {
        let (uid, gid) = if self.is_nobody(request) { (NOBODY, NOBODY) } else { (owner.uid, owner.gid) };
        Credentials { uid, gid, umask: umask.bits() }
    }

    /// What a request needs to be looked at for here.
    fn need(&self, request: &Request, need: impl FnOnce() -> Option<Need>) -> Option<Need> {
        if self.is_nobody(request) { need() } else { None }
    }

    /// Runs a request once, if what it needs is there.
    fn run_if<R: Refuse + Send + 'static, F: Future<Output = ()> + 'static>(
        &self,
        (request, need): (&Request, Option<Need>),
        what: &'static str,
        reply: R,
        run: impl FnOnce(Rc<Server>, R) -> F + Send + 'static,
    ) {
        let killable = thread_of(request);
        let (thread, request) = (KernelThread(request.pid()), kernel_request(request.request_id().0));
        self.run(what, move |server| async move {
            server.moved.borrow_mut().arrived(thread);
            if let Some(need) = need.filter(|_| !server.client.has_done(request))
                && let Err(errno) = unless_killed(what, killable, need.check(&server.client)).await
            {
                return reply.refuse(errno);
            }
            server.serve_once(request, run(Rc::clone(&server), reply)).await;
        });
    }

    /// Runs a request as a task on the client's thread. When that thread is gone the reply is dropped, and a dropped
    /// reply is EIO.
    fn run<F: Future<Output = ()> + 'static>(
        &self,
        what: &'static str,
        request: impl FnOnce(Rc<Server>) -> F + Send + 'static,
    ) {
        self.hand_over(move |server| server.spawn(what, request));
    }

    /// Waits while the queue is full: that holds the kernel back.
    fn hand_over(&self, job: impl FnOnce(&Rc<Server>) + Send + 'static) {
        let _ = self.jobs.blocking_send(Box::new(job));
    }
}

fn inode(number: INodeNo) -> InodeNumber {
    NodeId(number.0).inode()
}

fn place(parent: INodeNo, name: &OsStr) -> Place {
    Place { parent: inode(parent), parent_node: NodeId(parent.0), name: name.as_bytes().to_vec() }
}

/// What an extended attribute needs to be set or removed.
fn to_set(inode: InodeNumber, name: &[u8]) -> Need {
    if name.starts_with(b"user.") {
        Need::Bits(inode, WRITE)
    } else if name.starts_with(b"system.posix_acl_") {
        Need::Own(inode)
    } else {
        Need::Root
    }
}

impl Filesystem for Adapter {
    fn init(&mut self, _request: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // With id mapping, the kernel names the user only in requests that create a file, so root could not be squashed.
        let id_mapping = (self.root == Root::Root).then_some(InitFlags::FUSE_ALLOW_IDMAP);
        for flag in WANTED.into_iter().chain([WANTED_FOR_OPEN]).chain(id_mapping) {
            if config.add_capabilities(flag).is_err() {
                tracing::info!(?flag, "this kernel does not offer it");
            }
        }
        config.remove_capabilities(InitFlags::FUSE_SETXATTR_EXT);
        let unusable = |what: &str, nearest: u32| io::Error::other(format!("{what} must be {nearest}"));
        config.set_max_background(MAX_BACKGROUND).map_err(|n| unusable("max_background", n.into()))?;
        config.set_max_write(MAX_IO_BYTES as u32).map_err(|n| unusable("max_write", n))?;
        Ok(())
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        SetAttr { mode, uid, gid, size, atime, mtime, .. }: SetAttr,
        fh: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let change = AttributeChange {
            mode: mode.map(|mode| mode.bits()),
            uid,
            gid,
            size_bytes: size,
            accessed: atime.map(time_change),
            modified: mtime.map(time_change),
        };
        let to_this_moment = ![atime, mtime].iter().any(|time| matches!(time, Some(TimeOrNow::SpecificTime(_))));
        let need = self.need(request, || Need::to_change(inode(ino), &change, fh.is_some(), to_this_moment));
        self.run_if((request, need), "setattr", reply, move |server, reply| async move {
            server.setattr(inode(ino), fh, change, reply).await;
        });
    }

    fn readlink(&self, request: &Request, ino: INodeNo, reply: ReplyData) {
        let thread = thread_of(request);
        self.run("readlink", move |server| async move { server.readlink(inode(ino), thread, reply).await });
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        rdev: u32,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let Some(new) = new_inode(kind, rdev) else { return reply.error(Errno::from_i32(libc::EINVAL)) };
        let (place, credentials) = (place(parent, name), self.credentials(request, owner, umask));
        let need = self.need(request, || Some(Need::Bits(inode(parent), ADD)));
        self.run_if((request, need), "mknod", reply, move |server, reply| async move {
            server.make(place, new, mode.bits(), credentials, reply).await;
        });
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (place, credentials) = (place(parent, name), self.credentials(request, owner, umask));
        let need = self.need(request, || Some(Need::Bits(inode(parent), ADD)));
        self.run_if((request, need), "mkdir", reply, move |server, reply| async move {
            server.make(place, NewInode::Directory, mode.bits(), credentials, reply).await;
        });
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        link_name: &OsStr,
        target: &Path,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (place, credentials) = (place(parent, link_name), self.credentials(request, owner, Mode::empty()));
        let new = NewInode::Symlink { target: target.as_os_str().as_bytes().to_vec() };
        let need = self.need(request, || Some(Need::Bits(inode(parent), ADD)));
        self.run_if((request, need), "symlink", reply, move |server, reply| async move {
            server.make(place, new, 0o777, credentials, reply).await;
        });
    }

    fn link(&self, request: &Request, ino: INodeNo, newparent: INodeNo, newname: &OsStr, reply: ReplyEntry) {
        let place = place(newparent, newname);
        let need = self.need(request, || Some(Need::Bits(inode(newparent), ADD)));
        self.run_if((request, need), "link", reply, move |server, reply| async move {
            server.link(inode(ino), place, reply).await;
        });
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let place = place(parent, name);
        let need = self.need(request, || Some(Need::Take(place.clone())));
        self.run_if((request, need), "unlink", reply, move |server, reply| async move {
            server.unlink(place, reply).await;
        });
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let place = place(parent, name);
        let need = self.need(request, || Some(Need::Take(place.clone())));
        self.run_if((request, need), "rmdir", reply, move |server, reply| async move {
            server.rmdir(place, reply).await;
        });
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _whiteout_owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let Some(mode) = rename_mode(flags) else {
            return reply.error(Errno::from_i32(libc::EINVAL));
        };
        let (from, to) = (place(parent, name), place(newparent, newname));
        let need = self.need(request, || Some(Need::Rename { from: from.clone(), to: to.clone() }));
        self.run_if((request, need), "rename", reply, move |server, reply| async move {
            server.rename(from, to, mode, reply).await;
        });
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let wish = Create {
            parent: inode(parent),
            name: name.as_bytes().to_vec(),
            mode: mode.bits(),
            credentials: self.credentials(request, owner, umask),
            flags,
            thread: thread_of(request),
        };
        let need = self.need(request, || Some(Need::Bits(inode(parent), ADD)));
        self.run_if((request, need), "create", reply, move |server, reply| async move {
            server.create(wish, reply).await;
        });
    }

    fn tmpfile(
        &self,
        request: &Request,
        parent: INodeNo,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        kill_suid_gid: bool,
        owner: Owner,
        labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        self.create(
            request,
            parent,
            OsStr::from_bytes(NO_NAME),
            mode,
            umask,
            flags,
            kill_suid_gid,
            owner,
            labels,
            reply,
        );
    }

    fn getlk(
        &self,
        request: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        reply: ReplyLock,
    ) {
        let wish = Wish { owner, start, end, kind, thread: thread_of(request) };
        self.run("getlk", move |server| async move { server.getlk(fh, wish, reply).await });
    }

    fn setlk(
        &self,
        request: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let asking = Asking { request: request.request_id().0, process: pid, sleeps: sleep };
        let wish = Wish { owner, start, end, kind, thread: thread_of(request) };
        let request = move |server: Rc<Server>| async move {
            server.serve_once(kernel_request(asking.request), server.setlk(fh, wish, asking, reply)).await;
        };
        self.hand_over(move |server| server.spawn_patient("setlk", request));
    }

    fn opendir(&self, request: &Request, ino: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        let need = self.need(request, || Some(Need::Bits(inode(ino), READ)));
        self.run_if((request, need), "opendir", reply, move |server, reply| async move {
            let handle = server.handles.add_directory(DirectoryStream::new(inode(ino)));
            server.log_directory(handle, inode(ino));
            reply.opened(handle, FopenFlags::empty());
        });
    }

    fn readdir(&self, request: &Request, ino: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectory) {
        let thread = thread_of(request);
        self.run(
            "readdir",
            move |server| async move { server.readdir(NodeId(ino.0), fh, offset, thread, reply).await },
        );
    }

    fn readdirplus(&self, request: &Request, ino: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectoryPlus) {
        let thread = thread_of(request);
        self.run("readdirplus", move |server| async move {
            server.readdirplus(NodeId(ino.0), fh, offset, thread, reply).await
        });
    }

    fn releasedir(&self, _request: &Request, _ino: INodeNo, fh: FileHandle, _flags: OpenFlags, reply: ReplyEmpty) {
        self.run("releasedir", move |server| async move {
            server.handles.remove_directory(fh);
            server.log_closed(fh);
            reply.ok();
        });
    }

    // Every change of a directory is durable on a majority before it is answered.
    fn fsyncdir(&self, _request: &Request, _ino: INodeNo, _fh: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        reply.ok();
    }

    fn statfs(&self, request: &Request, _ino: INodeNo, reply: ReplyStatfs) {
        let thread = thread_of(request);
        self.run("statfs", move |server| async move { server.statfs(thread, reply).await });
    }

    fn setxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _position: u32,
        _kill_sgid: bool,
        reply: ReplyEmpty,
    ) {
        let mode = match flags.bits() {
            0 => XattrMode::CreateOrReplace,
            libc::XATTR_CREATE => XattrMode::Create,
            libc::XATTR_REPLACE => XattrMode::Replace,
            _ => return reply.error(Errno::from_i32(libc::EINVAL)),
        };
        let (name, value) = (name.as_bytes().to_vec(), value.to_vec());
        let need = self.need(request, || Some(to_set(inode(ino), &name)));
        self.run_if((request, need), "setxattr", reply, move |server, reply| async move {
            server.setxattr(inode(ino), name, value, mode, reply).await;
        });
    }

    fn listxattr(&self, request: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let thread = thread_of(request);
        self.run("listxattr", move |server| async move { server.listxattr(inode(ino), size, thread, reply).await });
    }

    fn removexattr(&self, request: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = name.as_bytes().to_vec();
        let need = self.need(request, || Some(to_set(inode(ino), &name)));
        self.run_if((request, need), "removexattr", reply, move |server, reply| async move {
            server.removexattr(inode(ino), name, reply).await;
        });
    }

    fn fallocate(
        &self,
        _request: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        self.run(
            "fallocate",
            move |server| async move { server.fallocate(fh, offset, length, mode.bits(), reply).await },
        );
    }

    // Everything else is answered as if there were no ioctls at all.
    fn ioctl(
        &self,
        _request: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _flags: IoctlFlags,
        command: u32,
        _in_data: &[u8],
        out_size: u32,
        reply: ReplyIoctl,
    ) {
        match attributes::direct_io(command, out_size) {
            Some(answer) => reply.ioctl(0, &answer),
            None => reply.error(Errno::from_i32(libc::ENOSYS)),
        }
    }

    fn lseek(&self, request: &Request, _ino: INodeNo, fh: FileHandle, offset: u64, whence: Whence, reply: ReplyLseek) {
        let thread = thread_of(request);
        self.run("lseek", move |server| async move { server.lseek(fh, offset, whence, thread, reply).await });
    }

    fn copy_file_range(
        &self,
        _request: &Request,
        _ino_in: INodeNo,
        fh_in: FileHandle,
        offset_in: u64,
        _ino_out: INodeNo,
        fh_out: FileHandle,
        offset_out: u64,
        length: u64,
        _flags: CopyFileRangeFlags,
        reply: ReplyCopyFileRange,
    ) {
        let range = CopyRange { from: (fh_in, offset_in), to: (fh_out, offset_out), length };
        self.run("copy_file_range", move |server| async move { server.copy_file_range(range, reply).await });
    }
}
