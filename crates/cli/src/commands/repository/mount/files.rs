//! The read-only file system of a repository: a directory `TIME_ID` for each backup, and in it the volume with what the backup has of it.
//!
//! An inode's number has its backup in the upper half. In the lower half, 0 is the backup's directory and 1 the volume's root.

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, Generation, INodeNo, LockOwner, OpenFlags, ReplyAttr, ReplyData,
    ReplyDirectory, ReplyEntry, Request,
};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use std::ffi::{OsStr, OsString};
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::mpsc;
use weft_backup::TreePath;
use weft_backup::record::{Contents, Entry, Properties};
use weft_repository::{Browser, Repository, Summary, Tree};
use weft_types::{FileKind, Timestamp};

/// A backup never changes.
const TTL: Duration = Duration::from_secs(3600);
/// More than fit into one answer.
const NAMES_PER_ANSWER: usize = 1024;

pub type Job = Box<dyn FnOnce(Rc<Backups>) -> LocalBoxFuture<'static, ()> + Send>;
type Answer<T> = Result<T, Errno>;

pub struct Backups {
    browser: Rc<Browser>,
    /// Each with the name of its directory.
    all: Vec<(OsString, Summary)>,
}

enum Node<'b> {
    Root,
    Backup(&'b Summary),
    Name(Rc<Tree>, usize),
}

fn failed(error: &weft_repository::Error) -> Errno {
    weft_command::log::line(format_args!("weft: {error}"));
    Errno::EIO
}

fn time_of(time: Timestamp) -> SystemTime {
    jiff::Timestamp::new(time.seconds, time.nanoseconds.cast_signed())
        .and_then(SystemTime::try_from)
        .unwrap_or(UNIX_EPOCH)
}

fn kind_and_size(contents: &Contents) -> (FileType, u64) {
    match contents {
        Contents::Directory => (FileType::Directory, 0),
        Contents::File { size_bytes, .. } => (FileType::RegularFile, *size_bytes),
        Contents::Symlink { target } => (FileType::Symlink, target.len() as u64),
        Contents::Special { kind: FileKind::CharacterDevice, .. } => (FileType::CharDevice, 0),
        Contents::Special { kind: FileKind::BlockDevice, .. } => (FileType::BlockDevice, 0),
        Contents::Special { kind: FileKind::Socket, .. } => (FileType::Socket, 0),
        Contents::Special { .. } => (FileType::NamedPipe, 0),
    }
}

const fn beside(inode: u64, number: usize) -> u64 {
    (inode >> 32 << 32) + number as u64 + 1
}

pub fn directory_of(backup: &Summary) -> OsString {
    let taken = jiff::Timestamp::from_second(backup.taken.seconds).unwrap_or_default();
    format!("{}_{}", taken.strftime("%Y-%m-%d_%H%M%S"), backup.id.short()).into()
}

impl Backups {
    pub fn new(repository: Repository, all: Vec<Summary>) -> Self {
        let named = |backup: Summary| (directory_of(&backup), backup);
        Self { browser: Browser::new(repository), all: all.into_iter().map(named).collect() }
    }

