//! Which connection leads to which disk of which other shard, and who was heard from lately.
//!
//! Guarantees: everything to one disk leaves on the ordered channel of one connection, in order; a broken connection is known
//! at once. Must not know: how connections are made, what the messages mean.

use super::host::Link;
use std::collections::BTreeMap;
use std::time::Duration;
use weft_proto::replication::Envelope;
use weft_types::shard::ShardFacts;
use weft_types::{BootTime, DiskId, NodeId, ShardIndex};

/// A node heard from within this time is reachable (design 5.3); two keep-alives fit.
const HEARD_WITHIN: Duration = Duration::from_millis(1000);

pub(crate) struct Peers<L> {
    /// One for each shard of a node, the newest first: after a restart with other settings an old link may name the same disk.
    links: BTreeMap<NodeId, Vec<Heard<L>>>,
    /// On the client network, to the nodes that this shard has dialed and replicates with over another one.
    pub(crate) standbys: BTreeMap<NodeId, L>,
}

struct Heard<L> {
    link: L,
    facts: ShardFacts,
    count: u64,
    at: BootTime,
}

impl<L> Default for Peers<L> {
    fn default() -> Self {
        Self { links: BTreeMap::new(), standbys: BTreeMap::new() }
    }
}

impl<L: Link> Peers<L> {
    /// Takes a new connection into use in the place of an earlier one to that shard, or notes new facts of one that is in use.
    pub(crate) fn opened(&mut self, node: NodeId, facts: ShardFacts, link: L, now: BootTime) {
        let links = self.links.entry(node).or_default();
        if let Some(known) = links.iter_mut().find(|known| known.link == link) {
            known.facts = facts;
            return;
        }
        links.retain(|known| known.facts.index != facts.index);
        links.insert(0, Heard { link, facts, count: 0, at: now });
    }

    pub(crate) fn closed(&mut self, node: NodeId, link: &L) {
        self.links.entry(node).or_default().retain(|known| known.link != *link);
    }

    /// To the shard that has this disk of that node.
    pub(crate) fn link(&self, node: NodeId, disk: DiskId) -> Option<&L> {
        self.links.get(&node)?.iter().find(|known| known.facts.has(disk)).map(|known| &known.link)
    }

    pub(crate) fn links_to(&self, node: NodeId) -> impl Iterator<Item = &L> {
        self.links.get(&node).into_iter().flatten().map(|known| &known.link)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &L> {
        self.links.values().flatten().map(|known| &known.link)
    }

    /// The disks of a node's shards that have a link.
    pub(crate) fn disks_of(&self, node: NodeId) -> impl Iterator<Item = (DiskId, ShardIndex)> {
        let shards = self.links.get(&node).into_iter().flatten().map(|known| &known.facts);
        shards.flat_map(|facts| facts.disks.iter().map(|disk| (*disk, facts.index)))
    }

    /// Shards without a link, of nodes to which another link works: a firewall blocks their ports.
    pub(crate) fn unlinked_shards(&self, own: NodeId) -> usize {
        let unlinked = |(node, links): (&NodeId, &Vec<Heard<L>>)| {
            let count = links.first().map_or(0, |newest| usize::from(newest.facts.count));
            count.saturating_sub(links.len() + usize::from(*node == own))
        };
        self.links.iter().map(unlinked).sum()
    }

    /// Whether it was queued.
    pub(crate) fn send(&self, node: NodeId, envelope: &Envelope) -> bool {
        self.link(node, envelope.to).is_some_and(|link| link.send(envelope))
    }

    /// Nodes heard from lately. Called at every tick.
    pub(crate) fn reachable(&mut self, now: BootTime) -> Vec<NodeId> {
        let mut reachable = Vec::with_capacity(self.links.len());
        for (node, links) in &mut self.links {
            for heard in links.iter_mut() {
                match heard.link.heard_count() {
                    Some(count) if count == heard.count => {}
                    count => {
                        heard.count = count.unwrap_or_default();
                        heard.at = now;
                    }
                }
            }
            if links.iter().any(|heard| heard.link.is_open() && now.since(heard.at) < HEARD_WITHIN) {
                reachable.push(*node);
            }
        }
        reachable
    }
}
