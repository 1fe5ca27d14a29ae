//! The newest map that this node has taken in, in the form in which its decisions ask it.
//!
//! Guarantees: all of it is of one version. Must not know: what a newer map changes of machines (`groups::placement`).

use super::doors::Doors;
use crate::data::group_key::GroupKey;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use weft_replication::ClusterFacts;
use weft_store::Readers;
use weft_types::map::{ClusterMap, DiskState, Member, MemberState, NodeState};
use weft_types::{DiskId, MapVersion, NodeId, PgId, PgRecord, SessionId, SessionOwner, VolumeId};

#[derive(Default)]
pub(crate) struct AppliedMap {
    /// None before the first one.
    pub(crate) map: Option<Arc<ClusterMap>>,
    pub(crate) facts: Arc<ClusterFacts>,
    /// The local member that leads a group.
    pub(crate) leading: HashMap<PgId, DiskId>,
    /// The same of groups that other shards of this node lead.
    pub(crate) led_by_siblings: HashMap<PgId, DiskId>,
    /// Whether a replica is being resynced anywhere in the cluster.
    pub(crate) has_resync: bool,
    /// Groups whose primary is to make room for another.
    moving: HashSet<PgId>,
    /// Groups with a member that is not level.
    lagging: HashSet<PgId>,
    /// The node of every disk.
    pub(crate) homes: HashMap<DiskId, NodeId>,
    /// Whom the port serves.
    pub(crate) doors: Doors,
    /// Who speaks for each live session.
    pub(crate) owners: HashMap<SessionId, SessionOwner>,
}

impl AppliedMap {
    pub(crate) fn of(map: &Arc<ClusterMap>, own: NodeId, is_local: impl Fn(DiskId) -> bool) -> Self {
        let volumes: HashSet<VolumeId> = map.volumes.iter().map(|volume| volume.id).collect();
        let led = map.pgs.iter().filter(|record| volumes.contains(&record.pg.volume));
        let led = led.filter_map(|record| Some((record.pg, record.primary_member()?)));
        let of_siblings = led.clone().filter(|(_, primary)| primary.node == own && !is_local(primary.disk));
        Self {
            map: Some(Arc::clone(map)),
            facts: Arc::new(facts(map)),
            leading: led.map(|(pg, primary)| (pg, primary.disk)).filter(|(_, disk)| is_local(*disk)).collect(),
            led_by_siblings: of_siblings.map(|(pg, primary)| (pg, primary.disk)).collect(),
            has_resync: map
                .pgs
                .iter()
                .flat_map(|record| &record.members)
                .any(|member| member.state == MemberState::Syncing),
            moving: map.pgs.iter().filter(|record| record.pending_move.is_some()).map(|record| record.pg).collect(),
            lagging: map
                .pgs
                .iter()
                .filter(|record| !record.members.iter().all(Member::is_level))
                .map(|record| record.pg)
                .collect(),
            homes: map.disks.iter().map(|disk| (disk.id, disk.node)).collect(),
            doors: Doors::of(map),
            owners: map.live_sessions.iter().map(|live| (live.id, live.owner)).collect(),
        }
    }

    /// The version that rules decisions here.
    pub(crate) fn version(&self) -> MapVersion {
        self.facts.version
    }

    /// Whether this replica leads, and nobody is about to take over.
    pub(crate) fn goes_on_leading(&self, key: GroupKey) -> bool {
        self.leading.get(&key.pg) == Some(&key.disk) && !self.moving.contains(&key.pg)
    }

    pub(crate) fn readers(&self, key: GroupKey) -> Readers {
        let leads_laggard = self.leading.get(&key.pg) == Some(&key.disk) && self.lagging.contains(&key.pg);
        if leads_laggard { Readers::ClientsAndLaggard } else { Readers::Clients }
    }

    pub(crate) fn record(&self, pg: PgId) -> Option<&PgRecord> {
        self.map.as_ref()?.pgs.iter().find(|record| record.pg == pg)
    }
}

fn facts(map: &ClusterMap) -> ClusterFacts {
    let mut sessions_of: BTreeMap<VolumeId, BTreeSet<SessionId>> = BTreeMap::new();
    for live in &map.live_sessions {
        sessions_of.entry(live.volume).or_default().insert(live.id);
    }
    ClusterFacts {
        version: map.version,
        live_sessions: map.live_sessions.iter().map(|live| live.id).collect(),
        live_nodes: map.nodes.iter().filter(|n| n.state == NodeState::Live).map(|n| n.id).collect(),
        gone_disks: map.disks.iter().filter(|disk| disk.state != DiskState::Active).map(|disk| disk.id).collect(),
        capacities_bytes: map.disks.iter().map(|disk| (disk.id, disk.capacity_bytes)).collect(),
        forced: map.forced.iter().copied().collect(),
        recoveries: map.recoveries.iter().map(|recovery| (recovery.pg, *recovery)).collect(),
        sessions_of,
        quarantined_nodes: BTreeSet::new(),
    }
}