    async fn node(&self, inode: u64) -> Answer<Node<'_>> {
        let Some(index) = ((inode >> 32) as usize).checked_sub(1) else { return Ok(Node::Root) };
        let (_, backup) = self.all.get(index).ok_or(Errno::ENOENT)?;
        match (inode as u32 as usize).checked_sub(1) {
            Some(number) => Ok(Node::Name(self.browser.tree(backup.id).await.map_err(|error| failed(&error))?, number)),
            None => Ok(Node::Backup(backup)),
        }
    }

    async fn attributes(&self, inode: u64) -> Answer<FileAttr> {
        let above =
            |modified| ((FileType::Directory, 0), Properties { mode: 0o555, modified, ..Properties::default() });
        let ((kind, size), properties) = match self.node(inode).await? {
            Node::Root => above(Timestamp::default()),
            Node::Backup(backup) => above(backup.taken),
            Node::Name(tree, number) => tree
                .entry(number)
                .map(|entry| (kind_and_size(&entry.contents), entry.properties))
                .ok_or(Errno::ENOENT)?,
        };
        let modified = time_of(properties.modified);
        Ok(FileAttr {
            ino: INodeNo(inode),
            size,
            blocks: size.div_ceil(512),
            atime: time_of(properties.accessed),
            mtime: modified,
            ctime: modified,
            crtime: modified,
            kind,
            perm: properties.mode,
            nlink: 1,
            uid: properties.user,
            gid: properties.group,
            rdev: 0,
            flags: 0,
            blksize: 1 << 20,
        })
    }

    async fn look_up(&self, parent: u64, name: &OsStr) -> Answer<FileAttr> {
        let inode = match self.node(parent).await? {
            Node::Root => self.all.iter().position(|(other, _)| other == name).map(|index| (index as u64 + 1) << 32),
            Node::Backup(backup) => (*name == *backup.origin.volume).then_some(beside(parent, 0)),
            Node::Name(tree, number) => {
                let path =
                    tree.entry(number).and_then(|directory| TreePath::from_path(&directory.path.as_ref().join(name)));
                path.and_then(|path| tree.number_of(&path)).map(|number| beside(parent, number))
            }
        };
        self.attributes(inode.ok_or(Errno::ENOENT)?).await
    }

    async fn children(&self, inode: u64, first: usize) -> Answer<Vec<(u64, FileType, OsString)>> {
        let node = self.node(inode).await?;
        let names: Box<dyn Iterator<Item = (u64, FileType, &OsStr)>> = match &node {
            Node::Root => Box::new(
                (1u64..).zip(&self.all).map(|(at, (name, _))| (at << 32, FileType::Directory, name.as_os_str())),
            ),
            Node::Backup(backup) => {
                Box::new([(beside(inode, 0), FileType::Directory, backup.origin.volume.as_ref())].into_iter())
            }
            Node::Name(tree, number) => Box::new(tree.children(*number).iter().filter_map(|path| {
                let number = tree.number_of(path)?;
                Some((
                    beside(inode, number),
                    kind_and_size(&tree.entry(number)?.contents).0,
                    path.as_ref().file_name()?,
                ))
            })),
        };
        let dots = [".", ".."].map(|name| (inode, FileType::Directory, OsStr::new(name)));
        let wanted = dots.into_iter().chain(names).skip(first).take(NAMES_PER_ANSWER);
        Ok(wanted.map(|(inode, kind, name)| (inode, kind, name.to_owned())).collect())
    }

    /// Of a file, or the target of a link.
    async fn bytes(&self, inode: u64, range: std::ops::Range<u64>) -> Answer<Vec<u8>> {
        let Node::Name(tree, number) = self.node(inode).await? else { return Err(Errno::EISDIR) };
        match tree.entry(number) {
            Some(Entry { contents: Contents::Symlink { target }, .. }) => Ok(target.clone()),
            _ => self.browser.read(&tree, number, range).await.map_err(|error| failed(&error)),
        }
    }
}

/// Passes each request from fuser's thread to the one that has the repository.
pub struct Requests(pub mpsc::Sender<Job>);

impl Requests {
    fn pass<F: Future<Output = ()> + 'static>(&self, job: impl FnOnce(Rc<Backups>) -> F + Send + 'static) {
        // A reply that is dropped answers with EIO.
        let _ = self.0.blocking_send(Box::new(|backups| job(backups).boxed_local()));
    }

    fn pass_read(&self, inode: INodeNo, range: std::ops::Range<u64>, reply: ReplyData) {
        self.pass(move |backups| async move {
            match backups.bytes(inode.0, range).await {
                Ok(bytes) => reply.data(&bytes),
                Err(errno) => reply.error(errno),
            }
        });
    }
}

impl Filesystem for Requests {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = name.to_owned();
        self.pass(move |backups| async move {
            match backups.look_up(parent.0, &name).await {
                Ok(attributes) => reply.entry(&TTL, &attributes, Generation(0)),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        self.pass(move |backups| async move {
            match backups.attributes(inode.0).await {
                Ok(attributes) => reply.attr(&TTL, &attributes),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn readlink(&self, _: &Request, inode: INodeNo, reply: ReplyData) {
        self.pass_read(inode, 0..0, reply);
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        self.pass_read(inode, offset..offset.saturating_add(bytes.into()), reply);
    }

    fn readdir(&self, _: &Request, inode: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        self.pass(move |backups| async move {
            match backups.children(inode.0, offset as usize).await {
                Ok(children) => {
                    for (next, (inode, kind, name)) in (offset + 1..).zip(children) {
                        if reply.add(INodeNo(inode), next, kind, name) {
                            break;
                        }
                    }
                    reply.ok();
                }
                Err(errno) => reply.error(errno),
            }
        });
    }
}
