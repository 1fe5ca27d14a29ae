//! What the NBD, NFS and iSCSI servers share: disks, and connections to clients that have no certificate (design 11).
//!
//! Everything runs on the thread of one client session, which waits for the cluster without a deadline. Must not know: any protocol.
//!
//! | file | subject |
//! |---|---|
//! | `order` | overlapping requests run in order of arrival |
//! | `disk`, `disks` | locked, write-through access to files, and which files are open |
//! | `claims` | what other services depend on |
//! | `budget` | the memory of requests under way |
//! | `socket`, `input`, `output` | one connection |

mod budget;
pub mod claims;
mod disk;
mod disks;
mod input;
pub mod mutants;
mod order;
mod output;
#[cfg(any(test, feature = "rig"))]
pub mod rig;
mod socket;
#[cfg(test)]
mod tests;

pub use budget::{Budget, MAX_REQUEST_BYTES, Permit};
pub use disk::{Comparison, Disk, LEAST_IMAGE_BYTES, Locking, Queued, Started, WHOLE_DISK};
pub use disks::Disks;
pub use input::{Input, violation};
pub use order::Use;
pub use output::Output;
pub use socket::{Backlog, Socket};

/// How long a client has for logging in, and for the rest of a message that it has begun.
pub const CLIENT_PATIENCE: std::time::Duration = std::time::Duration::from_secs(30);

/// Whether the clients of a service may change anything.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission {
    ReadOnly,
    ReadWrite,
}
