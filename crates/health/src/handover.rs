//! Tells an election or a planned change of primary from an outage, by observing until it has ended.
//!
//! Guarantees: a placement group is excused only if all its replicas are up to date, and it served at an earlier observation of the
//! same call. So a healthy cluster has all replicas in sync, and a handover that hangs is a problem.

use crate::observation::{Observation, observe};
use crate::volume::{VolumeHealth, serves, up_to_date};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use weft_admin::Admin;
use weft_command::Outcome;
use weft_types::PgId;

/// An election or a handover takes less than a second, and a repeated one less than this.
const ENDS_WITHIN: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(200);

/// As [`observe`], but waits for an election or a handover that is under way.
///
/// # Errors
/// When no node answers.
pub fn observe_settled(admin: &Admin) -> Outcome<Observation> {
    let deadline = Instant::now() + ENDS_WITHIN;
    let mut handovers = Handovers::default();
    loop {
        // Without a leader, a full observation waits for the nodes that are down.
        while admin.status()?.leader.is_none() && Instant::now() < deadline {
            std::thread::sleep(POLL);
        }
        let mut observed = observe(admin)?;
        let is_settled = observed.status.leader.is_some() && handovers.have_ended(&mut observed);
        if is_settled || Instant::now() >= deadline {
            return Ok(observed);
        }
        std::thread::sleep(POLL);
    }
}

#[derive(Default)]
pub(crate) struct Handovers {
    /// The groups that were changing their primary at every observation so far.
    unfinished: Option<BTreeSet<PgId>>,
}

impl Handovers {
    /// Also excuses the handovers that began since the first observation: during a rebalance, one is always under way.
    pub(crate) fn have_ended(&mut self, observed: &mut Observation) -> bool {
        let (status, map) = (&observed.status, &observed.status.map);
        let troubled: BTreeSet<PgId> =
            observed.reports.iter().flat_map(|(_, report)| &report.troubled_pgs).map(|(pg, _)| *pg).collect();
        let complete = map.pgs.iter().filter(|group| up_to_date(group, map) >= usize::from(group.replicas));
        let changing = complete.filter(|group| !serves(group, map) || troubled.contains(&group.pg));
        let changing: BTreeSet<PgId> = changing.map(|group| group.pg).collect();
        let unfinished = self.unfinished.get_or_insert_with(|| changing.clone());
        unfinished.retain(|pg| changing.contains(pg));
        let excused = &changing - unfinished;
        observed.volumes =
            map.volumes.iter().map(|v| (v.name.clone(), VolumeHealth::excusing(v, status, &excused))).collect();
        for (_, report) in &mut observed.reports {
            report.troubled_pgs.retain(|(pg, _)| !excused.contains(pg));
        }
        unfinished.is_empty()
    }
}
