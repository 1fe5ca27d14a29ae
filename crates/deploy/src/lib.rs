//! `weft cluster deploy`, `weft cluster upgrade` and `weft doctor`: checks, installs and upgrades servers over the user's own `ssh`.
//!
//! The command starts an *agent*, a copy of its own program, on each server. Agents report facts and carry out single actions; the command
//! decides. It keeps no record of a run: each plan follows from the facts, so a second run does only what is missing (decision 0069).
//! Must not know: the command line, and how results are printed.
//!
//! | module | subject |
//! |---|---|
//! | `facts`, `protocol` | what an agent reports, and what it is asked |
//! | `agent` | the process on a server |
//! | `destination`, `link` | a server as the user names it, and the ssh session to its agent |
//! | `servers` | the servers of a run, and finding those of a cluster |
//! | `checks`, `survey` | the rules that judge a server, and the measurements for them |
//! | `deploy`, `upgrade`, `doctor` | the commands |

pub mod agent;
mod checks;
pub mod deploy;
mod destination;
pub mod doctor;
mod facts;
mod link;
pub mod mutants;
mod protocol;
mod servers;
mod survey;
pub mod upgrade;

pub use checks::{Check, Grade, Subject};
pub use destination::Destination;
pub use link::Ssh;
pub use servers::Reach;

/// One line of a plan.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
pub struct PlannedStep {
    pub server: String,
    pub what: String,
}

/// Is given a line for the operator before each step that takes time.
pub type Progress<'a> = &'a (dyn Fn(&str) + Sync);

/// The state in which a run has left the cluster.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Summary {
    pub healthy: bool,
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
    pub feature_level: u64,
    /// A line for each.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub next_steps: Vec<String>,
}
