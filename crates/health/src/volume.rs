//! The health of one volume: how many of its placement groups are in sync, degraded, blocked for writes or down, and why.

use crate::finding::{Reason, without_numbers};
use crate::inactive_groups;
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use weft_admin::Admin;
use weft_command::Outcome;
use weft_proto::admin::ClusterStatus;
use weft_types::map::{ClusterMap, NodeState, VolumeRecord};
use weft_types::{NodeId, PgId, PgRecord};

/// A new volume's groups need a moment until their primaries serve; the command waits so long before it says otherwise.
const NEW_VOLUME_SERVES_WITHIN: Duration = Duration::from_secs(10);
const NEW_VOLUME_POLL: Duration = Duration::from_millis(50);

/// Where the groups of a volume stand, in counts and in sentences.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct VolumeHealth {
    pub groups: usize,
    /// All replicas in sync.
    pub full: usize,
    /// Serving, with fewer replicas than asked for.
    pub degraded: usize,
    /// Reads go on, writes wait.
    pub writes_wait: usize,
    /// Nothing is served.
    pub down: usize,
    /// All of them while there is no metadata leader: the map then says nothing about the present.
    pub unknown: usize,
    pub reasons: Vec<String>,
    /// The reasons that are about placement groups, with their keys.
    #[serde(skip)]
    pub(crate) of_groups: Vec<Reason>,
}

pub(crate) fn is_live(node: NodeId, map: &ClusterMap) -> bool {
    map.nodes.iter().any(|n| n.id == node && n.state == NodeState::Live)
}

/// The number of live nodes with a replica that is up to date.
pub(crate) fn up_to_date(group: &PgRecord, map: &ClusterMap) -> usize {
    group.boxes_with(|m| m.is_level() && is_live(m.node, map))
}

pub(crate) fn serves(group: &PgRecord, map: &ClusterMap) -> bool {
    group.levelled_epoch == group.epoch && group.primary_member().is_some_and(|m| is_live(m.node, map))
}

impl VolumeHealth {
    #[must_use]
    pub fn of(volume: &VolumeRecord, status: &ClusterStatus) -> Self {
        Self::excusing(volume, status, &BTreeSet::new())
    }

    /// The groups in `handovers` count as serving.
    pub(crate) fn excusing(volume: &VolumeRecord, status: &ClusterStatus, handovers: &BTreeSet<PgId>) -> Self {
        let mut health = Self::default();
        let map = &status.map;
        if status.leader.is_none() {
            let groups = usize::from(volume.pg_count);
            let why = "the state of the replicas is unknown while a majority of the voters is down or unreachable";
            return Self { groups, unknown: groups, reasons: vec![why.to_owned()], ..health };
        }
        let mut silent = Vec::new();
        for group in map.pgs.iter().filter(|g| g.pg.volume == volume.id) {
            health.groups += 1;
            let level = up_to_date(group, map);
            if !serves(group, map) && !handovers.contains(&group.pg) {
                health.down += 1;
                silent.push(group);
            } else if level < usize::from(group.min_in_sync) {
                health.writes_wait += 1;
            } else if level < usize::from(group.replicas) {
                health.degraded += 1;
            } else {
                health.full += 1;
            }
        }
        health.of_groups = inactive_groups::reasons(&silent, map);
        if health.writes_wait > 0 {
            let key = "writes to # placement groups wait: fewer than # in-sync replicas are up (reads go on)";
            let text = format!(
                "writes to {} placement groups wait: fewer than {} in-sync replicas are up (reads go on)",
                health.writes_wait, volume.min_in_sync
            );
            health.of_groups.push(Reason { key: key.to_owned(), text });
        }
        health.of_groups.extend(health.lacking(volume));
        health.reasons.extend(Self::away(map));
        health.reasons.extend(health.of_groups.iter().map(|reason| reason.text.clone()));
        health
    }

    /// That copies are missing, which are mostly being made.
    #[must_use]
    pub(crate) fn lacking(&self, volume: &VolumeRecord) -> Option<Reason> {
        (self.degraded > 0).then(|| Reason {
            key: format!(
                "# placement groups have fewer than # replicas in sync: see `weft volume heal {}`",
                without_numbers(&volume.name)
            ),
            text: format!(
                "{} placement groups have fewer than {} replicas in sync: see `weft volume heal {}`",
                self.degraded, volume.replicas, volume.name
            ),
        })
    }

    /// Who is missing, if anybody is.
    #[must_use]
    pub(crate) fn away(map: &ClusterMap) -> Option<String> {
        let down = map.nodes.iter().filter(|n| n.state == NodeState::Down).map(|n| n.name.as_str());
        let down: Vec<&str> = down.collect();
        (!down.is_empty()).then(|| format!("{} is down: start it again, or replace it", down.join(", ")))
    }

    #[must_use]
    pub fn summary(&self) -> String {
        if self.unknown > 0 {
            "unknown: no metadata leader".to_owned()
        } else if self.down > 0 {
            format!("{} of {} groups down", self.down, self.groups)
        } else if self.writes_wait > 0 {
            format!("writes wait in {} of {} groups", self.writes_wait, self.groups)
        } else if self.degraded > 0 {
            format!("degraded: {} of {} groups lack replicas", self.degraded, self.groups)
        } else {
            "healthy".to_owned()
        }
    }
}

/// Gives the groups of a new volume the moment that their primaries need. Whether all of them serve.
///
/// # Errors
/// When no node answers.
pub fn wait_until_it_serves(admin: &Admin, volume: &VolumeRecord) -> Outcome<bool> {
    let by = Instant::now() + NEW_VOLUME_SERVES_WITHIN;
    loop {
        let health = VolumeHealth::of(volume, &admin.status()?);
        if health.groups > 0 && health.down == 0 && health.unknown == 0 {
            return Ok(true);
        }
        if Instant::now() >= by {
            return Ok(false);
        }
        std::thread::sleep(NEW_VOLUME_POLL);
    }
}
