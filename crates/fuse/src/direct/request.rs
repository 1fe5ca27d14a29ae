//! The requests that are served without fuser, decoded.
//!
//! The layout is that of `linux/fuse.h`, version 7.9 and later, which only ever grew at the end. Integers are in the
//! machine's order. What is not as expected is left to fuser.

use crate::moved::NodeId;
use crate::transfer::SetId;
use weft_client::{FlushScope, KernelThread};
use weft_types::{InodeNumber, LockOwner};

const HEADER_BYTES: usize = 40;
/// `fuse_read_in` and `fuse_write_in`: handle, offset, size, flags of the transfer, lock owner, flags of open, padding.
const TRANSFER_BYTES: usize = 40;
/// `fuse_fsync_in`: handle, flags, padding.
const FSYNC_BYTES: usize = 16;
/// `fuse_getattr_in`: flags, padding, handle.
const GETATTR_BYTES: usize = 16;
/// `fuse_getxattr_in`: room for the value, padding. The name follows.
const GETXATTR_BYTES: usize = 8;
/// `fuse_open_in`: flags of open(2), and further ones.
const OPEN_BYTES: usize = 8;
/// `fuse_flush_in` and `fuse_release_in`: handle, eight bytes that differ, lock owner.
const CLOSE_BYTES: usize = 24;

const OP_LOOKUP: u32 = 1;
const OP_FORGET: u32 = 2;
const OP_GETATTR: u32 = 3;
const OP_OPEN: u32 = 14;
const OP_READ: u32 = 15;
const OP_WRITE: u32 = 16;
const OP_RELEASE: u32 = 18;
const OP_FSYNC: u32 = 20;
const OP_GETXATTR: u32 = 22;
const OP_FLUSH: u32 = 25;
const OP_DESTROY: u32 = 38;
const OP_BATCH_FORGET: u32 = 42;
/// `FUSE_FSYNC_FDATASYNC`.
const FDATASYNC: u32 = 1;
/// `FUSE_WRITE_KILL_SUIDGID`.
const KILL_SET_ID: u32 = 4;

#[derive(PartialEq, Eq, Debug)]
pub struct Request<'a> {
    pub unique: u64,
    /// As the kernel has named the inode of the operation.
    pub node: NodeId,
    /// Who asks.
    pub user: u32,
    /// `None` for one that is outside the mount's namespace of processes.
    pub thread: Option<KernelThread>,
    pub operation: Operation<'a>,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Operation<'a> {
    Lookup {
        parent: InodeNumber,
        name: &'a [u8],
    },
    Attributes {
        inode: InodeNumber,
    },
    GetXattr {
        inode: InodeNumber,
        name: &'a [u8],
        /// 0 asks for the length.
        room_bytes: u32,
    },
    Open {
        inode: InodeNumber,
        flags: i32,
    },
    Read {
        handle: u64,
        offset: u64,
        length: u32,
        flags: i32,
    },
    Write {
        handle: u64,
        offset: u64,
        flags: i32,
        set_id: SetId,
        data: &'a [u8],
    },
    Fsync {
        handle: u64,
        scope: FlushScope,
    },
    /// close(2) of one descriptor.
    Flush {
        handle: u64,
        owner: LockOwner,
    },
    /// The last close.
    Release {
        handle: u64,
    },
    /// The kernel has forgotten inodes. They have no state here, and it wants no answer.
    Forget,
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..at + 4)?.try_into().ok().map(u32::from_ne_bytes)
}

fn long(bytes: &[u8], at: usize) -> Option<u64> {
    bytes.get(at..at + 8)?.try_into().ok().map(u64::from_ne_bytes)
}

fn name_in(bytes: &[u8]) -> Option<&[u8]> {
    bytes.strip_suffix(&[0]).filter(|name| !name.is_empty() && !name.contains(&0))
}

