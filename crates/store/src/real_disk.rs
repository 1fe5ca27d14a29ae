//! [`Disk`] on a directory of a Linux filesystem.
//!
//! Responsible for: system calls and nothing else. Guarantees: descriptors are close-on-exec; short reads and writes
//! and EINTR are dealt with here. Must not know: what the files mean.

use crate::descriptor::Descriptor;
use crate::disk::{DirEntry, DirEntryKind, Disk, DiskFile, Filesystem, OpenMode, Usage, WriteBack};
use crate::exhaustion::unless_exhausted;
use crate::inodes::Inodes;
use crate::page_cache;
use crate::pool::{Pool, PoolUse};
use rustix::fs::{self, FallocateFlags, FlockOperation, Mode, OFlags};
use rustix::io::{Errno, ReadWriteFlags};
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use weft_types::aligned;

const EXT4_MAGIC: u64 = 0xef53;
const XFS_MAGIC: u64 = 0x5846_5342;
/// The kernel makes pages as large as the write that brings them into its cache, and ext4 walks through all blocks of such
/// a page at each later write into it: 4 KiB writes into what 1 MiB writes had left there cost a sixth of all processor time.
const MAX_WRITE_BYTES: usize = 64 << 10;
/// Only an opening reads more at once, and nothing writes beside it.
const MOST_AWAITED_BYTES: usize = 2 << 20;

#[derive(Clone, Debug)]
pub struct RealDisk {
    root: Arc<Root>,
}

#[derive(Debug)]
struct Root {
    path: PathBuf,
    directory: OwnedFd,
    is_xfs: bool,
    pool: Option<Arc<Pool>>,
}

#[derive(Debug)]
pub struct RealFile {
    file: Descriptor,
    /// Opened at its first use, because only data files need it.
    direct: OnceLock<Option<Descriptor>>,
    is_xfs: bool,
    was_used: AtomicBool,
    pool: Option<Arc<Pool>>,
}

impl RealFile {
    fn new(file: OwnedFd, is_xfs: bool) -> Self {
        Self { file: file.into(), direct: OnceLock::new(), is_xfs, was_used: AtomicBool::new(false), pool: None }
    }

    /// Tells the pool where the range was, once `free` has succeeded.
    fn freeing(&self, range: Range<u64>, free: impl FnOnce() -> rustix::io::Result<()>) -> rustix::io::Result<()> {
        let Some(pool) = &self.pool else { return free() };
        let ranges = crate::extents::physical_ranges(self.file.as_fd(), range);
        free().inspect(|()| pool.note_freed(&ranges))
    }

    fn seek(&self, to: fs::SeekFrom) -> io::Result<Option<u64>> {
        match fs::seek(&self.file, to) {
            Err(Errno::NXIO) => Ok(None),
            found => Ok(Some(found?)),
        }
    }
}

/// An flock, released when dropped.
#[derive(Debug)]
pub struct RealLock {
    file: Descriptor,
}

impl Drop for RealLock {
    fn drop(&mut self) {
        // A close alone would leave it with a child that was forked and has yet to exec.
        let _ = fs::flock(&self.file, FlockOperation::Unlock);
    }
}

impl RealDisk {
    /// # Errors
    /// When the directory cannot be opened.
    pub fn new(root: impl AsRef<Path>) -> io::Result<Self> {
        Self::on_pool(root, None)
    }

    /// # Errors
    /// When the directory cannot be opened.
    pub fn on_pool(root: impl AsRef<Path>, pool: Option<Arc<Pool>>) -> io::Result<Self> {
        let path = root.as_ref().to_path_buf();
        let directory = fs::open(&path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let is_xfs = fs::fstatfs(&directory).is_ok_and(|found| found.f_type as u64 == XFS_MAGIC);
        Ok(Self { root: Arc::new(Root { path, directory, is_xfs, pool }) })
    }

    /// For calls that take no directory descriptor. The root's own path may lead to an empty mountpoint by now.
    fn path_by_descriptor(&self, path: &str) -> PathBuf {
        Path::new(&format!("/proc/self/fd/{}", self.root.directory.as_raw_fd())).join(path)
    }

    fn open_dir(&self, path: &str) -> io::Result<OwnedFd> {
        let path = if path.is_empty() { "." } else { path };
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        unless_exhausted(fs::openat(&self.root.directory, path, flags, Mode::empty()))
    }
}

impl Disk for RealDisk {
    type File = RealFile;
    type Lock = RealLock;

    fn elsewhere(&self, location: &str) -> io::Result<Self> {
        unless_exhausted(Self::new(location))
    }

