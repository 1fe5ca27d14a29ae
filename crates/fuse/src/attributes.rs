//! Attributes as the kernel wants them.

use fuser::{FileAttr, FileType, INodeNo};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use weft_proto::namespace::TimeChange;
use weft_types::limits::MAX_IO_BYTES;
use weft_types::{Attributes, BLOCK_SIZE, FileKind, Timestamp};

pub const fn file_type(kind: FileKind) -> FileType {
    match kind {
        FileKind::Regular => FileType::RegularFile,
        FileKind::Directory => FileType::Directory,
        FileKind::Symlink => FileType::Symlink,
        FileKind::Fifo => FileType::NamedPipe,
        FileKind::Socket => FileType::Socket,
        FileKind::CharacterDevice => FileType::CharDevice,
        FileKind::BlockDevice => FileType::BlockDevice,
    }
}

/// What stat says of the size of blocks. Programs read in pieces of this size, and each piece is a request to a node.
pub const fn piece_bytes(kind: FileKind) -> u32 {
    match kind {
        FileKind::Regular => MAX_IO_BYTES as u32,
        _ => BLOCK_SIZE as u32,
    }
}

pub fn kernel_attributes(attributes: &Attributes) -> FileAttr {
    FileAttr {
        ino: INodeNo(attributes.inode.0),
        size: attributes.size_bytes,
        blocks: attributes.allocated_bytes.div_ceil(512),
        atime: system_time(attributes.accessed),
        mtime: system_time(attributes.modified),
        ctime: system_time(attributes.changed),
        crtime: system_time(attributes.created),
        kind: file_type(attributes.kind),
        perm: attributes.mode & 0o7777,
        nlink: attributes.links,
        uid: attributes.uid,
        gid: attributes.gid,
        rdev: attributes.device,
        blksize: piece_bytes(attributes.kind),
        flags: 0,
    }
}

fn system_time(time: Timestamp) -> SystemTime {
    let nanoseconds = Duration::from_nanos(u64::from(time.nanoseconds));
    let whole = match u64::try_from(time.seconds) {
        Ok(seconds) => UNIX_EPOCH.checked_add(Duration::from_secs(seconds)),
        Err(_) => UNIX_EPOCH.checked_sub(Duration::from_secs(time.seconds.unsigned_abs())),
    };
    whole.and_then(|whole| whole.checked_add(nanoseconds)).unwrap_or(UNIX_EPOCH)
}

/// As in a timespec, the nanoseconds count forward before 1970 too.
fn timestamp(time: SystemTime) -> Timestamp {
    const NANOSECONDS: i128 = 1_000_000_000;
    let since_epoch = match time.duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_nanos().cast_signed(),
        Err(before) => -before.duration().as_nanos().cast_signed(),
    };
    // A `SystemTime` is a timespec, so both parts fit.
    Timestamp {
        seconds: since_epoch.div_euclid(NANOSECONDS) as i64,
        nanoseconds: since_epoch.rem_euclid(NANOSECONDS) as u32,
    }
}

pub fn time_change(time: fuser::TimeOrNow) -> TimeChange {
    match time {
        fuser::TimeOrNow::Now => TimeChange::Now,
        fuser::TimeOrNow::SpecificTime(time) => TimeChange::To(timestamp(time)),
    }
}

/// `XFS_IOC_DIOINFO`: `_IOR('X', 30, struct dioattr)`, three words.
const DIRECT_IO_INFO: u32 = 2 << 30 | (DIRECT_IO_INFO_BYTES as u32) << 16 | (b'X' as u32) << 8 | 30;
const DIRECT_IO_INFO_BYTES: usize = 12;
/// A sector: what every image consists of.
const DIRECT_IO_UNIT: u32 = 512;

/// What programs are told that ask for the alignment of direct I/O: memory, smallest and largest request. Any would do. But QEMU,
/// when it is not told, finds that by trying, takes 4,096 and makes a raw image end there.
pub fn direct_io(command: u32, room_bytes: u32) -> Option<[u8; DIRECT_IO_INFO_BYTES]> {
    if command != DIRECT_IO_INFO || (room_bytes as usize) < DIRECT_IO_INFO_BYTES {
        return None;
    }
    let largest = i32::MAX.cast_unsigned() & !(DIRECT_IO_UNIT - 1);
    let mut answer = [0; DIRECT_IO_INFO_BYTES];
    for (field, value) in answer.as_chunks_mut::<4>().0.iter_mut().zip([DIRECT_IO_UNIT, DIRECT_IO_UNIT, largest]) {
        field.copy_from_slice(&value.to_ne_bytes());
    }
    Some(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_question_for_the_alignment_of_direct_io_is_answered() {
        // As `linux/ioctl.h` makes it on x86-64 and arm64.
        assert_eq!(DIRECT_IO_INFO, 0x800c_581e);
        let answer = direct_io(DIRECT_IO_INFO, 12).unwrap();
        assert_eq!(answer[4..8], 512u32.to_ne_bytes());
        assert_eq!(direct_io(DIRECT_IO_INFO, 8), None);
        assert_eq!(direct_io(0x1268, 0), None, "BLKSSZGET");
    }

    #[test]
    fn the_nanoseconds_of_a_time_before_1970_count_forward() {
        let at = |seconds, nanoseconds| Timestamp { seconds, nanoseconds };
        assert_eq!(timestamp(UNIX_EPOCH - Duration::new(5, 999_999_999)), at(-6, 1));
        assert_eq!(timestamp(UNIX_EPOCH - Duration::new(1, 0)), at(-1, 0));
        assert_eq!(timestamp(UNIX_EPOCH + Duration::new(0, 1)), at(0, 1));
        assert_eq!(timestamp(UNIX_EPOCH + Duration::new(1_700_000_000, 999_999_999)), at(1_700_000_000, 999_999_999));
    }

    #[test]
    fn times_before_1970_are_told_to_the_kernel_as_the_way_back() {
        assert_eq!(
            system_time(Timestamp { seconds: -2, nanoseconds: 250_000_000 }),
            UNIX_EPOCH - Duration::new(1, 750_000_000)
        );
        assert_eq!(system_time(Timestamp { seconds: -1, nanoseconds: 0 }), UNIX_EPOCH - Duration::new(1, 0));
    }
}
