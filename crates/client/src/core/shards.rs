//! Which port of a node serves which of its disks (decision 0058).
//!
//! A node forwards what comes to the wrong one of its ports, so what is known here may be incomplete or old.

use super::route::Target;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use weft_types::{DiskId, Incarnation, NodeId, ShardIndex};

/// The shards of one run of a node that this mount can reach.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeShards {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub disks: BTreeMap<DiskId, ShardIndex>,
}

#[derive(Default, Debug)]
pub(super) struct ShardTable(BTreeMap<NodeId, NodeShards>);

impl ShardTable {
    pub(super) fn learn(&mut self, shards: NodeShards) {
        self.0.insert(shards.node, shards);
    }

    pub(super) fn address(&self, target: &Target) -> SocketAddr {
        let known = self.0.get(&target.node).filter(|known| known.incarnation == target.incarnation);
        known
            .and_then(|known| known.disks.get(&target.disk))
            .map_or(target.address, |shard| shard.address(target.address))
    }

    /// The shard of this target did not answer: its requests go through the first one until it is found again.
    pub(super) fn forget(&mut self, target: &Target) {
        let Some(known) = self.0.get_mut(&target.node) else { return };
        let Some(shard) = known.disks.get(&target.disk).copied().filter(|shard| *shard != ShardIndex::FIRST) else {
            return;
        };
        known.disks.retain(|_, other| *other != shard);
    }

    pub(super) fn forget_node(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Whether the shard of this target is known.
    pub(super) fn knows(&self, target: &Target) -> bool {
        self.0
            .get(&target.node)
            .is_some_and(|known| known.incarnation == target.incarnation && known.disks.contains_key(&target.disk))
    }
}
