//! Answers to requests that are served without fuser, in the layout of `linux/fuse.h`, version 7.9 and later.

use crate::attributes::piece_bytes;
use crate::device::Device;
use crate::errno::reported;
use crate::moved::NodeId;
use crate::recovery::kernel_request;
use crate::server::Server;
use bytes::Bytes;
use fuser::Errno;
use std::rc::Rc;
use std::time::Duration;
use weft_client::crash::Key;
use weft_types::{Attributes, ErrorKind, FileKind};

/// The right, and the duty, to answer one request. One that is dropped answers EIO.
pub struct Answer {
    device: Rc<Device>,
    unique: u64,
    given: bool,
    /// The crash log may have a step of the request.
    is_logged: bool,
}

impl Answer {
    pub fn to(device: &Rc<Device>, unique: u64, is_logged: bool) -> Self {
        Self { device: Rc::clone(device), unique, given: false, is_logged }
    }

    fn header(&self, length: usize, errno: i32) -> [u8; 16] {
        let mut header = [0; 16];
        // At most 1 MiB and a header.
        header[..4].copy_from_slice(&((16 + length) as u32).to_ne_bytes());
        header[4..8].copy_from_slice(&(-errno).to_ne_bytes());
        header[8..].copy_from_slice(&self.unique.to_ne_bytes());
        header
    }

    pub fn data(mut self, bytes: &[u8]) {
        self.given = true;
        self.device.answer(&[&self.header(bytes.len(), 0), bytes]);
    }

    pub fn error(mut self, errno: i32) {
        self.given = true;
        self.device.answer(&[&self.header(0, errno)]);
    }

    /// What came of a request: the bytes of its answer, or why there is none.
    pub fn with<B: AsRef<[u8]>>(self, what: &'static str, outcome: Result<B, ErrorKind>) {
        self.send(outcome.map_err(|error| reported(what, &error)));
    }

    pub fn send<B: AsRef<[u8]>>(self, outcome: Result<B, Errno>) {
        match outcome {
            Ok(bytes) => self.data(bytes.as_ref()),
            Err(errno) => self.error(errno.code()),
        }
    }

    pub fn with_read(mut self, server: &Rc<Server>, outcome: Result<Bytes, ErrorKind>) {
        let Ok(bytes) = outcome else { return self.with("read", outcome) };
        self.given = true;
        self.device.answer_with_batch(server, self.header(bytes.len(), 0), bytes);
    }

    /// The kernel asks for the length first, or says how much room it has.
    pub fn with_xattr(self, value: Result<Vec<u8>, Errno>, room_bytes: u32) {
        match value {
            // `fuse_getxattr_out`. A value has 64 KiB at most.
            Ok(value) if room_bytes == 0 => self.data(&Fields(Vec::new()).word(value.len() as u32).word(0).0),
            Ok(value) if value.len() > room_bytes as usize => self.error(libc::ERANGE),
            value => self.send(value),
        }
    }

    /// Nobody waits for one.
    pub fn not_wanted(mut self) {
        self.given = true;
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        if !self.given {
            self.device.answer(&[&self.header(0, libc::EIO)]);
        }
        if self.is_logged {
            self.device.log.remove(Key::Request(kernel_request(self.unique)));
        }
    }
}

/// Fields one after the other; every structure here is without gaps.
struct Fields(Vec<u8>);

impl Fields {
    fn long(mut self, value: u64) -> Self {
        self.0.extend_from_slice(&value.to_ne_bytes());
        self
    }

    fn word(mut self, value: u32) -> Self {
        self.0.extend_from_slice(&value.to_ne_bytes());
        self
    }

