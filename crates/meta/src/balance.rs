//! Which replicas are to be elsewhere, and what moves next (decision 0044).
//!
//! Responsible for: replicas on disks that are drained, groups with too few or too many of them, replicas that share a failure domain without need, and
//! disks that have more than their share. Guarantees: the same map and the same wishes give the same moves; moves come to an end; a disk takes part in
//! one at a time; nothing moves by itself while a box is away. Must not know: how a replica is copied, or when there is time for it.

mod shares;
mod space;

pub use crate::placement::Wishes;
pub use space::{DiskSpace, too_small};

use crate::groups::Liveness;
use crate::mutants::{Mutant, planted};
use crate::placement::{self, Candidate};
use crate::policy::Fit;
use crate::records::Balancing;
use std::collections::{BTreeMap, BTreeSet};
use weft_types::map::{ClusterMap, Member, MemberState, NodeState, PgRecord, VolumeRecord, VolumeState};
use weft_types::{DiskId, NodeId, PgId, SetVersion, VolumeId};

/// Moves that are foreseen at most.
const MAX_FORESEEN: usize = 10_000;

/// A replica that is to come, to go, or to go from one disk to another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Move {
    pub pg: PgId,
    pub set_version: SetVersion,
    pub from: Option<DiskId>,
    pub to: Option<DiskId>,
}

/// What moves next, and for which groups there is no place.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    pub moves: Vec<Move>,
    /// Somebody wants a replica elsewhere, and no disk can take it.
    pub without_place: Vec<PgId>,
    /// The same, only because the disks that could take it lack the free space.
    pub without_space: Vec<PgId>,
}

/// Whether any disk could take a replica, busy or not.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Found,
    TooFull,
    Missing,
}

/// How many moves a disk takes part in at a time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    OneByOne,
    /// Who only counts moves need not wait for them.
    AllAtOnce,
}

/// What can begin now.
#[must_use]
pub fn plan(map: &ClusterMap, wishes: &Wishes) -> Plan {
    plan_at(Pace::OneByOne, map, wishes)
}

fn plan_at(pace: Pace, map: &ClusterMap, wishes: &Wishes) -> Plan {
    let mut planner = Planner::new(pace, map, wishes);
    planner.wanted();
    // A box that is away comes back, or its replicas are made anew: until then nobody knows what its share is.
    let is_there = |state| matches!(state, NodeState::Live | NodeState::Removed);
    let all_there = map.nodes.iter().all(|node| is_there(node.state)) && wishes.in_maintenance.is_empty();
    if planner.plan == Plan::default() && all_there && wishes.balancing == Balancing::Automatic {
        planner.return_to_preferred();
        planner.spread();
        planner.level_out();
    }
    planner.plan
}

/// What is still to move until everything is where it is to be, if all goes well and nothing else happens. Takes a while for thousands of groups.
#[must_use]
pub fn forecast(map: &ClusterMap, wishes: &Wishes) -> Plan {
    let (mut map, mut wishes, mut all) = (map.clone(), wishes.clone(), Plan::default());
    // What is under way has arrived by then.
    for pg in &mut map.pgs {
        if let Some(leaving) = wishes.leaving.remove(&pg.pg) {
            pg.members.retain(|member| member.disk != leaving);
        }
        arrive(pg);
    }
    let places: BTreeMap<PgId, usize> = map.pgs.iter().enumerate().map(|(at, pg)| (pg.pg, at)).collect();
    while all.moves.len() < MAX_FORESEEN {
        let next = plan_at(Pace::AllAtOnce, &map, &wishes);
        if next.moves.is_empty() {
            (all.without_place, all.without_space) = (next.without_place, next.without_space);
            break;
        }
        let live = Liveness::of_map(&map);
        for Move { pg, from, to, .. } in &next.moves {
            let Some(group) = places.get(pg).and_then(|at| map.pgs.get_mut(*at)) else { continue };
            let volume = map.volumes.iter().find(|volume| volume.id == pg.volume);
            let replica_bytes = volume.map_or(0, |volume| wishes.space.replica_bytes(volume));
            from.iter().for_each(|from| wishes.space.give_back(*from, replica_bytes));
            to.iter().for_each(|to| wishes.space.take(*to, replica_bytes));
            group.members.retain(|member| Some(member.disk) != *from);
            let member = to.and_then(|disk| {
                let node = live.node_of(disk)?;
                Some(Member { disk, node, incarnation: live.incarnation(node)?, state: MemberState::Incomplete })
            });
            group.members.extend(member);
            arrive(group);
        }
        all.moves.extend(next.moves);
    }
    all.moves.truncate(MAX_FORESEEN);
    all
}

