//! A block device with bad sectors and slow discards: a loop device over a file that this process serves through FUSE.
//!
//! As on a real disk, a bad sector fails every read with EIO until it is written.

use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner, OpenFlags,
    ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyWrite, Request, WriteFlags,
};
use rustix::fs::{Advice, FallocateFlags};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};
use weft_tests::program::run;

pub const SECTOR_BYTES: u64 = 4096;
const DEVICE: INodeNo = INodeNo(2);
const VALID_FOR: Duration = Duration::from_secs(3600);

/// The guard of the test's directory unmounts it.
pub struct Medium {
    bad: Arc<Mutex<BTreeSet<u64>>>,
}

impl Medium {
    /// Mounts a new ext4 at `mountpoint`. With a `discard_time` it has no journal and discards what is freed at once, which takes so long.
    pub fn mount(files: &Path, bytes: u64, discard_time: Option<Duration>, mountpoint: &Path) -> Self {
        let (image, served) = (files.join("medium.img"), files.join("medium"));
        let backing = File::options().read(true).write(true).create_new(true).open(&image).unwrap();
        backing.set_len(bytes).unwrap();
        let (features, options) = discard_time.map_or(("has_journal", "loop"), |_| ("^has_journal", "loop,discard"));
        let _ = run(Command::new("mkfs.ext4").args(["-q", "-F", "-b", "4096", "-O", features]).arg(&image));
        fs::create_dir(&served).unwrap();
        let bad = Arc::default();
        let device = Device { backing, bytes, bad: Arc::clone(&bad), discard_time: discard_time.unwrap_or_default() };
        std::mem::forget(fuser::spawn_mount(device, &served, &Config::default()).unwrap());
        let _ = run(Command::new("mount").args(["-o", options]).arg(served.join("device")).arg(mountpoint));
        Self { bad }
    }

    /// Makes the sector unreadable that holds this byte of a file.
    pub fn spoil(&self, path: &Path, offset: u64) {
        let file = File::open(path).unwrap();
        file.sync_all().unwrap();
        let extents = run(Command::new("filefrag").args(["-e", "-b4096"]).arg(path));
        let sector = extents.lines().find_map(|line| {
            let numbers: Vec<u64> = line.split([' ', '.', ':']).filter_map(|word| word.parse().ok()).collect();
            let [_, first, last, on_device, ..] = numbers[..] else { return None };
            let block = offset / SECTOR_BYTES;
            (line.contains("..") && (first..=last).contains(&block)).then(|| on_device + block - first)
        });
        self.bad.lock().unwrap().insert(sector.unwrap_or_else(|| panic!("byte {offset} is in a hole: {extents}")));
        rustix::fs::fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        assert!(file.read_at(&mut [0], offset).is_err(), "{} is still readable at {offset}", path.display());
    }
}

struct Device {
    backing: File,
    bytes: u64,
    bad: Arc<Mutex<BTreeSet<u64>>>,
    discard_time: Duration,
}

impl Device {
    fn attributes(&self, ino: INodeNo) -> FileAttr {
        FileAttr {
            ino,
            size: self.bytes,
            blocks: 0,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: if ino == DEVICE { FileType::RegularFile } else { FileType::Directory },
            perm: 0o700,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            flags: 0,
            blksize: 4096,
        }
    }
}

fn sectors(offset: u64, length: u64) -> std::ops::Range<u64> {
    offset / SECTOR_BYTES..(offset + length).div_ceil(SECTOR_BYTES)
}

impl Filesystem for Device {
    fn lookup(&self, _: &Request, _: INodeNo, _: &OsStr, reply: ReplyEntry) {
        reply.entry(&VALID_FOR, &self.attributes(DEVICE), Generation(0));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&VALID_FOR, &self.attributes(ino));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        if self.bad.lock().unwrap().range(sectors(offset, size.into())).next().is_some() {
            return reply.error(Errno::EIO);
        }
        let mut bytes = vec![0; size as usize];
        let got = self.backing.read_at(&mut bytes, offset).unwrap();
        reply.data(&bytes[..got]);
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.backing.write_all_at(data, offset).unwrap();
        self.bad.lock().unwrap().retain(|sector| !sectors(offset, data.len() as u64).contains(sector));
        reply.written(u32::try_from(data.len()).unwrap());
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        reply.ok();
    }

    fn fallocate(&self, _: &Request, _: INodeNo, _: FileHandle, offset: u64, length: u64, _: i32, reply: ReplyEmpty) {
        std::thread::sleep(self.discard_time);
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&self.backing, punch, offset, length).unwrap();
        reply.ok();
    }
}