    fn open(&self, path: &str, mode: OpenMode) -> io::Result<RealFile> {
        if mode == OpenMode::Truncate && self.pool().is_some_and(|pool| !pool.allows(PoolUse::Metadata)) {
            return Err(Errno::NOSPC.into());
        }
        let flags = OFlags::CLOEXEC
            | match mode {
                OpenMode::Existing => OFlags::RDWR,
                OpenMode::ReadOnly => OFlags::RDONLY,
                OpenMode::Create => OFlags::RDWR | OFlags::CREATE,
                OpenMode::Truncate => OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC,
            };
        let open = |flags| fs::openat(&self.root.directory, path, flags, Mode::RUSR | Mode::WUSR);
        // A read that moves the access time writes the inode, and may wait for it. Only a file's owner may turn that off.
        let file = match open(flags | OFlags::NOATIME) {
            Err(Errno::PERM) => open(flags),
            opened => opened,
        };
        Ok(RealFile { pool: self.root.pool.clone(), ..RealFile::new(unless_exhausted(file)?, self.root.is_xfs) })
    }

    fn try_open(&self, path: &str) -> Option<RealFile> {
        let flags = OFlags::CLOEXEC | OFlags::RDONLY | OFlags::NOATIME;
        let file = fs::openat2(&self.root.directory, path, flags, Mode::empty(), fs::ResolveFlags::CACHED).ok()?;
        Some(RealFile::new(file, self.root.is_xfs))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        Ok(fs::renameat(&self.root.directory, from, &self.root.directory, to)?)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let unlink = || fs::unlinkat(&self.root.directory, path, fs::AtFlags::empty());
        match self.pool().and_then(|_| self.open(path, OpenMode::ReadOnly).ok()) {
            Some(file) => Ok(file.freeing(0..u64::MAX, unlink)?),
            None => Ok(unlink()?),
        }
    }

    fn remove_tree(&self, path: &str) -> io::Result<()> {
        match unless_exhausted(std::fs::remove_dir_all(self.path_by_descriptor(path))) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    fn make_dirs(&self, path: &str) -> io::Result<()> {
        std::fs::create_dir_all(self.path_by_descriptor(path))
    }

    fn list(&self, path: &str) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in unless_exhausted(std::fs::read_dir(self.path_by_descriptor(path)))? {
            let entry = entry?;
            let kind = if entry.file_type()?.is_dir() { DirEntryKind::Directory } else { DirEntryKind::File };
            // A name that is not UTF-8 is not ours.
            if let Ok(name) = entry.file_name().into_string() {
                entries.push(DirEntry { name, kind });
            }
        }
        entries.sort();
        Ok(entries)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        Ok(fs::fsync(self.open_dir(path)?)?)
    }

    fn sync_all(&self) -> io::Result<()> {
        Ok(fs::syncfs(&self.root.directory)?)
    }

    fn usage(&self) -> io::Result<Usage> {
        let stat = fs::fstatvfs(&self.root.directory)?;
        let inodes = (stat.f_files > 0).then_some(Inodes { total: stat.f_files, free: stat.f_favail });
        let usage =
            Usage { total_bytes: stat.f_blocks * stat.f_frsize, free_bytes: stat.f_bavail * stat.f_frsize, inodes };
        Ok(self.pool().and_then(|pool| pool.space()).map_or(usage, |space| usage.within(space)))
    }

    fn pool(&self) -> Option<&Arc<Pool>> {
        self.root.pool.as_ref()
    }

    fn filesystem(&self) -> io::Result<Filesystem> {
        let magic = fs::fstatfs(&self.root.directory)?.f_type as u64;
        Ok(match magic {
            EXT4_MAGIC => Filesystem::Ext4,
            XFS_MAGIC => Filesystem::Xfs,
            magic => Filesystem::Other { magic },
        })
    }

