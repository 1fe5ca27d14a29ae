//! Nodes that the map calls live and this mount cannot reach, and the nodes that relay its requests to them (design 13.4).
//!
//! Guarantees: as long as nothing is answered, the direct path and every other live node are tried in turn; a direct path that fails again
//! and again is avoided for longer each time. Must not know: what a request is.

use super::route::Target;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use weft_types::map::{ClusterMap, NodeState};
use weft_types::{BootTime, Incarnation, NodeId};

/// After its second failure a direct path is avoided for this long, and then twice as long each time.
const FIRST_HOLD: Duration = Duration::from_secs(5);
const MOST_DOUBLINGS: u32 = 6;
/// A path that has not failed for this long starts afresh.
const FORGIVEN_AFTER: Duration = Duration::from_secs(900);

#[derive(Clone, Copy, Debug)]
struct Detour {
    incarnation: Incarnation,
    /// `None`: the direct path.
    via: Option<NodeId>,
    failed_at: BootTime,
    /// How often the mount has returned to the direct path because it worked.
    returns: u32,
}

#[derive(Default, Debug)]
pub(super) struct Detours(BTreeMap<NodeId, Detour>);

fn live(map: &ClusterMap) -> impl Iterator<Item = &weft_types::map::NodeRecord> {
    map.nodes.iter().filter(|node| node.state == NodeState::Live)
}

impl Detours {
    /// The node that relays requests for the target, and its data port.
    pub(super) fn relay(&self, target: &Target, map: &ClusterMap) -> Option<(NodeId, SocketAddr)> {
        let via = self.0.get(&target.node).filter(|detour| detour.incarnation == target.incarnation)?.via?;
        live(map).find(|node| node.id == via).map(|node| (via, node.data_address))
    }

    /// A request for the target got no answer, on the path through `via`.
    pub(super) fn failed(&mut self, target: &Target, via: Option<NodeId>, map: &ClusterMap, now: BootTime) {
        if self.relay(target, map).map(|(node, _)| node) != via {
            return;
        }
        let next = live(map).map(|node| node.id).filter(|node| *node != target.node && Some(*node) > via).min();
        let is_remembered =
            |known: &&Detour| known.incarnation == target.incarnation && now.since(known.failed_at) < FORGIVEN_AFTER;
        let returns = self.0.get(&target.node).filter(is_remembered).map_or(0, |known| known.returns);
        self.0.insert(target.node, Detour { incarnation: target.incarnation, via: next, failed_at: now, returns });
    }

    /// The node has answered a probe. Whether requests go to it directly from now on.
    pub(super) fn reached(&mut self, node: NodeId, incarnation: Incarnation, now: BootTime) -> bool {
        let is_in_use = |detour: &&mut Detour| detour.incarnation == incarnation && detour.via.is_some();
        let Some(detour) = self.0.get_mut(&node).filter(is_in_use) else { return true };
        let hold = detour
            .returns
            .checked_sub(1)
            .map_or(Duration::ZERO, |relapses| FIRST_HOLD * (1 << relapses.min(MOST_DOUBLINGS)));
        if now.since(detour.failed_at) >= hold {
            (detour.via, detour.returns) = (None, detour.returns.saturating_add(1));
        }
        detour.via.is_none()
    }

    /// The live nodes that are reached through a relay.
    pub(super) fn unreached(&self, map: &ClusterMap) -> Vec<NodeId> {
        let is_relayed = |id, incarnation| {
            self.0.get(&id).is_some_and(|detour| detour.incarnation == incarnation && detour.via.is_some())
        };
        live(map).filter(|node| is_relayed(node.id, node.incarnation)).map(|node| node.id).collect()
    }
}
