//! What the monitor saw last, and the load of the last hour.
//!
//! Guarantees: bounded, whatever happens; a node that started anew counts from then on. Must not know: who reads it.

use crate::history::History;
use crate::hooks::Deliveries;
use crate::local_mounts::LocalMount;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};
use weft_admin::Admin;
use weft_health::events::{Happened, listed, told_once};
use weft_health::vms::{Io, io_by_vm};
use weft_health::{Busy, Finding, Observation, Severity, Verdict, activity, add_limits};
use weft_proto::admin::{AdminReply, AdminRequest, NodeReport, WorkReport};
use weft_types::map::NodeRecord;
use weft_types::{DiskId, NodeId};

/// Points of the last hour, one for each look.
const MOST_POINTS: usize = 1800;
/// A poll that hangs for longer leaves the state of the cluster unknown.
const CURRENT_FOR: Duration = Duration::from_secs(30);
const MOST_BUSY: usize = 20;
const MOST_EVENTS: usize = 50;
/// Among so many of the latest: what happens to each group of a volume is one line, and so are the backups of 500 VMs.
const LATEST_EVENTS: u32 = 800;

/// All that one look has found.
pub struct Seen {
    pub observed: Observation,
    pub verdict: Verdict,
    pub busy: Vec<Busy>,
    /// Of the VMs that have some. `None` when it is unknown.
    pub vm_io: Option<BTreeMap<String, Io>>,
    pub work: Vec<(NodeId, WorkReport)>,
    /// The latest first.
    pub events: Vec<Happened>,
}

impl Seen {
    /// Whatever is not answered is left out.
    pub fn of(admin: &Admin, observed: Observation, verdict: Verdict) -> Self {
        let (mut busy, mut events, mut work) = (Vec::new(), Vec::new(), Vec::new());
        let mut vm_io = None;
        if observed.status.leader.is_some() {
            let volumes = &observed.status.map.volumes;
            if let Ok(all) = activity(admin, volumes) {
                vm_io = Some(io_by_vm(&all));
                busy = all.into_iter().take(MOST_BUSY).collect();
                add_limits(admin, volumes, &mut busy);
            }
            let latest = AdminRequest::Events { after: 0, max: LATEST_EVENTS };
            if let Ok(Ok(all)) = admin.ask(latest, "list the events").map(listed) {
                events = told_once(&all).into_iter().rev().take(MOST_EVENTS).collect();
            }
        }
        // A node that was silent a moment ago would hold up the look a second time.
        let has_reported = |node: &NodeRecord| observed.reports.iter().any(|(id, _)| *id == node.id);
        for answer in admin.ask_those(&observed.status, has_reported, &AdminRequest::BackgroundWork) {
            if let Ok(AdminReply::BackgroundWork(reports)) = answer.reply {
                work.extend(reports.into_iter().map(|report| (answer.node, report)));
            }
        }
        Self { observed, verdict, busy, vm_io, work, events }
    }
}

/// What all nodes did within a second, on average since the point before.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Point {
    pub at: i64,
    pub reads: f64,
    pub writes: f64,
    pub read_bytes: f64,
    pub written_bytes: f64,
    /// How long one took within its node.
    pub read_ms: f64,
    pub write_ms: f64,
}

#[derive(Default)]
pub struct Memory {
    pub seen: Option<Seen>,
    /// When the cluster answered last, in seconds since 1970.
    pub seen_at: i64,
    /// Why it does not answer now.
    pub silence: Option<String>,
    pub open: Vec<(Finding, i64)>,
    pub raised: Vec<Finding>,
    pub deliveries: Vec<Deliveries>,
    pub points: VecDeque<Point>,
    pub mounts_here: Vec<LocalMount>,
    pub history: History,
    pub vms: crate::vms::Survey,
    /// Whether the monitor has only a client's identity.
    pub is_client: bool,
    /// Where each disk was when its node last reported it.
    pub paths: BTreeMap<DiskId, String>,
    polled: Option<Instant>,
    counters: BTreeMap<NodeId, BTreeMap<String, u64>>,
}

impl Memory {
    pub fn new(history: History, is_client: bool) -> Self {
        Self { history, is_client, ..Self::default() }
    }

