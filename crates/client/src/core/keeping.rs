//! What a session wrote and a loss of power may still take: kept until it is durable on every member that counts.
//!
//! Guarantees: a change is given up only when its group said, under the same loss generation, that it is durable, or when it is
//! certain that nobody can take it any more. Then the next flush of every file that was open says so. Must not know: how it is
//! sent again.

use super::mutants::{Mutant, planted};
use super::operation::{FileKey, Operation, Ticket};
use super::route::RouteTable;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use weft_proto::data::Standing;
use weft_types::{BootTime, Epoch, LogPosition, LossGeneration, PgId};

/// Changes of one group that are sent again at a time.
const MOST_AT_ONCE: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Keeping {
    groups: BTreeMap<PgId, Group>,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Group {
    /// Every loss up to this generation has been dealt with.
    pub seen: LossGeneration,
    /// The last one that took something from this session, as far as it can know.
    pub lost: LossGeneration,
    /// The last one of which the group was told that nothing more comes.
    pub settled: LossGeneration,
    /// While something is sent again.
    pub run: Option<Run>,
    kept: BTreeMap<LogPosition, Kept>,
    /// When this process took the session over from a crashed one, whose changes cannot be sent again. `None` once a flush has covered them.
    pub unplaced: Option<BootTime>,
}

#[derive(Debug)]
struct Kept {
    written: LossGeneration,
    since: BootTime,
    file: FileKey,
    operation: Operation,
}

/// One attempt to bring back what a loss took. Another primary is sent everything anew.
#[derive(Debug)]
pub(super) struct Run {
    pub from: LossGeneration,
    pub to: LossGeneration,
    pub epoch: Epoch,
    pub unsent: VecDeque<LogPosition>,
    pub sent: BTreeSet<Ticket>,
    /// Says that this was all.
    pub last: Option<Ticket>,
    pub outcome: RunOutcome,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RunOutcome {
    AllTaken,
    SomeRefused,
}

impl Keeping {
    pub fn new(routes: &RouteTable) -> Self {
        let group = |pg| (pg, Group { seen: routes.loss(pg), ..Group::default() });
        Self { groups: routes.pgs().map(group).collect(), bytes: 0 }
    }

    pub fn group(&mut self, pg: PgId) -> &mut Group {
        self.groups.entry(pg).or_default()
    }

    pub fn find(&self, pg: PgId) -> Option<&Group> {
        self.groups.get(&pg)
    }

    /// Nothing is kept, and nothing is sent again.
    pub fn is_empty(&self) -> bool {
        self.groups.values().all(|group| group.is_empty() && group.run.is_none())
    }

    /// Groups that took something from this session, and when last.
    pub fn losses(&self) -> impl Iterator<Item = (PgId, LossGeneration)> {
        let lost = |(pg, group): (&PgId, &Group)| (group.lost > LossGeneration(0)).then_some((*pg, group.lost));
        self.groups.iter().filter_map(lost)
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// A change was answered.
    pub fn keep(&mut self, now: BootTime, pg: PgId, standing: Standing, file: FileKey, operation: &Operation) {
        self.release(pg, standing.generation, standing.durable);
        if standing.position <= standing.durable || !operation.is_sent_again() || planted(Mutant::ForgetAtOnce) {
            return;
        }
        let kept = Kept { written: standing.generation, since: now, file, operation: operation.clone() };
        self.bytes += kept.operation.memory_bytes();
        if let Some(twin) = self.group(pg).kept.insert(standing.position, kept) {
            self.bytes -= twin.operation.memory_bytes();
        }
    }

    /// Everything up to there is durable, of what was written under this generation.
    pub fn release(&mut self, pg: PgId, generation: LossGeneration, through: LogPosition) {
        let Some(group) = self.groups.get_mut(&pg) else { return };
        while let Some(first) = group.kept.first_entry() {
            if *first.key() > through || first.get().written != generation {
                return;
            }
            self.bytes -= first.remove().operation.memory_bytes();
        }
    }

    /// What was written before this generation is safe, or gone.
    pub fn drop_before(&mut self, pg: PgId, generation: LossGeneration) {
        let Some(group) = self.groups.get_mut(&pg) else { return };
        let bytes = &mut self.bytes;
        group.kept.retain(|_, kept| {
            let stays = kept.written >= generation;
            if !stays {
                *bytes -= kept.operation.memory_bytes();
            }
            stays
        });
    }

    /// Groups of which something is kept for longer than since then.
    pub fn kept_since(&self, before: BootTime) -> Vec<PgId> {
        let old = |group: &Group| {
            group.kept.values().next().map(|kept| kept.since).or(group.unplaced).is_some_and(|since| since <= before)
        };
        self.groups.iter().filter(|(_, group)| old(group)).map(|(pg, _)| *pg).collect()
    }

    /// Groups in which no answered change of this file can be lost any more, with the last loss that took something from the session.
    pub fn safe_for(&self, file: FileKey) -> BTreeMap<PgId, LossGeneration> {
        let is_safe = |group: &Group| {
            let is_recovering = group.run.is_some() && !planted(Mutant::FlushSkipsRecovery);
            !group.may_hold_changes_of(file) && !is_recovering
        };
        self.groups.iter().filter(|(_, group)| is_safe(group)).map(|(pg, group)| (*pg, group.lost)).collect()
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

impl Group {
    fn may_hold_changes_of(&self, file: FileKey) -> bool {
        let has_file = self.kept.values().any(|kept| kept.file == file) && !planted(Mutant::FlushNothingKept);
        let has_unplaced = self.unplaced.is_some() && !planted(Mutant::FlushSkipsUnplaced);
        has_file || has_unplaced
    }

    /// The latest place in the log of anything that is kept.
    pub fn last(&self) -> Option<LogPosition> {
        self.kept.last_key_value().map(|(position, _)| *position)
    }

    pub fn is_empty(&self) -> bool {
        self.kept.is_empty() && self.unplaced.is_none()
    }

    /// What was written before this generation, in the order of the log.
    fn written_before(&self, generation: LossGeneration) -> VecDeque<LogPosition> {
        self.kept.iter().filter(|(_, kept)| kept.written < generation).map(|(position, _)| *position).collect()
    }

    pub fn begin_run(&mut self, (from, to, epoch): (LossGeneration, LossGeneration, Epoch)) {
        let unsent = self.written_before(to);
        let (sent, last, outcome) = (BTreeSet::new(), None, RunOutcome::AllTaken);
        self.run = Some(Run { from, to, epoch, unsent, sent, last, outcome });
    }

    /// What is to be sent next, if anything may be now.
    pub fn next(&mut self) -> Option<Operation> {
        let run = self.run.as_mut().filter(|run| run.sent.len() < MOST_AT_ONCE && run.last.is_none())?;
        while let Some(position) = run.unsent.pop_front() {
            if let Some(kept) = self.kept.get(&position) {
                let change = Box::new(kept.operation.clone());
                return Some(Operation::Again { written: kept.written, position, change });
            }
        }
        run.sent.is_empty().then_some(Operation::SentAll { written: run.from })
    }

    pub fn is_sent(&mut self, ticket: Ticket, operation: &Operation) {
        match (&mut self.run, operation) {
            (Some(run), Operation::SentAll { .. }) => run.last = Some(ticket),
            (Some(run), _) => {
                run.sent.insert(ticket);
            }
            (None, _) => {}
        }
    }

    /// Nothing is to be sent any more. `taken`: the group has all of it.
    pub fn end_run(&mut self, taken: bool) -> Option<LossGeneration> {
        let to = self.run.take()?.to;
        if self.unplaced.is_none() && (taken || self.written_before(to).is_empty()) {
            self.seen = self.seen.max(to);
        } else {
            self.lose(to);
        }
        self.settled = to;
        Some(to)
    }

    /// Something of this session may be gone for good.
    pub fn lose(&mut self, generation: LossGeneration) {
        self.seen = self.seen.max(generation);
        self.lost = self.seen;
        self.unplaced = None;
    }
}
