//! Administers a cluster with blocking calls: the connection for administrative requests, the identities that it uses, and the setup of
//! a node's directory. The commands, the monitor and the development cluster are built on it.
//!
//! Must not know: the command line, or how results are printed.

mod connection;
pub mod identity;
pub mod maintenance;
pub mod node_directory;
mod silence;

pub use connection::{Admin, JoinToken, NEEDS_ADMINISTRATOR, PATIENCE, single_thread_runtime, unexpected};
pub use silence::Silence;
