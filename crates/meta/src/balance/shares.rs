//! Disks that have more than their share give replicas to those that have less.
//!
//! Guarantees: a replica moves where most is gained, whatever its volume. So each volume gives its part, and nothing moves twice. Must not know: how much a
//! move gains.

use super::Planner;
use crate::placement::{self, Candidate};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use weft_types::VolumeId;
use weft_types::map::PgRecord;

/// Groups of a volume with a member on a disk, by their places in `Planner::calm` and `Planner::disks`.
type Held = BTreeMap<(VolumeId, usize), Vec<usize>>;

/// A replica that had better be on another disk. The least of them moves first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Better {
    gain: Reverse<i128>,
    /// Handing over costs writers a moment.
    leads: bool,
    rank: u64,
    /// Its place in `Planner::calm`.
    group: usize,
    way: Way,
}

/// From one disk to another one, by their places in `Planner::disks`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Way {
    volume: VolumeId,
    from: usize,
    to: usize,
}

impl Planner<'_> {
    pub(super) fn level_out(&mut self) {
        let held = self.held();
        let ways = held
            .keys()
            .flat_map(|(volume, from)| (0..self.disks.len()).map(|to| Way { volume: *volume, from: *from, to }));
        let mut moves: BinaryHeap<_> = ways.filter_map(|way| self.best(&held, way)).map(Reverse).collect();
        while let Some(Reverse(next)) = moves.pop() {
            // Moves that were taken up since may have left less to gain. That is cheaper to see than which group is the best.
            let gain = self.gain(next.way);
            if gain < next.gain.0 {
                moves.extend((gain > 0).then_some(Reverse(Better { gain: Reverse(gain), ..next })));
                continue;
            }
            let mut best = self.best(&held, next.way);
            if best == Some(next)
                && let Some(pg) = self.calm.get(next.group).copied()
            {
                self.begin(pg, self.disk(next.way.from).map(|c| c.disk), self.disk(next.way.to).map(|c| c.disk));
                best = self.best(&held, next.way);
            }
            moves.extend(best.map(Reverse));
        }
    }

    fn held(&self) -> Held {
        let places: BTreeMap<_, _> = self.disks.iter().enumerate().map(|(at, (c, _))| (c.disk, at)).collect();
        let mut held = Held::new();
        for (group, pg) in self.calm.iter().enumerate() {
            for from in pg.members.iter().filter_map(|member| places.get(&member.disk)) {
                held.entry((pg.pg.volume, *from)).or_default().push(group);
            }
        }
        held
    }

    fn disk(&self, at: usize) -> Option<&Candidate> {
        self.disks.get(at).map(|(candidate, _)| candidate)
    }

    fn gain(&self, way: Way) -> i128 {
        let disks = self.disk(way.from).zip(self.disk(way.to));
        let Some((from, to)) = disks else { return 0 };
        if self.is_too_small(way.volume, to.disk) || self.would_shrink(way.volume, to) {
            return 0;
        }
        let gain = self.loads.gain(way.volume, from, to);
        if self.is_too_small(way.volume, from.disk) { gain.max(1) } else { gain }
    }

    /// The replica that had best go this way; `None` when nothing is gained, or none can.
    fn best(&self, held: &Held, way: Way) -> Option<Better> {
        let gain = self.gain(way);
        let (from, (to, takes_more)) = (self.disk(way.from)?, self.disks.get(way.to)?);
        if gain <= 0 || !takes_more || self.busy.contains(&from.disk) || self.busy.contains(&to.disk) {
            return None;
        }
        let member = Some(from.disk);
        let may_go = |pg: &PgRecord| {
            !self.moving.contains(&pg.pg)
                && self.may_balance(pg, member, to)
                && self.shared(pg, member, &to.domain) <= self.shared(pg, member, &from.domain)
        };
        let better = |group: &usize| {
            let pg = self.calm.get(*group).filter(|pg| may_go(pg))?;
            let (leads, rank) = (pg.primary == member, placement::rank(pg.pg, to.disk));
            Some(Better { gain: Reverse(gain), leads, rank, group: *group, way })
        };
        held.get(&(way.volume, way.from))?.iter().filter_map(better).min()
    }
}
