//! Which node loses packets, answers late or has a link that flaps, by the probes between all nodes.
//!
//! Guarantees: a node is blamed only if the links that avoid it are much better than its own, so the far ends of its links are not
//! blamed, and with two nodes neither is. One short outage blames nobody. Must not know: what becomes of a sick node.

use super::Condition;
use super::window::{LAST_MINUTE, RECENT, SLICES, Window, median, slice_of};
use crate::mutants::{Mutant, planted};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use weft_proto::sickness::{ProbeCounts, Symptom};
use weft_types::{BootTime, NodeId};

/// Half a minute.
const JUDGED: Range<u64> = 0..6;
const FEWEST_PROBES: u64 = 10;
/// Shares of late probes, each with the number of slices that must have one: heavy loss is judged sooner than light loss.
const LOSSY: [(u64, usize); 2] = [(20, 3), (4, 6)];
/// A node in quarantine with so many late probes is not well yet.
const STILL_LOSSY_PERCENT: u64 = 3;
const TIMES_THE_OTHERS: u64 = 5;
/// Outages within the whole window.
const FLAPS: u64 = 3;
/// Of the probes on nearly every link of an overloaded cluster.
const OVERLOADED_PERCENT: u64 = 10;

#[derive(Debug, Default)]
pub(super) struct LinkWatch {
    /// By who probes whom.
    last: BTreeMap<(NodeId, NodeId), ProbeCounts>,
    /// By node and peer: the probes of both directions.
    windows: BTreeMap<NodeId, BTreeMap<NodeId, Window<ProbeCounts>>>,
}

/// A node's probes by the age of their slice.
struct History(BTreeMap<u64, ProbeCounts>);

impl History {
    fn flaps_beside(&self, usual_outages: u64) -> bool {
        self.outages() >= FLAPS + 2 * usual_outages && !planted(Mutant::ForgetOutages)
    }

    fn sum(&self) -> ProbeCounts {
        self.0.values().copied().fold(ProbeCounts::default(), ProbeCounts::plus)
    }

    fn late_percent(&self) -> Option<u64> {
        Some(self.sum()).filter(|sum| sum.probes >= FEWEST_PROBES)?.late_percent()
    }

    fn late_slices(&self) -> usize {
        self.0.values().filter(|slice| slice.late > 0).count()
    }

    /// Runs of slices with unanswered probes.
    fn outages(&self) -> u64 {
        let has_outage = |age: u64| self.0.get(&age).is_some_and(|slice| slice.unanswered > 0);
        self.0.keys().filter(|age| has_outage(**age) && !has_outage(**age + 1)).count() as u64
    }
}

impl LinkWatch {
    pub fn hear(&mut self, node: NodeId, peer: NodeId, after: ProbeCounts, now: BootTime) {
        let last = self.last.entry((node, peer)).or_insert(after);
        if after.probes <= last.probes {
            return;
        }
        let before = std::mem::replace(last, after);
        let more = ProbeCounts {
            probes: after.probes - before.probes,
            late: after.late.saturating_sub(before.late),
            unanswered: after.unanswered.saturating_sub(before.unanswered),
            round_trip_us: after.round_trip_us.saturating_sub(before.round_trip_us),
        };
        for (one, other) in [(node, peer), (peer, node)] {
            self.windows.entry(one).or_default().entry(other).or_default().update(now, |sum| sum.plus(more));
        }
    }

    /// What was measured of a node says nothing about its next run, or about its time after a release.
    pub fn forget(&mut self, node: NodeId) {
        self.last.retain(|(from, to), _| *from != node && *to != node);
        self.windows.remove(&node);
        self.windows.values_mut().for_each(|peers| drop(peers.remove(&node)));
    }

    fn history(&self, node: NodeId, counts: impl Fn(NodeId) -> bool, now: BootTime, ages: Range<u64>) -> History {
        let mut history = BTreeMap::<u64, ProbeCounts>::new();
        for (_, window) in self.windows.get(&node).into_iter().flatten().filter(|(peer, _)| counts(**peer)) {
            for (age, slice) in window.slices(now, ages.clone()) {
                history.entry(age).and_modify(|sum| *sum = sum.plus(slice)).or_insert(slice);
            }
        }
        History(history)
    }

