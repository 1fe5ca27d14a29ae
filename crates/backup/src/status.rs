//! Whether the schedules, replications and backups of a volume work: they fail when their last run failed, and when no run comes.
//!
//! The rules are pure, so that the listings and `weft cluster health`, which opens no session, judge alike.

use crate::backups::{self, Backup};
use crate::error::Result;
use crate::replication::{self, Replication, Role};
use crate::schedule::{self, Schedule};
use crate::{settings, snapshots};
use jiff::{SignedDuration, Timestamp};
use weft_volume::{Snapshot, Volume, Xattrs};

/// The package's timers start a run this often.
const TIMER_SECONDS: u64 = 60;
/// The newest snapshot is up to one interval old. After two, a whole interval has none.
const SCHEDULE_LATE_AFTER_INTERVALS: u64 = 2;
/// A copy is up to one interval old when the next transfer begins, and that may take another one.
const COPY_LATE_AFTER_INTERVALS: u64 = 3;

/// What a volume stores about its schedules and replications.
#[derive(Clone, Default, Debug)]
pub struct Stored {
    /// The extended attributes of the volume's root, at least those for which [`Stored::needs`] holds.
    pub root: Xattrs,
    /// In the order in which they came to the volume.
    pub snapshots: Vec<Snapshot>,
}

impl Stored {
    #[must_use]
    pub fn needs(xattr_name: &[u8]) -> bool {
        settings::is_setting(xattr_name)
    }

    /// # Errors
    /// When the cluster does not answer.
    pub async fn read(volume: &Volume) -> Result<Self> {
        Ok(Self { root: settings::of_root(volume).await?, snapshots: snapshots::list(volume).await? })
    }

    /// Without the snapshots, by which backups are not judged.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn read_settings(volume: &Volume) -> Result<Self> {
        Ok(Self { root: settings::of_root(volume).await?, snapshots: Vec::new() })
    }

    /// # Errors
    /// When one does not parse.
    pub fn schedules(&self) -> Result<Vec<Schedule>> {
        settings::all_in(&self.root)
    }

    /// # Errors
    /// When one does not parse.
    pub fn replications(&self) -> Result<Vec<Replication>> {
        settings::all_in(&self.root)
    }

    /// # Errors
    /// When one does not parse.
    pub fn backups(&self) -> Result<Vec<Backup>> {
        settings::all_in(&self.root)
    }
}

fn age_seconds(then_seconds: i64, now: Timestamp) -> u64 {
    now.as_second().saturating_sub(then_seconds).max(0).unsigned_abs()
}

fn shown(seconds: u64) -> String {
    format!("{:#}", SignedDuration::from_secs(seconds.cast_signed()))
}

impl Schedule {
    #[must_use]
    pub fn status_in(&self, stored: &Stored, now: Timestamp) -> schedule::Status {
        let series = self.series();
        let snapshots: Vec<_> =
            stored.snapshots.iter().filter(|one| series.moment_of(one).is_some()).cloned().collect();
        let allowed_seconds = SCHEDULE_LATE_AFTER_INTERVALS * self.every.seconds() + TIMER_SECONDS;
        // A snapshot from a clock that was far ahead does not show that the schedule runs today.
        let horizon = now.as_second().saturating_add_unsigned(allowed_seconds);
        let newest = snapshots.iter().map(|one| one.taken.seconds).filter(|taken| *taken <= horizon).max();
        let counted_from = newest.max(settings::since_seconds_in(&stored.root, self));
        let late = counted_from.is_none_or(|from| age_seconds(from, now) > allowed_seconds).then(|| {
            let state = newest.map_or_else(
                || "it has taken no snapshot yet".to_owned(),
                |newest| format!("its newest snapshot is {} old", shown(age_seconds(newest, now))),
            );
            format!("it is late, {state}; on at least one node, run `systemctl enable --now weft-schedule.timer`")
        });
        schedule::Status { snapshots, trouble: settings::trouble_in(&stored.root, self).or(late) }
    }
}

impl Replication {
    #[must_use]
    pub fn status_in(&self, stored: &Stored, now: Timestamp) -> replication::Status {
        let mut status = self.judge(stored, now, None);
        if matches!(self.role, Role::Sends(_)) {
            status.trouble = settings::trouble_in(&stored.root, self).or(status.trouble);
        }
        status
    }

    pub(crate) fn judge(&self, stored: &Stored, now: Timestamp, failure: Option<&str>) -> replication::Status {
        let newest = self.newest_in(&stored.snapshots);
        let lag_seconds = newest.map(|newest| age_seconds(newest.taken.seconds, now));
        let allowed_seconds = COPY_LATE_AFTER_INTERVALS * self.every.seconds();
        let is_overdue = match lag_seconds {
            Some(lag_seconds) => lag_seconds > allowed_seconds,
            None => settings::since_seconds_in(&stored.root, self)
                .is_none_or(|since| age_seconds(since, now) > allowed_seconds + TIMER_SECONDS),
        };
        let is_late = self.role != Role::Promoted && is_overdue;
        let cause =
            failure.or(is_late.then_some("check that `weft replicate run` runs on the sending side and keeps up"));
        let trouble = cause.map(|cause| match lag_seconds {
            Some(lag_seconds) => format!("the copy is {} behind; {cause}", shown(lag_seconds)),
            None => format!("there is no copy yet; {cause}"),
        });
        replication::Status { snapshot: newest.map(|newest| newest.name.clone()), lag_seconds, trouble }
    }
}

