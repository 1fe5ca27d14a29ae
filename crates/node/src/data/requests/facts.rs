//! Gathers what the rules of `admission` read, and keeps the part of it that is measured per map or per tick.
//!
//! Guarantees: a request that no rule holds back costs no allocation and no reading of the clock. Must not know: what the rules make of it.

use super::Requests;
use super::admission::{FULL_SHARE, Facts, Owner, Pass, Route, WriteBudget};
use super::forwarding::is_for_sibling;
use super::request::{REPAIR_SESSION, Request, Speaker};
use super::stalled_groups::Bounds;
use crate::data::disks::room;
use crate::data::groups::Machines;
use crate::data::host::Host;
use crate::mutants::{Mutant, planted};
use std::collections::BTreeMap;
use std::time::Duration;
use weft_types::BootTime;
use weft_types::limits::MAX_HELD_REQUESTS;
use weft_types::map::{ClusterMap, NodeState};

impl<H: Host> Requests<H> {
    pub(super) fn facts(&self, machines: &Machines<'_, H>, request: &Request<H::Replier>, pass: Pass) -> Facts {
        let (written, new_write) = (request.write_to(), request.new_write_to());
        let disk = written.and_then(|pg| machines.map.leading.get(&pg));
        let (session, payload_bytes) = (request.body.asked_by().0, request.payload.len());
        let lasted = |since: Option<&BootTime>| since.map_or(Duration::ZERO, |since| machines.host.now().since(*since));
        let has_windows = self.fairness.is_active() && self.fairness.waiting().0 < MAX_HELD_REQUESTS;
        Facts {
            pass,
            stage: machines.run.stage,
            names_newer_map: request.body.map_version() > machines.map.version(),
            payload_bytes,
            is_new_write: new_write.is_some(),
            below_minimum_for: lasted(new_write.and_then(|pg| self.below_minimum_since.get(&pg))),
            is_stalled: new_write.is_some_and(|pg| self.stalled.refuses(pg, payload_bytes)),
            pacing_delay: written.map_or(Duration::ZERO, |pg| machines.pacing_delay(pg, session)),
            journal_share: disk.and_then(|disk| machines.disks.get(*disk)).map_or(0.0, |disk| disk.journal_share()),
            journal_full_for: lasted(new_write.and(disk).and_then(|disk| self.journal_full_since.get(disk))),
            has_free_journal: self.has_free_journal,
            owner: owner(machines, request),
            is_relayed: request.is_relayed,
            is_from_node: request.from == Speaker::Node,
            route: if is_for_sibling(machines, request) { Route::Forward } else { Route::Local },
            is_forwarding_full: self.forwarding.is_full(),
            has_forwarded_writes: self.forwarding.bytes() > 0,
            budget: self.budget(machines),
            has_budget_queue: !self.budget_queue.is_empty(),
            window_load: request.load().filter(|_| has_windows),
        }
    }

    pub(super) fn budget(&self, machines: &Machines<'_, H>) -> WriteBudget {
        let used_bytes = machines.answers.bytes() + self.fairness.waiting().1 + self.forwarding.bytes();
        WriteBudget { used_bytes, limit_bytes: self.limit_bytes }
    }

    /// Measures how much data of writes this node works on at a time: what its memory allows, and its part of what every
    /// journal has room for beside its committed entries. A checkpoint frees only those, so a journal full of others, each
    /// waiting for room in the next one's, would never be freed.
    pub(crate) fn limit_clients(&mut self, machines: &Machines<'_, H>, map: &ClusterMap) {
        let nodes = map.nodes.iter().filter(|node| node.state != NodeState::Removed).count().max(1);
        let shards = if planted(Mutant::JournalPartPerShard) { 1 } else { usize::from(machines.settings.shards) };
        let journal = machines.disks.all().map(|(_, disk)| disk.store.journal_bytes()).min();
        let part = journal.map_or(usize::MAX, |bytes| room::under_way_bytes(bytes) as usize / nodes / shards);
        let part = if planted(Mutant::NoJournalBound) { usize::MAX } else { part };
        self.limit_bytes = machines.settings.memory.client_bytes.min(part);
        self.stalled.bounds = Bounds {
            large_bytes: self.room_for_large_requests(),
            // Well below the share of a journal from which writers are slowed down.
            given_back_bytes: journal.map_or(0, |bytes| bytes as usize / 3 / shards),
            probe_bytes: machines.settings.memory.held_bytes / 2,
        };
    }

    /// At every new map.
    pub(crate) fn find_stopped_groups(&mut self, machines: &Machines<'_, H>, map: &ClusterMap) {
        self.stalled.keep_only(|pg| machines.map.leading.contains_key(&pg));
        let led = map.pgs.iter().filter(|record| machines.map.leading.contains_key(&record.pg));
        let below_minimum = led.filter(|record| {
            let up = record.boxes_with(|member| member.is_level() && machines.map.facts.is_live(member));
            up < usize::from(record.min_in_sync) && !planted(Mutant::StoppedGroupKeepsRoom)
        });
        renew(&mut self.below_minimum_since, below_minimum.map(|record| record.pg), machines.host.now());
    }

    /// Every `TICK_INTERVAL`.
    pub(super) fn find_full_journals(&mut self, machines: &Machines<'_, H>) {
        let full = machines.disks.healthy().filter(|(_, disk)| disk.journal_share() >= FULL_SHARE);
        renew(&mut self.journal_full_since, full.map(|(id, _)| id), machines.host.now());
        self.has_free_journal = machines.disks.healthy().count() > self.journal_full_since.len();
    }
}

/// Keeps exactly these keys, each with the time from which it has been among them.
fn renew<K: Ord + Copy>(since: &mut BTreeMap<K, BootTime>, keys: impl Iterator<Item = K>, now: BootTime) {
    *since = keys.map(|key| (key, since.get(&key).copied().unwrap_or(now))).collect();
}

/// By the certificate of the sender (W5).
fn owner<H: Host>(machines: &Machines<'_, H>, request: &Request<H::Replier>) -> Owner {
    let Speaker::Client(sender) = request.from else { return Owner::Sender };
    let (session, _) = request.body.asked_by();
    match machines.map.owners.get(&session) {
        None if session != REPAIR_SESSION && !planted(Mutant::RelayUnknownSession) => Owner::Unknown,
        Some(owner) if *owner != sender && !planted(Mutant::AnyOwner) => Owner::Another,
        _ => Owner::Sender,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_counts_from_its_last_beginning() {
        let (mut since, at) = (BTreeMap::new(), BootTime::from_millis);
        for (ms, keys) in [(1, "abc"), (2, "a"), (3, "ab")] {
            renew(&mut since, keys.chars(), at(ms));
        }
        assert_eq!(since, [('a', at(1)), ('b', at(3))].into());
    }
}
