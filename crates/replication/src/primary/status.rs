//! What people are told of a primary.

use super::Primary;
use super::gate::Phase;
use crate::events::GroupMap;
use weft_proto::admin::HealProgress;
use weft_types::{BootTime, DiskId, Epoch, LogPosition, PgId};

impl Primary {
    pub const fn epoch(&self) -> Epoch {
        self.log.epoch
    }

    pub const fn acknowledged(&self) -> LogPosition {
        self.log.acked
    }

    pub const fn readable(&self) -> LogPosition {
        self.log.readable
    }

    pub fn heal_progress(&self, pg: PgId, now: BootTime) -> Option<HealProgress> {
        self.resync.heal_progress(pg, now)
    }

    pub fn is_rewriting(&self) -> bool {
        self.rewrites.is_busy()
    }

    pub fn resyncs_awaiting_space(&self) -> Vec<DiskId> {
        self.members.peers.iter().filter(|peer| peer.live && peer.awaits_space()).map(|peer| peer.disk).collect()
    }

    /// Why the group does not serve fully.
    pub fn trouble(&self, map: Option<&GroupMap>) -> Option<String> {
        match self.gate.phase {
            Phase::Peering => {
                Some(format!("peering at epoch {}: {}", self.log.epoch, self.peering.describe(&self.members)))
            }
            Phase::Moved => Some("the primary is being moved".to_owned()),
            Phase::Serving => {
                let map = map?;
                if map.is_unheard() {
                    return Some("it waits until its forced replica has caught up on deletions".to_owned());
                }
                let record = &map.record;
                let up_to_date = record.boxes_with(|m| m.is_level());
                if up_to_date < usize::from(record.min_in_sync) {
                    let min = record.min_in_sync;
                    return Some(format!(
                        "writes wait: {up_to_date} in-sync replicas are up to date, the minimum is {min}"
                    ));
                }
                if self.requests.queue.is_full() {
                    return Some("its queue is full".to_owned());
                }
                let silent = self.members.peers.iter().find(|p| p.counts() && !p.is_joined());
                silent.map(|p| format!("waits for the replica on disk {}", p.disk))
            }
        }
    }
}
