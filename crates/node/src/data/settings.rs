//! What a data node is told once.

use crate::memory::MemoryPlan;
use std::time::Duration;
use weft_types::{ClusterId, NodeId, ShardIndex};

/// What a data node is told once. Paces and memory are the part of this shard.
#[derive(Clone, Copy, Debug)]
pub struct NodeSettings {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub shard: ShardIndex,
    /// How many the node has.
    pub shards: u8,
    /// Pace of resync from the groups that this node leads, together.
    pub resync_bytes_per_second: u64,
    /// Pace of the background scrub per disk; 0 turns it off. `None`: as fast as `scrub_period` needs.
    pub scrub_bytes_per_second: Option<u64>,
    pub scrub_period: Duration,
    /// Pace of both together while guests use the node. `None`: it follows their latency.
    pub beside_guests_bytes_per_second: Option<u64>,
    /// Bounds `client_bytes` and `held_bytes` count here.
    pub memory: MemoryPlan,
    /// See [`weft_replication::ReplicaConfig`].
    pub rejoin_patience: Duration,
    /// Always, but in the simulated runs whose subject is not sickness: probes double their events.
    pub probes_links: bool,
}

impl NodeSettings {
    /// The defaults of a node with one data thread.
    #[must_use]
    pub fn new(cluster: ClusterId, node: NodeId) -> Self {
        Self {
            cluster,
            node,
            shard: ShardIndex::FIRST,
            shards: 1,
            resync_bytes_per_second: weft_replication::RESYNC_DEFAULT_BYTES_PER_SECOND,
            scrub_bytes_per_second: None,
            scrub_period: weft_types::limits::SCRUB_PERIOD,
            beside_guests_bytes_per_second: None,
            memory: MemoryPlan::default(),
            rejoin_patience: weft_replication::REJOIN_PATIENCE,
            probes_links: true,
        }
    }

    /// The part of one shard in the settings of a whole node.
    #[must_use]
    pub fn of_shard(self, shard: ShardIndex, shards: u8) -> Self {
        let part = |bytes: u64| bytes / u64::from(shards);
        Self {
            shard,
            shards,
            resync_bytes_per_second: part(self.resync_bytes_per_second),
            beside_guests_bytes_per_second: self.beside_guests_bytes_per_second.map(part),
            memory: self.memory.of_shard(shards),
            ..self
        }
    }
}
