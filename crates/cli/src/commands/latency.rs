//! The leader's measurements of the last minute, as `weft node list` and `weft disk list` show them.

use serde::Serialize;
use weft_proto::sickness::{ProbeCounts, QuarantineStage, SicknessReport, Suspect};
use weft_types::NodeId;
use weft_types::map::DiskRecord;

/// A node's links to the other nodes.
pub(super) struct Link {
    pub round_trip_us: Option<u64>,
    pub late_percent: Option<u64>,
    pub quarantine: Option<&'static str>,
}

impl Link {
    pub(super) fn of(report: &SicknessReport, node: NodeId) -> Self {
        let probes = report.nodes.iter().find(|(id, _)| *id == node).map(|(_, probes)| *probes);
        Self {
            round_trip_us: probes.and_then(ProbeCounts::mean_round_trip_us),
            late_percent: probes.and_then(ProbeCounts::late_percent),
            quarantine: report.stage_of(Suspect::Node(node)).map(stage_name),
        }
    }
}

#[derive(Serialize)]
pub(super) struct DiskLatency {
    /// The mean.
    pub sync_us: Option<u64>,
    pub stalled_ms: Option<u64>,
    /// Its own, or that of its node.
    pub quarantine: Option<&'static str>,
}

impl DiskLatency {
    pub(super) fn of(report: &SicknessReport, disk: &DiskRecord) -> Self {
        let vitals = report.disks.iter().find(|vitals| vitals.disk == disk.id);
        let stage = report.stage_of(Suspect::Disk(disk.id)).max(report.stage_of(Suspect::Node(disk.node)));
        Self {
            sync_us: vitals.and_then(|vitals| vitals.work.mean_sync_us()),
            stalled_ms: vitals.map(|vitals| vitals.stalled_ms),
            quarantine: stage.map(stage_name),
        }
    }

    /// A disk that hangs finishes no sync, so its mean would look good.
    pub(super) fn cell(&self) -> String {
        match self.stalled_ms {
            Some(ms @ 1000..) => format!("over {} s", ms / 1000),
            _ => milliseconds(self.sync_us),
        }
    }
}

const fn stage_name(stage: QuarantineStage) -> &'static str {
    match stage {
        QuarantineStage::Demoted => "demoted",
        QuarantineStage::Excluded => "excluded",
    }
}

pub(super) fn milliseconds(time_us: Option<u64>) -> String {
    time_us.map_or_else(|| "-".to_owned(), |us| format!("{}.{} ms", us / 1000, us % 1000 / 100))
}
