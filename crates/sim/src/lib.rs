//! Whole clusters on simulated time, from one seed.
//!
//! The production data node (`weft_node::data`), the production metadata machine and leader (`weft_meta`), the
//! production replication and store under them, and the client's production core and open files, on simulated disks, clocks and network,
//! in one thread. Only Raft, sockets and threads are modelled. Faults are laid over it; oracles watch what clients see.
//!
//! ```text
//! let verdict = weft_sim::run(seed, &Options::default());
//! verdict.failure: Option<Failure>    what must not have happened
//! verdict.trace: u64                  equal for equal seeds
//! verdict.stats                       what was exercised
//! ```
//!
//! | file | subject |
//! |---|---|
//! | `world` | time, chance, the trace |
//! | `subjects` | what clients of a seed do with files |
//! | `plan`, `fault_scenarios`, `nemesis` | which faults a seed draws, and when they strike; carrying them out |
//! | `operators` | nodes added and removed, replicas forced |
//! | `growth` | twenty-four boxes in three racks |
//! | `relocations` | replicas that people want elsewhere |
//! | `disk_changes`, `releases` | disks that come and go; boxes of earlier releases |
//! | `snapshots`, `client::images`, `client::moments` | snapshots and clones: what must hold, and who takes them |
//! | `writers` | processes that die while their writer threads are behind |
//! | `thieves` | clients that use the sessions of others |
//! | `targeted_scenarios`, `rare_faults`, `journals`, `damage` | executions that are targeted at one rule each; faults that only they need |
//! | `metadata` | Raft as a delayed log; committing |
//! | `shared_log`, `raft_log`, `applied_state`, `read_leases` | what its voters write down; when its leader may answer by itself |
//! | `node`, `host`, `tasks`, `links`, `sizes` | a node's process, what it stands on, its control side |
//! | `client` | sessions, the data core, the workload (`client::workload`) |
//! | `client::sim_session`, `client::witness` | a session for the client's production files, and what oracles see of it |
//! | `client::locks`, `client::growing`, `client::names` | applications that use files |
//! | `client::race`, `client::scratch` | hosts that change one directory, and cache it; small files that come and go |
//! | `client::kernel`, `client::sole_use` | what a kernel keeps of names; hosts that would read ahead |
//! | `client::flushers` | hosts that flush one file often, and what a flush of any file has to cover |
//! | `client::private_blocks` | threads that have blocks for themselves |
//! | `weft_history`, `rights`, `registrations`, `membership_oracle`, `members`, `answers`, `room`, `copies`, `check`, `failure` | what must hold |
//! | `ledger`, `held`, `lock_table`, `grown`, `line`, `named`, `leaks` | what must hold of files |
//! | `bugs` | bugs planted on purpose, which the oracles have to notice |
//! | `stats` | what was exercised |

mod answers;
mod applied_state;
#[cfg(feature = "mutants")]
pub mod bugs;
mod check;
mod client;
mod copies;
mod damage;
mod disk_changes;
mod failure;
mod fault_scenarios;
mod grown;
mod growth;
mod held;
mod host;
mod journals;
mod leaks;
mod ledger;
mod line;
mod links;
mod lock_table;
mod members;
mod membership_oracle;
mod metadata;
mod named;
mod nemesis;
mod node;
mod operators;
mod plan;
mod raft_log;
mod rare_faults;
mod read_leases;
mod registrations;
mod releases;
mod relocations;
mod rights;
mod room;
mod shared_log;
mod shrink;
mod sizes;
mod snapshots;
mod stats;
mod subjects;
mod targeted_scenarios;
mod tasks;
mod thieves;
mod world;
mod writers;

#[cfg(test)]
mod tests;

pub use check::run;
pub use failure::{Failure, Oracle};
pub use fault_scenarios::rare_theme;
pub use plan::{Fault, Mix, Plan};
pub use shrink::shrink;
pub use stats::Stats;
pub use subjects::{Subject, subject};
pub use targeted_scenarios::name_of as targeted_scenario;

use std::collections::BTreeSet;

/// The volume of every run.
pub(crate) const VOLUME: &str = "v";

/// How a seed is run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Faults of the plan that are left out, by their place in it.
    pub without: BTreeSet<usize>,
    /// No faults at all: a healthy cluster on a good network.
    pub calm: bool,
    /// Without scenarios, as seeds were before there were any: seeds that failed once then still mean the same.
    pub plain: bool,
    /// Without scenarios that are targeted at one rule, as seeds were before there were any.
    pub without_targeted: bool,
    /// Clients use no files, only registers, as seeds were before there were any.
    pub without_files: bool,
    /// The cluster grows from three boxes to twenty-four and loses a rack; nothing else goes wrong.
    pub grows: bool,
    /// So many clients at once instead of the few that the seed has; zero: those.
    pub crowd: usize,
    /// Kinds of faults that are left out, by name ([`Fault::kind`]).
    pub off: BTreeSet<String>,
    /// Tells what happens on the error output.
    pub verbose: bool,
    /// A bug planted on purpose: files' syncs succeed and make nothing durable, on every disk.
    pub pretend_to_sync: bool,
    /// A bug planted on purpose, in one of the crates that run here.
    #[cfg(feature = "mutants")]
    pub bug: Option<bugs::Bug>,
}

/// What came of a run.
#[derive(Clone, Debug)]
pub struct Verdict {
    pub seed: u64,
    /// What must not have happened.
    pub failure: Option<Failure>,
    /// Equal for equal seeds and options.
    pub trace: u64,
    pub stats: Stats,
}
