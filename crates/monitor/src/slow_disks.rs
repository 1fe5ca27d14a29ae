//! Disks that work and are slow: most often the first that is seen of a dying one. Every write waits for its slowest copy.
//!
//! Pure: `look(counters) -> findings`. Must not know: where the counters come from.

use std::collections::{BTreeMap, VecDeque};
use weft_health::{Finding, Severity};
use weft_types::NodeId;

/// What is judged.
const WINDOW_SECONDS: i64 = 60;
/// Fewer say nothing.
const FEWEST_SYNCS: u64 = 10;
/// A sync of a healthy rotating disk takes 20 ms at most.
const SLOW_MS: u64 = 100;
/// A box is slow beside others, unless it is by itself.
const TIMES_THE_FASTEST: u64 = 3;
const SLOW_BY_ITSELF_MS: u64 = 1000;
/// Quick syncs between long stalls hide those in the average. So less is enough where syncs take most of the time.
const STALLING_MS: u64 = 40;

/// Syncs of a node's journals since its process began.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Syncs {
    pub count: u64,
    pub microseconds: u64,
}

#[derive(Default)]
pub struct SlowDisks {
    nodes: BTreeMap<NodeId, VecDeque<(i64, Syncs)>>,
}

impl SlowDisks {
    /// `nodes`: those that answer, with their names.
    pub fn look(&mut self, now: i64, nodes: &[(NodeId, &str, Syncs)]) -> Vec<Finding> {
        self.nodes.retain(|node, _| nodes.iter().any(|(there, ..)| there == node));
        let mut took = Vec::new();
        for (node, name, syncs) in nodes {
            let seen = self.nodes.entry(*node).or_default();
            // It started anew.
            if seen.back().is_some_and(|(_, before)| before.count > syncs.count) {
                seen.clear();
            }
            seen.push_back((now, *syncs));
            while seen.get(1).is_some_and(|(at, _)| now - at >= WINDOW_SECONDS) {
                seen.pop_front();
            }
            let Some((since, before)) = seen.front().filter(|(at, _)| now - at >= WINDOW_SECONDS) else { continue };
            let count = syncs.count - before.count;
            if count >= FEWEST_SYNCS {
                let average_ms = syncs.microseconds.saturating_sub(before.microseconds) / count / 1000;
                let is_busy = 2 * average_ms * count >= now.abs_diff(*since) * 1000;
                took.push(Pace {
                    name,
                    average_ms,
                    over_seconds: now - since,
                    slow_from_ms: if is_busy { STALLING_MS } else { SLOW_MS },
                });
            }
        }
        let fastest_ms = took.iter().map(|pace| pace.average_ms).min().unwrap_or(0);
        let is_slow = |pace: &&Pace<'_>| {
            pace.average_ms >= (fastest_ms * TIMES_THE_FASTEST).clamp(pace.slow_from_ms, SLOW_BY_ITSELF_MS)
        };
        took.iter().filter(is_slow).map(finding).collect()
    }
}

struct Pace<'n> {
    name: &'n str,
    average_ms: u64,
    over_seconds: i64,
    slow_from_ms: u64,
}

fn finding(Pace { name, average_ms, over_seconds, .. }: &Pace<'_>) -> Finding {
    let what = format!(
        "the disks of {name} are slow: a sync took {average_ms} ms on average over {over_seconds} s, and writes wait \
         for it. Check them with `dmesg` and `smartctl -a`; `weft disk replace DISK --with PATH --yes` moves the data \
         off one"
    );
    Finding::new(Severity::Warning, format!("slow disks {name}"), what).on(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two boxes for two minutes, with so many syncs a second that take so long.
    fn watched(first: (u64, u64), second: (u64, u64)) -> Vec<String> {
        let mut disks = SlowDisks::default();
        let mut findings = Vec::new();
        for now in (0..=120).step_by(2) {
            let syncs = |(count, ms): (u64, u64)| Syncs {
                count: count * now as u64,
                microseconds: count * now as u64 * ms * 1000,
            };
            findings = disks.look(now, &[(NodeId(1), "box1", syncs(first)), (NodeId(2), "box2", syncs(second))]);
        }
        findings.into_iter().map(|finding| finding.about).collect()
    }

    #[test]
    fn a_slow_disk_is_told_and_a_busy_cluster_is_not() {
        assert_eq!(watched((50, 2), (5, 150)), ["slow disks box2"]);
        assert_eq!(watched((12, 3), (10, 89)), ["slow disks box2"], "it stands still nine tenths of the time");
        assert!(watched((1, 3), (1, 89)).is_empty(), "few writes wait");
        assert!(watched((50, 2), (50, 15)).is_empty(), "rotating disks");
        assert!(watched((50, 120), (50, 150)).is_empty(), "all are busy");
        assert_eq!(watched((1, 1500), (1, 1200)).len(), 2, "nobody can work with that");
        assert!(watched((0, 0), (0, 0)).is_empty());
    }

    #[test]
    fn a_node_that_started_anew_is_judged_from_then_on() {
        let mut disks = SlowDisks::default();
        let slow = |count| Syncs { count, microseconds: count * 500_000 };
        assert!(disks.look(0, &[(NodeId(1), "box1", slow(1000))]).is_empty());
        assert!(disks.look(60, &[(NodeId(1), "box1", slow(20))]).is_empty(), "since its start");
        assert!(disks.look(100, &[(NodeId(1), "box1", slow(60))]).is_empty());
        let found = disks.look(120, &[(NodeId(1), "box1", slow(80))]);
        assert!(found.is_empty(), "half a second is not slow by itself: {found:?}");
    }
}
