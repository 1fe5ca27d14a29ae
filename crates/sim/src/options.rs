//! How a seed is run, and the command line that runs it so.

use crate::{Features, Scenario};
use std::collections::BTreeSet;

/// How a seed is run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Faults of the plan that are left out, by their place in it.
    pub without: BTreeSet<usize>,
    /// No faults at all: a healthy cluster on a good network.
    pub calm: bool,
    /// In place of the one that the seed draws.
    pub scenario: Option<&'static Scenario>,
    /// In place of those that the seed draws.
    pub features: Option<Features>,
    /// Runs the same plan with other delays and client operations, as a change of the protocol would.
    pub timing: u64,
    /// The cluster grows from three nodes to twenty-four and loses a rack; nothing else goes wrong.
    pub grows: bool,
    /// So many clients at once instead of the few that the seed has; zero: those.
    pub crowd: usize,
    /// Kinds of faults that are left out, by name ([`Fault::kind`]).
    pub off: BTreeSet<String>,
    /// The run is given up after so many events.
    pub max_events: Option<u64>,
    /// Tells what happens on the error output.
    pub verbose: bool,
    /// A bug planted on purpose: files' syncs succeed and make nothing durable, on every disk.
    pub pretend_to_sync: bool,
    /// A bug planted on purpose, in one of the crates that run here.
    #[cfg(feature = "mutants")]
    pub bug: Option<crate::bugs::Bug>,
}

impl Options {
    /// The arguments of `weft-fuzz` for these options, each after a space.
    #[must_use]
    pub fn arguments(&self) -> String {
        let list = |flag: &str, items: Vec<String>| (!items.is_empty()).then(|| format!("{flag} {}", items.join(",")));
        let arguments = [
            self.scenario.map(|scenario| format!("--scenario {}", scenario.name)),
            self.features.as_ref().map(|features| format!("--features {features}")),
            (self.timing > 0).then(|| format!("--timing {}", self.timing)),
            self.calm.then(|| "--calm".to_owned()),
            self.grows.then(|| "--grows".to_owned()),
            (self.crowd > 0).then(|| format!("--crowd {}", self.crowd)),
            #[cfg(feature = "mutants")]
            self.bug.map(|bug| format!("--mutant {}", bug.name())),
            self.pretend_to_sync.then(|| "--pretend-to-sync".to_owned()),
            list("--off", self.off.iter().cloned().collect()),
            list("--without", self.without.iter().map(ToString::to_string).collect()),
        ];
        arguments.into_iter().flatten().map(|argument| format!(" {argument}")).collect()
    }
}
