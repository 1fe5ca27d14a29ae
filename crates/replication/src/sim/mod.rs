//! A small deterministic harness for this crate: replicas on modelled disks, a modelled metadata group, a network that
//! delays, loses, doubles and reorders across connections. The scenarios script it; random runs are the job of `weft-sim`.

mod meta;
mod scenarios;
mod store;
mod world;

pub use weft_types::random::Random;

/// Blocks of a chunk here (64 KiB).
pub const CHUNK_BLOCKS: u16 = 16;
