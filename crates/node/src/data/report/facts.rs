//! What heartbeats carry: whom this node hears, its free space, and the groups that do not serve fully.

use crate::data::group_key::GroupKey;
use crate::data::groups::Machines;
use crate::data::host::Host;
use std::sync::PoisonError;
use weft_proto::sickness::DiskVitals;
use weft_replication::RoleStatus;
use weft_types::PgId;

/// Ticks between two looks at every group.
const TICKS_PER_LOOK: u64 = 5;

/// At every tick, which are counted.
pub(crate) fn publish<H: Host>(machines: &mut Machines<'_, H>, ticks: u64) {
    let mut reachable = machines.peers.reachable(machines.host.now());
    reachable.retain(|node| *node != machines.settings.node);
    let troubled = (ticks % TICKS_PER_LOOK == 1).then(|| troubled(machines));
    let free_bytes = machines.disks.healthy().map(|(id, disk)| (id, disk.store.space().writable_bytes())).collect();
    let vitals = machines.disks.healthy().map(|(id, disk)| DiskVitals {
        disk: id,
        work: disk.latency.work,
        stalled_ms: u64::try_from(disk.latency.observed_stall.as_millis()).unwrap_or(u64::MAX),
    });
    let mut facts = machines.control.status.facts.lock().unwrap_or_else(PoisonError::into_inner);
    facts.vitals.disks = vitals.collect();
    facts.reachable = reachable;
    facts.free_bytes = free_bytes;
    if let Some(troubled) = troubled {
        facts.troubled = troubled;
    }
}

/// Groups led here that do not serve fully, and why.
pub(super) fn troubled<H: Host>(machines: &Machines<'_, H>) -> Vec<(PgId, String)> {
    let mut troubled = Vec::new();
    for (pg, disk) in &machines.map.leading {
        let key = GroupKey { pg: *pg, disk: *disk };
        let why = match machines.groups.groups.get(&key).map(|group| group.replica.status().role) {
            Some(RoleStatus::Primary { trouble: None, .. }) => continue,
            Some(RoleStatus::Primary { trouble: Some(why), .. }) => why,
            Some(RoleStatus::Member) => "it has not taken the lead yet".to_owned(),
            Some(RoleStatus::Ended) => "its disk has failed, or the node stops".to_owned(),
            None => "it is not open".to_owned(),
        };
        troubled.push((*pg, why));
    }
    troubled.sort();
    troubled
}
