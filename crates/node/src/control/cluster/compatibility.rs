//! The feature level that the cluster uses, which during a rolling upgrade is lower than this release's.

use weft_meta::read;
use weft_raft::MetaGroup;
use weft_types::FeatureLevel;

/// The feature level of the cluster; the lowest when the metadata cannot be read.
pub(crate) fn features_in_use(group: &MetaGroup) -> FeatureLevel {
    group.read(|view| read::feature_level(view)).unwrap_or_default()
}
