//! Fault injection, and the operator's commands that run beside it.
//!
//! Guarantees: a fault that destroys a replica for good is injected only while every other replica is intact, and
//! scattered damage spares a replica of each block, so flushed data always exists somewhere; every fault heals after
//! its time, and all heal when the faults end. Must not know: how the cluster reacts.

pub mod beside_work;
pub mod corruption;
pub mod disk_changes;
pub mod disk_failures;
pub mod disk_space;
pub mod fault;
pub mod healing;
mod impersonation;
pub mod injection;
pub mod journals;
pub mod operators;
mod partitions;
pub mod placement;
pub mod provisioning;
pub mod raft;
pub mod replica_damage;
pub mod scale_out;
mod scattered_damage;
pub mod sickness;
pub mod stale_requests;
pub mod triggers;
pub mod upgrades;

use beside_work::WaitingFaults;
use disk_changes::DiskChanges;
use journals::JournalFaults;
use operators::Operators;
use raft::RaftFaults;
use replica_damage::CheckpointFaults;
use stale_requests::StaleRequests;
use triggers::Triggers;

/// The state of faults that are armed or in progress.
#[derive(Default)]
pub struct Faults {
    over: bool,
    triggers: Triggers,
    waiting: WaitingFaults,
    stale_requests: StaleRequests,
    journals: JournalFaults,
    checkpoints: CheckpointFaults,
    raft: RaftFaults,
    operators: Operators,
    disk_changes: DiskChanges,
}

impl Faults {
    /// From then on no fault is injected and no client starts a new operation.
    pub fn are_over(&self) -> bool {
        self.over
    }
}