/// All members are level, and one of them leads.
fn arrive(pg: &mut PgRecord) {
    pg.members.iter_mut().for_each(|member| member.state = MemberState::InSync { lossy: false, behind: false });
    if pg.primary_member().is_none() {
        pg.primary = pg.members.first().map(|member| member.disk);
    }
    (pg.levelled_epoch, pg.pending_move) = (pg.epoch, None);
}

/// How many replicas each disk has, of each volume and of all.
#[derive(Default)]
pub(crate) struct Loads {
    of_volume: BTreeMap<(VolumeId, DiskId), u64>,
    all: BTreeMap<DiskId, u64>,
}

impl Loads {
    pub fn of<'g>(groups: impl Iterator<Item = &'g PgRecord>) -> Self {
        let mut loads = Self::default();
        groups.for_each(|pg| pg.members.iter().for_each(|member| loads.count(pg.pg.volume, member.disk)));
        loads
    }

    pub fn count(&mut self, volume: VolumeId, disk: DiskId) {
        *self.of_volume.entry((volume, disk)).or_default() += 1;
        *self.all.entry(disk).or_default() += 1;
    }

    fn discount(&mut self, volume: VolumeId, disk: DiskId) {
        let loads = [self.of_volume.get_mut(&(volume, disk)), self.all.get_mut(&disk)];
        loads.into_iter().flatten().for_each(|load| *load = load.saturating_sub(1));
    }

    fn in_volume(&self, volume: VolumeId, disk: DiskId) -> u64 {
        self.of_volume.get(&(volume, disk)).copied().unwrap_or(0)
    }

    fn in_all(&self, disk: DiskId) -> u64 {
        self.all.get(&disk).copied().unwrap_or(0)
    }

    /// Who has least for its size comes first: of the volume, and of all.
    fn order(&self, pg: PgId, candidate: &Candidate) -> (u128, u64) {
        let load = self.in_volume(pg.volume, candidate.disk) + self.in_all(candidate.disk);
        ((u128::from(load + 1) << 32) / u128::from(candidate.weight), placement::rank(pg, candidate.disk))
    }

    /// How much nearer two disks come to their shares when the first one has a replica of the volume fewer and the second one more: by so much
    /// the sum of the squares of what disks have, each by its size, gets smaller. So moves come to an end.
    fn gain(&self, volume: VolumeId, from: &Candidate, to: &Candidate) -> i128 {
        // Of the volume, and of all.
        let twice = |disk| i128::from(2 * (self.in_volume(volume, disk) + self.in_all(disk)));
        (twice(from.disk) - 2) * i128::from(to.weight) - (twice(to.disk) + 2) * i128::from(from.weight)
    }

    /// Disks for a new group: in as many failure domains as there are, and those that have least for their size. They are counted.
    pub fn place(
        &mut self,
        candidates: &[Candidate],
        pg: PgId,
        replicas: u8,
        too_small: &BTreeSet<DiskId>,
        admits: impl Fn(&[&Candidate], &Candidate) -> bool,
    ) -> Vec<DiskId> {
        let mut chosen: Vec<&Candidate> = Vec::new();
        while chosen.len() < usize::from(replicas) {
            let free =
                candidates.iter().filter(|c| chosen.iter().all(|other| other.node != c.node) && admits(&chosen, c));
            let shared = |c: &Candidate| chosen.iter().filter(|other| other.domain == c.domain).count();
            let Some(next) = free.min_by_key(|c| (shared(c), too_small.contains(&c.disk), self.order(pg, c))) else {
                break;
            };
            self.count(pg.volume, next.disk);
            chosen.push(next);
        }
        chosen.iter().map(|c| c.disk).collect()
    }
}

