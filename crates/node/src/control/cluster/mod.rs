//! This node's view of the cluster: the applied map, and connections to the other nodes.

pub(crate) mod compatibility;
pub(crate) mod maps;
pub(crate) mod peers;
