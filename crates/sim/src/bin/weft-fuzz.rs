//! Runs many seeds and says what they exercised. `cargo xtask fuzz` builds it and calls it.

use clap::Parser;
use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};
use weft_sim::{Coverage, Features, Options, Plan, Scenario, Subject, Verdict, run, shrink};

#[derive(Parser, Debug)]
#[command(about = "Runs whole simulated clusters under faults, one per seed")]
struct Arguments {
    /// How many seeds.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// First seed; with this alone, the only one.
    #[arg(long)]
    seed: Option<u64>,
    /// Seeds that run at the same time.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Faults of the seed's plan to leave out, by number.
    #[arg(long, value_delimiter = ',')]
    without: Vec<usize>,
    /// No faults: healthy clusters.
    #[arg(long)]
    calm: bool,
    /// Play this scenario in every seed (`plan/catalog.rs`).
    #[arg(long, alias = "aimed", value_parser = Scenario::named)]
    scenario: Option<&'static Scenario>,
    /// Use these features in every seed: `production,snapshots`, `production,-trash` or `none` (`plan/features.rs`).
    #[arg(long)]
    features: Option<Features>,
    /// Run each seed's plan with other delays and client operations.
    #[arg(long, default_value_t = 0)]
    timing: u64,
    /// Short for `--scenario random_faults --features none`.
    #[arg(long, conflicts_with_all = ["scenario", "features"])]
    plain: bool,
    /// So many clients instead of the few that a seed has
    #[arg(long, value_name = "CLIENTS", default_value_t = 0)]
    crowd: usize,
    /// Each cluster grows from three nodes to twenty-four and loses a rack; nothing else goes wrong.
    #[arg(long)]
    grows: bool,
    /// Only seeds whose clients use these files: `locks`, `sizes` or `names`.
    #[arg(long)]
    with: Option<Subject>,
    /// Kinds of faults to leave out, by name: `FailSync,FlipBit`.
    #[arg(long, value_delimiter = ',')]
    off: Vec<String>,
    /// Planted bug: syncs make nothing durable.
    #[arg(long)]
    pretend_to_sync: bool,
    /// Tell everything that happens.
    #[arg(long)]
    verbose: bool,
    /// Do not look for the faults that matter when a seed fails.
    #[arg(long)]
    no_shrink: bool,
    /// Go on after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Plant each bug of `planted-bugs.txt` in turn, and find a run of its scenario that catches it.
    #[cfg(feature = "mutants")]
    #[arg(long)]
    mutants: bool,
    /// Plans to try for each planted bug.
    #[cfg(feature = "mutants")]
    #[arg(long, default_value_t = 200)]
    budget: u64,
    /// Ignore the listed scenarios, and try the seeds from 1 on.
    #[cfg(feature = "mutants")]
    #[arg(long)]
    afresh: bool,
    /// Hunt for these bugs, listed or not: `meta::MoveAtOnce,store::SkipFsync`.
    #[cfg(feature = "mutants")]
    #[arg(long, value_delimiter = ',', value_parser = weft_sim::bugs::Bug::named)]
    only: Vec<weft_sim::bugs::Bug>,
    /// Write the runs that the hunt finds to `planted-bugs.txt`.
    #[cfg(feature = "mutants")]
    #[arg(long, requires = "mutants")]
    write: bool,
    /// Run the seeds with this bug planted.
    #[cfg(feature = "mutants")]
    #[arg(long, value_parser = weft_sim::bugs::Bug::named)]
    mutant: Option<weft_sim::bugs::Bug>,
}

