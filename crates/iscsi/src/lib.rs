//! An iSCSI target (RFC 7143) whose logical units are images of a volume.
//!
//! A session has one connection and error recovery level 0. Must not know: addresses beyond their names, and which gateway owns the
//! target.
//!
//! | file | subject |
//! |---|---|
//! | `pdu`, `keys`, `chap`, `login` | PURE: framing, negotiation, authentication |
//! | `lun` | runs SCSI commands on an image |
//! | `target` | the units and the sessions of a target |
//! | `replies` | sequence numbers and the PDUs that a target sends |
//! | `session` | a connection after its login: commands, their data, task management |

mod chap;
mod keys;
mod login;
mod lun;
pub mod mutants;
mod pdu;
mod replies;
mod session;
mod target;
#[cfg(test)]
mod tests;

pub use chap::{Credentials, Secrets};
pub use login::{MAX_NAME_BYTES, Policy};
pub use lun::{Lun, LunNumber, reservations_attribute, stored_reservations};
pub use target::{Offer, Portal, Target};
