//! The daemon of one box: a control thread (Raft, registration, heartbeats, sessions, administration) and a data thread
//! (disks, placement groups, client I/O), joined by [`bridge`].
//!
//! Two threads, each with a single-thread runtime and a QUIC endpoint of its own, so that a burst of data cannot delay
//! a heartbeat and a slow metadata commit cannot delay a write.
//!
//! # Entry points
//! All of them block, and are called outside of any runtime. Errors print as one sentence.
//!
//! ```text
//! Place::open(directory, config_file) -> Place                    reads the configuration
//! setup::initialise(&place, |admin| save it) -> NodeIdentity      `weft cluster init`
//! setup::join(&place, token) -> NodeIdentity                      `weft node run --join`, first half
//! is_initialised(&place.layout)
//! parent::run(&place, || command of a worker) -> exit status      `weft node run`
//! worker::run(&place, Parent::Process(id)) -> exit status         what that command does
//! ```

pub mod authority_keys;
pub mod bridge;
pub mod config;
pub mod control;
pub mod data;
#[cfg(test)]
mod decoders;
pub mod devices;
pub mod disk_changes;
pub mod disk_copies;
pub mod disk_faults;
pub mod disk_size;
pub mod full_directory;
pub mod identity;
mod ineffective;
pub mod journal_move;
mod known;
pub mod layout;
#[cfg(test)]
mod lone_metadata;
mod lost_identity;
pub mod memory;
pub mod mount_points;
pub mod mutants;
mod overload;
pub mod parent;
pub mod place;
pub mod preflight;
mod privacy;
pub mod readdress;
mod replication_peers;
pub mod setup;
pub mod shards;
pub mod shared_space;
pub mod supervisor;
pub mod survivor;
pub mod volatile;
mod watchdog;
pub mod worker;

pub use identity::is_initialised;
pub use place::Place;
pub use weft_raft::check_saved;

/// The counter of a node's report by which health finds the mounts on the node's machine.
pub const HOST_NAME_COUNTER: &str = "host_name_hash";
/// A node reports this counter only while its machine is being shut down.
pub const SHUTDOWN_COUNTER: &str = "machine_shutting_down";

/// Fits into a number of JSON.
#[must_use]
pub fn host_name_hash(name: &str) -> u64 {
    blake3::hash(name.as_bytes()).as_bytes()[..6].iter().fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}
