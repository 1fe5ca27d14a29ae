//! The snapshots, schedules, replications and backups of all volumes, and the findings about those that are late or fail.
//!
//! They are read without a session: a health check commits nothing, and appears in no list of clients.

use crate::finding::{Finding, Severity};
use crate::observation::Observation;
use jiff::Timestamp;
use serde::Serialize;
use weft_admin::Admin;
use weft_backup::TreePath;
use weft_backup::replication::Role;
use weft_backup::status::Stored;
use weft_command::{Failure, Outcome, While};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::namespace::{NamespaceReply, Query};
use weft_types::VolumeId;
use weft_types::limits::SNAPSHOTS_PAGE;
use weft_types::map::VolumeState;

/// The timers try again each minute, so one failed run raises no alarm.
const RETRY_SECONDS: i64 = 150;
const SCHEDULE: &str = "schedule of ";
const REPLICATION: &str = "replication of ";
const BACKUP: &str = "backup of ";
const UNKNOWN: &str = "backups of ";

/// Of the volumes that could be read.
#[derive(Clone, Default, Debug, Serialize)]
pub struct Backups {
    /// Each volume, with its snapshots.
    pub snapshots: Vec<(String, Vec<SnapshotState>)>,
    pub schedules: Vec<ScheduleState>,
    pub replications: Vec<ReplicationState>,
    pub backups: Vec<BackupState>,
    /// The paths that need no backup.
    pub waived: Vec<String>,
    /// The other volumes, each with the reason.
    pub unknown: Vec<(String, String)>,
}

#[derive(Clone, Debug, Serialize)]
pub struct SnapshotState {
    pub name: String,
    /// `VOLUME` or `VOLUME/PATH`, as commands take it.
    pub of: String,
    pub taken_seconds: i64,
    pub size_bytes: u64,
}