    /// `fuse_attr`.
    fn attributes(self, attributes: &Attributes) -> Self {
        // Times before 1970 have a negative number of seconds, and nanoseconds that count forward.
        let times = [attributes.accessed, attributes.modified, attributes.changed];
        let with_seconds = times.iter().fold(
            self.long(attributes.inode.0).long(attributes.size_bytes).long(attributes.allocated_bytes.div_ceil(512)),
            |fields, time| fields.long(time.seconds.cast_unsigned()),
        );
        times
            .iter()
            .fold(with_seconds, |fields, time| fields.word(time.nanoseconds))
            .word(file_type(attributes.kind) | u32::from(attributes.mode & 0o7777))
            .word(attributes.links)
            .word(attributes.uid)
            .word(attributes.gid)
            .word(attributes.device)
            .word(piece_bytes(attributes.kind))
            .word(0)
    }
}

const fn file_type(kind: FileKind) -> u32 {
    match kind {
        FileKind::Regular => libc::S_IFREG,
        FileKind::Directory => libc::S_IFDIR,
        FileKind::Symlink => libc::S_IFLNK,
        FileKind::Fifo => libc::S_IFIFO,
        FileKind::Socket => libc::S_IFSOCK,
        FileKind::CharacterDevice => libc::S_IFCHR,
        FileKind::BlockDevice => libc::S_IFBLK,
    }
}

/// `fuse_entry_out`, whose name holds for `time`. Its attributes hold for none: they could not be taken back before the kernel has made the
/// inode. Inode numbers are never used again, so one generation is enough.
pub fn entry(node: NodeId, attributes: &Attributes, time: Duration) -> Vec<u8> {
    let head = Fields(Vec::with_capacity(128)).long(node.0).long(0);
    head.long(time.as_secs()).long(0).word(time.subsec_nanos()).word(0).attributes(attributes).0
}

/// `fuse_attr_out`, which holds for `time`.
pub fn attributes(attributes: &Attributes, time: Duration) -> Vec<u8> {
    Fields(Vec::with_capacity(104)).long(time.as_secs()).word(time.subsec_nanos()).word(0).attributes(attributes).0
}

/// `fuse_open_out`.
pub fn opened(handle: fuser::FileHandle, flags: fuser::FopenFlags) -> Vec<u8> {
    Fields(Vec::with_capacity(16)).long(handle.0).word(flags.bits()).word(0).0
}

/// `fuse_write_out`.
pub fn written(length: usize) -> Vec<u8> {
    // A request has 1 MiB at most.
    Fields(Vec::with_capacity(8)).word(length as u32).word(0).0
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::{InodeNumber, Timestamp};

    #[test]
    fn answers_are_laid_out_as_the_kernel_reads_them() {
        let time = |seconds| Timestamp { seconds, nanoseconds: 7 };
        let file = Attributes {
            inode: InodeNumber(9),
            kind: FileKind::Regular,
            size_bytes: 5000,
            allocated_bytes: 8192,
            mode: 0o640,
            links: 2,
            uid: 1000,
            gid: 100,
            device: 0,
            accessed: time(1),
            modified: time(-2),
            changed: time(3),
            created: time(4),
        };
        let (entry, attributes) =
            (entry(NodeId(9), &file, Duration::new(1, 2)), attributes(&file, Duration::new(3, 4)));
        assert_eq!(entry[16..40], Fields(Vec::new()).long(1).long(0).word(2).word(0).0);
        assert_eq!(attributes[..16], Fields(Vec::new()).long(3).word(4).word(0).0);
        assert_eq!((entry.len(), attributes.len()), (128, 104));
        assert_eq!(entry[40..], attributes[16..]);
        let long = |at: usize| u64::from_ne_bytes(attributes[16 + at..24 + at].try_into().unwrap());
        let word = |at: usize| u32::from_ne_bytes(attributes[16 + at..20 + at].try_into().unwrap());
        assert_eq!([long(0), long(8), long(16), long(24), long(32), long(40)], [9, 5000, 16, 1, (-2i64) as u64, 3]);
        assert_eq!([word(48), word(52), word(56), word(60)], [7, 7, 7, 0o100640]);
        assert_eq!([word(64), word(68), word(72), word(76), word(80)], [2, 1000, 100, 0, 1 << 20]);
    }
}
