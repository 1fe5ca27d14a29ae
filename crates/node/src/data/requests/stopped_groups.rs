//! Groups led here that can acknowledge no write, because fewer replicas than the minimum are up (design 5.3).
//!
//! A write that waits holds part of the room that all groups of this shard share. So the writes of such a group are refused, and wait at their
//! clients. Must not know: requests and their answers.

use crate::data::rights::applied_map::AppliedMap;
use std::collections::BTreeMap;
use std::time::Duration;
use weft_types::map::ClusterMap;
use weft_types::{BootTime, PgId};

/// A failover that is over by then costs no write a second transfer.
const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct StoppedGroups {
    since: BTreeMap<PgId, BootTime>,
}

impl StoppedGroups {
    pub(super) fn take_in(&mut self, map: &ClusterMap, applied: &AppliedMap, now: BootTime) {
        let led = map.pgs.iter().filter(|record| applied.leading.contains_key(&record.pg));
        let stopped = led.filter(|record| {
            let up = record.boxes_with(|member| member.is_level() && applied.facts.is_live(member));
            up < usize::from(record.min_in_sync)
        });
        self.since = stopped.map(|record| (record.pg, self.since.get(&record.pg).copied().unwrap_or(now))).collect();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.since.is_empty()
    }

    pub(super) fn contains(&self, pg: PgId) -> bool {
        self.since.contains_key(&pg)
    }

    pub(super) fn refuses(&self, pg: PgId, now: impl FnOnce() -> BootTime) -> bool {
        self.since.get(&pg).is_some_and(|since| now().since(*since) >= PATIENCE)
    }
}
