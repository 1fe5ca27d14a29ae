//! This node's view of the cluster: the applied map, the feature level, and connections to the other nodes.

pub(crate) mod maps;
pub(crate) mod network_probes;
pub(crate) mod peers;
pub(crate) mod second_network;

use weft_meta::read;
use weft_raft::MetaGroup;
use weft_types::FeatureLevel;

/// The feature level of the cluster; the lowest when the metadata cannot be read.
pub(crate) fn features_in_use(group: &MetaGroup) -> FeatureLevel {
    group.read(|view| read::feature_level(view)).unwrap_or_default()
}
