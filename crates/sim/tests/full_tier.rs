//! The simulator in the full tier: runs reach the states that they aim at, and the oracles catch the planted bugs.
//!
//! Both depend on the luck of seeds, which any change of the protocol reshuffles. Nothing here reads a real clock.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Mutex;
use weft_history::pairs::{Cell, Fault, Meetings, Pair};
use weft_sim::bugs::{Bug, Case, Cases};
use weft_sim::{Coverage, Feature, Features, Options, Plan, Scenario, Verdict, run};

/// So many seeds have to exercise every feature.
const SEEDS: u64 = 90;
/// A planted bug has to be seen within so many seeds.
const SEEDS_FOR_A_BUG: u64 = 12;
/// A scenario has to reach its critical state within so many seeds.
const SEEDS_FOR_A_SCENARIO: u64 = 10;
/// Each row of the table of pairs gets at least the first number of runs, and has to be complete after the second.
const RUNS_FOR_A_ROW: RangeInclusive<usize> = 3..=30;

fn passes(seed: u64, options: &Options) -> Verdict {
    let verdict = run(seed, options);
    assert_eq!(verdict.failure, None, "replay: cargo xtask fuzz --seed {seed}{} --verbose", options.arguments());
    verdict
}

/// Random faults in a new cluster, and no activity that the test does not ask for.
fn bare() -> Options {
    Options { scenario: Some(Scenario::RANDOM_FAULTS), features: Some(Features::production()), ..Options::default() }
}

/// Maps `items` on all processors. The results come in any order.
fn in_parallel<T: Send, R: Send>(items: impl Iterator<Item = T> + Send, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let items = Mutex::new(items);
    let worker = || std::iter::from_fn(|| items.lock().unwrap().next()).map(&work).collect::<Vec<R>>();
    std::thread::scope(|scope| {
        let count = std::thread::available_parallelism().map_or(1, usize::from);
        let workers: Vec<_> = (0..count).map(|_| scope.spawn(worker)).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    })
}

