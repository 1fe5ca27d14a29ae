//! What a range of seeds has exercised: each feature, each scenario, and the sum of all counters.

use crate::{Feature, Scenario, Stats, Verdict};
use std::collections::BTreeMap;
use std::fmt;

#[derive(Clone, Copy, Default, Debug)]
pub struct Tally {
    /// Runs that had the feature or played the scenario.
    pub runs: u64,
    /// Those in which the feature had an effect, or the scenario reached its critical state.
    pub effective: u64,
}

impl Tally {
    fn add(&mut self, is_effective: bool) {
        self.runs += 1;
        self.effective += u64::from(is_effective);
    }
}

#[derive(Default, Debug)]
pub struct Coverage {
    pub runs: u64,
    /// Runs with all production settings.
    pub production_runs: u64,
    pub stats: Stats,
    features: BTreeMap<Feature, Tally>,
    scenarios: BTreeMap<&'static str, Tally>,
}

impl Coverage {
    pub fn add(&mut self, Verdict { stats, scenario, features, .. }: &Verdict) {
        self.runs += 1;
        self.production_runs += u64::from(features.is_production());
        self.stats.merge(stats);
        for feature in Feature::all().filter(|feature| features.has(*feature)) {
            let is_effective = feature.evidence().is_none_or(|counter| stats.get(counter) > 0);
            self.features.entry(feature).or_default().add(is_effective);
        }
        self.scenarios.entry(scenario.name).or_default().add(scenario.is_reached(stats));
    }

    #[must_use]
    pub fn of_feature(&self, feature: Feature) -> Tally {
        self.features.get(&feature).copied().unwrap_or_default()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (what, times) in self.stats.list() {
            writeln!(f, "{times:>12}  {what}")?;
        }
        writeln!(f, "\n{}", self.stats.meetings)?;
        writeln!(f, "\n{:<32} {:>6} {:>8}", "scenario", "seeds", "reached")?;
        for scenario in Scenario::all() {
            if let Some(Tally { runs, effective }) = self.scenarios.get(scenario.name) {
                writeln!(f, "{:<32} {runs:>6} {effective:>8}", scenario.name)?;
            }
        }
        writeln!(f, "\n{:<32} {:>6} {:>8}", "feature", "seeds", "with")?;
        for feature in Feature::all() {
            let Tally { runs, effective } = self.of_feature(feature);
            match feature.evidence() {
                Some(counter) => writeln!(f, "{:<32} {runs:>6} {effective:>8} {counter}", feature.name())?,
                None => writeln!(f, "{:<32} {runs:>6}", feature.name())?,
            }
        }
        write!(f, "{:<32} {:>6}", "all production settings", self.production_runs)
    }
}