impl Backup {
    /// What its backups are known to lack, and what to do.
    #[must_use]
    pub fn lack(&self) -> Option<String> {
        let damaged = self.damaged.first().map(|first| {
            let (ids, name) = (self.damaged.join(", "), &self.repository);
            format!(
                "these backups cannot be restored in full: {ids}; see `weft backup verify {name} --read 0%`, and delete each as in \
                 `weft backup prune {name} --delete {first} --yes`"
            )
        });
        self.unreadable.clone().or(damaged).map(|lack| lack.replace(char::is_control, " "))
    }

    #[must_use]
    pub fn status_in(&self, stored: &Stored, now: Timestamp) -> backups::Status {
        let age = self.last_seconds.map(|last| age_seconds(last, now));
        let waited = age.or_else(|| Some(age_seconds(settings::since_seconds_in(&stored.root, self)?, now)));
        let is_late =
            self.every.is_some_and(|every| waited > Some(COPY_LATE_AFTER_INTERVALS * every.seconds() + TIMER_SECONDS));
        let late = is_late.then(|| "check that `weft backup run` runs and keeps up (weft-backup.timer)".to_owned());
        let lost = self.has_lost_schedule().then(|| {
            "its schedule was lost with a removed node: repeat `weft backup init` and `weft backup schedule` on another \
             machine, or end it with `weft backup remove`"
                .to_owned()
        });
        let failed = settings::trouble_in(&stored.root, self).filter(|_| self.every.is_some());
        let cause = lost.or(failed).or(late);
        let trouble = cause.map(|cause| match age {
            Some(age) => format!("the last good backup is {} old; {cause}", shown(age)),
            None => format!("there is no backup yet; {cause}"),
        });
        let lacks = self.lack().filter(|_| self.every.is_some());
        backups::Status {
            age_seconds: age,
            verified_age_seconds: self.verification.complete_seconds.map(|then| age_seconds(then, now)),
            trouble: trouble.or(lacks),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Interval, TreePath};
    use weft_types::{InodeNumber, SnapshotId};

    const HOUR: i64 = 3600;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(seconds).unwrap()
    }

    fn set_at(kind: &str, seconds: i64) -> Stored {
        let name = format!("trusted.weft.since.{kind}.{}", TreePath::default().tag());
        Stored { root: Xattrs::from([(name.into_bytes(), seconds.to_string().into_bytes())]), snapshots: Vec::new() }
    }

    #[test]
    fn a_schedule_is_late_once_an_interval_has_no_snapshot_also_if_it_never_ran() {
        let every = Interval(3600.try_into().unwrap());
        let schedule =
            Schedule { path: TreePath::default(), every, keep: "3".parse().unwrap(), freeze: false, at: None };
        let snapshot = |seconds| Snapshot {
            name: schedule.series().name_at(at(seconds)),
            id: SnapshotId(1),
            path: Vec::new(),
            taken: weft_types::Timestamp { seconds, nanoseconds: 0 },
            directory: InodeNumber(9),
            files: 1,
            size_bytes: 1,
            protected: false,
            kept_for: Vec::new(),
            doubtful: false,
        };
        let trouble = |stored: &Stored, now| schedule.status_in(stored, at(now)).trouble.unwrap_or_default();
        let mut stored = set_at("schedule", 0);
        assert_eq!(trouble(&stored, 2 * HOUR), "");
        assert!(trouble(&stored, 3 * HOUR).contains("no snapshot yet"));
        assert!(trouble(&Stored::default(), 0).contains("no snapshot yet"), "an earlier release has set it");
        stored.snapshots = vec![snapshot(9000 * HOUR), snapshot(10 * HOUR)];
        assert_eq!(trouble(&stored, 12 * HOUR), "");
        assert!(trouble(&stored, 45 * HOUR).contains("its newest snapshot is 35h old"));
    }

    #[test]
    fn only_a_scheduled_backup_becomes_late() {
        let trouble = |every, now| {
            let backup = Backup { every, last_seconds: Some(0), ..Backup::default() };
            backup.status_in(&Stored::default(), at(now)).trouble.unwrap_or_default()
        };
        let hourly = Some(Interval(3600.try_into().unwrap()));
        assert_eq!([trouble(hourly, 3 * HOUR), trouble(None, 900 * HOUR)], ["", ""]);
        assert!(trouble(hourly, 4 * HOUR).contains("the last good backup is 4h old"));
    }

    #[test]
    fn a_backup_schedule_is_lost_with_the_last_of_its_known_hosts() {
        let mut backup: Backup =
            serde_json::from_str(r#"{"path":[],"repository":"offsite","every":3600,"last_seconds":0}"#).unwrap();
        let is_lost_without = |backup: &mut Backup, node| {
            backup.remove_host(node);
            backup.status_in(&Stored::default(), at(1)).trouble.is_some_and(|why| why.contains("schedule was lost"))
        };
        assert!(!is_lost_without(&mut backup, "a"), "an earlier release names no host");
        for host in ["a", "b.example.org", "c.example.org"] {
            backup.add_host(host.to_owned());
        }
        let removed = ["a.example.org", "b", "c.example.net", "c.example.org"];
        assert_eq!(removed.map(|node| is_lost_without(&mut backup, node)), [false, false, false, true]);
    }

    #[test]
    fn a_replication_that_never_ran_becomes_late_unless_it_was_promoted() {
        let trouble = |role: &str, now| {
            let json = format!(r#"{{"path":[],"every":3600,"role":"{role}","peer":"other"}}"#);
            let replication: Replication = serde_json::from_str(&json).unwrap();
            replication.status_in(&set_at("replication", 0), at(now)).trouble.unwrap_or_default()
        };
        assert_eq!(trouble("receives", 3 * HOUR), "");
        assert!(trouble("receives", 4 * HOUR).contains("there is no copy yet"));
        assert_eq!(trouble("promoted", 4 * HOUR), "");
    }
}
