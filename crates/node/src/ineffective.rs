//! Finds the settings of `node.toml` that cannot take effect, so that the node can warn of them when it starts.
//!
//! None of them stops the node: it ran with such a file before, and must start again. Must not know: how a node runs.

use crate::config::NodeConfig;
use crate::disk_size::{configured_journal_bytes, journal_bytes};
use crate::place::Place;
use crate::setup::store_config;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use weft_types::map::NodeRecord;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Compares the settings with the disks. Blocks.
pub(crate) fn warn_of_disks(place: &Place) {
    let config = &place.config;
    if config.witness && !config.disks.is_empty() && config.disks != NodeConfig::default().disks {
        tracing::warn!(
            "disks in node.toml has no effect, because a witness stores no data: remove `disks` or `witness`"
        );
    }
    let wanted_bytes = configured_journal_bytes(&store_config(config));
    for path in place.disks() {
        let device_of = |path: &Path| std::fs::metadata(path).map(|found| found.dev()).ok();
        if device_of(&path.join("journal")).is_some_and(|device| Some(device) != device_of(&path)) {
            tracing::warn!(
                "{0}/journal is linked or mounted to another file system, which a restart does not sync, so a power cut may lose \
                 writes: stop the node and run `weft disk move-journal {0} --to DIR`",
                path.display()
            );
        }
        if let Some(bytes) = journal_bytes(&path).ok().filter(|bytes| *bytes != wanted_bytes) {
            tracing::warn!(
                "journal_mib = {} has no effect on the disk {}, which was formatted with a journal of {} MiB. It applies to new disks: \
                 `weft disk replace DISK --with PATH` moves the data to one",
                config.journal_mib,
                path.display(),
                bytes >> 20
            );
        }
    }
}

/// Compares the settings with this node's record in the cluster map, once `record` finds it.
pub(crate) async fn warn_of_membership(config: NodeConfig, record: impl Fn() -> Option<NodeRecord>) {
    loop {
        if let Some(record) = record() {
            for warning in fixed_at_join(&config, &record.name, &record.failure_domain) {
                tracing::warn!("{warning}");
            }
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn fixed_at_join(config: &NodeConfig, name: &str, failure_domain: &[String]) -> Vec<String> {
    let renamed = (!config.name.is_empty() && config.name != name).then(|| {
        format!(
            "name in node.toml has no effect, because the node joined with `name = {name:?}`: write that, or drain and remove the \
             node and let it join again"
        )
    });
    let moved = (!config.failure_domain.is_empty() && config.failure_domain != failure_domain).then(|| {
        format!(
            "failure_domain in node.toml has no effect after the join, and the cluster has `failure_domain = {failure_domain:?}`: \
             remove the setting, or run `weft node set {name} --failure-domain {}`",
            config.failure_domain.join("/")
        )
    });
    renamed.into_iter().chain(moved).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_or_failure_domain_that_changed_after_the_join_is_reported() {
        let warnings = |text| fixed_at_join(&NodeConfig::parse(text).unwrap(), "box1", &["rack-1".to_owned()]);
        assert!(warnings("failure_domain = [\"rack-1\"]").is_empty());
        assert!(warnings("name = \"box1\"\nfailure_domain = [\"rack-1\"]").is_empty());
        assert!(warnings("name = \"box1\"").is_empty(), "`weft node set` gave it its failure domain");
        let both = warnings("name = \"box2\"\nfailure_domain = [\"rack-2\"]");
        assert!(
            both[0].contains("`name = \"box1\"`") && both[1].contains("`failure_domain = [\"rack-1\"]`"),
            "{both:?}"
        );
    }
}