/// What decides which disks may take a replica of a volume.
struct Sizes {
    replica_bytes: u64,
    too_small: BTreeSet<DiskId>,
    /// The replicas and the weight of the disk that has most for its size. It decides the size of the volume.
    tightest: (u64, u64),
}

struct Planner<'m> {
    pace: Pace,
    wishes: &'m Wishes,
    /// Groups of volumes in use, whose members are all there and level, and where nothing is under way.
    calm: Vec<&'m PgRecord>,
    /// All disks that are there, and whether replicas may come to them.
    disks: Vec<(Candidate, bool)>,
    domains: BTreeMap<NodeId, String>,
    loads: Loads,
    /// Less what the moves of the plan take.
    space: DiskSpace,
    capacities: BTreeMap<DiskId, u64>,
    volumes: BTreeMap<VolumeId, Sizes>,
    /// Disks that take part in a move, as far as one has to wait for that.
    busy: BTreeSet<DiskId>,
    /// Groups with a move in the plan.
    moving: BTreeSet<PgId>,
    plan: Plan,
}

impl<'m> Planner<'m> {
    fn new(pace: Pace, map: &'m ClusterMap, wishes: &'m Wishes) -> Self {
        let all = placement::candidates(&map.nodes, &map.disks);
        let disks = all.iter().map(|c| (c.clone(), wishes.welcomes(c.disk, c.node)));
        let (mut loads, mut busy) = (Loads::default(), BTreeSet::new());
        for pg in &map.pgs {
            let leaving = wishes.leaving.get(&pg.pg);
            for member in pg.members.iter().filter(|member| Some(&member.disk) != leaving) {
                loads.count(pg.pg.volume, member.disk);
            }
            busy.extend(leaving);
            busy.extend(pg.members.iter().filter(|member| !member.is_in_sync()).map(|member| member.disk));
        }
        let welcoming: Vec<Candidate> = all.iter().filter(|c| wishes.welcomes(c.disk, c.node)).cloned().collect();
        let sizes = |volume: &VolumeRecord| Sizes {
            replica_bytes: wishes.space.replica_bytes(volume),
            too_small: too_small(volume, wishes.policies.of(volume.id), &wishes.policies, &welcoming),
            tightest: (all.iter().map(|c| (loads.in_volume(volume.id, c.disk), c.weight)))
                .max_by(|one, other| (one.0 * other.1).cmp(&(other.0 * one.1)))
                .unwrap_or((0, 1)),
        };
        let volumes = map.volumes.iter().map(|volume| (volume.id, sizes(volume))).collect();
        let live = Liveness::of_map(map);
        let in_use: BTreeSet<VolumeId> =
            map.volumes.iter().filter(|v| v.state == VolumeState::Active).map(|v| v.id).collect();
        let is_calm = |pg: &&PgRecord| {
            in_use.contains(&pg.pg.volume)
                && !wishes.leaving.contains_key(&pg.pg)
                && pg.pending_move.is_none()
                && pg.primary.is_some()
                && pg.levelled_epoch == pg.epoch
                && pg.members.iter().all(|m| m.is_level() && live.is_live(m))
        };
        Self {
            pace,
            wishes,
            calm: map.pgs.iter().filter(is_calm).collect(),
            disks: disks.collect(),
            domains: map.nodes.iter().map(|node| (node.id, placement::domain_of(node))).collect(),
            loads,
            space: wishes.space.clone(),
            capacities: map.disks.iter().map(|disk| (disk.id, disk.capacity_bytes)).collect(),
            volumes,
            busy,
            moving: BTreeSet::new(),
            plan: Plan::default(),
        }
    }

    fn domain_of(&self, member: &Member) -> Option<&String> {
        self.domains.get(&member.node)
    }

    /// How many members other than `from` are in this failure domain.
    fn shared(&self, pg: &PgRecord, from: Option<DiskId>, domain: &str) -> usize {
        let others = pg.members.iter().filter(|member| Some(member.disk) != from);
        others.filter(|member| self.domain_of(member).is_some_and(|other| other == domain)).count()
    }

