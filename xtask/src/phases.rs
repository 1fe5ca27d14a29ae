//! The phases of a test run: the time that each took, and which of them failed.

use std::time::{Duration, Instant};

const LOWEST_PRIORITY: i32 = 19;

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

    /// Runs `foreground`, and meanwhile the phase `name` on the processor time that is left. That suits the simulator, which reads no clock.
    pub fn run_beside(
        &mut self,
        name: &'static str,
        background: impl FnOnce() -> Result<(), String> + Send,
        foreground: impl FnOnce(&mut Self),
    ) {
        std::thread::scope(|scope| {
            let beside = scope.spawn(|| {
                // On Linux this lowers the priority of this thread alone, and of what it starts. If it is refused, the tests still hold.
                let _ = rustix::process::nice(LOWEST_PRIORITY);
                let mut phases = Self::new();
                phases.run(name, background);
                phases.ended
            });
            foreground(self);
            self.ended.extend(beside.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        });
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
    fn a_phase_that_fails_in_the_background_fails_the_run() {
        let mut phases = Phases::new();
        phases.run_beside(
            "simulator",
            || Err("a seed".to_owned()),
            |phases| assert!(phases.run("clusters", || Ok(()))),
        );
        assert_eq!(phases.report(), Err("simulator: a seed".to_owned()));
    }

    #[test]
    fn a_failed_phase_fails_the_run_although_a_later_one_passes() {
        let mut phases = Phases::new();
        assert!(!phases.run("clusters", || Err("a test failed".to_owned())));
        assert!(phases.run("simulator", || Ok(())));
        assert_eq!(phases.report(), Err("clusters: a test failed".to_owned()));
    }
}
