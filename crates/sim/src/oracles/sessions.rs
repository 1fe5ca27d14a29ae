//! Checks evictions and fences of sessions, and that recalls end in time (design 4).
//!
//! It knows the clocks and leases of nodes and clients, which the leader does not. Must not know: how the leader waits.

use super::failover::Failover;
use super::history::History;
use super::ledger::Ledger;
use super::replication::Replication;
use crate::cluster::Cluster;
use crate::failure::Oracle;
use crate::faults::Faults;
use crate::plan::mix::{Mix, SLOW_NETWORK_MS};
use crate::report::Report;
use crate::workloads::Workloads;
use crate::world::SECOND;
use std::collections::{BTreeMap, BTreeSet};
use weft_client::core::SessionState;
use weft_meta::read;
use weft_types::limits::RECALL_DEADLINE;
use weft_types::{NodeId, SessionId};

/// A new leader waits for earlier leases, a node lags for a whole lease, and its own lease lapses: two seconds
/// each, and as long again for lost messages.
const OWED_FOR: u64 = 10 * SECOND;
/// In a healthy cluster a session answers a recall within this time.
const SOUND_FOR: u64 = 10 * SECOND;

#[derive(Default)]
pub struct Sessions {
    /// Sessions that hold something that another has asked for.
    wanted: BTreeSet<SessionId>,
    /// Sessions that a fault evicted.
    evicted: BTreeSet<SessionId>,
    /// A lost message is a fault that lasts until its attempt's deadline, which for a truncation is as long as a recall's.
    losses_noticed_at: BTreeMap<SessionId, u64>,
    /// Unanswered recalls, by session and number, as of `sampled_at`.
    debts: BTreeMap<(SessionId, u64), OwedSince>,
    sampled_at: u64,
    /// Since when each incomplete fence is pending.
    fencing: BTreeMap<SessionId, u64>,
    /// Since when the faults are over and every replica is up to date.
    sound: Option<u64>,
}

impl Sessions {
    pub fn record_wanted(&mut self, session: SessionId) {
        self.wanted.insert(session);
    }

    pub fn record_evicted(&mut self, session: SessionId) {
        self.evicted.insert(session);
    }

    /// The network has dropped a request of the session, or its answer. The client asks again only at `noticed_at`.
    pub fn record_lost_message(&mut self, session: SessionId, noticed_at: u64) {
        let latest = self.losses_noticed_at.entry(session).or_default();
        *latest = noticed_at.max(*latest);
    }

    /// A session is evicted only if it is silent and holds something that another wants (design 4.4).
    pub fn check_eviction(
        &self,
        cluster: &Cluster,
        workloads: &Workloads,
        ledger: &Ledger,
        report: &mut Report,
        session: SessionId,
    ) {
        if self.evicted.contains(&session) {
            return;
        }
        let live =
            workloads.clients().iter().find_map(|client| client.session_state(session)) == Some(SessionState::Live);
        let owes = match read::facts(cluster.view()) {
            // Or it keeps a deleted file open that no other session needs (decision 0036).
            Ok(facts) => {
                let keeps = facts.keepers.iter().any(|keeper| keeper.session == session);
                keeps || facts.debts.iter().any(|debt| debt.session == session)
            }
            Err(error) => return report.fail(Oracle::Integrity, format!("the metadata state cannot be read: {error}")),
        };
        if live && self.owes_for_long(cluster.now(), session) {
            // Live, and has kept for half a minute what others wait for (decision 0014).
            report.count("sessions struck that owed something for long");
            ledger.open().evicted.insert(session);
            // A responsive session has had time to answer since the last fault.
            let noticed_at = self.losses_noticed_at.get(&session).copied().unwrap_or(0);
            let could = self.sound.is_some_and(|since| cluster.now() >= since.max(noticed_at) + SOUND_FOR);
            if could && !ledger.open().stuck.contains(&session) {
                report.fail(
                    Oracle::Settles,
                    format!("session {session} could not do what others wanted in a sound cluster"),
                );
            }
        } else if !self.wanted.contains(&session) && !owes {
            report.fail(Oracle::Rights, format!("session {session} is struck off, and nobody wants what it has"));
        } else if live {
            report.fail(Oracle::Rights, format!("session {session} is struck off while its clock says that it lives"));
        }
    }