    pub fn take(&mut self, now: i64, looked: Result<Seen, String>, open: Vec<(Finding, i64)>) {
        (self.open, self.polled) = (open, Some(Instant::now()));
        let mut load = None;
        match looked {
            Ok(seen) => {
                let reports = &seen.observed.reports;
                let is_measured = reports.iter().any(|(node, _)| self.counters.contains_key(node));
                let point = self.point(now, reports);
                // Without two reports of a node the load is unknown, not zero.
                if is_measured {
                    self.points.push_back(point);
                    load = Some((point, now - self.seen_at));
                }
                while self.points.len() > MOST_POINTS {
                    self.points.pop_front();
                }
                self.note_paths(&seen.observed);
                self.history.follow(seen.observed.status.map.cluster);
                self.history.space.note(now, crate::capacity::gauges(&seen.observed, self.is_client));
                self.history.vms.note(now, self.vms.measured(seen.vm_io.as_ref(), now));
                (self.seen, self.seen_at, self.silence) = (Some(seen), now, None);
            }
            Err(why) => self.silence = Some(why),
        }
        let had_problem = !self.is_as_planned();
        self.history.load.note(now, load, had_problem);
    }

    fn point(&mut self, now: i64, reports: &[(NodeId, NodeReport)]) -> Point {
        let seconds = (now - self.seen_at).max(1) as f64;
        let mut grown: BTreeMap<&str, f64> = BTreeMap::new();
        for (node, report) in reports {
            let before = self.counters.insert(*node, report.counters.iter().cloned().collect());
            // A process that was not seen before has counted since its start.
            let Some(before) = before else { continue };
            for (name, value) in &report.counters {
                let growth = before.get(name).and_then(|before| value.checked_sub(*before)).unwrap_or(0);
                *grown.entry(name).or_default() += growth as f64;
            }
        }
        let of = |name: &str| grown.get(name).copied().unwrap_or(0.0);
        let average = |hop: &str| of(&format!("{hop}_us_sum")) / of(&format!("{hop}_count")).max(1.0) / 1000.0;
        Point {
            at: now,
            reads: of("read_total_count") / seconds,
            writes: of("write_total_count") / seconds,
            read_bytes: of("bytes_read") / seconds,
            written_bytes: of("bytes_written") / seconds,
            read_ms: average("read_total"),
            write_ms: average("write_total"),
        }
    }

    fn note_paths(&mut self, observed: &Observation) {
        let reported = observed.reports.iter().flat_map(|(_, report)| &report.disks);
        self.paths.extend(reported.map(|disk| (disk.disk, disk.path.clone())));
        self.paths.retain(|id, _| observed.status.map.disks.iter().any(|disk| disk.id == *id));
    }

    /// What was seen last, unless the cluster has stopped answering since.
    pub fn current(&self) -> Option<&Seen> {
        let is_recent = self.polled.is_some_and(|polled| polled.elapsed() < CURRENT_FOR);
        self.seen.as_ref().filter(|_| is_recent && self.silence.is_none())
    }

    /// Whether the cluster answers, and has no problem other than what a node in maintenance causes.
    pub fn is_as_planned(&self) -> bool {
        let is_expected = |finding: &Finding| finding.planned || finding.severity != Severity::Problem;
        self.current().is_some_and(|seen| seen.verdict.findings.iter().all(is_expected))
    }

    /// Whether the cluster answers and nothing is wrong with it.
    pub fn is_healthy(&self) -> bool {
        self.current().is_some_and(|seen| seen.verdict.healthy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(counters: &[(&str, u64)]) -> NodeReport {
        let counters = counters.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
        NodeReport { counters, ..NodeReport::default() }
    }

    #[test]
    fn a_point_says_what_a_second_had_and_a_node_that_started_anew_counts_from_then_on() {
        let mut memory = Memory { seen_at: 100, ..Memory::default() };
        let of = |writes, us| {
            vec![(
                NodeId(1),
                report(&[("write_total_count", writes), ("write_total_us_sum", us), ("bytes_written", writes * 4096)]),
            )]
        };
        assert_eq!(memory.point(102, &of(1000, 1)).writes, 0.0, "since its start, whenever that was");
        let point = memory.point(102, &of(1200, 400_001));
        assert_eq!((point.writes, point.written_bytes, point.write_ms), (100.0, 409_600.0, 2.0));
        assert_eq!(memory.point(102, &of(50, 0)).writes, 0.0);
    }
}
