//! The simulator in the second tier. These tests hold for any seed, so they fail only when an oracle finds a fault.
//!
//! Whatever depends on the luck of a seed is in `tests/full_tier.rs`.

use crate::{Features, Options, Plan, Scenario, Verdict, run};

fn passes(seed: u64, options: &Options) -> Verdict {
    let verdict = run(seed, options);
    assert_eq!(verdict.failure, None, "replay: cargo xtask fuzz --seed {seed}{} --verbose", options.arguments());
    verdict
}

/// The test of each scenario in the catalog.
pub(crate) fn check_scenario(name: &str) {
    let scenario = Scenario::named(name).unwrap();
    assert!(!scenario.reaches.is_empty(), "{name} names no critical state");
    let options = Options { scenario: Some(scenario), features: Some(Features::production()), ..Options::default() };
    passes(1, &options);
}

#[test]
fn healthy_clusters_serve_and_their_replicas_agree() {
    let options = Options { calm: true, features: Some(Features::production()), ..Options::default() };
    // Which load a seed draws changes with the catalog, and some scenarios hardly write.
    let writes_much = |seed: &u64| {
        let mix = Plan::with(*seed, &options).mix;
        let writers = mix.clients.saturating_sub(mix.reading_clients) * mix.threads.saturating_sub(mix.readers);
        let operations = writers as u64 * mix.faulty_ns / (mix.think_ms.max(1) * crate::world::MS);
        mix.churn_percent == 0 && operations >= 1000
    };
    for seed in (1..).filter(writes_much).take(4) {
        let verdict = passes(seed, &options);
        let (writes, answered) = (verdict.stats.get("writes"), verdict.stats.get("writes answered"));
        assert!(writes > 100, "seed {seed}: {writes} writes");
        assert_eq!(writes, answered, "seed {seed}: a healthy cluster answers everything");
        assert_eq!(verdict.stats.get("failovers"), 0, "seed {seed}");
    }
}

#[test]
fn two_replicas_with_scattered_damage_are_read_and_repair_each_other() {
    let scenario = Scenario::named("scattered_damage").ok();
    for seed in [2, 3] {
        // While one of two damaged replicas is down, a read may rightly fail.
        let (features, off) = ("witness".parse().ok(), ["Crash".to_owned()].into());
        let verdict = passes(seed, &Options { scenario, features, off, ..Options::default() });
        assert!(verdict.stats.get("scattered bad pages of hashes") > 0, "seed {seed}");
        assert_eq!(verdict.stats.get("reads failed while the good copy was away"), 0, "seed {seed}");
    }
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

#[test]
fn the_first_seeds_pass_with_the_features_that_they_draw() {
    // `a_seed_run_twice_gives_the_same_trace` runs the seeds before these.
    for seed in 4..=12 {
        passes(seed, &Options::default());
    }
}
