//! The calls that need CAP_SYS_ADMIN: the status of a mapped device, and the discard of a file system's free blocks. Everything here blocks.
//!
//! Guarantees: it changes no mapping, and reads no table, which may hold a key. Must not know: what a status means.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Of linux/dm-ioctl.h and linux/fs.h.
const DM_TABLE_STATUS: u32 = 0xc138_fd0c;
const DM_TARGET_MSG: u32 = 0xc138_fd0e;
const DM_NOFLUSH_FLAG: u32 = 1 << 11;
const FITRIM: u32 = 0xc018_5879;
/// dm-vdo's statistics are the longest answer, with about 7 KiB.
const DATA_BYTES: usize = 16 << 10;
/// `struct dm_target_spec` has the length at offset 8 and the type at 24. The status follows it.
const TARGET_SPEC_BYTES: usize = 40;
const SECTOR_BYTES: u64 = 512;

/// `struct dm_ioctl`, and the buffer behind it.
#[repr(C)]
struct Call {
    version: [u32; 3],
    data_size: u32,
    data_start: u32,
    target_count: u32,
    open_count: i32,
    flags: u32,
    event_nr: u32,
    padding: u32,
    dev: u64,
    /// `name`, `uuid` and their padding.
    names: [u8; 264],
    data: [u8; DATA_BYTES],
}

/// The first target of a mapped device. Pools and caches have only one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Target {
    pub kind: String,
    pub length_bytes: u64,
    pub status: String,
}

/// A thin pool counts discarded blocks as free only after a commit of its metadata.
#[derive(Clone, Copy)]
pub(super) enum Commit {
    First,
    No,
}

pub(super) struct Mapper(File);

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
}

impl Mapper {
    pub(super) fn open() -> io::Result<Self> {
        File::options().read(true).write(true).open("/dev/mapper/control").map(Self)
    }

    fn call(&self, command: u32, device: u64, flags: u32, input: &[u8]) -> io::Result<[u8; DATA_BYTES]> {
        let mut call = Call {
            version: [4, 0, 0],
            data_size: size_of::<Call>() as u32,
            data_start: std::mem::offset_of!(Call, data) as u32,
            target_count: 0,
            open_count: 0,
            flags,
            event_nr: 0,
            padding: 0,
            dev: device,
            names: [0; 264],
            data: [0; DATA_BYTES],
        };
        call.data[..input.len()].copy_from_slice(input);
        // SAFETY: the kernel reads and writes at most `data_size` bytes of `call`.
        if unsafe { libc::ioctl(self.0.as_raw_fd(), command as libc::Ioctl, &raw mut call) } != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(call.data)
    }

    pub(super) fn status(&self, device: u64, commit: Commit) -> io::Result<Target> {
        let flags = if matches!(commit, Commit::No) { DM_NOFLUSH_FLAG } else { 0 };
        let data = self.call(DM_TABLE_STATUS, device, flags, &[])?;
        let sectors = u64::from_ne_bytes(data.as_chunks().0[1]);
        Ok(Target {
            kind: text(&data[24..TARGET_SPEC_BYTES]),
            length_bytes: sectors * SECTOR_BYTES,
            status: text(&data[TARGET_SPEC_BYTES..]),
        })
    }

    pub(super) fn vdo_statistics(&self, device: u64) -> io::Result<String> {
        // `struct dm_target_msg`: sector 0, and the message.
        Ok(text(&self.call(DM_TARGET_MSG, device, 0, b"\0\0\0\0\0\0\0\0stats")?))
    }
}

/// `device` is that of the directory's file system. After an unmount, the path would name the file system above it.
pub(super) fn discard(directory: &Path, device: u64, ranges: &[Range<u64>]) -> io::Result<()> {
    let directory = File::open(directory.join("."))?;
    if directory.metadata()?.dev() != device {
        return Err(io::Error::other("its file system is not mounted"));
    }
    // ext4 discards only blocks whose release is committed.
    directory.sync_all()?;
    for range in ranges {
        // `struct fstrim_range`: start, length and least length of an extent.
        let mut argument: [u64; 3] = [range.start, range.end.saturating_sub(range.start), 0];
        // SAFETY: the kernel reads and writes only `argument`.
        if unsafe { libc::ioctl(directory.as_raw_fd(), FITRIM as libc::Ioctl, &raw mut argument) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}
