//! What other nodes say to machines of this one, and what machines hear of connections.
//!
//! Guarantees: a node speaks for its own disks only, and to this run of the node only. Must not know: what a message means.

use super::Machines;
use crate::data::group_key::GroupKey;
use crate::data::host::Host;
use crate::data::peers::Peers;
use crate::data::rights::run::Stage;
use std::time::{Duration, Instant};
use weft_proto::replication::{Envelope, Message};
use weft_replication::{Action, Event};
use weft_types::shard::ShardFacts;
use weft_types::{DiskId, LogPosition, NodeId};

impl<H: Host> Machines<'_, H> {
    pub(crate) fn peer_message(&mut self, from: NodeId, envelope: Envelope) {
        self.counters.peer_messages += 1;
        // The certificate says which node this is; it may speak for its own disks only.
        if self.run.stage == Stage::Unregistered
            || self.run.stage == Stage::Stopped
            || self.map.homes.get(&envelope.from) != Some(&from)
            || envelope.to_incarnation != self.run.incarnation
        {
            self.counters.peer_messages_refused += 1;
            return;
        }
        if let Message::JournalPressure { spacing_us } = envelope.message {
            return self.disks.pacing.heard(envelope.from, Duration::from_micros(spacing_us.into()), self.host.now());
        }
        if let Message::PoolPressure(pressure) = envelope.message {
            return self.disks.pools.heard(envelope.from, pressure, self.host.now());
        }
        let key = GroupKey { pg: envelope.pg, disk: envelope.to };
        let began = Instant::now();
        let is_append = matches!(envelope.message, Message::Append(_));
        trace_append(from, &envelope);
        self.step(key, Event::Peer(envelope));
        if is_append {
            self.counters.backup_append.took(began.elapsed());
        }
    }

    /// A link in the place of an earlier one to this shard, if there was one. That is left to end by itself.
    pub(crate) fn link_opened(&mut self, peer: NodeId, facts: ShardFacts, link: H::Link) {
        let now = self.host.now();
        self.change_links(peer, |peers| peers.opened(peer, facts, link, now));
    }

    pub(crate) fn link_closed(&mut self, peer: NodeId, link: &H::Link) {
        self.change_links(peer, |peers| peers.closed(peer, link));
    }

    /// Tells every machine whose way to a member on that node changes by it.
    fn change_links(&mut self, node: NodeId, change: impl FnOnce(&mut Peers<H::Link>)) {
        let groups = self.groups.groups.iter();
        let members = groups.flat_map(|(key, group)| group.others.iter().map(move |(disk, home)| (*key, *disk, *home)));
        let members = members.filter(|(_, _, home)| *home == node);
        let mut ways: Vec<_> =
            members.map(|(key, disk, _)| (key, disk, self.peers.link(node, disk).cloned())).collect();
        change(self.peers);
        ways.retain(|(_, disk, before)| self.peers.link(node, *disk) != before.as_ref());
        let lost = ways.iter().filter(|(_, _, before)| before.is_some());
        self.groups.news.extend(lost.map(|(key, disk, _)| (*key, Event::PeerDown(*disk))));
        let gained = ways.iter().filter(|(_, disk, _)| self.peers.link(node, *disk).is_some());
        self.groups.news.extend(gained.map(|(key, disk, _)| (*key, Event::PeerUp(*disk))));
    }

    /// Whether this shard speaks for a disk of that node.
    pub(crate) fn is_here(&self, node: NodeId, disk: DiskId) -> bool {
        node == self.settings.node && (self.settings.shards == 1 || self.disks.has(disk))
    }
}

/// What the primary had committed when it sent these entries. `None` for any other event.
pub(super) const fn committed_by(event: &Event) -> Option<LogPosition> {
    match event {
        Event::Peer(Envelope { message: Message::Append(append), .. }) => Some(append.committed),
        _ => None,
    }
}

/// A replica gets what it has missed in two ways: as copies of blocks, and as entries from the primary's journal that were committed without it.
pub(super) fn resynced_bytes(actions: &[Action], committed: LogPosition) -> u64 {
    let appended =
        actions.iter().flat_map(|action| if let Action::Append(entries) = action { &entries[..] } else { &[] });
    let missed = appended.filter(|entry| entry.header.only_for.is_some() || entry.header.position <= committed);
    missed.map(|entry| entry.data.len() as u64).sum()
}

/// Says on a backup by which operations of which sessions its entries came.
fn trace_append(from: NodeId, envelope: &Envelope) {
    let Message::Append(append) = &envelope.message else { return };
    if !tracing::enabled!(tracing::Level::DEBUG) {
        return;
    }
    for entry in &append.entries {
        let origin = entry.header.origin;
        let (session, operation) = (origin.map(|o| o.session), origin.map(|o| o.operation));
        tracing::debug!(pg = %envelope.pg, %from, position = ?entry.header.position, ?session, ?operation, "append");
    }
}
