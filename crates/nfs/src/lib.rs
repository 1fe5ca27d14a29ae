//! An NFS version 3 server (RFC 1813) over TCP for one directory of a volume, with MOUNT and the portmapper.
//!
//! Every write is on the disks when it is answered. There is no lock manager. Must not know: which gateway owns the export.
//!
//! | file | subject |
//! |---|---|
//! | `xdr`, `call`, `results` | PURE: the encoding, what a client asks, and the parts of replies |
//! | `handles`, `rights` | PURE: file handles; who may do what |
//! | `portmapper` | PURE: where the programs listen |
//! | `export` | what the procedures share |
//! | `data`, `names`, `listing`, `attributes`, `mounting` | the procedures |
//! | `reply_cache` | retransmissions get the first reply |
//! | `server` | a connection |

mod attributes;
mod call;
mod data;
mod export;
mod handles;
mod listing;
mod mounting;
pub mod mutants;
mod names;
mod portmapper;
mod reply_cache;
mod results;
mod rights;
mod server;
#[cfg(test)]
mod tests;
mod xdr;

pub use export::{Settings, SourcePorts};
pub use server::Server;

pub const PORTMAPPER_PORT: u16 = 111;
