//! What a run reports: its trace digest, its counters, its first failure, and the verbose log.
//!
//! Guarantees: two runs with the same events have the same digest. Must not know: the protocol.

use crate::Verdict;
use crate::failure::{Failure, Oracle};
use crate::plan::Plan;
use crate::scheduler::Clock;
use crate::stats::Stats;
use crate::world::SECOND;
use weft_history::pairs::Pair;

pub struct Report {
    clock: Clock,
    trace: u64,
    stats: Stats,
    failure: Option<Failure>,
    verbose: bool,
    max_events: u64,
}

impl Report {
    pub fn new(seed: u64, clock: Clock, verbose: bool) -> Self {
        Self { clock, trace: seed, stats: Stats::default(), failure: None, verbose, max_events: u64::MAX }
    }

    pub fn limit_events(&mut self, max_events: u64) {
        self.max_events = max_events;
    }

    /// Counts an event of the scheduler and adds it to the trace.
    pub fn event(&mut self, label: &str, order: u64) {
        self.note(label, order);
        self.stats.events += 1;
        if self.stats.events > self.max_events {
            self.fail(Oracle::Budget, format!("has not ended after {} events", self.max_events));
        }
    }

    /// Adds to the trace. Only the length and the first byte of a label count. The trace seeds power losses of Raft logs, so a changed
    /// label changes runs.
    pub fn note(&mut self, label: &str, number: u64) {
        let mut hash = self.trace ^ self.clock.get();
        for part in [number, label.len() as u64, u64::from(label.as_bytes().first().copied().unwrap_or(0))] {
            hash = (hash ^ part).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            hash ^= hash >> 29;
        }
        self.trace = hash;
    }

    pub fn trace(&self) -> u64 {
        self.trace
    }

    pub fn count(&mut self, what: &'static str) {
        self.stats.count(what);
    }

    pub fn add(&mut self, what: &'static str, count: u64) {
        self.stats.add(what, count);
    }

    pub fn count_meeting(&mut self, pair: Pair) {
        self.say(|| pair.to_string());
        self.stats.count("faults that met work");
        self.stats.meetings.count(pair);
    }

    pub fn counted(&self, what: &str) -> u64 {
        self.stats.get(what)
    }

    /// Only the first failure is kept. It ends the run after the current event.
    pub fn fail(&mut self, oracle: Oracle, what: String) {
        self.failure.get_or_insert(Failure { oracle, what });
    }

    pub fn failure(&self) -> Option<&Failure> {
        self.failure.as_ref()
    }

    /// Writes a line of the verbose log.
    pub fn say(&self, what: impl FnOnce() -> String) {
        if self.verbose {
            eprintln!("{:>12.6} {}", self.clock.get() as f64 / SECOND as f64, what());
        }
    }

    pub fn into_verdict(mut self, seed: u64, plan: Plan) -> Verdict {
        self.stats.simulated_ns = self.clock.get();
        Verdict {
            seed,
            failure: self.failure,
            trace: self.trace,
            stats: self.stats,
            scenario: plan.scenario,
            features: plan.features,
        }
    }
}

pub fn short(what: &impl std::fmt::Debug) -> String {
    let text = format!("{what:?}").replace("00000000-0000-0000-0000-", "");
    match text.char_indices().nth(400) {
        Some((at, _)) => format!("{}...", &text[..at]),
        None => text,
    }
}
