//! When an operation starts. It waits in its guest's queue for a window (decision 0057), and then in its group's for the account.
//!
//! Guarantees: an operation that waits has not been sent, and has no number. A stuck group and a busy guest cannot take the limits from all
//! others. Must not know: why a group does not answer.

use super::account::{Allowance, Charge};
use super::latency::{Class, Latency, MOST_WATCHED_LOAD};
use super::{Scheduler, window_for};
use crate::core::mutants::{Mutant, planted};
use crate::core::{FileKey, Operation, Ticket};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use weft_proto::waits::WaitReason;
use weft_types::fair_queue::{FairQueue, Load};
use weft_types::{BootTime, PgId};

/// Without answers nothing else would end the window of a guest that has gone.
const REVIEW_WHILE_WAITING: Duration = Duration::from_millis(100);
const STUCK_AFTER: Duration = Duration::from_secs(1);

/// With whether the operations are changes, because a group that takes none may still serve reads.
type Group = (Option<PgId>, bool);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Waits(WaitReason),
    Started,
    /// It was in flight at the last check for stuck groups.
    Suspect,
    Overdue,
}

struct Entry {
    file: FileKey,
    group: Group,
    bytes: usize,
    class: Option<Class>,
    is_flush: bool,
    stage: Stage,
    /// When it left its guest's queue.
    turn_began: Option<BootTime>,
}

impl Entry {
    fn of(file: FileKey, pg: Option<PgId>, operation: &Operation) -> Self {
        let (group, bytes, class) = ((pg, operation.is_change()), operation.memory_bytes(), Class::of(operation));
        let is_flush = matches!(operation, Operation::Flush { .. } | Operation::FlushOwn);
        Self { file, group, bytes, class, is_flush, stage: Stage::Waits(WaitReason::Fairness), turn_began: None }
    }

    fn charge(&self) -> Charge {
        Charge { bytes: self.bytes, is_read: self.class == Some(Class::Read) }
    }
}

#[derive(Default)]
pub(super) struct Operations {
    entries: BTreeMap<Ticket, Entry>,
    pub by_guest: FairQueue<FileKey, Ticket>,
    by_group: BTreeMap<Group, BTreeSet<Ticket>>,
    /// Those that have ended a suspect operation since the last check, and those that had not at that check.
    answering: BTreeSet<Group>,
    stuck: BTreeSet<Group>,
    next_check: Option<BootTime>,
}

impl Operations {
    pub fn waiting(&self) -> impl Iterator<Item = (FileKey, WaitReason)> {
        self.entries.values().filter_map(|entry| match entry.stage {
            Stage::Waits(_) if self.stuck.contains(&entry.group) => Some((entry.file, WaitReason::Group)),
            Stage::Waits(reason) => Some((entry.file, reason)),
            _ => None,
        })
    }

    fn unqueue(&mut self, group: Group, ticket: Ticket) {
        if self.by_group.get_mut(&group).is_some_and(|queue| queue.remove(&ticket) && queue.is_empty()) {
            self.by_group.remove(&group);
        }
    }
}

impl Scheduler {
    /// Whether a new operation starts now. Otherwise [`Self::next_to_start`] returns it later.
    pub(crate) fn offer(
        &mut self,
        now: BootTime,
        ticket: Ticket,
        file: FileKey,
        pg: Option<PgId>,
        operation: &Operation,
    ) -> bool {
        let entry = Entry::of(file, pg, operation);
        let load = entry.class.filter(|_| self.is_fair).map(|_| Load::of_request(entry.bytes));
        self.operations.entries.insert(ticket, entry);
        self.review(now);
        let window = window_for(&self.windows, file);
        load.is_none_or(|load| self.operations.by_guest.offer(file, load, ticket, window, now).is_some())
            && self.start_or_queue(now, ticket)
    }

    /// An operation of the data core's own never waits, because others wait for it.
    pub(crate) fn start_own(&mut self, ticket: Ticket, pg: Option<PgId>, operation: &Operation) {
        self.operations.entries.insert(ticket, Entry::of(None, pg, operation));
        self.start(ticket);
    }

    fn start_or_queue(&mut self, now: BootTime, ticket: Ticket) -> bool {
        let Operations { entries, by_guest, by_group, next_check, .. } = &mut self.operations;
        let Some(entry) = entries.get_mut(&ticket) else { return false };
        (entry.stage, entry.turn_began) = (Stage::Waits(WaitReason::Memory), Some(now));
        let fits = |allowance| self.account.fits(entry.charge(), allowance);
        let is_light = || {
            self.is_fair
                && (entry.class.is_some() || entry.is_flush)
                && by_guest.load(entry.file).0 <= MOST_WATCHED_LOAD
        };
        let starts = by_group.is_empty() && fits(Allowance::Usual)
            || is_light() && fits(Allowance::LightFile) && !planted(Mutant::LightFileQueues);
        if starts {
            self.start(ticket);
        } else {
            by_group.entry(entry.group).or_default().insert(ticket);
            next_check.get_or_insert(now + STUCK_AFTER);
        }
        starts
    }

    fn start(&mut self, ticket: Ticket) {
        let Some(entry) = self.operations.entries.get_mut(&ticket) else { return };
        entry.stage = Stage::Started;
        self.account.start(entry.charge());
    }

