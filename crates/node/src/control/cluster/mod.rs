//! This node's view of the cluster: the applied map, and connections to the other nodes.

pub(crate) mod compatibility;
pub(crate) mod maps;
pub(crate) mod network_probes;
pub(crate) mod peers;
pub(crate) mod second_network;