#[derive(Default)]
struct Total {
    coverage: Coverage,
    failures: Vec<Verdict>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // A panic within a run is reported as its failure.
    if !arguments.verbose {
        std::panic::set_hook(Box::new(|_| {}));
    }
    let first = arguments.seed.unwrap_or(1);
    let alone = arguments.seed.is_some() && !std::env::args().any(|a| a == "--seeds" || a.starts_with("--seeds="));
    let count = if alone { 1 } else { arguments.seeds };
    let options = Options {
        without: arguments.without.iter().copied().collect(),
        calm: arguments.calm,
        scenario: arguments.scenario.or(arguments.plain.then_some(Scenario::RANDOM_FAULTS)),
        features: arguments.features.clone().or(arguments.plain.then(Features::default)),
        timing: arguments.timing,
        crowd: arguments.crowd,
        grows: arguments.grows,
        off: arguments.off.iter().cloned().collect(),
        pretend_to_sync: arguments.pretend_to_sync,
        max_events: None,
        verbose: arguments.verbose,
        #[cfg(feature = "mutants")]
        bug: arguments.mutant,
    };
    #[cfg(feature = "mutants")]
    if arguments.mutants {
        return match hunts::hunt_all(&arguments, &options) {
            Ok(all_caught) => ExitCode::from(u8::from(!all_caught)),
            Err(why) => {
                eprintln!("weft-fuzz: {why}");
                ExitCode::from(2)
            }
        };
    }
    let began = Instant::now();
    let total = run_all(&arguments, first, count, &options, began);
    if total.coverage.runs == 0 {
        eprintln!("weft-fuzz: none of these seeds plays what was asked for: nothing was run");
        return ExitCode::from(2);
    }
    report(&total, began);
    let mut failed: Vec<&Verdict> = total.failures.iter().collect();
    failed.sort_by_key(|verdict| verdict.seed);
    for verdict in &failed {
        tell(verdict, &options, arguments.no_shrink);
    }
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_all(arguments: &Arguments, first: u64, count: u64, options: &Options, began: Instant) -> Total {
    let total = Mutex::new(Total::default());
    let (next, done, stop) = (AtomicU64::new(0), AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    if at >= count || stop.load(Ordering::Relaxed) {
                        return;
                    }
                    if !is_wanted(arguments, first + at) {
                        continue;
                    }
                    let verdict = watched(first + at, options);
                    let failed = verdict.failure.is_some();
                    if failed && !arguments.keep_going {
                        stop.store(true, Ordering::Relaxed);
                    }
                    let finished = done.fetch_add(1, Ordering::Relaxed) + 1;
                    let Ok(mut total) = total.lock() else { return };
                    total.coverage.add(&verdict);
                    if let Some(failure) = &verdict.failure {
                        // A long run may be ended before its report.
                        eprintln!("seed {} failed: {}", verdict.seed, failure.oracle);
                        total.failures.push(verdict);
                    }
                    progress(finished, count, total.failures.len(), began);
                }
            });
        }
    });
    total.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// The longest seeds take a minute of a processor that they have for themselves.
const SPINS_AFTER: Duration = Duration::from_secs(600);

/// Runs a seed, and names it when it does not end: an endless loop within one event escapes every oracle.
fn watched(seed: u64, options: &Options) -> Verdict {
    let (running, ended) = mpsc::channel::<()>();
    std::thread::spawn(move || {
        if ended.recv_timeout(SPINS_AFTER) == Err(mpsc::RecvTimeoutError::Timeout) {
            let minutes = SPINS_AFTER.as_secs() / 60;
            eprintln!(
                "seed {seed} has run for {minutes} minutes and may spin: cargo xtask fuzz --seed {seed} --verbose"
            );
        }
    });
    let verdict = run(seed, options);
    drop(running);
    verdict
}

/// Whether a seed is of those that were asked for.
fn is_wanted(arguments: &Arguments, seed: u64) -> bool {
    arguments.with.is_none_or(|subject| weft_sim::subject(seed) == Some(subject))
}

/// Seeds between two lines of progress in a log, where a line cannot be written over.
const LOGGED_SEEDS: u64 = 500;

fn progress(done: u64, count: u64, failed: usize, began: Instant) {
    let rate = done as f64 / began.elapsed().as_secs_f64().max(0.001);
    if std::io::stderr().is_terminal() {
        eprint!("\r{done} of {count} seeds, {failed} failed, {rate:.1} seeds/s ");
        // Progress is for people; if it cannot be shown, the run goes on.
        drop(std::io::stderr().flush());
    } else if done.is_multiple_of(LOGGED_SEEDS) {
        eprintln!("{done} of {count} seeds, {failed} failed, {rate:.1} seeds/s");
    }
}

