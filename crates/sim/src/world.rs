//! The event loop, which composes cluster, faults, workloads and oracles.
//!
//! Guarantees: every event goes into the trace, so two runs of one seed can be compared by one number. Must not know:
//! the protocol.

use crate::cluster::Cluster;
use crate::faults::Faults;
use crate::oracles::Oracles;
use crate::pairs::Pairs;
use crate::plan::mix::Mix;
use crate::report::Report;
use crate::scheduler::{Clock, Scheduler};
use crate::workloads::Workloads;
use weft_store::fault::Random;

pub const US: u64 = 1_000;
pub const MS: u64 = 1_000_000;
pub const SECOND: u64 = 1_000_000_000;

type Handler = Box<dyn FnOnce(&mut World)>;

pub struct World {
    scheduler: Scheduler<Handler>,
    /// Shared by cluster, faults and register workloads: one more draw anywhere changes the rest of the run.
    pub random: Random,
    pub mix: Mix,
    pub report: Report,
    pub cluster: Cluster,
    pub faults: Faults,
    pub workloads: Workloads,
    pub oracles: Oracles,
    pub pairs: Pairs,
}

impl World {
    pub fn new(seed: u64, mix: Mix, verbose: bool) -> Self {
        let scheduler = Scheduler::new();
        Self {
            random: Random::new(seed ^ 0x0057_4f52_4c44),
            mix,
            report: Report::new(seed, scheduler.clock(), verbose),
            cluster: Cluster::new(scheduler.clock()),
            faults: Faults::default(),
            workloads: Workloads::default(),
            oracles: Oracles::new(seed),
            pairs: Pairs::default(),
            scheduler,
        }
    }

    pub fn now(&self) -> u64 {
        self.scheduler.now()
    }

    pub fn clock(&self) -> Clock {
        self.scheduler.clock()
    }

    pub fn after(&mut self, delay_ns: u64, label: &'static str, act: impl FnOnce(&mut Self) + 'static) {
        self.at(self.now() + delay_ns, label, act);
    }

    pub fn at(&mut self, at_ns: u64, label: &'static str, act: impl FnOnce(&mut Self) + 'static) {
        self.scheduler.schedule(at_ns, label, Box::new(act));
    }

    /// Handles events until `to_ns`, until `until` holds, or until an oracle fails.
    pub fn run(&mut self, to_ns: u64, mut until: impl FnMut(&Self) -> bool) {
        while self.report.failure().is_none() && !until(self) {
            let Some(event) = self.scheduler.advance(to_ns) else { return };
            self.report.event(event.label, event.order);
            (event.act)(self);
        }
    }

    /// A random number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.random.below(high.saturating_sub(low) + 1)
    }
}
