//! Scrapes a monitor after each step of a test, and keeps account of the families that were seen to move.

use super::super::monitor::Monitor;
use super::{Subject, families};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant, SystemTime};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE};
use weft_tests::metrics::{Family, documented};

pub fn now_seconds() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64()
}

/// About the sum of the series that a selector names: a sample's name without `weft_`, and then words `LABEL=VALUE`.
#[derive(Debug)]
pub struct Expected(String, Change);

#[derive(Debug)]
enum Change {
    To(RangeInclusive<f64>),
    By(RangeInclusive<f64>),
    Gone,
}

pub fn is(selector: &str, value: f64) -> Expected {
    within(selector, value..=value)
}

pub fn within(selector: &str, range: RangeInclusive<f64>) -> Expected {
    Expected(format!("weft_{selector}"), Change::To(range))
}

/// Since the step before.
pub fn grew(selector: &str, range: RangeInclusive<f64>) -> Expected {
    Expected(format!("weft_{selector}"), Change::By(range))
}

pub fn grew_by(selector: &str, growth: f64) -> Expected {
    grew(selector, growth..=growth)
}

pub fn absent(selector: &str) -> Expected {
    Expected(format!("weft_{selector}"), Change::Gone)
}

impl Expected {
    /// Only of the series with this `LABEL=VALUE`.
    pub fn with(self, label: &str) -> Self {
        Self(format!("{} {label}", self.0), self.1)
    }

    fn holds(&self, before: Option<f64>, now: Option<f64>) -> bool {
        match &self.1 {
            Change::To(range) => now.is_some_and(|now| range.contains(&now)),
            Change::By(range) => now.is_some_and(|now| range.contains(&(now - before.unwrap_or(0.0)))),
            Change::Gone => now.is_none(),
        }
    }

    /// Whether a metric that is stuck at its last value would fail it.
    fn is_a_movement_from(&self, before: Option<f64>) -> bool {
        !matches!(self.1, Change::Gone) && !self.holds(before, before.or(Some(0.0)))
    }
}

struct Sample {
    name: String,
    labels: BTreeMap<String, String>,
    value: f64,
}

struct Scrape(Vec<Sample>);

impl Scrape {
    /// No label of these tests has a quote in it.
    fn parse(text: &str) -> Self {
        let sample = |line: &str| {
            let (series, value) = line.rsplit_once(' ').unwrap();
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            let parts: Vec<&str> = labels.split('"').collect();
            let label = |pair: &[&str; 2]| (pair[0].trim_matches([',', '=']).to_owned(), pair[1].to_owned());
            let labels = parts.as_chunks::<2>().0.iter().map(label).collect();
            Sample { name: name.to_owned(), labels, value: value.parse().unwrap() }
        };
        Self(text.lines().filter(|line| !line.starts_with('#')).map(sample).collect())
    }

    fn sum(&self, selector: &str) -> Option<f64> {
        let words: Vec<&str> = selector.split(' ').collect();
        let has = |sample: &Sample, word: &str| {
            let (label, value) = word.split_once('=').unwrap();
            sample.labels.get(label).is_some_and(|found| found == value)
        };
        let is_named = |sample: &&Sample| sample.name == words[0] && words[1..].iter().all(|word| has(sample, word));
        self.0.iter().filter(is_named).map(|sample| sample.value).reduce(|sum, value| sum + value)
    }
}

pub struct Watch {
    monitor: Monitor,
    subject: Subject,
    documented: Vec<Family>,
    last: Option<Scrape>,
    moved: BTreeSet<String>,
}

impl Watch {
    pub fn start(cluster: &Cluster, subject: Subject, options: &[&str]) -> Self {
        let monitor = Monitor::start(cluster, options);
        Self { monitor, subject, documented: documented(), last: None, moved: BTreeSet::new() }
    }

    fn family_of(&self, sample: &str) -> &Family {
        let found = self.documented.iter().find(|family| family.labels_of(sample).is_some());
        found.unwrap_or_else(|| panic!("{sample} is not in the manual, or has another type there"))
    }

    fn scrape(&self) -> Scrape {
        let scrape = Scrape::parse(&self.monitor.body("/metrics"));
        for Sample { name, labels, .. } in &scrape.0 {
            let labels = labels.keys().map(String::as_str).collect();
            assert_eq!(self.family_of(name).labels_of(name), Some(labels), "the manual has other labels for {name}");
        }
        scrape
    }

    /// Waits until all expectations hold in a poll that began after this call, so that a counter cannot pass on its way to a wrong value.
    pub fn sees(&mut self, step: &str, expected: impl IntoIterator<Item = Expected>) {
        let expected: Vec<Expected> = expected.into_iter().collect();
        let (began, began_seconds) = (Instant::now(), now_seconds());
        let before = |one: &Expected| self.last.as_ref().and_then(|last| last.sum(&one.0));
        let mut waits_for = Vec::new();
        let scrape = loop {
            let scrape = self.scrape();
            let is_fresh = scrape.sum("weft_last_poll_timestamp_seconds") > Some(began_seconds);
            let shown = |one: &Expected| format!("{one:?}: {:?} -> {:?}", before(one), scrape.sum(&one.0));
            let unmet: Vec<_> = expected.iter().filter(|one| !one.holds(before(one), scrape.sum(&one.0))).collect();
            let is_silence_expected = expected.iter().any(|one| one.0 == "weft_up" && one.holds(None, Some(0.0)));
            if unmet.is_empty() && (is_fresh || is_silence_expected) {
                eprintln!("== {step}, after {:.1?}", began.elapsed());
                expected.iter().for_each(|one| eprintln!("   {}", shown(one)));
                break scrape;
            }
            let unmet: Vec<_> = unmet.into_iter().map(shown).collect();
            assert!(began.elapsed() < HEAL_PATIENCE, "{step}: fresh: {is_fresh}, unmet: {unmet:#?}");
            if unmet != waits_for {
                eprintln!("   {step} waits for {unmet:?}");
                waits_for = unmet;
            }
            std::thread::sleep(Duration::from_millis(500));
        };
        let movements = expected.iter().filter(|one| self.last.is_some() && one.is_a_movement_from(before(one)));
        let moved: Vec<String> =
            movements.map(|one| self.family_of(one.0.split(' ').next().unwrap()).name.clone()).collect();
        self.moved.extend(moved);
        self.last = Some(scrape);
    }

    /// Makes the monitor read the VMs now, as a visit of their page does.
    pub fn ask_for_vms(&self) {
        self.monitor.body("/vms.json");
    }

    /// As of the last step.
    pub fn value(&self, selector: &str) -> f64 {
        self.last.as_ref().and_then(|last| last.sum(&format!("weft_{selector}"))).expect(selector)
    }

    pub fn finish(self) {
        let owed = families(|subject| subject == self.subject);
        let unmoved: Vec<_> = owed.difference(&self.moved).collect();
        assert!(unmoved.is_empty(), "no step has moved {unmoved:?}");
    }
}
