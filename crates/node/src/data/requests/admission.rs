//! Every rule by which a node delays or refuses a request before its primary sees it (design 5.14).
//!
//! [`decide`] is a pure function of the [`Facts`], and its rules stand in order of precedence. A request that has waited comes back to it.
//! Must not know: where the facts come from (`facts`), or how a request waits (`waiting`, `fairness`).

use super::stalled_groups::STALLED_AFTER;
use crate::data::disks::pacing::MAX_WAIT;
use crate::data::rights::run::Stage;
use crate::mutants::{Mutant, planted};
use std::time::Duration;
use weft_replication::TICK_INTERVAL;
use weft_types::error::NotServing;
use weft_types::fair_queue::Load;
use weft_types::limits::MAP_WAIT_TIMEOUT;
use weft_types::{DataError, MapVersion};

/// A failover that is over by then costs no write a second transfer.
const BELOW_MINIMUM_GRACE: Duration = Duration::from_secs(2);
/// Share of the journal's space for clients from which writes are delayed, and at which it is full.
const SLOW_FROM: f64 = 0.7;
pub(super) const FULL_SHARE: f64 = 1.0;
/// The delay of a write when the journal is all but full: long against a write, short against any timeout.
const LONGEST_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Start(Route),
    Wait(Queue),
    Refuse(Reason),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Route {
    /// To a replica of this shard.
    #[default]
    Local,
    /// To the shard or node that leads the group.
    Forward,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Queue {
    /// Until the map that the request names is applied.
    Map,
    Delay(Duration),
    /// Until the writes before it have started, and it fits into the write budget.
    Budget,
    /// Until its session's window has space for this load, which may be at once.
    Window(Load),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reason {
    Unregistered,
    Stopping,
    /// The queue for a newer map is full, or the map has not come in time.
    NewerMap,
    /// Fewer replicas than the minimum are up (design 5.3).
    BelowMinimum,
    /// The group makes no progress while it holds much of the write budget.
    StalledGroup,
    /// The session's next slot on a rate-limited disk is too far away (design 12.2).
    SlowDisk,
    /// The journal stays full, or the queue of delayed writes is.
    FullJournal,
    /// A relay cannot vouch for a session whose owner it does not know (design 13.4).
    UnknownSession,
    /// The session belongs to another certificate (W5).
    ForeignSession,
    /// The write budget is spent, and the write cannot wait for it, or has waited too long.
    WriteBudget,
    /// Too many forwarded requests are under way.
    ForwardingFull,
}

/// How a request comes to the rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Pass {
    #[default]
    Arrival,
    /// From [`Queue::Map`] or [`Queue::Delay`], with the time for which the journal has held it back.
    AfterDelay(Duration),
    AfterBudget,
    AfterWindow,
}

/// The owner of the request's session, by the applied map.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Owner {
    /// A node counts as the owner of every session.
    #[default]
    Sender,
    /// The primary refuses such a session as fenced.
    Unknown,
    Another,
}

/// The data of writes that a shard works on, and may work on at a time (decision 0018).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WriteBudget {
    pub(super) used_bytes: usize,
    pub(super) limit_bytes: usize,
}

/// All that the rules read. A *new write* is one that was never acknowledged, as opposed to one that a session replays after a loss.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    pub(super) pass: Pass,
    pub(super) stage: Stage,
    pub(super) names_newer_map: bool,
    pub(super) payload_bytes: usize,
    pub(super) is_new_write: bool,

    /// The time for which the group of a new write has had too few replicas.
    pub(super) below_minimum_for: Duration,
    /// The group of a new write is stalled, and takes no probe now.
    pub(super) is_stalled: bool,

    /// Until a write's next slot on the slow disks of its group.
    pub(super) pacing_delay: Duration,
    /// Share in use of the journal that a write goes to.
    pub(super) journal_share: f64,
    /// The time for which the journal of a new write has been full.
    pub(super) journal_full_for: Duration,
    /// Some disk of this shard takes writes.
    pub(super) has_free_journal: bool,

    pub(super) owner: Owner,
    pub(super) is_relayed: bool,
    pub(super) is_from_node: bool,
    pub(super) route: Route,
    pub(super) is_forwarding_full: bool,
    /// Part of the budget is taken by writes that this shard has forwarded.
    pub(super) has_forwarded_writes: bool,

    pub(super) budget: WriteBudget,
    /// Other writes wait for the budget.
    pub(super) has_budget_queue: bool,
    /// The load of a guest's read or write, while sessions are held to windows (decision 0057).
    pub(super) window_load: Option<Load>,
}

