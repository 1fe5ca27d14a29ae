//! NBD, NFS and iSCSI services that move between gateways without a cluster manager (design 11, decision 0062).
//!
//! A service is a file in `/.weft-gateways` of its volume. The gateway that holds the lock on that file owns the service and its addresses.
//! Must not know: the command line.
//!
//! | file | subject |
//! |---|---|
//! | `service`, `store` | what a service is, and how its volume keeps it |
//! | `luns`, `claims` | which number and identifier an image gets, and what keeps it in place |
//! | `writing`, `proposal` | how a command creates, changes and deletes a service |
//! | `readiness`, `activity` | what gateways report: whether they could take over, and who is connected |
//! | `secrets` | CHAP secrets and TLS keys, in root's files |
//! | `netlink`, `probe`, `announce`, `floating` | floating addresses |
//! | `peers`, `listening` | who may connect, and who has |
//! | `server` | the protocol server of a service |
//! | `owner`, `standby` | serving, and waiting for the lock |
//! | `daemon` | `weft gateway run` |

pub mod activity;
mod announce;
mod claims;
mod daemon;
mod floating;
mod listening;
pub mod luns;
pub mod mutants;
mod netlink;
mod owner;
mod peers;
mod probe;
pub mod proposal;
pub mod readiness;
mod secrets;
mod server;
pub mod service;
mod standby;
pub mod store;
pub mod writing;

pub use daemon::{Options, run};
pub use secrets::SECRETS_DIRECTORY;

pub const SOCKETS_DIRECTORY: &str = "/run/weft/gateway";
