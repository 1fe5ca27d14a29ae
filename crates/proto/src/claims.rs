//! The files and directories on which a gateway service depends, as an extended attribute of the service's file (design 11.8).
//!
//! The metadata state machine reads it, so its format never changes: for each claim one byte for the role, and the inode in 8 big-endian bytes.

use weft_types::InodeNumber;

pub const CLAIMS_ATTRIBUTE: &[u8] = b"trusted.weft.claims";
/// So many entries of `/.weft-gateways` are read: twice the number of services that a volume may have.
pub const MAX_LISTED_SERVICES: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Role {
    /// A directory on the path of what is served.
    Directory = 1,
    /// A directory in which NFS clients may write.
    Export = 2,
    /// The image of a LUN.
    Lun = 3,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Claim {
    pub role: Role,
    pub inode: InodeNumber,
}

#[must_use]
pub fn encode(claims: impl IntoIterator<Item = Claim>) -> Vec<u8> {
    claims.into_iter().flat_map(|claim| [claim.role as u8].into_iter().chain(claim.inode.0.to_be_bytes())).collect()
}

/// Leaves out the roles of later releases.
pub fn decode(stored: &[u8]) -> impl Iterator<Item = Claim> {
    stored.as_chunks::<9>().0.iter().filter_map(|claim| {
        let role = [Role::Directory, Role::Export, Role::Lun].into_iter().find(|role| *role as u8 == claim[0])?;
        Some(Claim { role, inode: InodeNumber(u64::from_be_bytes(*claim.last_chunk()?)) })
    })
}

/// A recovery from a backup sets this extended attribute on the record of each service. No gateway serves it until an administrator
/// has accepted its settings, which may admit a client that was shut out later.
pub const RESTORED_ATTRIBUTE: &[u8] = b"trusted.weft.restored";