    fn try_lock(&self, path: &str) -> io::Result<Option<RealLock>> {
        let RealFile { file, .. } = self.open(path, OpenMode::Create)?;
        match fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(RealLock { file })),
            Err(Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn probe(&self, path: &str) -> io::Result<()> {
        Ok(fs::openat(&self.root.directory, path, OFlags::RDWR | OFlags::CLOEXEC, Mode::empty()).map(drop)?)
    }

    fn describe(&self) -> String {
        self.root.path.display().to_string()
    }
}

impl DiskFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        crate::owner_thread::check_blocking_read();
        // XFS holds a file's lock while a read waits for the device, and each write of a checkpoint needs that lock.
        if self.is_xfs && buffer.len() <= MOST_AWAITED_BYTES {
            if let Ok(Some(done)) = self.try_read_at(buffer, offset) {
                self.note_used();
                return Ok(done);
            }
            page_cache::load(self.file.as_fd(), offset, buffer.len());
        }
        let mut done = 0;
        while done < buffer.len() {
            match rustix::io::pread(&self.file, &mut buffer[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(n) => done += n,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.note_used();
        Ok(done)
    }

    fn try_read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        let mut done = 0;
        while done < buffer.len() {
            let mut slices = [io::IoSliceMut::new(&mut buffer[done..])];
            match rustix::io::preadv2(&self.file, &mut slices, offset + done as u64, ReadWriteFlags::NOWAIT) {
                Ok(0) => break,
                Ok(n) => done += n,
                Err(Errno::INTR) => {}
                // Not cached, or a filesystem that cannot say: a thread that may wait has to read it.
                Err(Errno::AGAIN | Errno::OPNOTSUPP) => return Ok(None),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Some(done))
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        Some(self.file.as_fd())
    }

    fn direct_descriptor(&self) -> Option<BorrowedFd<'_>> {
        let reopen = || unless_exhausted(weft_local::direct_io::reopen(self.file.as_fd())).ok().map(Descriptor::from);
        self.direct.get_or_init(reopen).as_ref().map(AsFd::as_fd)
    }

    fn read_direct_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        crate::owner_thread::check_blocking_read();
        let Some(direct) = self.direct_descriptor() else { return self.read_at(buffer, offset) };
        if !aligned::is_aligned(buffer) {
            let mut bounce = aligned::zeroed(buffer.len());
            let got = self.read_direct_at(&mut bounce, offset)?;
            buffer[..got].copy_from_slice(&bounce[..got]);
            return Ok(got);
        }
        let mut done = 0;
        // A read that ends within a block has met the end of the file.
        while done < buffer.len() && aligned::is_aligned(&buffer[done..]) {
            match rustix::io::retry_on_intr(|| rustix::io::pread(direct, &mut buffer[done..], offset + done as u64))? {
                0 => break,
                got => done += got,
            }
        }
        self.note_used();
        Ok(done)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while done < bytes.len() {
            let end = bytes.len().min(done + longest_piece_bytes(offset + done as u64));
            match rustix::io::pwrite(&self.file, &bytes[done..end], offset + done as u64) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(n) => done += n,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.note_used();
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(fs::fdatasync(&self.file)?)
    }

    fn write_back(&self, how: WriteBack) -> io::Result<()> {
        let wait = if how == WriteBack::Finish { libc::SYNC_FILE_RANGE_WAIT_AFTER } else { 0 };
        // SAFETY: the descriptor is open, and the call touches no memory of this process.
        if unsafe { libc::sync_file_range(self.file.as_fd().as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE | wait) }
            == 0
        {
            return Ok(());
        }
        match io::Error::last_os_error() {
            // Some sandboxes lack the call.
            error if error.kind() == io::ErrorKind::Unsupported => Ok(()),
            // The kernel tells of a lost write once, so this must not look like a lack of room, which is tried again.
            error => Err(io::Error::other(error)),
        }
    }

    fn expect_random_access(&self) -> io::Result<()> {
        Ok(fs::fadvise(&self.file, 0, None, fs::Advice::Random)?)
    }

    fn drop_cached_pages(&self) {
        // Nothing depends on it.
        let _ = fs::fadvise(&self.file, 0, None, fs::Advice::DontNeed);
    }

    fn drop_cached_range(&self, offset: u64, length: u64) {
        // The kernel keeps a large folio that the range covers only in part.
        let folio_bytes = MAX_WRITE_BYTES as u64;
        let (start, end) = (offset - offset % folio_bytes, (offset + length).next_multiple_of(folio_bytes));
        let _ = fs::fadvise(&self.file, start, NonZeroU64::new(end - start), fs::Advice::DontNeed);
    }

    fn prefetch(&self, offset: u64, length: u64) {
        // The read reports an error.
        let _ = fs::fadvise(&self.file, offset, NonZeroU64::new(length), fs::Advice::WillNeed);
    }

    fn allocated_bytes(&self) -> io::Result<Option<u64>> {
        Ok(u64::try_from(fs::fstat(&self.file)?.st_blocks).ok().map(|sectors| sectors * 512))
    }

    fn holes(&self, offset: u64, length: u64) -> io::Result<Vec<Range<u64>>> {
        let (mut holes, mut at, end) = (Vec::new(), offset, offset + length);
        while let Some(start) = self.seek(fs::SeekFrom::Hole(at))?.filter(|start| *start < end) {
            at = self.seek(fs::SeekFrom::Data(start))?.unwrap_or(end).min(end);
            holes.push(start..at);
        }
        Ok(holes)
    }

    fn unshare(&self) -> io::Result<()> {
        let length = self.len()?;
        if !self.is_xfs || length == 0 {
            return Ok(());
        }
        // The call also allocates, so it must leave out what was punched.
        let mut start = 0;
        for hole in self.holes(0, length)?.into_iter().chain(std::iter::once(length..length)) {
            if hole.start > start {
                match fs::fallocate(&self.file, FallocateFlags::UNSHARE_RANGE, start, hole.start - start) {
                    Err(Errno::OPNOTSUPP) => break,
                    unshared => unshared?,
                }
            }
            start = hole.end;
        }
        Ok(())
    }

    fn note_used(&self) {
        self.was_used.store(true, Ordering::Relaxed);
    }

    fn was_used(&self) -> bool {
        self.was_used.load(Ordering::Relaxed)
    }

    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        match fs::fallocate(&self.file, FallocateFlags::empty(), offset, length) {
            // The range may hold data, or get them from another thread meanwhile. So only the part behind the file's end is written.
            Err(Errno::OPNOTSUPP) => {
                let start = self.len()?.max(offset);
                zero_fill(self, start, (offset + length).saturating_sub(start))
            }
            other => Ok(other?),
        }
    }

