//! How a node passes a chunk's file to a mount on its own machine (design 15.3).
//!
//! The mount asks over its TLS connection. The node sends one datagram to the mount's Unix socket: the token, with two descriptors. The first is
//! the file, read-only. The second is the read end of a pipe that hangs up when the node releases the disk or ends.

use serde::{Deserialize, Serialize};
use weft_types::{ChunkId, DiskId, PgId, SessionId};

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
    /// In the abstract namespace.
    #[must_use]
    pub fn name(self) -> String {
        format!("weft/chunks/{:016x}", self.0)
    }
}

/// A random secret of one request, because any local user can send to the socket.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FileToken(pub u64);