    /// To be called after every event, until it returns nothing.
    pub(crate) fn next_to_start(&mut self, now: BootTime, kept_bytes: usize) -> Option<Ticket> {
        self.account.set_kept_bytes(kept_bytes);
        self.review(now);
        if self.operations.next_check.take_if(|at| *at <= now).is_some() {
            self.find_stuck_groups(now);
        }
        while let Some((file, load, ticket)) =
            self.operations.by_guest.next(now, |file, _| window_for(&self.windows, file))
        {
            if !self.operations.entries.contains_key(&ticket) {
                // Its caller has given up.
                self.operations.by_guest.finished(file, load, Duration::ZERO, None, now);
            } else if self.start_or_queue(now, ticket) {
                return Some(ticket);
            }
        }
        let Operations { entries, by_group, stuck, .. } = &self.operations;
        let fits =
            |ticket, allowance| entries.get(&ticket).is_some_and(|entry| self.account.fits(entry.charge(), allowance));
        let heads = by_group.iter().filter_map(|(group, queue)| Some((*queue.first()?, *group)));
        let may_compete = |(ticket, group): &(Ticket, Group)| {
            !stuck.contains(group) || fits(*ticket, Allowance::StuckGroup) || planted(Mutant::StuckBacklogKeepsLimits)
        };
        let heads = heads.filter(may_compete);
        // The oldest is not overtaken, unless it lacks a buffer: the writes behind it hold that memory.
        let oldest = heads.clone().min().filter(|(ticket, _)| fits(*ticket, Allowance::Usual));
        let oldest_change = || heads.filter(|(_, (_, is_change))| *is_change && !self.account.has_room()).min();
        let (ticket, group) = oldest.or_else(oldest_change).filter(|(ticket, _)| fits(*ticket, Allowance::Usual))?;
        self.operations.unqueue(group, ticket);
        self.start(ticket);
        Some(ticket)
    }

    /// The operations of a group that has ended none of them since the last check stop counting as in flight, up to as much data again.
    fn find_stuck_groups(&mut self, now: BootTime) {
        let (Operations { entries, by_group, answering, stuck, next_check, .. }, account) =
            (&mut self.operations, &mut self.account);
        *next_check = (!by_group.is_empty()).then(|| now + STUCK_AFTER);
        stuck.clear();
        for entry in entries.values_mut() {
            let is_stuck = !answering.contains(&entry.group) && !planted(Mutant::StuckGroupKeepsLimits);
            stuck.extend((is_stuck && matches!(entry.stage, Stage::Suspect | Stage::Overdue)).then_some(entry.group));
            entry.stage = match entry.stage {
                Stage::Started | Stage::Suspect if next_check.is_none() => Stage::Started,
                Stage::Suspect if is_stuck && account.make_overdue(entry.charge()) => Stage::Overdue,
                Stage::Started => Stage::Suspect,
                stage => stage,
            };
        }
        answering.clear();
    }

    /// An operation has ended, in whatever way. Its latency counts, and is returned, only if `least_latency` is given.
    pub(crate) fn finished(
        &mut self,
        now: BootTime,
        ticket: Ticket,
        least_latency: Option<Duration>,
    ) -> Option<Duration> {
        let (operations, account) = (&mut self.operations, &mut self.account);
        let entry = operations.entries.remove(&ticket)?;
        match entry.stage {
            Stage::Waits(_) => operations.unqueue(entry.group, ticket),
            Stage::Overdue => account.finish_overdue(entry.charge()),
            Stage::Started | Stage::Suspect => account.finish(entry.charge()),
        }
        if !matches!(entry.stage, Stage::Waits(_)) {
            operations.stuck.remove(&entry.group);
            operations.answering.extend((entry.stage == Stage::Suspect).then_some(entry.group));
        }
        let (file, (class, began)) = (entry.file, entry.class.zip(entry.turn_began).filter(|_| self.is_fair)?);
        let (guest, took) =
            (self.guests.entry(file).or_default(), least_latency.map(|least| now.since(began).max(least)));
        guest.progressed_at = now;
        if let Some(took) = took {
            let latency = guest.latency.get_or_insert_with(|| Box::new(Latency::new(self.usual, now - took)));
            self.usual = latency.answered(class, operations.by_guest.load(file), took, now).unwrap_or(self.usual);
        }
        operations.by_guest.finished(
            file,
            Load::of_request(entry.bytes),
            now.since(began),
            window_for(&self.windows, file),
            now,
        );
        took
    }

    pub(crate) fn is_overdue(&self, ticket: Ticket) -> bool {
        self.operations.entries.get(&ticket).is_some_and(|entry| entry.stage == Stage::Overdue)
    }

    /// What the guests of other mounts should keep to.
    pub(crate) fn narrowest_window(&self) -> Option<Load> {
        self.windows.first().map(|(window, _)| *window)
    }

    pub(crate) fn next_wake(&self, now: BootTime) -> Option<BootTime> {
        let Operations { by_guest, next_check, .. } = &self.operations;
        let turn = (by_guest.waiting() > 0).then(|| by_guest.next_wake(now).unwrap_or(now + REVIEW_WHILE_WAITING));
        turn.into_iter().chain(*next_check).min()
    }
}