#[derive(Clone, Debug, Serialize)]
pub struct ScheduleState {
    pub of: String,
    pub every_seconds: u64,
    pub keep: String,
    pub snapshots: usize,
    pub newest_seconds: Option<i64>,
    pub trouble: Option<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct ReplicationState {
    pub of: String,
    pub role: &'static str,
    pub every_seconds: u64,
    pub lag_seconds: Option<u64>,
    pub trouble: Option<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct BackupState {
    pub of: String,
    pub repository: String,
    pub every_seconds: Option<u64>,
    pub age_seconds: Option<u64>,
    /// Of the last full verification.
    pub verified_age_seconds: Option<u64>,
    pub trouble: Option<String>,
}

impl Backups {
    /// `None` without a metadata leader.
    #[must_use]
    pub fn read(admin: &Admin, observed: &Observation) -> Option<Self> {
        observed.status.leader?;
        let mut backups = Self::default();
        let mut unanswered = None;
        for volume in observed.status.map.volumes.iter().filter(|volume| volume.state == VolumeState::Active) {
            // Each further volume would wait for its timeout too.
            let stored = unanswered.clone().map_or_else(|| read(admin, volume.id).map_err(|why| why.to_string()), Err);
            unanswered = stored.as_ref().err().cloned();
            let added = stored.and_then(|stored| backups.add(&volume.name, &stored).map_err(|why| why.to_string()));
            backups.unknown.extend(added.err().map(|why| (volume.name.clone(), why)));
        }
        Some(backups)
    }

    fn add(&mut self, volume: &str, stored: &Stored) -> weft_backup::Result {
        let (schedules, replications, now) = (stored.schedules()?, stored.replications()?, Timestamp::now());
        let of = |path: &TreePath| if path.is_root() { volume.to_owned() } else { format!("{volume}{path}") };
        let snapshots = stored.snapshots.iter().map(|snapshot| SnapshotState {
            name: snapshot.name.clone(),
            of: of(&TreePath::of(snapshot)),
            taken_seconds: snapshot.taken.seconds,
            size_bytes: snapshot.size_bytes,
        });
        self.snapshots.push((volume.to_owned(), snapshots.collect()));
        self.schedules.extend(schedules.iter().map(|schedule| {
            let status = schedule.status_in(stored, now);
            ScheduleState {
                of: of(&schedule.path),
                every_seconds: schedule.every.seconds(),
                keep: schedule.keep.to_string(),
                snapshots: status.snapshots.len(),
                newest_seconds: status.snapshots.last().map(|newest| newest.taken.seconds),
                trouble: status.trouble,
            }
        }));
        self.replications.extend(replications.iter().map(|replication| {
            let status = replication.status_in(stored, now);
            ReplicationState {
                of: of(&replication.path),
                role: match replication.role {
                    Role::Sends(_) => "sends",
                    Role::Receives => "receives",
                    Role::Promoted => "promoted",
                },
                every_seconds: replication.every.seconds(),
                lag_seconds: status.lag_seconds,
                trouble: status.trouble,
            }
        }));
        self.waived.extend(stored.waivers()?.iter().map(|waiver| of(&waiver.path)));
        self.backups.extend(stored.backups()?.into_iter().map(|backup| {
            let status = backup.status_in(stored, now);
            BackupState {
                of: of(&backup.path),
                repository: backup.repository.replace(char::is_control, "?"),
                every_seconds: backup.every.map(weft_backup::Interval::seconds),
                age_seconds: status.age_seconds,
                verified_age_seconds: status.verified_age_seconds,
                trouble: status.trouble,
            }
        }));
        Ok(())
    }

    pub(crate) fn findings(&self) -> impl Iterator<Item = Finding> {
        let schedules = self.schedules.iter().map(|one| (SCHEDULE, &one.of, &one.trouble));
        let replications = self.replications.iter().map(|one| (REPLICATION, &one.of, &one.trouble));
        let failing = schedules.chain(replications).filter_map(|(kind, of, trouble)| {
            let what = format!("the {kind}{of} does not work: {}", trouble.as_ref()?);
            Some(Finding::new(Severity::Problem, format!("{kind}{of}"), what).at(of))
        });
        let backups = self.backups.iter().filter_map(|BackupState { of, repository, trouble, .. }| {
            let what = format!("the {BACKUP}{of} to {repository} does not work: {}", trouble.as_ref()?);
            Some(Finding::new(Severity::Problem, format!("{BACKUP}{of} to {repository}"), what).at(of))
        });
        let unknown = self.unknown.iter().map(|(volume, why)| {
            let what = format!("it is unknown whether the schedules and replications of {volume} work: {why}");
            Finding::new(Severity::Warning, format!("{UNKNOWN}{volume}"), what).at(volume)
        });
        failing.chain(backups).chain(unknown).map(|finding| Finding { passes_within_seconds: RETRY_SECONDS, ..finding })
    }
}

/// Whether the finding `unknown` says that the volume could not be read which the finding `about` concerns.
pub(crate) fn hides(unknown: &str, about: &str) -> bool {
    let place = [SCHEDULE, REPLICATION, BACKUP].into_iter().find_map(|kind| about.strip_prefix(kind));
    place.is_some_and(|place| place.split(['/', ' ']).next() == unknown.strip_prefix(UNKNOWN))
}

/// # Errors
/// When the metadata leader does not answer, or refuses.
pub fn read(admin: &Admin, volume: VolumeId) -> Outcome<Stored> {
    const DOING: &str = "read the volume's snapshots and settings";
    let unexpected = || Failure::failed(format!("could not {DOING}: use the version of weft that the nodes run"));
    let ask = |query| match admin.control(ControlRequest::Query { volume, query }, DOING)? {
        ControlReply::Namespace(reply) => Ok(*reply),
        ControlReply::Refused(why) => Ok(Err(why)),
        _ => Err(unexpected()),
    };
    let mut stored = Stored::default();
    loop {
        let (prefix, after) = (Vec::new(), stored.root.keys().next_back().cloned().unwrap_or_default());
        match ask(Query::JobSettings { prefix, after })?.doing(DOING)? {
            NamespaceReply::JobSettings(page) if page.is_empty() => break,
            NamespaceReply::JobSettings(page) => stored.root.extend(page),
            _ => return Err(unexpected()),
        }
    }
    loop {
        let after = stored.snapshots.last().map(|last| last.name.clone()).unwrap_or_default();
        let NamespaceReply::Snapshots(page) = ask(Query::Snapshots { after })?.doing(DOING)? else {
            return Err(unexpected());
        };
        let is_last = page.len() < SNAPSHOTS_PAGE;
        stored.snapshots.extend(page);
        if is_last {
            stored.snapshots.sort_unstable_by_key(|snapshot| snapshot.directory);
            return Ok(stored);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_that_cannot_be_read_hides_only_its_own_schedules_and_replications() {
        let hidden = ["schedule of vms", "replication of vms/web", "schedule of vms2", "node vms"];
        assert_eq!(hidden.map(|about| hides("backups of vms", about)), [true, true, false, false]);
        assert!(!hides("node vms", "schedule of vms"));
    }
}
