//! The control thread: Raft, registration, heartbeats, sessions, namespace, administration.
//!
//! Responsible for: everything of a node that is not chunk data. Guarantees: a heartbeat's lease runs from when it was
//! sent (design 4.1); the data thread receives maps in order; every request ends by a deadline; a peer is answered
//! according to its certificate. Must not know: disks, placement groups' logs, block data; all of that is behind
//! [`crate::bridge`].
//!
//! One thread and one runtime, with one task per request: state is in cells, and no borrow is held across an `await`.
//!
//! # Subjects
//! Each subject owns its state and holds handles to the subjects that it uses. Imports go one way: a module knows only
//! those above it in this table. The two calls in the other direction go through a weak pointer to a trait: from a dialed
//! connection to the server (`weft_transport::Handler`), and from a leader to its own dispatcher (`LocalHandler`).
//!
//! | module | subject |
//! |---|---|
//! | `exit`, `data_link` | ending the thread; messages to the data thread |
//! | `access` | authorization of requests; the log of refusals |
//! | `local_node` | this node's id, addresses, credentials and incarnation |
//! | `cluster` | the applied map, connections to other nodes, the feature level in use |
//! | `leader` | being the metadata leader, and finding it; the voters of the metadata group |
//! | `sessions` | requests of mounts: namespace, locks, notifications, file sizes |
//! | `identities` | joining, renewal of keys, rotation of the certificate authority |
//! | `recovery` | copies of the metadata on the data disks; the check against the stored data |
//! | `disks` | disks that are added, resized or released, or that fill up |
//! | `relay` | maps to the data thread, and its reports to the leader |
//! | `lifecycle` | this node's admission, registration, heartbeats and progress reports |
//! | `requests` | the control port, dispatch, administrative requests |
//! | `node`, `thread` | constructing the subjects; start and stop |

mod access;
mod cluster;
mod data_link;
mod disks;
mod exit;
mod identities;
mod leader;
mod lifecycle;
mod local_node;
mod node;
mod recovery;
mod relay;
mod requests;
mod sessions;
mod thread;

#[cfg(test)]
mod tests;

pub(crate) use access::authorization::{FORMER_AUTHORITY, FORMER_KEY};

pub use data_link::{DataSide, OpenedData};
pub use exit::Exit;
pub use thread::{ControlConfig, ControlError, run};
// The simulator runs these as they are.
pub use leader::name_leases;
pub use sessions::{growths, locks, questions};

pub use requests::saved_copies::{diverged_counter, outvoted_bytes_counter};
