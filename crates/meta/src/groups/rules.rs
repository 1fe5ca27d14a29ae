//! Who is live, and whom the set can do without (design 5.3).

use crate::command::SetRefusal;
use crate::features::feature_level;
use crate::keys;
use crate::mutants::{Mutant, planted};
use crate::records::NodeEntry;
use crate::replay;
use crate::txn::Txn;
use crate::view::StateError;
use std::collections::BTreeMap;
use weft_types::map::{ClusterMap, DiskRecord, DiskState, Member, NodeState, PgRecord};
use weft_types::{DiskId, FeatureLevel, Incarnation, NodeId};

/// Which members are on a live node, under its current incarnation, on a good disk.
#[derive(Clone, Default, Debug)]
pub struct Liveness {
    live_nodes: BTreeMap<NodeId, Incarnation>,
    good_disks: BTreeMap<DiskId, NodeId>,
    /// Before `replay::COPIES_BY_BOX` two replicas in one box counted as two.
    counts_disks: bool,
}

impl Liveness {
    #[must_use]
    pub fn of_map(map: &ClusterMap) -> Self {
        let live = map.nodes.iter().filter(|n| n.state == NodeState::Live);
        let good = map.disks.iter().filter(|d| d.state == DiskState::Active);
        Self {
            live_nodes: live.map(|n| (n.id, n.incarnation)).collect(),
            good_disks: good.map(|d| (d.id, d.node)).collect(),
            counts_disks: false,
        }
    }

    pub(crate) fn load(txn: &Txn<'_>) -> Result<Self, StateError> {
        let nodes: Vec<NodeEntry> = txn.all(keys::NODES)?;
        let disks: Vec<DiskRecord> = txn.all(keys::DISKS)?;
        let live = nodes.iter().map(|n| &n.record).filter(|n| n.state == NodeState::Live);
        let good = disks.iter().filter(|d| d.state == DiskState::Active);
        Ok(Self {
            live_nodes: live.map(|n| (n.id, n.incarnation)).collect(),
            good_disks: good.map(|d| (d.id, d.node)).collect(),
            counts_disks: feature_level(txn)? < replay::COPIES_BY_BOX || planted(Mutant::CountDisksOfOneBox),
        })
    }

    /// For how many copies such members count.
    pub(super) fn copies(&self, pg: &PgRecord, is_such: impl Fn(&Member) -> bool) -> usize {
        if self.counts_disks {
            pg.members.iter().filter(|member| is_such(member)).count()
        } else {
            pg.boxes_with(is_such)
        }
    }

    /// A member whose disk was missing when its node registered has an old incarnation: it is not live.
    #[must_use]
    pub fn is_live(&self, member: &Member) -> bool {
        self.live_nodes.get(&member.node) == Some(&member.incarnation)
            && self.good_disks.get(&member.disk) == Some(&member.node)
    }

    #[must_use]
    pub fn incarnation(&self, node: NodeId) -> Option<Incarnation> {
        self.live_nodes.get(&node).copied()
    }

    /// The node of a good disk on a live node.
    #[must_use]
    pub fn node_of(&self, disk: DiskId) -> Option<NodeId> {
        self.good_disks.get(&disk).copied().filter(|node| self.live_nodes.contains_key(node))
    }

    pub fn live_nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.live_nodes.keys().copied()
    }
}

/// The members that keep their boxes from taking the replacement of `dead`, for two replicas in one box would die together. A move between two
/// disks of a box can leave two dead members there. The other one is in nobody's way then.
pub fn in_the_way<'g>(pg: &'g PgRecord, dead: &Member, live: &Liveness, used: FeatureLevel) -> Vec<&'g Member> {
    let knows_twins = used >= replay::DEAD_TWINS && !planted(Mutant::DeadTwinsStay);
    let is_dead_twin = |member: &Member| knows_twins && member.node == dead.node && !live.is_live(member);
    pg.members.iter().filter(|member| member.disk != dead.disk && !is_dead_twin(member)).collect()
}

/// Members that are neither lossy nor behind.
#[must_use]
pub fn level_count(pg: &PgRecord) -> usize {
    pg.members.iter().filter(|m| m.is_level()).count()
}

/// Whether the in-sync set may go on without this member (design 5.3): never below the minimum, for which lossy and
/// behind members do not count, and never without the last level member.
///
/// # Errors
/// The rule that forbids it.
pub fn may_remove(pg: &PgRecord, disk: DiskId, live: &Liveness) -> Result<(), SetRefusal> {
    let counts = |m: &Member| m.is_level() || (planted(Mutant::CountLossyTowardsMinimum) && m.is_in_sync());
    let left = live.copies(pg, |m| m.disk != disk && counts(m));
    if planted(Mutant::RemoveLastLevel) {
        return Ok(());
    }
    if left == 0 {
        return Err(SetRefusal::LastLevelMember);
    }
    if left < usize::from(pg.min_in_sync) {
        return Err(SetRefusal::BelowMinimum { level: left, minimum: pg.min_in_sync });
    }
    Ok(())
}
