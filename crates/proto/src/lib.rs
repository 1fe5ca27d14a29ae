//! Every message that crosses a process boundary, and the frame that carries it.
//!
//! Responsible for: the shapes of messages and the frame codec. All of them are versioned by [`PROTOCOL_VERSION`], which
//! both ends state when a connection opens; a peer of another version is refused by name.
//! Guarantees: decoding never panics and never allocates beyond the limits in `weft_types::limits`.
//! Must not know: what anybody does on receipt of a message.

pub mod admin;
pub mod check;
mod chunk_digest;
pub mod claims;
pub mod control;
pub mod data;
#[cfg(test)]
mod decoders;
pub mod events;
pub mod frame;
pub mod hello;
pub mod job_settings;
pub mod local;
pub mod names;
pub mod namespace;
pub mod pins;
pub mod programs;
pub mod provisioning;
#[cfg(test)]
mod released;
pub mod replication;
pub mod scrub;
pub mod sickness;
pub mod slow_syncs;
pub mod snapshots;
pub mod trash;
pub mod upkeep;
pub mod waits;

/// Version of every message in this crate. Raise it with any change that an older peer would misread.
pub const PROTOCOL_VERSION: u32 = 5;
