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
//! | module | subject |
//! |---|---|
//! | `plan` | what a seed decides before the run: settings, features, scenarios, the list of faults |
//! | `run`, `setup` | the phases of a run; building a healthy cluster |
//! | `world`, `scheduler`, `report` | the event loop; its queue; trace, counters and the first failure |
//! | `cluster` | nodes, network and the metadata group |
//! | `faults` | injecting and healing faults; what operators do |
//! | `workloads` | clients and their applications |
//! | `oracles` | what must hold |
//! | `coverage` | which features and scenarios a range of seeds has exercised |
//! | `pairs` | which faults have met which work on one chunk |
//! | `hooks` | the points at which oracles and faults observe the cluster |
//! | `bugs`, `shrink` | planted bugs, which the oracles must catch; reducing a failure to the faults that matter |
//!
//! `cluster`, `faults`, `workloads` and `oracles` each have a type of that name that owns their state. Code that only reads or
//! updates state is a method of the owner, and takes the other parts that it needs as arguments. Code that schedules events or
//! calls back into other parts is an event handler: a function of `&mut World` in the module that owns the state.

#[cfg(feature = "mutants")]
pub mod bugs;
mod cluster;
mod coverage;
mod failure;
mod faults;
mod hooks;
mod options;
mod oracles;
mod pairs;
mod plan;
mod report;
mod run;
mod scheduler;
mod setup;
mod shrink;
mod stats;
mod tasks;
mod workloads;
mod world;

#[cfg(test)]
mod tests;

pub use coverage::Coverage;
pub use failure::{Failure, Oracle};
pub use faults::fault::Fault;
pub use options::Options;
pub use plan::Plan;
pub use plan::catalog::Scenario;
pub use plan::features::{Feature, Features};
pub use plan::file_workloads::{Subject, subject};
pub use plan::mix::Mix;
pub use run::run;
pub use shrink::shrink;
pub use stats::Stats;

/// The volume of every run.
pub(crate) const VOLUME: &str = "v";

/// What came of a run.
#[derive(Clone, Debug)]
pub struct Verdict {
    pub seed: u64,
    /// What must not have happened.
    pub failure: Option<Failure>,
    /// Equal for equal seeds and options.
    pub trace: u64,
    pub stats: Stats,
    pub scenario: &'static Scenario,
    pub features: Features,
}