    /// Samples the unanswered recalls, to know their age.
    pub(super) fn sample_debts(&mut self, cluster: &Cluster) {
        let Ok(facts) = read::facts(cluster.view()) else { return };
        let now = cluster.now();
        let before = std::mem::take(&mut self.debts);
        let passed = now - std::mem::replace(&mut self.sampled_at, now);
        let held_up = facts.held_up();
        let debts = facts.debts.iter().map(|debt| (debt.session, debt.number));
        let led_since = cluster.led_since();
        let since = |debt: &(SessionId, u64)| {
            let OwedSince { first, by_leader } =
                before.get(debt).copied().unwrap_or(OwedSince { first: now, by_leader: now });
            // Time in which another session blocked the recall does not count (decision 0014).
            let later = |since: u64| if held_up.contains(debt) { now.min(since + passed) } else { since };
            OwedSince { first: later(first), by_leader: later(by_leader.max(led_since)) }
        };
        self.debts = debts.map(|debt| (debt, since(&debt))).collect();
    }

    /// Records since when the faults are over and every replica is up to date.
    pub(super) fn sample_health(&mut self, cluster: &Cluster, faults: &Faults) {
        let sound = faults.are_over() && cluster.is_fully_replicated();
        self.sound = sound.then(|| self.sound.unwrap_or(cluster.now()));
    }

    /// A live session that should have been evicted by now for ignoring a recall (decision 0014).
    fn overdue_session(&self, mix: &Mix, cluster: &Cluster) -> Option<SessionId> {
        let (now, led_since) = (cluster.now(), cluster.led_since());
        // A leader that does not know whether it has a majority counts nothing meanwhile (decision 0032).
        let unsure = if mix.slow_message_ms >= SLOW_NETWORK_MS { RECALL_DEADLINE.as_secs() * SECOND } else { 0 };
        let longest = RECALL_DEADLINE.as_secs() * SECOND + OWED_FOR + unsure;
        let overdue = |since: u64| now - since.max(led_since) > longest;
        let kept = self.debts.iter().find(|((id, _), owed)| overdue(owed.by_leader) && !self.fencing.contains_key(id));
        kept.map(|((id, _), _)| *id)
    }

    fn owes_for_long(&self, now: u64, session: SessionId) -> bool {
        let mut owed = self.debts.range((session, 0)..=(session, u64::MAX));
        owed.any(|(_, owed)| now - owed.first + SECOND >= RECALL_DEADLINE.as_secs() * SECOND)
    }

    /// Once the record of a session is gone its locks are free, so no node may still serve it.
    pub fn check_fence(
        &mut self,
        cluster: &Cluster,
        history: &mut History,
        replication: &mut Replication,
        report: &mut Report,
        session: SessionId,
    ) {
        match read::facts(cluster.view()) {
            Ok(facts) if facts.sessions.iter().any(|fact| fact.session == session) => {
                let now = cluster.now();
                self.fencing.entry(session).or_insert(now);
                return;
            }
            Ok(_) => {
                self.fencing.remove(&session);
                replication.record_fence(cluster, session);
            }
            Err(error) => return report.fail(Oracle::Integrity, format!("the metadata state cannot be read: {error}")),
        }
        let now = cluster.now();
        history.fence(session, now);
        let knows = |id: &NodeId| {
            let map = cluster.process(*id).and_then(|process| process.turn.map());
            map.is_none_or(|map| !map.is_live(session))
        };
        let late = cluster.node_ids().find(|id| cluster.serves(*id) && !knows(id));
        if let Some(node) = late {
            report.fail(Oracle::Rights, format!("node {node} serves session {session}, whose fence is complete"));
        }
    }

    /// Fences, moves and recalls end in bounded time under one leader: a node that lags loses its lease and is no
    /// longer waited for (design 4.2).
    pub(super) fn check_deadlines(&self, mix: &Mix, cluster: &Cluster, failover: &Failover, report: &mut Report) {
        if cluster.leader().is_none() {
            return;
        }
        let (now, led_since) = (cluster.now(), cluster.led_since());
        let overdue = |since: u64| now - since.max(led_since) > OWED_FOR;
        let fence = self.fencing.iter().find(|(_, since)| overdue(**since)).map(|(id, _)| format!("fence of {id}"));
        let moved = failover.moves().find(|(_, since)| overdue(*since)).map(|(pg, _)| format!("move of group {pg}"));
        if let Some(what) = fence.or(moved) {
            report.fail(Oracle::Settles, format!("the {what} waits for longer than {} s", OWED_FOR / SECOND));
        }
        if let Some(session) = self.overdue_session(mix, cluster) {
            report
                .fail(Oracle::Settles, format!("session {session} keeps what others wait for, and is not struck off"));
        }
    }
}

/// When a recall began, plus the time for which another session blocked it.
#[derive(Clone, Copy, Debug)]
pub struct OwedSince {
    first: u64,
    /// As the present leader counts, for whom it began no earlier than its lead: what was held up since then comes on top.
    by_leader: u64,
}
