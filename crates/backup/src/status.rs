//! Whether the schedules, replications and backups of a volume work: they fail when their last run failed, and when no run comes.
//!
//! The rules are pure, so that the listings and `weft cluster health`, which opens no session, judge alike.

use crate::backups::{self, Backup};
use crate::error::Result;
use crate::freeze::LEFT_TO_OTHERS_SECONDS;
use crate::replication::{self, Replication, Role};
use crate::schedule::{self, Schedule};
use crate::settings::Setting;
use crate::{Interval, settings, snapshots};
use jiff::{SignedDuration, Timestamp};
use weft_volume::{Snapshot, Volume, Xattrs};

/// The package's timers start a run this often.
const TIMER_SECONDS: u64 = 60;
/// A copy is up to one interval old when the next transfer begins, and that may take another one. So long a run that shows that it is at
/// work excuses it.
const COPY_LATE_AFTER_INTERVALS: u64 = 3;
const HOUR_SECONDS: u64 = 3600;
const DAY_SECONDS: u64 = 24 * HOUR_SECONDS;

/// The age from which the newest snapshot shows that a run is missing: one interval, two starts of the timer, the wait for a machine
/// that can freeze, and the end of summer time.
fn late_after_seconds(every: Interval) -> u64 {
    let every = every.seconds();
    let summer_time = if every > HOUR_SECONDS { HOUR_SECONDS.min(every / 2) } else { 0 };
    every + 2 * TIMER_SECONDS + LEFT_TO_OTHERS_SECONDS.min(every / 2) + summer_time
}

/// Whether the newest copy, or a setting without one, is too old. Copies wait for each other, and not equally long each time.
fn is_copy_late<S: Setting>(every: Interval, age_seconds: u64, stored: &Stored, now: Timestamp) -> bool {
    let longest = COPY_LATE_AFTER_INTERVALS * every.seconds() + TIMER_SECONDS;
    age_seconds > longest
        || age_seconds > late_after_seconds(every) + every.seconds() / 8
            && !settings::is_busy_in::<S>(&stored.root, now)
}

/// What a volume stores about its schedules and replications.
#[derive(Clone, Default, Debug)]
pub struct Stored {
    /// The settings of the volume's jobs.
    pub root: Xattrs,
    /// In the order in which they came to the volume.
    pub snapshots: Vec<Snapshot>,
}

impl Stored {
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
    pub fn waivers(&self) -> Result<Vec<crate::waiver::Waiver>> {
        settings::all_in(&self.root)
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

/// A date from a clock that was far ahead does not show that anything runs today.
fn waited_seconds(then_seconds: i64, now: Timestamp) -> u64 {
    let is_far_ahead = then_seconds > now.as_second().saturating_add_unsigned(HOUR_SECONDS);
    if is_far_ahead { u64::MAX } else { age_seconds(then_seconds, now) }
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
        let allowed_seconds = late_after_seconds(self.every).min(2 * self.every.seconds() + TIMER_SECONDS);
        // A snapshot from a clock that was far ahead does not show that the schedule runs today.
        let horizon = now.as_second().saturating_add_unsigned(allowed_seconds);
        let newest = snapshots.iter().map(|one| one.taken.seconds).filter(|taken| *taken <= horizon).max();
        let counted_from = newest.max(settings::since_seconds_in(&stored.root, self).filter(|since| *since <= horizon));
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
            // The text that a run has stored begins with the lag of that time.
            let with_todays_lag = |kept: String| match kept.split_once("; ") {
                Some((lag, cause)) if lag.starts_with("the copy is ") => self.judge(stored, now, Some(cause)).trouble,
                _ => Some(kept),
            };
            status.trouble = settings::trouble_in(&stored.root, self).and_then(with_todays_lag).or(status.trouble);
            status.trouble = status.trouble.or_else(|| self.lack_of_base(stored));
        }
        status
    }

    pub(crate) fn judge(&self, stored: &Stored, now: Timestamp, failure: Option<&str>) -> replication::Status {
        let newest = self.newest_in(&stored.snapshots);
        let lag_seconds = newest.map(|newest| age_seconds(newest.taken.seconds, now));
        let from = newest.map(|newest| newest.taken.seconds).or_else(|| settings::since_seconds_in(&stored.root, self));
        let is_overdue = lag_seconds > Some(COPY_LATE_AFTER_INTERVALS * self.every.seconds())
            || from.is_none_or(|from| is_copy_late::<Self>(self.every, waited_seconds(from, now), stored, now));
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
        let from = self.last_seconds.or_else(|| settings::since_seconds_in(&stored.root, self));
        let is_late = self.every.is_some_and(|every| {
            from.is_none_or(|from| is_copy_late::<Self>(every, waited_seconds(from, now), stored, now))
        });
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
        let lacks = self.lack().or_else(|| self.lack_of_base(stored)).filter(|_| self.every.is_some());
        backups::Status {
            age_seconds: age,
            verified_age_seconds: self.verification.complete_seconds.map(|then| age_seconds(then, now)),
            trouble: trouble.or(lacks).or_else(|| self.overdue_verification(stored, now)),
        }
    }