impl<'a> Request<'a> {
    /// `None` when it is another operation, or not as long as it says.
    pub fn decode(message: &'a [u8]) -> Option<Self> {
        if word(message, 0)? as usize != message.len() {
            return None;
        }
        let (operation, unique) = (word(message, 4)?, long(message, 8)?);
        let (node, user) = (NodeId(long(message, 16)?), word(message, 24)?);
        let inode = node.inode();
        let body = message.get(HEADER_BYTES..)?;
        let operation = match operation {
            OP_LOOKUP => Operation::Lookup { parent: inode, name: name_in(body)? },
            OP_GETXATTR => {
                Operation::GetXattr { inode, name: name_in(body.get(GETXATTR_BYTES..)?)?, room_bytes: word(body, 0)? }
            }
            OP_GETATTR if body.len() >= GETATTR_BYTES => Operation::Attributes { inode },
            OP_OPEN if body.len() >= OPEN_BYTES => Operation::Open { inode, flags: word(body, 0)?.cast_signed() },
            OP_READ if body.len() >= TRANSFER_BYTES => {
                let flags = word(body, 32)?.cast_signed();
                Operation::Read { handle: long(body, 0)?, offset: long(body, 8)?, length: word(body, 16)?, flags }
            }
            OP_WRITE => {
                let data = body.get(TRANSFER_BYTES..)?;
                if data.len() != word(body, 16)? as usize {
                    return None;
                }
                let flags = word(body, 32)?.cast_signed();
                let set_id = if word(body, 20)? & KILL_SET_ID == 0 { SetId::Keep } else { SetId::Drop };
                Operation::Write { handle: long(body, 0)?, offset: long(body, 8)?, flags, set_id, data }
            }
            OP_FSYNC if body.len() >= FSYNC_BYTES => {
                let scope = if word(body, 8)? & FDATASYNC == 0 { FlushScope::DataAndTimes } else { FlushScope::Data };
                Operation::Fsync { handle: long(body, 0)?, scope }
            }
            OP_FLUSH if body.len() >= CLOSE_BYTES => {
                Operation::Flush { handle: long(body, 0)?, owner: LockOwner(long(body, 16)?) }
            }
            OP_RELEASE if body.len() >= CLOSE_BYTES => Operation::Release { handle: long(body, 0)? },
            OP_FORGET | OP_BATCH_FORGET => Operation::Forget,
            _ => return None,
        };
        let thread = Some(KernelThread(word(message, 32)?)).filter(|thread| thread.0 != 0);
        Some(Self { unique, node, user, thread, operation })
    }
}

