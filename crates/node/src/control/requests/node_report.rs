//! A node's report on itself: that of the data thread, with the counters of Raft and of the process.

use crate::bridge::ToData;
use crate::control::cluster::features_in_use;
use crate::control::cluster::peers::Peers;
use crate::control::data_link::DataLink;
use crate::control::recovery::check::Checks;
use crate::control::recovery::metadata_copies::MetadataCopies;
use crate::place::Place;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use weft_proto::admin::NodeReport;
use weft_raft::MetaGroup;

/// The sources of the report.
pub(crate) struct NodeReporter {
    pub(crate) place: Place,
    pub(crate) group: MetaGroup,
    pub(crate) peers: Rc<Peers>,
    pub(crate) data: Rc<DataLink>,
    pub(crate) checks: Rc<Checks>,
    pub(crate) copies: Rc<MetadataCopies>,
    pub(crate) saved_copies: super::saved_copies::SavedCopies,
}

impl NodeReporter {
    /// `None` when the data thread does not reply within `timeout`.
    pub(crate) async fn report(&self, timeout: Duration) -> Option<NodeReport> {
        let mut report = self.data.ask(timeout, |reply| ToData::Report { reply }).await?;
        let saved = self.saved_copies.counters(&report.disks).await;
        report.counters.extend(saved);
        report.node = self.group.node();
        report.applied = self.data.applied();
        (report.resident_bytes, report.resident_peak_bytes) = resident_bytes();
        let raft = self.group.status();
        let count = |name: &str, value: Option<u64>| (format!("raft_{name}"), value.unwrap_or(0));
        let features_used = features_in_use(&self.group);
        report.counters.extend([
            count("term", Some(raft.term)),
            count("last_log", raft.last_log),
            count("applied", raft.applied),
            count("snapshot", raft.snapshot),
            count("voters", Some(raft.voters.len() as u64)),
            count("rounds", Some(self.group.rounds_taken())),
            count("questions", Some(self.group.questions_asked())),
            count("slowness_ms", Some(self.group.slowness().as_millis() as u64)),
            ("system_disk_sync_ms".to_owned(), self.group.sustained_sync().as_millis() as u64),
            ("blocks_hashed".to_owned(), weft_types::checksum::blocks_hashed()),
            // Whoever asks compares it with others.
            ("wall_clock_ms".to_owned(), wall_clock_ms()),
            (
                crate::HOST_NAME_COUNTER.to_owned(),
                crate::host_name_hash(&rustix::system::uname().nodename().to_string_lossy()),
            ),
            ("directory_encrypted".to_owned(), crate::devices::is_encrypted(self.place.layout.directory()).into()),
            ("features_used".to_owned(), features_used.0.into()),
        ]);
        report.counters.extend(weft_transport::program::running().counters());
        report.counters.push(crate::preflight::restart::counter(&self.place).await);
        let is_leaving = std::path::Path::new(weft_types::LEAVING_MARK).exists();
        report.counters.extend(is_leaving.then(|| (crate::SHUTDOWN_COUNTER.to_owned(), 1)));
        report.counters.extend(crate::volatile::counters());
        report.counters.extend(crate::shared_space::counters(&report.disks));
        report.counters.extend(crate::full_directory::counters(self.place.layout.directory()));
        report.counters.extend(self.checks.counters(&self.copies));
        let fallen_back = self.peers.second.iter().flat_map(|second| second.fallen_back());
        report.counters.extend(fallen_back.map(|peer| (format!("control_fallback_to_{peer}"), 1)));
        Some(report)
    }
}

fn wall_clock_ms() -> u64 {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}

/// Now and at most, from the kernel's own accounting.
fn resident_bytes() -> (u64, u64) {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let field = |name: &str| -> u64 {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) * 1024
    };
    (field("VmRSS:"), field("VmHWM:"))
}
