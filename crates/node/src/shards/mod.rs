//! The data threads of a node as one data side (decision 0058).
//!
//! | file | subject |
//! |---|---|
//! | `status` | what heartbeats say of all shards |
//! | `fan_out` | which shards get a message of the control thread, and one reply from theirs |
//! | `report` | one report from those of all shards |
//!
//! Must not know: what a shard does with a message.

mod fan_out;
mod report;
mod status;

pub use fan_out::{ShardGone, Shards};
pub use status::{applied_by_all, facts_of_all};