    /// A round takes its interval, and the next begins at once.
    fn overdue_verification(&self, stored: &Stored, now: Timestamp) -> Option<String> {
        let (every, verify_every) = self.every.zip(self.verify_every)?;
        let since = settings::since_seconds_in(&stored.root, self).filter(|since| *since <= now.as_second());
        let waited = age_seconds(self.verification.round_seconds.max(since)?, now);
        let margin = (verify_every.seconds() / 4).max(late_after_seconds(every).min(DAY_SECONDS));
        (waited > verify_every.seconds() + margin).then(|| {
            let (waited, name) = (shown(waited), &self.repository);
            format!(
                "its backups have not all been read back for {waited}: see `journalctl -u weft-backup` on the machine with the \
                 schedule, and `weft backup verify {name}`"
            )
            .replace(char::is_control, " ")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TreePath;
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
        let schedule = Schedule {
            path: TreePath::default(),
            every,
            keep: "3".parse().unwrap(),
            freeze: false,
            at: None,
            origin: crate::pattern::Origin::Own,
        };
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
        assert_eq!(trouble(&stored, HOUR + 400), "");
        assert!(trouble(&stored, HOUR + 500).contains("no snapshot yet"));
        assert!(trouble(&Stored::default(), 0).contains("no snapshot yet"), "an earlier release has set it");
        stored.snapshots = vec![snapshot(9000 * HOUR), snapshot(10 * HOUR)];
        assert_eq!(trouble(&stored, 11 * HOUR), "");
        assert!(trouble(&stored, 45 * HOUR).contains("its newest snapshot is 35h old"));
    }

    #[test]
    fn only_a_scheduled_backup_becomes_late() {
        let trouble = |every, now| {
            let backup = Backup { every, last_seconds: Some(0), ..Backup::default() };
            backup.status_in(&Stored::default(), at(now)).trouble.unwrap_or_default()
        };
        let hourly = Some(Interval(3600.try_into().unwrap()));
        assert_eq!([trouble(hourly, HOUR + 800), trouble(None, 900 * HOUR)], ["", ""]);
        assert!(trouble(hourly, HOUR + 900).contains("the last good backup is 1h 15m old"));
        assert!(!trouble(hourly, -2 * HOUR).is_empty(), "a date in the future is no evidence");
    }

    #[test]
    fn a_run_that_is_at_work_excuses_a_late_backup_for_three_intervals() {
        let backup =
            Backup { every: Some(Interval(3600.try_into().unwrap())), last_seconds: Some(0), ..Backup::default() };
        let is_late = |seen: i64, now| {
            let root = Xattrs::from([(b"trusted.weft.busy.backup".to_vec(), seen.to_string().into_bytes())]);
            backup.status_in(&Stored { root, snapshots: Vec::new() }, at(now)).trouble.is_some()
        };
        assert_eq!([60, 200].map(|ago| is_late(2 * HOUR - ago, 2 * HOUR)), [false, true]);
        assert!(is_late(4 * HOUR, 4 * HOUR), "a run that hangs");
    }

    #[test]
    fn backups_that_are_made_and_never_read_back_are_reported() {
        let days = |count: u32| Some(Interval((count * 86_400).try_into().unwrap()));
        let trouble = |verify_every, day: i64| {
            let (now, mut backup) = (day * 24 * HOUR, Backup { every: days(1), verify_every, ..Backup::default() });
            (backup.last_seconds, backup.verification.round_seconds) = (Some(now), Some(0));
            backup.status_in(&Stored::default(), at(now)).trouble.unwrap_or_default()
        };
        assert_eq!([trouble(days(30), 37), trouble(None, 900)], ["", ""]);
        assert!(trouble(days(30), 38).contains("not all been read back"));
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
        assert_eq!(trouble("receives", HOUR + 800), "");
        assert!(trouble("receives", HOUR + 900).contains("there is no copy yet"));
        assert_eq!(trouble("promoted", 4 * HOUR), "");
    }
}