pub(super) fn decide(facts: &Facts) -> Verdict {
    use Pass::{AfterDelay, AfterWindow, Arrival};
    use Verdict::{Refuse, Start, Wait};
    let is_journal_full = facts.journal_share >= FULL_SHARE;
    let is_forwarded = facts.route == Route::Forward;
    match facts.pass {
        Arrival if facts.stage == Stage::Unregistered => Refuse(Reason::Unregistered),
        Arrival if facts.stage != Stage::Running => Refuse(Reason::Stopping),
        // Design 4.2.
        Arrival if facts.names_newer_map && !planted(Mutant::IgnoreMapVersion) => Wait(Queue::Map),

        // A write that waits here holds memory that all groups share, so one that could only wait does so at its client.
        Arrival if stays_below_minimum(facts.below_minimum_for) => Refuse(Reason::BelowMinimum),
        Arrival if facts.is_stalled => Refuse(Reason::StalledGroup),
        Arrival if facts.pacing_delay > MAX_WAIT => Refuse(Reason::SlowDisk),
        Arrival if facts.delay().is_some() && facts.journal_stays_full() => Refuse(Reason::FullJournal),
        Arrival if let Some(delay) = facts.delay() => Wait(Queue::Delay(delay)),
        AfterDelay(waited) if is_journal_full && waited < MAP_WAIT_TIMEOUT => Wait(Queue::Delay(TICK_INTERVAL)),
        AfterDelay(_) if is_journal_full => Refuse(Reason::FullJournal),

        // A request gets to its window only past all the rules below, but its group may have stalled since.
        AfterWindow if facts.is_stalled => Refuse(Reason::StalledGroup),
        AfterWindow => Start(Route::Local),

        // The primary takes this node's word, and may know a session that is not known here yet.
        _ if facts.is_relayed && facts.owner == Owner::Unknown => Refuse(Reason::UnknownSession),
        _ if facts.owner == Owner::Another && !(is_forwarded && planted(Mutant::ForwardForAnySession)) => {
            Refuse(Reason::ForeignSession)
        }
        _ if facts.lacks_budget() && facts.may_queue_for_budget() => Wait(Queue::Budget),
        _ if facts.lacks_budget() => Refuse(Reason::WriteBudget),
        _ if is_forwarded && facts.is_forwarding_full => Refuse(Reason::ForwardingFull),
        _ if is_forwarded => Start(Route::Forward),
        _ if let Some(load) = facts.window_load => Wait(Queue::Window(load)),
        _ if facts.is_stalled => Refuse(Reason::StalledGroup),
        _ => Start(Route::Local),
    }
}

/// Whether the writes of a group that has had too few replicas for so long are refused, also those that have started.
pub(super) fn stays_below_minimum(below_minimum_for: Duration) -> bool {
    below_minimum_for >= BELOW_MINIMUM_GRACE
}

impl Facts {
    /// The longer of the slow disks' delay and the journal's. The journal's rises with the square, so that the first slowing is hardly
    /// felt and no stand-still is needed (design 6).
    fn delay(&self) -> Option<Duration> {
        let pressure = ((self.journal_share - SLOW_FROM) / (FULL_SHARE - SLOW_FROM)).clamp(0.0, 1.0);
        (pressure > 0.0 || !self.pacing_delay.is_zero())
            .then(|| LONGEST_DELAY.mul_f64(pressure * pressure).max(self.pacing_delay))
    }

