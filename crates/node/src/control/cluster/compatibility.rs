//! The protocol and the feature level that the cluster uses, which during a rolling upgrade are older than this release.

use crate::control::data_link::DataLink;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use weft_meta::{earlier, read};
use weft_proto::Protocol;
use weft_raft::MetaGroup;
use weft_types::FeatureLevel;

/// A node that has just joined or rebooted has yet to apply the log.
const CATCH_UP_TIME: Duration = Duration::from_secs(5);
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Whether nodes of protocol 4 may still be members (design 3.1).
pub(crate) fn has_log_of_protocol_4(group: &MetaGroup) -> bool {
    matches!(group.read(|view| earlier::protocol(view)), Ok(Protocol::V4))
}

/// The feature level of the cluster; the lowest when the metadata cannot be read.
pub(crate) fn features_in_use(group: &MetaGroup) -> FeatureLevel {
    group.read(|view| read::feature_level(view)).unwrap_or_default()
}

/// Tells the data side whether it may start several threads: a node of an earlier release would reach only the first.
pub(crate) async fn allow_shards(group: MetaGroup, data: Rc<DataLink>, tell: oneshot::Sender<FeatureLevel>) {
    let deadline = Instant::now() + CATCH_UP_TIME;
    while features_in_use(&group) < FeatureLevel::SHARDS && Instant::now() < deadline {
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
    let used = features_in_use(&group);
    if used < FeatureLevel::SHARDS {
        tracing::warn!(
            "data_threads in node.toml has no effect yet: restart this node when every node and mount runs this release"
        );
        data.use_only_the_first_shard();
    }
    // Without a receiver the disks did not open, and the node ends.
    let _ = tell.send(used);
}
