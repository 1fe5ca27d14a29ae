//! A block device with bad sectors, seeks, slow discards and a write cache: a loop device over a file that this process serves through FUSE.
//!
//! As on a real disk, a bad sector fails every read with EIO until it is written.

use crate::write_cache::{Power, WriteCache};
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

/// A hard disk has this much around its head in its cache.
const TRACK_BYTES: u64 = 1 << 20;

/// Only reads move it.
#[derive(Default)]
struct Head {
    offset: u64,
    seeks: u64,
    seek_time: Duration,
}

/// The guard of the test's directory unmounts it.
pub struct Medium {
    bad: Arc<Mutex<BTreeSet<u64>>>,
    head: Arc<Mutex<Head>>,
    cache: Arc<Mutex<WriteCache>>,
}

impl Medium {
    /// Mounts a new ext4 at `mountpoint`. With a `discard_time` it has no journal and discards what is freed at once, which takes so long.
    pub fn mount(files: &Path, bytes: u64, discard_time: Option<Duration>, mountpoint: &Path) -> Self {
        let image = files.join("medium.img");
        File::create_new(&image).unwrap().set_len(bytes).unwrap();
        let (features, options) = discard_time.map_or(("has_journal", "loop"), |_| ("^has_journal", "loop,discard"));
        let _ = run(Command::new("mkfs.ext4").args(["-q", "-F", "-b", "4096", "-O", features]).arg(&image));
        Self::serve(&image, options, discard_time.unwrap_or_default(), mountpoint)
    }

    /// Mounts the file system in `image`. A read that does not continue the last one takes `seek_time`.
    pub fn hard_disk(image: &Path, options: &str, seek_time: Duration, mountpoint: &Path) -> Self {
        let medium = Self::serve(image, options, Duration::ZERO, mountpoint);
        medium.head.lock().unwrap().seek_time = seek_time;
        medium
    }

    pub fn seeks(&self) -> u64 {
        self.head.lock().unwrap().seeks
    }

    /// Returns the state before.
    pub fn set_power(&self, power: Power) -> Power {
        std::mem::replace(&mut self.cache.lock().unwrap().power, power)
    }

    fn serve(image: &Path, options: &str, discard_time: Duration, mountpoint: &Path) -> Self {
        let (backing, served) = (File::options().read(true).write(true).open(image).unwrap(), image.with_extension(""));
        fs::create_dir(&served).unwrap();
        let (bad, head, bytes) = (Arc::default(), Arc::default(), backing.metadata().unwrap().len());
        let cache = Arc::default();
        let device = Device {
            backing,
            bytes,
            bad: Arc::clone(&bad),
            discard_time,
            head: Arc::clone(&head),
            cache: Arc::clone(&cache),
        };
        std::mem::forget(fuser::spawn_mount(device, &served, &Config::default()).unwrap());
        let _ = run(Command::new("mount").args(["-o", options]).arg(served.join("device")).arg(mountpoint));
        Self { bad, head, cache }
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
    head: Arc<Mutex<Head>>,
    cache: Arc<Mutex<WriteCache>>,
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

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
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
        let mut head = self.head.lock().unwrap();
        if std::mem::replace(&mut head.offset, offset + u64::from(size)).abs_diff(offset) > TRACK_BYTES {
            head.seeks += 1;
            std::thread::sleep(head.seek_time);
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
        if !self.cache.lock().unwrap().admit_write(&self.backing, sectors(offset, data.len() as u64)) {
            return reply.error(Errno::EIO);
        }
        self.backing.write_all_at(data, offset).unwrap();
        self.bad.lock().unwrap().retain(|sector| !sectors(offset, data.len() as u64).contains(sector));
        reply.written(u32::try_from(data.len()).unwrap());
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        if self.cache.lock().unwrap().flush(&self.backing) { reply.ok() } else { reply.error(Errno::EIO) }
    }

    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        _: fuser::FallocateFlags,
        reply: ReplyEmpty,
    ) {
        if matches!(self.cache.lock().unwrap().power, Power::Off { .. }) {
            return reply.error(Errno::EIO);
        }
        std::thread::sleep(self.discard_time);
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&self.backing, punch, offset, length).unwrap();
        reply.ok();
    }
}
