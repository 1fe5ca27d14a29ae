//! The leader's answer about limits and routine work, and the reports of monitors and mounts that go into it (design 20).
//!
//! Guarantees: a monitor that had a receiver for alarms is missed by every later leader, and each knows the blocked mounts. Reports are bounded.

use super::admin::{Admin, Answer};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;
use weft_local::clock::{boot_time, wall_clock};
use weft_meta::{Command, upkeep};
use weft_proto::admin::AdminReply;
use weft_proto::programs::Process;
use weft_proto::upkeep::{Report, Upkeep};
use weft_types::BootTime;

/// A monitor reports every few seconds, also to a new leader.
const MONITOR_SILENT_AFTER: Duration = Duration::from_secs(45);
const MOST_REPORTS: usize = 512;
const MOST_REPORT_BYTES: usize = 2048;

#[derive(Default)]
pub(crate) struct Reports {
    monitors: RefCell<BTreeMap<Process, (BootTime, Report)>>,
}

impl Reports {
    fn take(&self, now: BootTime, report: Report) {
        let (mut monitors, Report::Alarms { monitor, .. }) = (self.monitors.borrow_mut(), &report) else { return };
        monitors.retain(|_, (at, _)| now.since(*at) < MONITOR_SILENT_AFTER);
        if monitors.len() < MOST_REPORTS || monitors.contains_key(monitor) {
            monitors.insert(monitor.clone(), (now, report));
        }
    }

    fn add_to(&self, upkeep: &mut Upkeep, mut expected: Vec<Process>, now: BootTime, has_led_for: Duration) {
        let mut monitors = self.monitors.borrow_mut();
        monitors.retain(|_, (at, _)| now.since(*at) < MONITOR_SILENT_AFTER);
        expected.retain(|monitor| !monitors.contains_key(monitor) && has_led_for >= MONITOR_SILENT_AFTER);
        upkeep.silent_monitors = expected;
        let all = monitors.values().map(|(_, report)| report);
        upkeep.reports.extend(all.filter(|report| !matches!(report, Report::Alarms { failure: None, .. })).cloned());
    }
}

impl Admin {
    pub(crate) async fn take_report(&self, report: Report) {
        if !weft_types::codec::encode(&report).is_ok_and(|bytes| bytes.len() <= MOST_REPORT_BYTES) {
            return;
        }
        self.reports.take(boot_time(), report.clone());
        let (is_news, command) = match report {
            Report::Alarms { monitor, has_receivers, .. } => (
                self.group.read(|view| upkeep::is_news(view, &monitor, has_receivers)),
                Command::ExpectMonitor { monitor, has_receivers },
            ),
            Report::BlockedMount { host, mount_point } => (
                self.group.read(|view| upkeep::is_newly_blocked(view, &(host.clone(), mount_point.clone()))),
                Command::NoteBlockedMount { host, mount_point, is_blocked: true },
            ),
        };
        if is_news.unwrap_or(false) {
            self.record(command).await;
        }
    }

    async fn record(&self, command: Command) {
        if let Err(error) = self.leader.commit(command).await {
            tracing::debug!(%error, "a report is recorded when it is repeated");
        }
    }

    pub(super) async fn upkeep(&self) -> Answer {
        let read = self.current(|view| {
            Ok((upkeep::read(view, wall_clock())?, upkeep::expected_monitors(view)?, weft_meta::read::sessions(view)?))
        });
        let (mut upkeep, expected, mut sessions) = read.await?;
        let silent = self.leader.status().silent_sessions;
        // The session from before the host's reboot is still listed.
        sessions.retain(|one| !one.struck && !silent.contains_key(&one.session));
        for report in std::mem::take(&mut upkeep.reports) {
            match report {
                Report::BlockedMount { host, mount_point }
                    if sessions.iter().any(|one| one.host == host && one.mount_point == mount_point) =>
                {
                    // A new leader does not know yet which sessions are silent.
                    if self.leader.has_led_for() >= MONITOR_SILENT_AFTER {
                        self.record(Command::NoteBlockedMount { host, mount_point, is_blocked: false }).await;
                    }
                }
                other => upkeep.reports.push(other),
            }
        }
        self.reports.add_to(&mut upkeep, expected, boot_time(), self.leader.has_led_for());
        Ok(AdminReply::Upkeep(Box::new(upkeep)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::NodeId;

    #[test]
    fn a_monitor_is_reported_when_its_alarms_fail_and_missed_when_it_stops_reporting() {
        let (reports, monitor) = (Reports::default(), Process::MonitorOf(NodeId(1)));
        let at = |seconds| {
            let (mut upkeep, passed) = (Upkeep::default(), Duration::from_secs(seconds));
            reports.add_to(&mut upkeep, vec![monitor.clone()], BootTime::ZERO + passed, passed);
            (upkeep.reports.len(), upkeep.silent_monitors.len())
        };
        assert_eq!([at(10), at(50)], [(0, 0), (0, 1)], "a new leader waits for the first report");
        for (seconds, failure) in [(60, None), (70, Some("connection refused".to_owned()))] {
            let expected = (usize::from(failure.is_some()), 0);
            let report = Report::Alarms { monitor: monitor.clone(), has_receivers: true, failure };
            reports.take(BootTime::ZERO + Duration::from_secs(seconds), report);
            assert_eq!(at(seconds + 1), expected);
        }
        assert_eq!(at(120), (0, 1));
    }
}
