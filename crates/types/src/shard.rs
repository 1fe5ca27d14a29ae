//! Shards: the data threads of one node, each with some of its disks and a port of its own (decision 0058).

use crate::ids::DiskId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;

/// Keeps the ports of further shards clear of the control and join ports: 7410 follows the default data port 7401.
const PORT_GAP: u16 = 8;

/// Which data thread of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, Debug)]
pub struct ShardIndex(pub u8);

impl ShardIndex {
    /// It listens at the node's data port, and is the only one of most nodes.
    pub const FIRST: Self = Self(0);

    /// `None` when there is no such port number.
    #[must_use]
    pub fn port(self, data_port: u16) -> Option<u16> {
        if self == Self::FIRST { Some(data_port) } else { data_port.checked_add(PORT_GAP + u16::from(self.0)) }
    }

    /// Where this shard of the node with that data address listens.
    #[must_use]
    pub fn address(self, mut data_address: SocketAddr) -> SocketAddr {
        data_address.set_port(self.port(data_address.port()).unwrap_or(data_address.port()));
        data_address
    }
}

impl fmt::Display for ShardIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What a shard says of itself on each of its links. A disk stays with its shard until the process ends.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ShardFacts {
    pub index: ShardIndex,
    /// How many its node has.
    pub count: u8,
    /// Empty for the only shard of a node.
    pub disks: Vec<DiskId>,
}

impl ShardFacts {
    /// Of a node with one data thread, as every node of an earlier release is.
    pub const ONLY: Self = Self { index: ShardIndex::FIRST, count: 1, disks: Vec::new() };

    /// Whether it serves this disk of its node.
    #[must_use]
    pub fn has(&self, disk: DiskId) -> bool {
        self.count == 1 || self.disks.contains(&disk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn further_shards_listen_from_7410_up() {
        assert_eq!([0, 1, 3].map(|index| ShardIndex(index).port(7401)), [Some(7401), Some(7410), Some(7412)]);
        assert_eq!(ShardIndex(1).port(65_530), None);
    }
}