#[test]
fn every_scenario_reaches_its_critical_state() {
    let missed = in_parallel(Scenario::all(), |scenario| {
        let options =
            Options { scenario: Some(scenario), features: Some(Features::production()), ..Options::default() };
        let is_reached = (1..=SEEDS_FOR_A_SCENARIO).any(|seed| scenario.is_reached(&passes(seed, &options).stats));
        (!is_reached).then(|| format!("{} no longer reaches {:?}", scenario.name, scenario.reaches))
    });
    assert_eq!(missed.into_iter().flatten().collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn the_oracles_catch_every_listed_bug() {
    let mut cases = Cases::load().unwrap();
    let listed: Vec<(Bug, Case)> = cases.iter().map(|(bug, case)| (bug, case.clone())).collect();
    let found = in_parallel(listed.into_iter(), |(bug, hint)| {
        let found = hint.and_neighbours().enumerate().find(|(_, case)| case.failure_with(bug).is_some());
        match &found {
            Some((0, _)) => {}
            Some((misses, case)) => println!("{:<40} {case}  # after {misses} runs that missed it", bug.name()),
            None => println!("{:<40} is no longer caught", bug.name()),
        }
        (bug, found.map(|(_, case)| case))
    });
    let (mut controls, mut missed) = (BTreeMap::new(), Vec::new());
    for (bug, case) in found {
        match case {
            Some(case) => {
                controls.insert(case.to_string(), case.clone());
                cases.set(bug, case);
            }
            None => missed.push(bug.name()),
        }
    }
    // Copied over the list, it saves the next run the search.
    std::fs::write(Path::new(env!("CARGO_TARGET_TMPDIR")).join("planted-bugs.txt"), cases.to_string()).unwrap();
    // Otherwise the failure might not be the bug's doing.
    in_parallel(controls.into_values(), |case| drop(passes(case.seed, &case.options(None))));
    assert!(missed.is_empty(), "no longer caught: cargo xtask fuzz --mutants --write --only {}", missed.join(","));
}

fn in_production(scenario: &str) -> Options {
    Options { scenario: Some(Scenario::named(scenario).unwrap()), ..bare() }
}

fn meetings_of(fault: Fault) -> Meetings {
    let (options, mut met) = (in_production("fault_beside_work"), Meetings::default());
    let seeds = (1..).filter(|seed| Plan::with(*seed, &options).mix.paired_fault == Some(fault));
    for (runs, seed) in (1..=*RUNS_FOR_A_ROW.end()).zip(seeds) {
        met.merge(&passes(seed, &options).stats.meetings);
        if RUNS_FOR_A_ROW.contains(&runs) && met.missing(Cell::Simulator).all(|pair| pair.0 != fault) {
            break;
        }
    }
    met
}

#[test]
fn every_fault_meets_every_work() {
    let faults: BTreeSet<Fault> = Pair::all_of(Cell::Simulator).map(|pair| pair.0).collect();
    let mut met = Meetings::default();
    in_parallel(faults.into_iter(), meetings_of).iter().for_each(|row| met.merge(row));
    println!("{met}");
    assert_eq!(met.missing(Cell::Simulator).collect::<Vec<_>>(), [], "these pairs never met");
}

#[test]
fn scattered_damage_on_all_replicas_is_read_and_repaired() {
    let options = Options { scenario: Scenario::named("scattered_damage").ok(), ..Options::default() };
    let rewritten = in_parallel(1..=40, |seed| passes(seed, &options).stats.get("chunks rewritten"));
    assert!(rewritten.iter().filter(|chunks| **chunks > 0).count() > 30, "{rewritten:?}");
}

#[test]
fn two_hundred_mounts_that_come_at_once_are_served_under_faults() {
    const MOUNTS: usize = 200;
    let options = Options { crowd: MOUNTS, ..bare() };
    let verdict = passes(4, &options);
    assert!(verdict.stats.get("writes answered") > 10 * MOUNTS as u64, "{:?}", verdict.stats);
}

#[test]
fn a_cluster_grows_to_twenty_four_boxes_loses_a_rack_and_is_level_again() {
    let verdict = passes(1, &Options { grows: true, ..bare() });
    assert_eq!(verdict.stats.get("times that everybody had his share"), 2);
    assert_eq!(verdict.stats.get("nodes removed"), 8);
}

/// Some of what each range of seeds has to count.
const EXERCISED: [&str; 35] = [
    "processes killed",
    "power cuts",
    "nodes isolated",
    "failovers",
    "flushes",
    "reads",
    "resyncs begun",
    "locks granted",
    "locks waited for",
    "waits for locks given up",
    "locks refused because of a deadlock",
    "appends",
    "cuts of a growing file",
    "size caps recalled",
    "sizes told",
    "truncations acknowledged",
    "names changed or read",
    "files kept open",
    "replicas that had moved deleted",
    "wishes where replicas are to be",
    "differences compared",
    "clones made",
    "images rolled back",
    "folded layers forgotten",
    "holds ended by the leader",
    "snapshots of files that several hosts write",
    "leases on names returned",
    "metadata leaders unseated",
    "small files deleted",
    "waits for an old name",
    "reads that could have been made ahead",
    "flushes of a file in all groups",
    "disks taken out",
    "upgrades taken back",
    "levels raised under faults",
];

fn pass_with_every_feature(seeds: RangeInclusive<u64>) {
    let mut coverage = Coverage::default();
    in_parallel(seeds.clone(), |seed| passes(seed, &Options::default()))
        .iter()
        .for_each(|verdict| coverage.add(verdict));
    for feature in Feature::all() {
        assert!(coverage.of_feature(feature).effective > 0, "{feature:?}: no effect in seeds {seeds:?}");
    }
    for what in EXERCISED {
        assert!(coverage.stats.get(what) > 0, "{what}: never, in seeds {seeds:?}");
    }
}

#[test]
fn the_first_seeds_pass_and_exercise_every_feature() {
    pass_with_every_feature(1..=SEEDS);
}

#[test]
fn further_seeds_pass_and_exercise_every_feature() {
    pass_with_every_feature(SEEDS + 1..=2 * SEEDS);
}

#[test]
fn images_are_flattened_under_faults_and_keep_every_byte() {
    let options = Options { features: "production,snapshots,flattenings".parse().ok(), ..bare() };
    let mut coverage = Coverage::default();
    in_parallel(1..=SEEDS, |seed| passes(seed, &options)).iter().for_each(|verdict| coverage.add(verdict));
    assert!(coverage.stats.get("images flattened") >= SEEDS, "{}", coverage.stats.get("images flattened"));
}

#[test]
fn disks_that_only_pretend_to_sync_are_noticed() {
    let options = Options { pretend_to_sync: true, ..Options::default() };
    let caught = (1..=SEEDS_FOR_A_BUG).find(|seed| run(*seed, &options).failure.is_some());
    assert!(caught.is_some(), "not noticed in {SEEDS_FOR_A_BUG} seeds");
}
