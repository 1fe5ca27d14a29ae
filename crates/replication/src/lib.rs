//! One member of one placement group, as a pure state machine: primary, backup, peering, resync (design 5).
//!
//! Responsible for: what a member does when something happens, and in which order. Guarantees the rules of
//! `docs/internals/DESIGN.md`. Must not know: tokio, clocks, randomness, files, sockets. The same code runs in the node and in
//! the simulator.
//!
//! # Driving it
//! ```text
//! let mut replica = Replica::new(config, saved_state, &view);
//! loop {
//!     // For everything that is ready (several events make one batch of appends and messages):
//!     replica.step(event, clock, &view, &mut actions);      // carry out `actions` in order before the next call
//!     // Then, before waiting again, and at the latest after a few hundred events:
//!     replica.end_batch(clock, &view, &mut actions);        // carry out `actions`
//! }
//! ```
//! `Clock::lease_until` is the lease that counts at the map version last fed (design 4.2): `None` when there is none.

pub mod actions;
mod backup;
mod core;
mod divergence;
mod entries;
pub mod events;
mod history;
mod layers;
mod listing;
mod lost_hashes;
pub mod missed;
pub mod mutants;
mod primary;
mod refused;
mod replica;
mod request;
mod retired_replica;
mod scope;
pub mod tuning;
pub mod view;
mod withdrawal;

#[cfg(test)]
mod sim;

pub use actions::{Action, Reply, Report, SavedState};
pub use divergence::{Divergence, DivergenceCause};
pub use events::{
    BadBlock, ClientRequest, ClusterFacts, Event, GroupMap, ReadOutcome, ReadTicket, RequestToken, SaveTicket,
    VolumeFacts,
};
pub use mutants::Mutant;
pub use replica::{Replica, RoleStatus, Status};
pub use retired_replica::RetiredReplica;
pub use tuning::{REJOIN_PATIENCE, RESYNC_DEFAULT_BYTES_PER_SECOND};
pub use view::{Changes, LogUnavailable, Lookup, RemovalMemory, StoreView};

use std::time::Duration;
use weft_types::{BootTime, DiskId, Incarnation, NodeId, PgId};

/// How often the shell feeds `Event::Tick`.
pub const TICK_INTERVAL: Duration = Duration::from_millis(50);

/// Who this replica is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaConfig {
    pub pg: PgId,
    pub disk: DiskId,
    pub node: NodeId,
    /// Of this process, as registered.
    pub incarnation: Incarnation,
    /// [`REJOIN_PATIENCE`] in a real node. Any value is safe.
    pub rejoin_patience: Duration,
    /// Its tickets lie above this. Reads and saves of an earlier machine of the same replica may still come back, and must not pass for its own.
    pub last_ticket: u64,
}

/// The time and the lease of one step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Clock {
    pub now: BootTime,
    /// Until when this node may serve; `None` without a lease.
    pub lease_until: Option<BootTime>,
}

impl Clock {
    /// Serving is allowed now (design 4.2).
    #[must_use]
    pub fn has_lease(&self) -> bool {
        self.lease_until.is_some_and(|until| until > self.now)
    }
}