/// What tells fuser that the mount is gone.
pub fn destroy() -> [u8; HEADER_BYTES] {
    let mut message = [0; HEADER_BYTES];
    message[..4].copy_from_slice(&(HEADER_BYTES as u32).to_ne_bytes());
    message[4..8].copy_from_slice(&OP_DESTROY.to_ne_bytes());
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(operation: u32, body: &[u8]) -> Vec<u8> {
        let mut message = vec![0; HEADER_BYTES];
        message[..4].copy_from_slice(&((HEADER_BYTES + body.len()) as u32).to_ne_bytes());
        message[4..8].copy_from_slice(&operation.to_ne_bytes());
        message[8..16].copy_from_slice(&77u64.to_ne_bytes());
        message[16..24].copy_from_slice(&9u64.to_ne_bytes());
        message[24..28].copy_from_slice(&1000u32.to_ne_bytes());
        message[32..36].copy_from_slice(&4321u32.to_ne_bytes());
        message.extend_from_slice(body);
        message
    }

    fn longs(values: &[u64]) -> Vec<u8> {
        values.iter().flat_map(|value| value.to_ne_bytes()).collect()
    }

    fn transfer(size: u32, data: &[u8]) -> Vec<u8> {
        let mut body = longs(&[5, 8192]);
        body.extend_from_slice(&size.to_ne_bytes());
        body.extend_from_slice(&[0; 12]);
        body.extend_from_slice(&(libc::O_RDWR as u32).to_ne_bytes());
        body.extend_from_slice(&[0; 4]);
        body.extend_from_slice(data);
        body
    }

    fn decoded(message: &[u8]) -> Option<Operation<'_>> {
        let request = Request::decode(message)?;
        assert_eq!((request.unique, request.user, request.thread), (77, 1000, Some(KernelThread(4321))));
        Some(request.operation)
    }

    #[test]
    fn data_requests_are_decoded() {
        let read = message(OP_READ, &transfer(4096, &[]));
        assert_eq!(
            decoded(&read),
            Some(Operation::Read { handle: 5, offset: 8192, length: 4096, flags: libc::O_RDWR })
        );
        let write = message(OP_WRITE, &transfer(3, b"abc"));
        let expected = |set_id| Operation::Write { handle: 5, offset: 8192, flags: libc::O_RDWR, set_id, data: b"abc" };
        assert_eq!(decoded(&write), Some(expected(SetId::Keep)));
        let mut by_a_user = write.clone();
        by_a_user[HEADER_BYTES + 20] = 4;
        assert_eq!(decoded(&by_a_user), Some(expected(SetId::Drop)));
        let fsync = message(OP_FSYNC, &longs(&[5, 1]));
        assert_eq!(decoded(&fsync), Some(Operation::Fsync { handle: 5, scope: FlushScope::Data }));
    }

    #[test]
    fn requests_on_names_and_open_files_are_decoded() {
        let inode = InodeNumber(9);
        assert_eq!(
            decoded(&message(OP_LOOKUP, b"disk 1.raw\0")),
            Some(Operation::Lookup { parent: inode, name: b"disk 1.raw" })
        );
        assert_eq!(decoded(&message(OP_GETATTR, &longs(&[0, 0]))), Some(Operation::Attributes { inode }));
        let xattr = message(OP_GETXATTR, &[&64u32.to_ne_bytes()[..], &[0; 4], b"user.a\0"].concat());
        assert_eq!(decoded(&xattr), Some(Operation::GetXattr { inode, name: b"user.a", room_bytes: 64 }));
        let flags = libc::O_RDWR | libc::O_DIRECT;
        assert_eq!(decoded(&message(OP_OPEN, &longs(&[flags as u64]))), Some(Operation::Open { inode, flags }));
        let closed = Operation::Flush { handle: 5, owner: LockOwner(1 << 40) };
        assert_eq!(decoded(&message(OP_FLUSH, &longs(&[5, 0, 1 << 40]))), Some(closed));
        assert_eq!(decoded(&message(OP_RELEASE, &longs(&[5, 2, 0]))), Some(Operation::Release { handle: 5 }));
        assert_eq!(decoded(&message(OP_FORGET, &longs(&[1]))), Some(Operation::Forget));
        assert_eq!(decoded(&message(OP_BATCH_FORGET, &longs(&[1, 9, 1]))), Some(Operation::Forget));
    }

    #[test]
    fn what_is_not_as_expected_is_left_to_fuser() {
        const OP_MKDIR: u32 = 9;
        let mut read = message(OP_READ, &transfer(4096, &[]));
        read.pop();
        assert_eq!(Request::decode(&read), None);
        for (operation, body) in [
            (OP_MKDIR, &b"name\0"[..]),
            (OP_WRITE, &transfer(4, b"abc")),
            (OP_READ, &[0; 24]),
            (OP_LOOKUP, b"\0"),
            (OP_LOOKUP, b"a\0b\0"),
            (OP_LOOKUP, b"no end"),
            (OP_GETATTR, &[0; 8]),
            (OP_OPEN, &[0; 4]),
            (OP_FLUSH, &[0; 16]),
        ] {
            assert_eq!(Request::decode(&message(operation, body)), None, "{operation}");
        }
        assert_eq!(Request::decode(&[]), None);
    }
}