    fn replica_bytes(&self, volume: VolumeId) -> u64 {
        self.volumes.get(&volume).map_or(0, |sizes| sizes.replica_bytes)
    }

    fn has_space(&self, volume: VolumeId, disk: DiskId) -> bool {
        self.space.fits(self.replica_bytes(volume), disk, self.capacities.get(&disk).copied().unwrap_or(0))
    }

    fn is_too_small(&self, volume: VolumeId, disk: DiskId) -> bool {
        self.volumes.get(&volume).is_some_and(|sizes| sizes.too_small.contains(&disk))
    }

    /// Whether a further replica on this disk would make the volume smaller. Disks that are sold as equal differ by a few percent.
    fn would_shrink(&self, volume: VolumeId, to: &Candidate) -> bool {
        let Some(&Sizes { tightest: (replicas, weight), .. }) = self.volumes.get(&volume) else { return false };
        (self.loads.in_volume(volume, to.disk) + 1) * weight * 100 > replicas * to.weight * 102
            && !planted(Mutant::BalanceShrinksVolume)
    }

    /// Whether a disk could take a replica of the group in place of `from`.
    fn is_free(pg: &PgRecord, from: Option<DiskId>, to: &Candidate) -> bool {
        pg.members.iter().all(|member| member.disk != to.disk && (member.node != to.node || Some(member.disk) == from))
    }

    /// Takes the move up, unless its group or one of its disks has another one. What does not fit now comes later.
    fn begin(&mut self, pg: &PgRecord, from: Option<DiskId>, to: Option<DiskId>) {
        let disks = || from.into_iter().chain(to);
        if disks().any(|disk| self.busy.contains(&disk)) || !self.moving.insert(pg.pg) {
            return;
        }
        match self.pace {
            Pace::OneByOne => self.busy.extend(disks()),
            Pace::AllAtOnce => from.into_iter().for_each(|from| self.loads.discount(pg.pg.volume, from)),
        }
        if let Some(to) = to {
            self.loads.count(pg.pg.volume, to);
            self.space.take(to, self.replica_bytes(pg.pg.volume));
        }
        self.plan.moves.push(Move { pg: pg.pg, set_version: pg.set_version, from, to });
    }

    /// What people want, and what a volume is to have.
    fn wanted(&mut self) {
        for pg in self.calm.clone() {
            let twin = self.twin_in_a_box(pg);
            let has = if twin.is_some() { pg.boxes_with(|_| true) + 1 } else { pg.members.len() };
            let wants = usize::from(pg.replicas);
            let drained = pg.members.iter().map(|member| member.disk).find(|disk| self.wishes.drained.contains(disk));
            let goes = twin.or(drained);
            if has > wants {
                self.begin(pg, goes.or_else(|| self.least_needed(pg)), None);
            } else if has < wants || goes.is_some() {
                self.require(pg, &[goes.filter(|_| has == wants)]);
            } else {
                let misplaced = self.members_that_fit(pg, Fit::Never);
                if !misplaced.is_empty() {
                    self.require(pg, &misplaced);
                }
            }
        }
    }

    /// As `replace`, for a move that has to happen.
    fn require(&mut self, pg: &PgRecord, sources: &[Option<DiskId>]) {
        match self.replace(pg, sources, Fit::Tolerated) {
            Target::Found => {}
            Target::TooFull => self.plan.without_space.push(pg.pg),
            Target::Missing => self.plan.without_place.push(pg.pg),
        }
    }

    fn members_that_fit(&self, pg: &PgRecord, fit: Fit) -> Vec<Option<DiskId>> {
        let disks = pg.members.iter().map(|member| member.disk);
        disks.filter(|disk| self.wishes.policies.fit_of_member(pg, *disk) == fit).map(Some).collect()
    }