    /// A large write that is delayed keeps its part of the budget, which the writes to the other disks could use.
    fn journal_stays_full(&self) -> bool {
        self.journal_full_for >= STALLED_AFTER && self.has_free_journal && !planted(Mutant::FullJournalKeepsBudget)
    }

    /// A new write does not overtake those that wait. A replayed one does, because new writes wait for the end of the replay.
    fn lacks_budget(&self) -> bool {
        let would_overtake = self.has_budget_queue
            && self.pass != Pass::AfterBudget
            && self.is_new_write
            && self.may_queue_for_budget()
            && !planted(Mutant::OvertakeForBudget);
        self.payload_bytes > 0 && (would_overtake || !self.budget.fits(self.payload_bytes))
    }

    /// Two shards whose budgets are taken by what they have forwarded to each other would wait for each other.
    const fn may_queue_for_budget(&self) -> bool {
        !(self.is_from_node && self.has_forwarded_writes)
    }
}

impl WriteBudget {
    /// One write always fits.
    pub(super) const fn fits(self, bytes: usize) -> bool {
        self.used_bytes == 0 || self.used_bytes + bytes <= self.limit_bytes
    }
}

impl Verdict {
    /// Whether a write that arrives has got past the rule for slow disks, and so takes its slot on them.
    pub(super) const fn takes_pacing_slot(self) -> bool {
        use Reason::{BelowMinimum, SlowDisk, StalledGroup, Stopping, Unregistered};
        !matches!(
            self,
            Self::Wait(Queue::Map) | Self::Refuse(Unregistered | Stopping | BelowMinimum | StalledGroup | SlowDisk)
        )
    }
}

impl Reason {
    /// The error for the client, from a node that has applied the map `known`.
    pub(super) const fn error(self, known: MapVersion) -> DataError {
        let reason = match self {
            Self::UnknownSession => return DataError::NotPrimary { known },
            Self::ForeignSession => return DataError::Malformed,
            Self::Unregistered => NotServing::NoLease,
            Self::Stopping => NotServing::Stopping,
            Self::BelowMinimum => NotServing::BelowMinimum,
            Self::NewerMap
            | Self::StalledGroup
            | Self::SlowDisk
            | Self::FullJournal
            | Self::WriteBudget
            | Self::ForwardingFull => NotServing::Overloaded,
        };
        DataError::NotServing { reason }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Refuse, Start, Wait};
    use super::*;
    use crate::mutants::plant;

    const MS: fn(u64) -> Duration = Duration::from_millis;
    const START: Verdict = Start(Route::Local);
    const SPENT: WriteBudget = WriteBudget { used_bytes: 1, limit_bytes: 4096 };

    /// A change of the facts, and the verdict after it.
    type Row = (fn(&mut Facts), Verdict);

    fn write() -> Facts {
        Facts { stage: Stage::Running, payload_bytes: 4096, is_new_write: true, ..Facts::default() }
    }

    /// Each row adds to the facts of the rows above it, and returns them all.
    fn check_cumulative(mut facts: Facts, rows: &[Row]) -> Facts {
        for (row, (change, verdict)) in rows.iter().enumerate() {
            change(&mut facts);
            assert_eq!(decide(&facts), *verdict, "row {row}: {facts:?}");
        }
        facts
    }

