//! Decodes the calls of ONC RPC (RFC 5531) to NFS, MOUNT and the portmapper. PURE.

use crate::portmapper::Question;
use crate::rights::Caller;
use crate::xdr::Reader;
use bytes::Bytes;
use weft_proto::namespace::{AttributeChange, NewInode, TimeChange};
use weft_types::limits::MAX_IO_BYTES;
use weft_types::{FileKind, Timestamp};

pub const PORTMAPPER: u32 = 100_000;
pub const NFS: u32 = 100_003;
pub const MOUNT: u32 = 100_005;

const MAX_HANDLE_BYTES: usize = 64;
/// Longer than a name may be, so that the client is told why it is refused.
const MAX_PATH_BYTES: usize = 4096;
const MAX_GROUPS: u32 = 16;

pub struct Call {
    pub xid: u32,
    pub caller: Caller,
    pub request: Result<Request, Rejection>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejection {
    RpcVersion,
    Credentials,
    Program,
    /// With the lowest and the highest that are served.
    Version(u32, u32),
    Procedure,
    Garbage,
}

#[derive(Debug)]
pub enum Request {
    /// NULL, and what needs no more than its reply.
    Nothing,
    Portmapper(Question),
    Mount {
        path: Bytes,
    },
    Mounts,
    Exports,
    Nfs {
        handle: Bytes,
        operation: Operation,
    },
}

#[derive(Debug)]
pub enum Creation {
    /// An existing file is taken.
    Unchecked,
    Exclusive {
        verifier: u64,
    },
    New(NewInode),
    Unsupported,
}

/// On the file or directory of the request's handle.
#[derive(Debug)]
pub enum Operation {
    GetAttributes,
    SetAttributes { change: AttributeChange, if_changed_at: Option<Timestamp> },
    Lookup { name: Bytes },
    Access { asked: u32 },
    ReadLink,
    Read { offset: u64, length_bytes: usize },
    Write { offset: u64, data: Bytes },
    Create { name: Bytes, creation: Creation, attributes: AttributeChange },
    Remove { name: Bytes },
    RemoveDirectory { name: Bytes },
    Rename { name: Bytes, to_directory: Bytes, to_name: Bytes },
    Link { directory: Bytes, name: Bytes },
    List { cookie: u64, most_bytes: usize, with_attributes: bool },
    Space,
    Information,
    PathLimits,
    Commit,
}

impl Call {
    /// `None` for what is no call at all.
    pub fn decode(record: Bytes) -> Option<Self> {
        const AUTH_NONE: u32 = 0;
        const AUTH_SYS: u32 = 1;
        let reader = &mut Reader(record);
        let (xid, is_call, rpc_version) = (reader.u32()?, reader.u32()? == 0, reader.u32()?);
        let (program, version, procedure) = (reader.u32()?, reader.u32()?, reader.u32()?);
        let (flavor, credentials) = (reader.u32()?, reader.opaque(400)?);
        let _verifier = (reader.u32()?, reader.opaque(400)?);
        let caller = match flavor {
            AUTH_NONE => Some(Caller::NOBODY),
            AUTH_SYS => unix_caller(&mut Reader(credentials)),
            _ => None,
        };
        let request = match (program, version) {
            _ if rpc_version != 2 => Err(Rejection::RpcVersion),
            _ if caller.is_none() => Err(Rejection::Credentials),
            (PORTMAPPER, 2..=4) if procedure > 0 => {
                Question::decode(version, procedure, reader).map(Request::Portmapper)
            }
            (PORTMAPPER, 2..=4) | (NFS | MOUNT, 3) => request(program, procedure, reader),
            (PORTMAPPER, _) => Err(Rejection::Version(2, 4)),
            (NFS | MOUNT, _) => Err(Rejection::Version(3, 3)),
            _ => Err(Rejection::Program),
        };
        is_call.then(|| Self { xid, caller: caller.unwrap_or(Caller::NOBODY), request })
    }
}

fn unix_caller(reader: &mut Reader) -> Option<Caller> {
    let _stamp_and_machine = (reader.u32()?, reader.opaque(255)?);
    let (uid, gid, count) = (reader.u32()?, reader.u32()?, reader.u32().filter(|count| *count <= MAX_GROUPS)?);
    Some(Caller { uid, gid, groups: (0..count).map(|_| reader.u32()).collect::<Option<_>>()? })
}

fn request(program: u32, procedure: u32, reader: &mut Reader) -> Result<Request, Rejection> {
    let request = match (program, procedure) {
        (_, 0) | (MOUNT, 3 | 4) => Some(Request::Nothing),
        (MOUNT, 1) => reader.opaque(MAX_PATH_BYTES).map(|path| Request::Mount { path }),
        (MOUNT, 2) => Some(Request::Mounts),
        (MOUNT, 5) => Some(Request::Exports),
        (NFS, ..=21) => reader
            .opaque(MAX_HANDLE_BYTES)
            .and_then(|handle| Some(Request::Nfs { handle, operation: operation(procedure, reader)? })),
        _ => return Err(Rejection::Procedure),
    };
    request.ok_or(Rejection::Garbage)
}

fn name(reader: &mut Reader) -> Option<Bytes> {
    reader.opaque(MAX_PATH_BYTES)
}

fn operation(procedure: u32, reader: &mut Reader) -> Option<Operation> {
    Some(match procedure {
        1 => Operation::GetAttributes,
        2 => Operation::SetAttributes { change: attributes(reader)?, if_changed_at: reader.optional(time)? },
        3 => Operation::Lookup { name: name(reader)? },
        4 => Operation::Access { asked: reader.u32()? },
        5 => Operation::ReadLink,
        6 => Operation::Read { offset: reader.u64()?, length_bytes: (reader.u32()? as usize).min(MAX_IO_BYTES) },
        7 => {
            let (offset, count, _stability) = (reader.u64()?, reader.u32()?, reader.u32()?);
            Operation::Write { offset, data: reader.opaque(MAX_IO_BYTES).filter(|data| data.len() == count as usize)? }
        }
        8..=11 => {
            let (name, (creation, attributes)) = (name(reader)?, creation(procedure, reader)?);
            Operation::Create { name, creation, attributes }
        }
        12 => Operation::Remove { name: name(reader)? },
        13 => Operation::RemoveDirectory { name: name(reader)? },
        14 => Operation::Rename {
            name: name(reader)?,
            to_directory: reader.opaque(MAX_HANDLE_BYTES)?,
            to_name: name(reader)?,
        },
        15 => Operation::Link { directory: reader.opaque(MAX_HANDLE_BYTES)?, name: name(reader)? },
        16 | 17 => {
            let (cookie, _verifier, names_bytes, with_attributes) =
                (reader.u64()?, reader.u64()?, reader.u32()?, procedure == 17);
            Operation::List {
                cookie,
                most_bytes: (if with_attributes { reader.u32()? } else { names_bytes }) as usize,
                with_attributes,
            }
        }
        18 => Operation::Space,
        19 => Operation::Information,
        20 => Operation::PathLimits,
        _ => Operation::Commit,
    })
}

fn creation(procedure: u32, reader: &mut Reader) -> Option<(Creation, AttributeChange)> {
    let device = |kind, device| Creation::New(NewInode::Device { kind, device });
    let variant = if matches!(procedure, 8 | 11) { reader.u32()? } else { 0 };
    Some(match (procedure, variant) {
        (8, 0) => (Creation::Unchecked, attributes(reader)?),
        (8, 1) => (Creation::New(NewInode::Regular), attributes(reader)?),
        (8, 2) => (Creation::Exclusive { verifier: reader.u64()? }, AttributeChange::default()),
        (9, _) => (Creation::New(NewInode::Directory), attributes(reader)?),
        (10, _) => {
            let (attributes, target) = (attributes(reader)?, name(reader)?.to_vec());
            (Creation::New(NewInode::Symlink { target }), attributes)
        }
        (11, 3 | 4) => {
            let (attributes, major, minor) = (attributes(reader)?, reader.u32()?, reader.u32()?);
            let kind = if variant == 3 { FileKind::BlockDevice } else { FileKind::CharacterDevice };
            (device(kind, minor & 0xff | (major & 0xfff) << 8 | (minor & 0xf_ff00) << 12), attributes)
        }
        (11, 6) => (device(FileKind::Socket, 0), attributes(reader)?),
        (11, 7) => (device(FileKind::Fifo, 0), attributes(reader)?),
        (11, _) => (Creation::Unsupported, AttributeChange::default()),
        _ => return None,
    })
}

fn time(reader: &mut Reader) -> Option<Timestamp> {
    Some(Timestamp { seconds: reader.u32()?.into(), nanoseconds: reader.u32()?.min(999_999_999) })
}

fn attributes(reader: &mut Reader) -> Option<AttributeChange> {
    let time_change = |reader: &mut Reader| match reader.u32()? {
        0 => Some(None),
        1 => Some(Some(TimeChange::Now)),
        2 => time(reader).map(|time| Some(TimeChange::To(time))),
        _ => None,
    };
    Some(AttributeChange {
        mode: reader.optional(Reader::u32)?.map(|mode| (mode & 0o7777) as u16),
        uid: reader.optional(Reader::u32)?,
        gid: reader.optional(Reader::u32)?,
        size_bytes: reader.optional(Reader::u64)?,
        accessed: time_change(reader)?,
        modified: time_change(reader)?,
    })
}

impl Operation {
    pub const fn changes_something(&self) -> bool {
        matches!(self, Self::Write { .. }) || self.must_happen_once()
    }

    /// A repeated WRITE is harmless because it runs after the first, and before what the client sends later.
    pub const fn must_happen_once(&self) -> bool {
        matches!(
            self,
            Self::SetAttributes { .. }
                | Self::Create { .. }
                | Self::Remove { .. }
                | Self::RemoveDirectory { .. }
                | Self::Rename { .. }
                | Self::Link { .. }
        )
    }

    /// The words that follow the status of a failure. Each says that some attributes are left out.
    pub const fn words_of_failure(&self) -> usize {
        match self {
            Self::GetAttributes => 0,
            Self::Rename { .. } => 4,
            Self::Link { .. } => 3,
            Self::Commit => 2,
            _ if self.changes_something() => 2,
            _ => 1,
        }
    }
}
