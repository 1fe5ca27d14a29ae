//! How a node passes a chunk's file to a mount on its own machine (design 15.3).
//!
//! The mount asks over its TLS connection. The node sends one datagram to the mount's Unix socket: a [`ChunkDatagram`], with two descriptors. The first is
//! the file, read-only. The second is the read end of a pipe that hangs up when the node releases the disk or ends.
//!
//! The socket is a file in a directory that only root can list or change. Its id is a secret: a node below feature level 20 sends to an
//! abstract name made of it, which any user who knew it could bind.

use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use weft_types::{ChunkId, DiskId, PgId, SessionId};

/// Not in `/run/weft`, which a node that is not root cannot enter.
pub const SOCKET_DIRECTORY: &str = "/run/weft-local-reads";

/// Whether only root and `own_uid` can list or change a directory. A symbolic link never has such a mode.
#[must_use]
pub const fn is_private(mode: u32, owner_uid: u32, own_uid: u32) -> bool {
    (owner_uid == 0 || owner_uid == own_uid) && mode & 0o066 == 0
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct OpenChunkRequest {
    pub session: SessionId,
    pub pg: PgId,
    pub disk: DiskId,
    pub chunk: ChunkId,
    pub socket: SocketId,
    pub token: FileToken,
}

/// Names a mount's socket. It is no path, so a client cannot make a node send to the socket of another program.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SocketId(pub u64);

impl SocketId {
    #[must_use]
    pub fn path_in(self, directory: &Path) -> PathBuf {
        directory.join(format!("{:016x}", self.0))
    }
}

/// A random secret of one request, by which the mount recognises the node's datagram.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FileToken(pub u64);

/// Where the chunk lies in the file that comes with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkDatagram {
    pub token: FileToken,
    pub offset_bytes: u64,
    pub length_bytes: u64,
}

impl ChunkDatagram {
    #[must_use]
    pub fn encode(self) -> [[u8; 8]; 3] {
        [self.token.0, self.offset_bytes, self.length_bytes].map(u64::to_le_bytes)
    }

    #[must_use]
    pub fn decode(fields: [[u8; 8]; 3]) -> Self {
        let [token, offset_bytes, length_bytes] = fields.map(u64::from_le_bytes);
        Self { token: FileToken(token), offset_bytes, length_bytes }
    }
}