    #[test]
    fn each_rule_of_admission_takes_precedence_over_the_later_ones() {
        let all_apply = check_cumulative(
            write(),
            &[
                (|_| {}, START),
                (|it| it.window_load = Some(Load::BLOCK), Wait(Queue::Window(Load::BLOCK))),
                (|it| it.route = Route::Forward, Start(Route::Forward)),
                (|it| it.is_forwarding_full = true, Refuse(Reason::ForwardingFull)),
                (|it| it.budget = SPENT, Wait(Queue::Budget)),
                (|it| (it.is_from_node, it.has_forwarded_writes) = (true, true), Refuse(Reason::WriteBudget)),
                (|it| it.owner = Owner::Another, Refuse(Reason::ForeignSession)),
                (|it| (it.owner, it.is_relayed) = (Owner::Unknown, true), Refuse(Reason::UnknownSession)),
                (|it| it.journal_share = 1.0, Wait(Queue::Delay(LONGEST_DELAY))),
                (|it| (it.journal_full_for, it.has_free_journal) = (MS(1500), true), Refuse(Reason::FullJournal)),
                (|it| it.pacing_delay = MS(2001), Refuse(Reason::SlowDisk)),
                (|it| it.is_stalled = true, Refuse(Reason::StalledGroup)),
                (|it| it.below_minimum_for = MS(2000), Refuse(Reason::BelowMinimum)),
                (|it| it.names_newer_map = true, Wait(Queue::Map)),
                (|it| it.stage = Stage::Stopping, Refuse(Reason::Stopping)),
                (|it| it.stage = Stage::Unregistered, Refuse(Reason::Unregistered)),
            ],
        );
        // A request that has waited is not held to the rules that it has passed.
        check_cumulative(
            all_apply,
            &[
                (|it| it.pass = Pass::AfterDelay(Duration::ZERO), Wait(Queue::Delay(TICK_INTERVAL))),
                (|it| it.pass = Pass::AfterDelay(MAP_WAIT_TIMEOUT), Refuse(Reason::FullJournal)),
                (|it| it.journal_share = 0.99, Refuse(Reason::UnknownSession)),
                (|it| (it.pass, it.journal_share) = (Pass::AfterBudget, 1.0), Refuse(Reason::UnknownSession)),
                (|it| it.pass = Pass::AfterWindow, Refuse(Reason::StalledGroup)),
                (|it| it.is_stalled = false, START),
            ],
        );
    }

    #[test]
    fn each_rule_of_admission_applies_only_beyond_its_limit() {
        let rows: &[Row] = &[
            (|it| it.below_minimum_for = MS(1999), START),
            (|it| it.pacing_delay = MS(2000), Wait(Queue::Delay(MS(2000)))),
            (|it| it.journal_share = 0.7, START),
            (|it| it.journal_share = 2.0, Wait(Queue::Delay(LONGEST_DELAY))),
            (|it| (it.journal_share, it.pacing_delay) = (1.0, MS(1)), Wait(Queue::Delay(LONGEST_DELAY))),
            (|it| (it.journal_full_for, it.has_free_journal) = (MS(1500), true), START),
            (|it| it.owner = Owner::Unknown, START),
            (|it| it.is_forwarding_full = true, START),
            (|it| it.budget = WriteBudget { used_bytes: 0, limit_bytes: 1 }, START),
            (|it| it.budget = WriteBudget { used_bytes: 1, limit_bytes: 4097 }, START),
            (|it| (it.budget, it.is_from_node) = (SPENT, true), Wait(Queue::Budget)),
            (|it| (it.payload_bytes, it.has_budget_queue) = (0, true), START),
            (|it| it.has_budget_queue = true, Wait(Queue::Budget)),
            (|it| (it.has_budget_queue, it.is_new_write) = (true, false), START),
            (|it| (it.has_budget_queue, it.pass) = (true, Pass::AfterBudget), START),
            (|it| (it.is_stalled, it.pass) = (true, Pass::AfterBudget), Refuse(Reason::StalledGroup)),
        ];
        for row in rows {
            check_cumulative(write(), &[*row]);
        }
    }

    #[test]
    fn writers_are_slowed_gradually() {
        let [some, more] = [0.8, 0.9].map(|journal_share| Facts { journal_share, ..write() }.delay().unwrap());
        assert!(some < more && more < LONGEST_DELAY);
    }

    #[test]
    fn writes_do_not_wait_for_a_journal_that_stays_full_unless_all_are() {
        let is_refused = |journal_full_for, has_free_journal| {
            let facts = Facts { journal_share: 1.0, journal_full_for, has_free_journal, ..write() };
            decide(&facts) == Refuse(Reason::FullJournal)
        };
        assert!(is_refused(MS(1500), true) && !is_refused(MS(1499), true) && !is_refused(MS(1500), false));
        plant(Some(Mutant::FullJournalKeepsBudget));
        assert!(!is_refused(MS(1500), true), "the planted bug has no effect");
    }
}