    fn zero(&self, offset: u64, length: u64) -> io::Result<()> {
        match fs::fallocate(&self.file, FallocateFlags::ZERO_RANGE, offset, length) {
            Err(Errno::OPNOTSUPP) => zero_fill(self, offset, length),
            other => Ok(other?),
        }
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        let punch =
            || fs::fallocate(&self.file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length);
        match self.freeing(offset..offset + length, punch) {
            // No read depends on a punch, and zeros would take space.
            Err(Errno::OPNOTSUPP) => Ok(()),
            other => Ok(other?),
        }
    }

    fn can_punch(&self) -> bool {
        fs::fallocate(&self.file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, 4096)
            != Err(Errno::OPNOTSUPP)
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        Ok(self.freeing(length..u64::MAX, || fs::ftruncate(&self.file, length))?)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(u64::try_from(fs::fstat(&self.file)?.st_size).unwrap_or(0))
    }
}

/// A piece that ended within a page would make the kernel read that page.
const fn longest_piece_bytes(offset: u64) -> usize {
    MAX_WRITE_BYTES - (offset % MAX_WRITE_BYTES as u64) as usize
}

fn zero_fill(file: &RealFile, offset: u64, length: u64) -> io::Result<()> {
    const STEP: u64 = 1 << 20;
    let zeros = vec![0; STEP.min(length) as usize];
    let mut done = 0;
    while done < length {
        let step = STEP.min(length - done);
        file.write_at(&zeros[..step as usize], offset + done)?;
        done += step;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;
    use std::time::SystemTime;

    #[test]
    fn a_read_leaves_the_access_time_and_a_file_of_another_user_opens_too() {
        const NOBODY: libc::uid_t = 65_534;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::fs::write(&path, b"data").unwrap();
        let file = std::fs::File::open(&path).unwrap();
        file.set_times(std::fs::FileTimes::new().set_accessed(SystemTime::UNIX_EPOCH)).unwrap();
        for path in [directory.path(), &path] {
            std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
        }
        let disk = RealDisk::new(directory.path()).unwrap();
        let read = move || disk.open("file", OpenMode::ReadOnly).unwrap().read_at(&mut [0; 8], 0).unwrap();
        assert_eq!(read(), 4);
        assert_eq!(file.metadata().unwrap().accessed().unwrap(), SystemTime::UNIX_EPOCH);

        let stranger = std::thread::spawn(move || {
            // SAFETY: the call touches no memory, and changes only this thread.
            unsafe { libc::setfsuid(NOBODY) };
            read()
        });
        assert_eq!(stranger.join().unwrap(), 4);
    }

    #[test]
    fn a_long_write_is_cut_between_pages_and_arrives_whole() {
        let bytes: Vec<u8> = (0..200_000u32).map(|number| (number % 251) as u8).collect();
        for offset in [0, 1, 4095, 65_535, 65_536, 70_001] {
            let piece_bytes = longest_piece_bytes(offset);
            assert!((1..=MAX_WRITE_BYTES).contains(&piece_bytes));
            assert_eq!((offset + piece_bytes as u64) % 4096, 0);

            let file = RealFile::new(tempfile::tempfile().unwrap().into(), offset % 2 == 1);
            file.write_at(&bytes, offset).unwrap();
            let mut read = vec![0; bytes.len() + 1];
            assert_eq!(file.read_at(&mut read, offset).unwrap(), bytes.len());
            assert!(read[..bytes.len()] == bytes, "at {offset}");
        }
    }
}