fn report(Total { coverage, failures }: &Total, began: Instant) {
    let wall = began.elapsed().as_secs_f64();
    let simulated = coverage.stats.simulated_ns as f64 / 1e9;
    eprintln!();
    println!("{coverage}\n");
    println!(
        "{} seeds in {wall:.1} s, {} failed: {simulated:.0} simulated seconds, {:.0} per second; {} events",
        coverage.runs,
        failures.len(),
        simulated / wall.max(0.001),
        coverage.stats.events
    );
}

fn tell(verdict: &Verdict, options: &Options, no_shrink: bool) {
    let seed = verdict.seed;
    let what = verdict.failure.as_ref().map(ToString::to_string).unwrap_or_default();
    println!("\nseed {seed} FAILED: {what}");
    println!("scenario {}, features {}", verdict.scenario.name, verdict.features);
    println!("replay: cargo xtask fuzz --seed {seed}{} --verbose", options.arguments());
    if no_shrink {
        return;
    }
    let fewer = shrink(seed, options, 60);
    println!(
        "shrunk: cargo xtask fuzz --seed {seed}{} --verbose",
        Options { without: fewer.clone(), ..options.clone() }.arguments()
    );
    let plan = Plan::drawn(seed, options);
    for (at, (when, fault)) in plan.faults.iter().enumerate().filter(|(at, _)| !fewer.contains(at)) {
        println!("  {at}: at {:.3} s {fault:?}", *when as f64 / 1e9);
    }
}

/// The hunt for planted bugs.
#[cfg(feature = "mutants")]
mod hunts {
    use super::Arguments;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;
    use std::time::Instant;
    use weft_sim::Options;
    use weft_sim::bugs::{Bug, Cases, hunt};

    /// Hunts for each bug, and returns whether all were caught.
    pub fn hunt_all(arguments: &Arguments, options: &Options) -> Result<bool, String> {
        let (listed, mut updated) = (Cases::load()?, Cases::load()?);
        let bugs: Vec<Bug> = if arguments.only.is_empty() {
            listed.iter().map(|(bug, _)| bug).collect()
        } else {
            arguments.only.clone()
        };
        let uses_list = !arguments.afresh && options.scenario.is_none() && options.features.is_none();
        let (next, (sender, results)) = (AtomicUsize::new(0), mpsc::channel());
        let (mut robust, mut missed) = (0, Vec::new());
        println!(
            "{:<40} {:<16} {:<7} {:>7}  scenario, seed, timing, features",
            "planted bug", "caught by", "robust", "seconds"
        );
        std::thread::scope(|scope| {
            for sender in vec![sender; arguments.jobs.max(1)] {
                let (next, bugs, listed) = (&next, &bugs, &listed);
                scope.spawn(move || {
                    while let Some(bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let began = Instant::now();
                        let found = hunt(*bug, listed.of(*bug).filter(|_| uses_list), options, arguments.budget);
                        if sender.send((*bug, found, began.elapsed().as_secs_f64())).is_err() {
                            return;
                        }
                    }
                });
            }
            for (bug, found, seconds) in results {
                let Some(found) = found else {
                    println!("{:<40} {:<16} {:<7} {seconds:>7.1}", bug.name(), "missed", "");
                    missed.push(bug.name());
                    continue;
                };
                let (oracle, is_robust) = (found.failure.oracle.to_string(), found.is_robust());
                println!("{:<40} {oracle:<16} {is_robust:<7} {seconds:>7.1}  {}", bug.name(), found.case);
                robust += usize::from(is_robust);
                updated.set(bug, found.case);
                if arguments.write {
                    // At once, because a long hunt may be interrupted.
                    std::fs::write(Cases::PATH, updated.to_string())
                        .map_err(|error| format!("{}: {error}", Cases::PATH))?;
                }
            }
            println!("{} caught, {robust} of them robustly; missed: {}", bugs.len() - missed.len(), missed.join(" "));
            Ok(missed.is_empty())
        })
    }
}