    /// The histories of the other nodes, without their links to this one.
    fn others<'a>(
        &'a self,
        node: NodeId,
        sick: &'a BTreeSet<NodeId>,
        now: BootTime,
        ages: Range<u64>,
    ) -> impl Iterator<Item = History> + 'a {
        let counts = move |peer: NodeId| peer != node && !sick.contains(&peer);
        let others = self.windows.keys().filter(move |other| counts(**other));
        others
            .map(move |other| self.history(*other, counts, now, ages.clone()))
            .filter(|history| history.late_percent().is_some())
    }

    fn pairs(&self) -> impl Iterator<Item = (NodeId, NodeId)> + '_ {
        let both_ways = self.windows.iter().flat_map(|(node, peers)| peers.keys().map(|peer| (*node, *peer)));
        both_ways.filter(|(node, peer)| node < peer)
    }

    /// Whether more than three quarters of the links are late, and no single node is an end of all those.
    pub fn are_all_late(&self, now: BootTime) -> bool {
        let percent =
            |(node, peer): (NodeId, NodeId)| self.history(node, |other| other == peer, now, JUDGED).late_percent();
        let measured = self.pairs().filter_map(|pair| Some((pair, percent(pair)?)));
        let (late, timely): (Vec<_>, Vec<_>) = measured.partition(|(_, percent)| *percent >= OVERLOADED_PERCENT);
        let explains = |node: &NodeId| late.iter().all(|((one, other), _)| one == node || other == node);
        late.len() > 3 * timely.len() && !self.windows.keys().any(explains)
    }

    /// The node that is worst, if it is sick. `sick` are those that are in quarantine already. Outages count only from the last overload on.
    pub fn culprit(
        &self,
        sick: &BTreeSet<NodeId>,
        overloaded: Option<BootTime>,
        now: BootTime,
    ) -> Option<(NodeId, Symptom)> {
        let calm_slices = overloaded.map_or(SLICES, |at| slice_of(now).saturating_sub(slice_of(at)).min(SLICES));
        let histories = |ages: Range<u64>| {
            let nodes = self.windows.keys().filter(|node| !sick.contains(node));
            nodes.map(move |node| (*node, self.history(*node, |peer| !sick.contains(&peer), now, ages.clone())))
        };
        let lossy = histories(JUDGED).max_by_key(|(_, history)| history.late_percent()).filter(|(node, history)| {
            let percent = history.late_percent().unwrap_or(0);
            let lasts = |slices| history.late_slices() >= slices || planted(Mutant::BlameOneOutage);
            let usual = || median(self.others(*node, sick, now, JUDGED).filter_map(|other| other.late_percent()));
            LOSSY.iter().any(|(share, slices)| percent >= *share && lasts(*slices))
                && (usual().is_some_and(|usual| percent >= TIMES_THE_OTHERS * usual) || planted(Mutant::BlameAllLinks))
        });
        let flapping = || {
            histories(0..calm_slices).max_by_key(|(_, history)| (history.outages(), history.sum().unanswered)).filter(
                |(node, history)| {
                    let usual = || median(self.others(*node, sick, now, 0..calm_slices).map(|other| other.outages()));
                    usual().is_some_and(|usual| history.flaps_beside(usual))
                },
            )
        };
        lossy.map(|(node, _)| (node, Symptom::LateProbes)).or_else(|| Some((flapping()?.0, Symptom::Flapping)))
    }

    /// Of a node that is in quarantine.
    pub fn condition(&self, node: NodeId, sick: &BTreeSet<NodeId>, now: BootTime) -> Condition {
        let among_well = self.history(node, |peer| !sick.contains(&peer), now, RECENT).late_percent();
        let Some(percent) = among_well.or_else(|| self.history(node, |_| true, now, RECENT).late_percent()) else {
            return Condition::Unknown;
        };
        let usual = median(self.others(node, sick, now, RECENT).filter_map(|other| other.late_percent())).unwrap_or(0);
        if percent >= STILL_LOSSY_PERCENT.max(2 * usual) {
            Condition::Sick(Symptom::LateProbes)
        } else {
            Condition::Well
        }
    }

    pub fn last_minute(&self, sick: &BTreeSet<NodeId>, now: BootTime) -> Vec<(NodeId, ProbeCounts)> {
        let of = |node: &NodeId| (*node, self.history(*node, |peer| !sick.contains(&peer), now, LAST_MINUTE).sum());
        self.windows.keys().map(of).collect()
    }

    /// Pairs whose recent probes have all gone unanswered.
    pub fn cut_pairs(&self, now: BootTime) -> Vec<(NodeId, NodeId)> {
        let is_cut = |(node, peer): &(NodeId, NodeId)| {
            let recent = self.history(*node, |other| other == *peer, now, RECENT).sum();
            recent.probes >= FEWEST_PROBES / 2 && recent.unanswered == recent.probes
        };
        self.pairs().filter(is_cut).collect()
    }
}
