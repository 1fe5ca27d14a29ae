//! Seeds and scenarios that every change is tried on. Nothing here reads a real clock: a run passes always or never.

use crate::{Coverage, Feature, Features, Options, Plan, Scenario, Verdict, run};
use std::ops::RangeInclusive;

/// Twice so many seeds run here; `cargo xtask fuzz` runs as many as there is time for.
const SEEDS: u64 = 90;
/// A planted bug has to be seen within so many seeds.
const SEEDS_FOR_A_BUG: u64 = 12;
/// A scenario has to reach its critical state within so many seeds.
const SEEDS_FOR_A_SCENARIO: u64 = 10;

fn passes(seed: u64, options: &Options) -> Verdict {
    let verdict = run(seed, options);
    assert_eq!(verdict.failure, None, "replay: cargo xtask fuzz --seed {seed}{} --verbose", options.arguments());
    verdict
}

/// Random faults, and no feature that the test does not ask for.
fn bare() -> Options {
    Options { scenario: Some(Scenario::RANDOM_FAULTS), features: Some(Features::default()), ..Options::default() }
}

/// The test of each scenario in the catalog.
pub(crate) fn check_scenario(name: &str) {
    let scenario = Scenario::named(name).unwrap();
    assert!(!scenario.reaches.is_empty(), "{name} names no critical state");
    let options = Options { scenario: Some(scenario), features: Some(Features::production()), ..Options::default() };
    let is_reached = (1..=SEEDS_FOR_A_SCENARIO).any(|seed| scenario.is_reached(&passes(seed, &options).stats));
    assert!(is_reached, "{name} no longer reaches {:?}", scenario.reaches);
    #[cfg(feature = "mutants")]
    check_planted_bugs(name);
}

#[cfg(feature = "mutants")]
fn check_planted_bugs(scenario: &str) {
    let cases = crate::bugs::Cases::load().unwrap();
    let (mut passed, mut missed) = (std::collections::BTreeSet::new(), Vec::new());
    for (bug, listed) in cases.iter().filter(|(_, case)| case.scenario.name == scenario) {
        match listed.and_neighbours().find(|case| case.failure_with(bug).is_some()) {
            // Otherwise the failure might not be this bug's doing.
            Some(case) if passed.insert(case.to_string()) => drop(passes(case.seed, &case.options(None))),
            Some(_) => {}
            None => missed.push(bug.name()),
        }
    }
    assert!(
        missed.is_empty(),
        "{scenario} no longer catches these: cargo xtask fuzz --mutants --write --only {}",
        missed.join(",")
    );
}

#[test]
fn healthy_clusters_serve_and_their_replicas_agree() {
    let options = Options { calm: true, features: Some(Features::production()), ..Options::default() };
    for seed in 1..=4 {
        let verdict = passes(seed, &options);
        let (writes, answered) = (verdict.stats.get("writes"), verdict.stats.get("writes answered"));
        assert!(writes > 100, "seed {seed}: {writes} writes");
        assert_eq!(writes, answered, "seed {seed}: a healthy cluster answers everything");
        assert_eq!(verdict.stats.get("failovers"), 0, "seed {seed}");
    }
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

#[test]
fn a_seed_run_twice_gives_the_same_trace() {
    for seed in [1, 2, 3] {
        let (one, two) = (passes(seed, &Options::default()), passes(seed, &Options::default()));
        assert_eq!(one.trace, two.trace, "seed {seed}");
        assert_eq!(one.stats.events, two.stats.events, "seed {seed}");
    }
}

#[test]
fn naming_what_a_seed_draws_gives_the_same_plan() {
    for seed in 1..=2000 {
        let drawn = Plan::with(seed, &Options::default());
        let options =
            Options { scenario: Some(drawn.scenario), features: Some(drawn.features.clone()), ..Options::default() };
        assert_eq!(format!("{:?}", Plan::with(seed, &options)), format!("{drawn:?}"), "seed {seed}");
    }
}

#[test]
fn two_thousand_seeds_play_every_scenario() {
    let played: Vec<&str> = (1..=2000).map(|seed| Plan::with(seed, &Options::default()).scenario.name).collect();
    assert_eq!(Scenario::all().map(|scenario| scenario.name).find(|name| !played.contains(name)), None);
}

/// Some of what each range of seeds has to count.
const EXERCISED: [&str; 36] = [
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
    "snapshots refused before the upgrade",
    "levels raised under faults",
];

fn pass_with_every_feature(seeds: RangeInclusive<u64>) {
    let mut coverage = Coverage::default();
    seeds.clone().for_each(|seed| coverage.add(&passes(seed, &Options::default())));
    for feature in Feature::all() {
        assert!(coverage.of_feature(feature).effective > 0, "{feature:?}: no effect in seeds {seeds:?}");
    }
    for what in EXERCISED {
        assert!(coverage.stats.get(what) > 0, "{what}: never, in seeds {seeds:?}");
    }
}

// In parts, so that they run at the same time.

#[test]
fn the_first_seeds_pass_and_exercise_every_feature() {
    pass_with_every_feature(1..=SEEDS);
}

#[test]
fn further_seeds_pass_and_exercise_every_feature() {
    pass_with_every_feature(SEEDS + 1..=2 * SEEDS);
}

#[test]
fn disks_that_only_pretend_to_sync_are_noticed() {
    let options = Options { pretend_to_sync: true, ..Options::default() };
    let caught = (1..=SEEDS_FOR_A_BUG).find(|seed| run(*seed, &options).failure.is_some());
    assert!(caught.is_some(), "not noticed in {SEEDS_FOR_A_BUG} seeds");
}
