//! How far an upgrade is: the feature level that the cluster uses, and for whom it waits (design 3.1).

use serde::Serialize;
use weft_admin::Admin;
use weft_proto::admin::{AdminReply, AdminRequest, ClusterStatus, NodeReport};
use weft_types::map::NodeState;
use weft_types::{FeatureLevel, NodeId};

#[derive(Serialize, Default)]
pub struct Features {
    pub used: u64,
    /// By the release of this command.
    pub known: u64,
    /// Boxes that are away or have an earlier release.
    pub waits_for_boxes: Vec<String>,
    /// Mounts of an earlier release. They are named when no box is waited for.
    pub waits_for_mounts: Vec<String>,
}

impl Features {
    /// For an identity that may not ask.
    pub(crate) fn unknown() -> Self {
        Self { known: u64::from(FeatureLevel::KNOWN.0), ..Self::default() }
    }

    pub(crate) fn ask(admin: &Admin, status: &ClusterStatus, reports: &[(NodeId, NodeReport)]) -> Self {
        let known = u64::from(FeatureLevel::KNOWN.0);
        let used = reports.iter().map(|(_, report)| counter(report, "features_used")).max().unwrap_or(0);
        let mut features = Self { used, known, ..Self::default() };
        if used >= known {
            return features;
        }
        let knows = |node| reports.iter().any(|(of, report)| *of == node && counter(report, "features_known") >= known);
        let others = status.map.nodes.iter().filter(|node| node.state != NodeState::Removed && !knows(node.id));
        features.waits_for_boxes = others.map(|node| node.name.clone()).collect();
        if features.waits_for_boxes.is_empty()
            && status.leader.is_some()
            && let Ok(AdminReply::Sessions(mounts)) = admin.ask(AdminRequest::EarlierMounts, "list the mounts")
        {
            features.waits_for_mounts =
                mounts.iter().map(|mount| format!("{} on {}", mount.mount_point, mount.host)).collect();
        }
        features
    }

    /// Why the cluster does not use all that this release knows.
    pub fn sentence(&self) -> Option<String> {
        let (kind, names, why) = match (&self.waits_for_boxes[..], &self.waits_for_mounts[..]) {
            ([], []) => return None,
            ([], mounts) => ("mount", mounts, "runs an earlier release"),
            (boxes, _) => ("node", boxes, "is down or runs an earlier release"),
        };
        Some(format!("new features wait until every {kind} has this release: {} {why}", names.join(", ")))
    }
}

fn counter(report: &NodeReport, name: &str) -> u64 {
    report.counters.iter().find(|(known, _)| known == name).map_or(0, |(_, value)| *value)
}
