//! The phases of a test run: the time that each took, and which of them failed.

use std::time::{Duration, Instant};

pub struct Phases {
    began: Instant,
    ended: Vec<Phase>,
}

struct Phase {
    name: &'static str,
    took: Duration,
    outcome: Result<(), String>,
}

impl Phases {
    pub fn new() -> Self {
        Self { began: Instant::now(), ended: Vec::new() }
    }

    /// Adds phases that ran beside these.
    pub fn extend(&mut self, other: Self) {
        self.ended.extend(other.ended);
    }

    /// Runs one phase, and returns whether it passed.
    pub fn run(&mut self, name: &'static str, work: impl FnOnce() -> Result<(), String>) -> bool {
        eprintln!("\n==== {name} ====");
        let began = Instant::now();
        let outcome = work();
        let has_passed = outcome.is_ok();
        self.ended.push(Phase { name, took: began.elapsed(), outcome });
        has_passed
    }

    /// Prints the table of phases.
    ///
    /// # Errors
    /// When a phase failed.
    pub fn report(self) -> Result<(), String> {
        println!();
        for Phase { name, took, outcome } in &self.ended {
            println!("{}  {:<6}  {name}", minutes(*took), if outcome.is_ok() { "ok" } else { "FAILED" });
        }
        println!("{}  in all", minutes(self.began.elapsed()));
        let failure = |phase: Phase| Some(format!("{}: {}", phase.name, phase.outcome.err()?));
        let failures: Vec<String> = self.ended.into_iter().filter_map(failure).collect();
        if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
    }
}

fn minutes(time: Duration) -> String {
    format!("{:>3} min {:02} s", time.as_secs() / 60, time.as_secs() % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_phase_fails_the_run_although_a_later_one_passes() {
        let mut phases = Phases::new();
        assert!(!phases.run("clusters", || Err("a test failed".to_owned())));
        assert!(phases.run("simulator", || Ok(())));
        assert_eq!(phases.report(), Err("clusters: a test failed".to_owned()));
    }
}
