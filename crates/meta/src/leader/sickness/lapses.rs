//! Whether a node's leases expire more often than those of its peers.

use crate::leader::events::Facts;
use crate::mutants::{Mutant, planted};
use crate::quarantine::{FLAPPING_OUTAGES, FLAPPING_WITHIN_SECONDS};
use weft_proto::sickness::Outages;
use weft_types::NodeId;
use weft_types::map::NodeState;

pub(super) fn stands_out(facts: &Facts, own: &Outages) -> bool {
    let from_seconds = own.lapsed_at_seconds.last().map_or(0, |last| last.saturating_sub(FLAPPING_WITHIN_SECONDS));
    let lapses = |node: NodeId| {
        let times = facts.outages.iter().filter(|of| of.node == node).flat_map(|of| &of.lapsed_at_seconds);
        times.filter(|at| **at > from_seconds).count()
    };
    let peers = facts.map.nodes.iter().filter(|node| node.id != own.node && node.state != NodeState::Removed);
    let mut of_peers: Vec<usize> = peers.map(|node| lapses(node.id)).collect();
    of_peers.sort_unstable();
    // The upper median, because the leader never finds its own lease expired.
    let usual = of_peers.get(of_peers.len() / 2).copied().unwrap_or(0);
    own.lapsed_at_seconds.len() >= FLAPPING_OUTAGES + 2 * usual || planted(Mutant::BlameAllLapses)
}
