//! Speaking with a peer of protocol 4 (design 3.1).
//!
//! Protocol 5 added variants behind those of protocol 4, and fields to five replies. Raft's and the replicas' messages are the same in both.
//! Guarantees: what comes out of this module, such a peer can read. Must not know: connections, and what the cluster uses.

mod records;
mod replies;
mod requests;
#[cfg(test)]
mod tests;

pub use replies::{ControlReply, data_reply};
pub use requests::control_request;

use weft_types::ErrorKind;

/// The refusal of something that has to wait for the end of an upgrade.
#[must_use]
pub fn upgrade_first() -> ErrorKind {
    let why = "this needs the new release on every node and mount: `weft cluster status` names those that lack it";
    ErrorKind::Invalid(why.to_owned())
}
