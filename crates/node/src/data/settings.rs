//! What a data node is told once.

use crate::memory::MemoryPlan;
use std::time::Duration;
use weft_types::{ClusterId, NodeId};

/// What a data node is told once.
#[derive(Clone, Copy, Debug)]
pub struct NodeSettings {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// Pace of resync from the groups that this node leads, together.
    pub resync_bytes_per_second: u64,
    /// Pace of the background scrub per disk; 0 turns it off.
    pub scrub_bytes_per_second: u64,
    /// Pace of both together while guests use the node.
    pub beside_guests_bytes_per_second: u64,
    /// Bounds `client_bytes` and `held_bytes` count here.
    pub memory: MemoryPlan,
    /// See [`weft_replication::ReplicaConfig`].
    pub rejoin_patience: Duration,
}
