//! The other nodes' addresses on the replication network: `replication-peers.json` in the node's directory (design 12.5).
//!
//! A node learns them over the client network, and needs them when it starts without that network. The file is only a hint: certificates prove who
//! answers, and a file that is missing or damaged is written again.

use crate::layout::NodeLayout;
use crate::mutants::{Mutant, planted};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use weft_local::files::Readers;
use weft_types::NodeId;

const FILE: &str = "replication-peers.json";

/// The control port of a node on each network.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct PeerPorts {
    pub(crate) client: SocketAddr,
    pub(crate) replication: SocketAddr,
}

pub(crate) type ReplicationPeers = BTreeMap<NodeId, PeerPorts>;

pub(crate) fn load(layout: &NodeLayout) -> ReplicationPeers {
    let bytes = std::fs::read(layout.directory().join(FILE)).unwrap_or_default();
    let peers: Vec<(NodeId, PeerPorts)> = serde_json::from_slice(&bytes).unwrap_or_default();
    peers.into_iter().filter(|_| !planted(Mutant::ForgetReplicationPeers)).collect()
}

/// Blocks until the file is durable.
pub(crate) fn save(layout: &NodeLayout, peers: &ReplicationPeers) -> io::Result<()> {
    let peers: Vec<(&NodeId, &PeerPorts)> = peers.iter().collect();
    weft_local::files::replace(&layout.directory().join(FILE), &serde_json::to_vec_pretty(&peers)?, Readers::Everybody)
}
