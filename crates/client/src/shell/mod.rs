//! The half of the client with clocks, sockets and tasks. Carries out what `core` decides, and feeds answers back.
//!
//! Everything runs on one thread, in a tokio `LocalSet`: no locks, and no hops between threads but to `io_threads`, `copy_threads` and the readers of `local`.

pub(crate) mod compression;
pub mod control;
pub mod copy_threads;
pub mod engine;
mod full_disks;
pub mod io_threads;
mod local;
pub mod network;
mod pool;
pub mod quic;
pub mod session;
mod shards;
pub mod upkeep;
