//! Oracles: what must hold during a run and at its end.
//!
//! Each oracle owns what it remembers, reads the cluster, and writes failures to the report. Most check a rule at the
//! moment when it could be broken, so that a violation shows even if no client observes it. Guarantees: until the final
//! checks, oracles draw no random numbers. Must not know: how the product keeps its rules.

pub mod admin_commands;
pub mod answers;
pub mod contents;
pub mod copies;
pub mod failover;
pub mod feature_levels;
pub mod file_sizes;
pub mod final_checks;
pub mod history;
pub mod leaks;
pub mod ledger;
pub mod liveness;
pub mod lock_holders;
pub mod lock_table;
pub mod lone_replicas;
pub mod namespace_model;
pub mod pauses;
pub mod periodic;
pub mod placement_rules;
pub mod progress;
pub mod recovery;
pub mod redundancy;
pub mod registrations;
pub mod repairs;
pub mod replication;
pub mod sessions;
pub mod size_caps;
pub mod snapshots;
pub mod space;

use admin_commands::ForcedReplicas;
use answers::Answers;
use copies::Copies;
use failover::Failover;
use history::History;
use leaks::Leaks;
use ledger::Ledger;
use lock_table::LockTable;
use progress::Progress;
use recovery::Recovery;
use registrations::Registrations;
use replication::Replication;
use sessions::Sessions;
use size_caps::SizeQueue;
use space::Space;

pub struct Oracles {
    pub ledger: Ledger,
    pub history: History,
    pub answers: Answers,
    pub replication: Replication,
    pub progress: Progress,
    pub sessions: Sessions,
    pub failover: Failover,
    pub registrations: Registrations,
    pub space: Space,
    pub leaks: Leaks,
    pub copies: Copies,
    pub locks: LockTable,
    pub size_queue: SizeQueue,
    pub recovery: Recovery,
    pub forced_replicas: ForcedReplicas,
}

impl Oracles {
    pub fn new(seed: u64) -> Self {
        Self {
            ledger: Ledger::new(seed),
            history: History::default(),
            answers: Answers::default(),
            replication: Replication::default(),
            progress: Progress::default(),
            sessions: Sessions::default(),
            failover: Failover::default(),
            registrations: Registrations::default(),
            space: Space::default(),
            leaks: Leaks::default(),
            copies: Copies::default(),
            locks: LockTable::default(),
            size_queue: SizeQueue::default(),
            recovery: Recovery::default(),
            forced_replicas: ForcedReplicas::default(),
        }
    }
}