    /// Gives the group a disk that fits no worse than `worst`, in the place of one of `sources`.
    fn replace(&mut self, pg: &PgRecord, sources: &[Option<DiskId>], worst: Fit) -> Target {
        let ways = sources.iter().flat_map(|from| {
            let free = self.disks.iter().filter(|(to, takes_more)| *takes_more && Self::is_free(pg, *from, to));
            free.map(|(to, _)| (self.wishes.policies.fit_instead_of(pg, *from, to.disk), *from, to))
        });
        let mut ways: Vec<(Fit, Option<DiskId>, &Candidate)> = ways.filter(|(fit, ..)| *fit <= worst).collect();
        let (volume, has_ways) = (pg.pg.volume, !ways.is_empty());
        ways.retain(|(.., to)| self.has_space(volume, to.disk));
        let rank = |fit: &Fit, to: &Candidate| (*fit, self.is_too_small(volume, to.disk));
        let Some(best_rank) = ways.iter().map(|(fit, _, to)| rank(fit, to)).min() else {
            return if has_ways { Target::TooFull } else { Target::Missing };
        };
        let free = ways.into_iter().filter(|(fit, _, to)| rank(fit, to) == best_rank && !self.busy.contains(&to.disk));
        let best = free.min_by_key(|(_, from, to)| (self.shared(pg, *from, &to.domain), self.loads.order(pg.pg, to)));
        if let Some((from, to)) = best.map(|(_, from, to)| (from, to.disk)) {
            self.begin(pg, from, Some(to));
        }
        Target::Found
    }

    /// Replicas that a repair or a drain has put on a disk of second choice.
    fn return_to_preferred(&mut self) {
        for pg in self.calm.clone() {
            let tolerated = self.members_that_fit(pg, Fit::Tolerated);
            self.replace(pg, &tolerated, Fit::Wanted);
        }
    }

    /// Whether balancing may move the replica on `from` to this disk.
    fn may_balance(&self, pg: &PgRecord, from: Option<DiskId>, to: &Candidate) -> bool {
        Self::is_free(pg, from, to)
            && self.has_space(pg.pg.volume, to.disk)
            && self.wishes.policies.fit_instead_of(pg, from, to.disk) == Fit::Wanted
    }

    /// One of two members in the same box. A move between its disks that was called off leaves such a pair.
    fn twin_in_a_box(&self, pg: &PgRecord) -> Option<DiskId> {
        let is_twin = |m: &&Member| pg.members.iter().any(|other| other.node == m.node && other.disk != m.disk);
        let twins = pg.members.iter().filter(is_twin).filter(|_| !planted(Mutant::KeepTwins)).map(|member| member.disk);
        twins.max_by_key(|disk| (self.wishes.drained.contains(disk), pg.primary != Some(*disk)))
    }

    /// The member that a group can do without: one that its policy does not want, one that shares its failure domain, then one whose disk has most; rather not who leads.
    fn least_needed(&self, pg: &PgRecord) -> Option<DiskId> {
        let order = |member: &&Member| {
            let shared = self.domain_of(member).map_or(0, |domain| self.shared(pg, Some(member.disk), domain));
            let load = self.loads.in_volume(pg.pg.volume, member.disk);
            let fit = self.wishes.policies.fit_of_member(pg, member.disk);
            (fit, shared, pg.primary != Some(member.disk), load, placement::rank(pg.pg, member.disk))
        };
        pg.members.iter().max_by_key(order).map(|member| member.disk)
    }

    /// Replicas that share a failure domain while there is one that has none.
    fn spread(&mut self) {
        for pg in self.calm.clone() {
            let is_twin =
                |m: &&Member| self.domain_of(m).is_some_and(|domain| self.shared(pg, Some(m.disk), domain) > 0);
            // Rather not who leads: handing over costs writers a moment.
            let twin = pg.members.iter().filter(is_twin).min_by_key(|member| pg.primary == Some(member.disk));
            let Some(from) = twin.map(|member| member.disk) else { continue };
            let alone = self.disks.iter().filter(|(to, takes_more)| {
                *takes_more
                    && !self.busy.contains(&to.disk)
                    && self.may_balance(pg, Some(from), to)
                    && self.shared(pg, Some(from), &to.domain) == 0
            });
            if let Some(to) = alone.min_by_key(|(to, _)| self.loads.order(pg.pg, to)).map(|(to, _)| to.disk) {
                self.begin(pg, Some(from), Some(to));
            }
        }
    }
}
