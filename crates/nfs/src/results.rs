//! The parts of replies: RPC's header, status codes, attributes. PURE.

use crate::call::Rejection;
use crate::mutants::{Mutant, planted};
use crate::xdr::{Writer, padding};
use bytes::Bytes;
use weft_types::{Attributes, BLOCK_SIZE, ErrorKind, FileKind, Timestamp};

/// An `nfsstat3`. MOUNT has the same numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Status(pub u32);

impl Status {
    pub const NOT_PERMITTED: Self = Self(1);
    pub const NOT_FOUND: Self = Self(2);
    pub const ACCESS: Self = Self(13);
    pub const EXISTS: Self = Self(17);
    pub const NOT_DIRECTORY: Self = Self(20);
    pub const IS_DIRECTORY: Self = Self(21);
    pub const INVALID: Self = Self(22);
    pub const NO_SPACE: Self = Self(28);
    pub const READ_ONLY: Self = Self(30);
    pub const NAME_TOO_LONG: Self = Self(63);
    pub const STALE: Self = Self(70);
    pub const NOT_IN_SYNC: Self = Self(10_002);
    pub const TOO_SMALL: Self = Self(10_005);
    pub const BAD_TYPE: Self = Self(10_007);

    /// A `mountstat3` has fewer values.
    pub const fn of_mount(self) -> Self {
        const SERVER_FAULT: Status = Status(10_006);
        match self {
            Self::STALE => Self::NOT_FOUND,
            Self(1 | 2 | 5 | 13 | 20 | 22 | 63) => self,
            _ => SERVER_FAULT,
        }
    }
}

impl From<ErrorKind> for Status {
    fn from(error: ErrorKind) -> Self {
        const IO: Status = Status(5);
        const TRY_LATER: Status = Status(10_008);
        match error {
            ErrorKind::NotPermitted => Self::NOT_PERMITTED,
            ErrorKind::NotFound => Self::NOT_FOUND,
            ErrorKind::Access => Self::ACCESS,
            ErrorKind::Exists => Self::EXISTS,
            ErrorKind::NotDirectory => Self::NOT_DIRECTORY,
            ErrorKind::IsDirectory => Self::IS_DIRECTORY,
            ErrorKind::Invalid(_) | ErrorKind::Loop => Self::INVALID,
            ErrorKind::FileTooLarge | ErrorKind::TooLarge => Self(27),
            ErrorKind::NoSpace => Self::NO_SPACE,
            ErrorKind::ReadOnly => Self::READ_ONLY,
            ErrorKind::TooManyLinks => Self(31),
            ErrorKind::NameTooLong => Self::NAME_TOO_LONG,
            ErrorKind::NotEmpty => Self(66),
            ErrorKind::Stale => Self::STALE,
            ErrorKind::NotSupported => Self(10_004),
            ErrorKind::WouldBlock
            | ErrorKind::Busy(_)
            | ErrorKind::TimedOut { .. }
            | ErrorKind::Unavailable(_)
            | ErrorKind::Fenced => TRY_LATER,
            ErrorKind::Refused(why) => {
                tracing::warn!("an NFS request was refused: {why}");
                Self::ACCESS
            }
            ErrorKind::Io(_) | ErrorKind::NoAttribute | ErrorKind::Deadlock | ErrorKind::NoLocks(_) => {
                tracing::warn!(%error, "an NFS request failed");
                IO
            }
        }
    }
}

/// The results of a procedure. The data of a READ follow without a copy.
#[derive(Clone, Default)]
pub struct Results {
    pub words: Bytes,
    pub data: Bytes,
}

impl Results {
    pub fn of(write: impl FnOnce(&mut Writer) -> &mut Writer) -> Self {
        let mut writer = Writer(Vec::with_capacity(128));
        write(&mut writer);
        Self { words: writer.0.into(), data: Bytes::new() }
    }

    /// Behind the status OK.
    pub fn ok(write: impl FnOnce(&mut Writer) -> &mut Writer) -> Self {
        Self::of(|writer| write(writer.u32(0)))
    }

    pub fn failure(status: Status, words: usize) -> Self {
        Self::of(|writer| writer.u32(status.0).words(&[0; 4][..words]))
    }
}

/// A whole record.
pub fn reply(xid: u32, results: Result<Results, Rejection>) -> [Bytes; 3] {
    const LAST_FRAGMENT: u32 = 1 << 31;
    const REPLY: u32 = 1;
    let verdict: &[u32] = match results {
        Ok(_) => &[0, 0, 0, 0],
        Err(Rejection::Program) => &[0, 0, 0, 1],
        Err(Rejection::Version(lowest, highest)) => &[0, 0, 0, 2, lowest, highest],
        Err(Rejection::Procedure) => &[0, 0, 0, 3],
        Err(Rejection::Garbage) => &[0, 0, 0, 4],
        Err(Rejection::RpcVersion) => &[1, 0, 2, 2],
        Err(Rejection::Credentials) => &[1, 1, 1],
    };
    let Results { words, data } = results.unwrap_or_default();
    let head_bytes = 4 * (2 + verdict.len()) + words.len();
    let mut head = Writer(Vec::with_capacity(4 + head_bytes));
    head.words(&[LAST_FRAGMENT | (head_bytes + data.len().next_multiple_of(4)) as u32, xid, REPLY]).words(verdict);
    head.0.extend_from_slice(&words);
    let behind = Bytes::from_static(padding(data.len()));
    [head.0.into(), data, behind]
}

/// As a client sees it.
pub fn on_the_wire(time: Timestamp) -> [u32; 2] {
    [time.seconds.clamp(0, u32::MAX.into()) as u32, time.nanoseconds]
}

/// A client caches attributes for up to a minute, and `tar -S` does not read a file without blocks. So only a file of length 0 has none.
fn used_bytes(of: &Attributes) -> u64 {
    let may_hold_data = of.kind == FileKind::Regular && of.size_bytes > 0 && !planted(Mutant::ShowNoBlocks);
    of.allocated_bytes.max(if may_hold_data { BLOCK_SIZE as u64 } else { 0 })
}

/// Names the export in attributes.
#[derive(Clone, Copy)]
pub struct FileSystemId(pub u64);

impl Writer {
    pub fn attributes(&mut self, of: &Attributes, file_system: FileSystemId) -> &mut Self {
        let kind = match of.kind {
            FileKind::Regular => 1,
            FileKind::Directory => 2,
            FileKind::BlockDevice => 3,
            FileKind::CharacterDevice => 4,
            FileKind::Symlink => 5,
            FileKind::Socket => 6,
            FileKind::Fifo => 7,
        };
        self.words(&[kind, of.mode.into(), of.links, of.uid, of.gid]).u64(of.size_bytes).u64(used_bytes(of));
        self.words(&[of.device >> 8 & 0xfff, of.device & 0xff | of.device >> 12 & 0xf_ff00])
            .u64(file_system.0)
            .u64(of.inode.0);
        self.words([of.accessed, of.modified, of.changed].map(on_the_wire).as_flattened())
    }

    /// A `post_op_attr`.
    pub fn current(&mut self, attributes: &Attributes, file_system: FileSystemId) -> &mut Self {
        self.bool(true).attributes(attributes, file_system)
    }

    /// A `wcc_data`. Other hosts change files too, so the state before a request is not known.
    pub fn changed_to(&mut self, attributes: &Attributes, file_system: FileSystemId) -> &mut Self {
        self.bool(false).current(attributes, file_system)
    }

    /// A `wcc_data` that makes the client ask again.
    pub fn changed(&mut self) -> &mut Self {
        self.bool(false).bool(false)
    }
}
