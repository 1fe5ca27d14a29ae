//! File handles: the inode, signed with the key of the service. PURE.
//!
//! Guarantees: every gateway gives a file the same handle, for as long as the service exists; a client has only the handles that it was
//! given (design 11.5).

use crate::mutants::{Mutant, planted};
use crate::results::{FileSystemId, Status};
use weft_types::InodeNumber;

pub struct Handles(pub [u8; 32]);

impl Handles {
    pub fn of(&self, inode: InodeNumber) -> [u8; 24] {
        let (number, mut handle) = (inode.0.to_be_bytes(), [0; 24]);
        handle[..8].copy_from_slice(&number);
        handle[8..].copy_from_slice(&blake3::keyed_hash(&self.0, &number).as_bytes()[..16]);
        handle
    }

    pub fn inode(&self, handle: &[u8]) -> Result<InodeNumber, Status> {
        let handle: &[u8; 24] = handle.try_into().map_err(|_| Status::STALE)?;
        let inode = InodeNumber(u64::from_be_bytes(std::array::from_fn(|at| handle[at])));
        // In constant time.
        let difference =
            self.of(inode).iter().zip(handle).fold(0, |difference, (right, found)| difference | (right ^ found));
        if difference == 0 || planted(Mutant::TrustHandles) { Ok(inode) } else { Err(Status::STALE) }
    }

    pub fn file_system(&self) -> FileSystemId {
        let hash = blake3::keyed_hash(&self.0, b"file system id");
        FileSystemId(u64::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at])))
    }
}
