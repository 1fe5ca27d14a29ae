//! What the agent of one host does next about one VM (design 14). Pure: `plan` makes a view from the agent's facts.
//!
//! Guarantees: a VM is claimed only when every session that held it has been down for the grace time and is fenced. Must not know: libvirt,
//! the cluster, or a clock.

pub(crate) mod plan;

use crate::mutants::{Mutant, planted};
use crate::pending::Pending;
use crate::phase::{Condition, Phase};
use crate::record::{Evidence, Halt, Holder, LEAST_GRACE, Lives, MOST_FAILURES, Vm, Wanted};
use crate::whereabouts::{self, Live};
use std::collections::BTreeMap;
use std::time::Duration;
use weft_types::{BootTime, EventKind, SessionId};

/// Each host waits this much longer than the one before it in line.
pub const TURN: Duration = Duration::from_secs(5);
/// A session may have been heard between two views that are further apart.
const LONGEST_GAP: Duration = Duration::from_secs(5);
/// The hook records the destination of a migration before libvirt shows its domain.
const ARRIVES_WITHIN: Duration = Duration::from_secs(10);
/// A guest that has run for so long is not in a loop of crashes.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// A guest that is booting misses the power button.
pub const SHUTDOWN_EVERY: Duration = Duration::from_secs(20);
/// QEMU repeats the failed request, and pauses the guest again if the cause lasts.
const RESUME_EVERY: Duration = Duration::from_secs(10);
/// libvirt may be restarting a crashed guest by itself.
const CRASH_PATIENCE: Duration = Duration::from_secs(20);

/// The VM in this host's libvirt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Domain {
    Off(Ended),
    /// Starting, or paused for a migration: it may not hold its disks.
    InTransit,
    /// Also when it is paused by an administrator or by an I/O error.
    Running,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ended {
    /// Shut down, destroyed or saved.
    OnPurpose,
    Migrated,
    /// Also when it is not defined, or has not run since libvirt started.
    Otherwise,
}

/// The record has to be read first, then the sessions, then the domain.
pub struct View<'a> {
    pub now: BootTime,
    /// This host, whose mount has a lease.
    pub me: &'a Holder,
    pub vm: &'a Vm,
    pub lives: &'a Lives,
    pub domain: Domain,
    pub halt: Option<Halt>,
    /// The guest is paused, and libvirt knows no reason.
    pub is_stalled: bool,
    /// This host is being shut down.
    pub is_leaving: bool,
    /// Another host that may start the VM was shut down, or has not checked the VM yet.
    pub others_may_boot: bool,
    /// Why the recorded disks may lack writes, if all holders are fenced.
    pub loss: Option<&'a str>,
    /// What the definition of the running domain says.
    pub live: Option<&'a Live>,
    /// How many hosts are before this one in line. `None` if it could not start the VM.
    pub turn: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// If the leader has not heard the session for the grace time.
    Evict(SessionId),
    /// Other clients must not cause its eviction yet.
    Spare(SessionId),
    /// If the record is still that of the view. The text follows the VM's name.
    Record(Box<Vm>, Option<(EventKind, String)>),
    Start,
    Shutdown,
    Resume,
    Destroy,
    /// Unless libvirt is writing its dump.
    DestroyCrashed,
}

/// What one agent remembers of one VM.
#[derive(Default, Debug)]
pub struct Watch {
    first_viewed_at: Option<BootTime>,
    viewed_at: Option<BootTime>,
    down_since: BTreeMap<SessionId, BootTime>,
    /// The record and the domain, and since when both are as they are.
    unchanged: Option<(Vm, Domain, BootTime)>,
    shutdown_at: Option<BootTime>,
    resumed_at: Option<BootTime>,
}

fn record(vm: Vm, kind: EventKind, what: impl Into<String>) -> Option<Action> {
    Some(Action::Record(Box::new(vm), Some((kind, what.into()))))
}

fn record_silently(vm: Vm) -> Option<Action> {
    Some(Action::Record(Box::new(vm), None))
}

/// The record and the event after a start has failed or a guest has crashed.
#[must_use]
pub fn failure(vm: &Vm, host: &str, why: &str) -> (Vm, (EventKind, String)) {
    let next = vm.failed_on(host, why);
    let then = if next.is_held_back() {
        "it is held back"
    } else if next.is_given_up() {
        "it is not tried again until `weft ha start`"
    } else {
        "it is started again"
    };
    let kind = if vm.has_started() { EventKind::VmRestarted } else { EventKind::VmStartFailed };
    (next, (kind, format!("{why}; {then}")))
}

/// The record and the event after a guest has ended because its host shuts down.
#[must_use]
pub fn left_with_host(vm: &Vm) -> (Vm, &'static str) {
    let wanted = if planted(Mutant::StayOffAfterLeave) { Wanted::Stopped } else { vm.wanted };
    let what = match wanted {
        Wanted::Running => "was shut down with its host, and is started when a host can take it",
        Wanted::Stopped => "has stopped",
    };
    (Vm { wanted, ..vm.released() }, what)
}

/// With an event if it has a new doubt.
#[must_use]
pub fn record_disks(vm: &Vm, next: Vm) -> Action {
    let news = next.evidence.doubt.as_ref().filter(|_| vm.evidence.doubt.is_none());
    let event = news.map(|doubt| (EventKind::VmStartFailed, format!("is not started any more, because {doubt}")));
    Action::Record(Box::new(next), event)
}

impl Watch {
    pub fn decide(&mut self, view: &View<'_>) -> Option<Action> {
        let unchanged_for = self.take_in(view);
        let View { me, vm, domain, .. } = *view;
        let watched_for = view.now.since(*self.first_viewed_at.get_or_insert(view.now));
        if vm.owner() == Some(me) {
            return self.as_owner(view, unchanged_for);
        }
        if domain == Domain::Running {
            return adopt(view);
        }
        if vm.phase == (Phase::Unowned { has_run: true }) && view.others_may_boot && watched_for < vm.grace() {
            // When power returns, the first host to boot would take all VMs. The turns count from the end of this wait.
            self.unchanged = None;
            return None;
        }
        if vm.target.as_ref() != Some(me) {
            return self.as_standby(view, unchanged_for).filter(|_| matches!(domain, Domain::Off(_)));
        }
        let has_source = vm.owner().is_some_and(|owner| self.down_for(owner, view.now) < Some(vm.grace()));
        match domain {
            Domain::Off(_) if !has_source || unchanged_for >= ARRIVES_WITHIN => {
                // A source that was lost may have released its locks for this host, but no disk changes during a migration.
                let evidence = Evidence { is_at_rest: !has_source, ..vm.evidence.clone() };
                record_silently(Vm { target: None, evidence, ..vm.clone() })
            }
            Domain::InTransit if !has_source => Some(Action::Destroy),
            _ => None,
        }
    }

    /// Returns for how long the record and the domain have not changed.
    fn take_in(&mut self, &View { now, vm, lives, domain, .. }: &View<'_>) -> Duration {
        let is_unbroken = self.viewed_at.replace(now).is_some_and(|before| now.since(before) <= LONGEST_GAP);
        let earlier = std::mem::take(&mut self.down_since);
        for session in vm.holders().map(|holder| holder.session) {
            let since = match lives.get(session).filter(|life| !life.struck) {
                Some(life) => life
                    .silent_ms
                    .map(|ms| BootTime { nanoseconds: now.nanoseconds.saturating_sub(ms.saturating_mul(1_000_000)) }),
                // An administrator may have evicted it a moment after its last heartbeat, so its guest may run for one more lease.
                None if planted(Mutant::ClaimAtEviction) => Some(BootTime::ZERO),
                None => Some(earlier.get(&session).copied().filter(|_| is_unbroken).unwrap_or(now)),
            };
            self.down_since.extend(since.map(|since| (session, since)));
        }
        let same = self.unchanged.take().filter(|(record, state, _)| (record, *state) == (vm, domain));
        now.since(self.unchanged.insert(same.unwrap_or_else(|| (vm.clone(), domain, now))).2)
    }

    fn down_for(&self, holder: &Holder, now: BootTime) -> Option<Duration> {
        self.down_since.get(&holder.session).map(|since| now.since(*since))
    }

    fn as_owner(&mut self, view: &View<'_>, unchanged_for: Duration) -> Option<Action> {
        let View { now, me, vm, domain, live, .. } = *view;
        let seen = live.filter(|_| domain == Domain::Running).map(|live| whereabouts::seen(vm, live));
        if let Some(seen) = seen.filter(|seen| seen != vm) {
            return Some(record_disks(vm, seen));
        }
        match (domain, &vm.target) {
            (Domain::Off(Ended::Migrated), Some(target)) => {
                let moved = Vm { phase: vm.phase.moved_to(target.clone()), target: None, ..vm.clone() };
                record(moved, EventKind::VmChanged, format!("has migrated to {}", target.host))
            }
            (_, Some(target)) if self.down_for(target, now) >= Some(vm.grace()) => {
                record_silently(Vm { target: None, ..vm.clone() })
            }
            (Domain::Off(ended), None) if view.is_leaving && ended != Ended::Migrated => {
                let (next, what) = left_with_host(vm);
                record(next, EventKind::VmChanged, what)
            }
            (Domain::Off(ended), None) => after_end(vm, &me.host, ended),
            (Domain::Off(_) | Domain::InTransit, _) => None,
            (Domain::Running, _) if vm.wanted == Wanted::Stopped && unchanged_for >= vm.shutdown_time() => {
                Some(Action::Destroy)
            }
            (Domain::Running, _) if vm.wanted == Wanted::Stopped && vm.has_started() => {
                self.shutdown_at.take_if(|at| now.since(*at) >= SHUTDOWN_EVERY);
                self.shutdown_at.is_none().then(|| {
                    self.shutdown_at = Some(now);
                    Action::Shutdown
                })
            }
            (Domain::Running, _) if vm.has_started() && view.halt.or(vm.halt()).is_some() => {
                self.when_halted(view, unchanged_for)
            }
            (Domain::Running, _) => {
                let phase = Phase::Started(me.clone(), Condition::of(None, view.is_stalled));
                let mut seen = Vm { phase, last_host: Some(me.host.clone()), ..vm.clone() };
                seen.failures.retain(|_| unchanged_for < STABLE_AFTER);
                record_silently(seen.clone()).filter(|_| seen != *vm)
            }
        }
    }

    fn when_halted(&mut self, view: &View<'_>, unchanged_for: Duration) -> Option<Action> {
        let View { now, me, vm, halt, is_stalled, .. } = *view;
        let seen = Vm { phase: Phase::Started(me.clone(), Condition::of(halt, is_stalled)), ..vm.clone() };
        let is_due = self.resumed_at.is_none_or(|at| now.since(at) >= RESUME_EVERY);
        match halt {
            None if is_due => record(seen, EventKind::VmChanged, "runs again"),
            Some(Halt::IoError) if vm.halt() != halt => record(seen, EventKind::VmChanged, "is paused by an I/O error"),
            Some(Halt::IoError) if is_due && vm.target.is_none() => {
                self.resumed_at = Some(now);
                Some(Action::Resume)
            }
            // First, because libvirt forgets the crash when the guest is destroyed.
            Some(Halt::Crashed) if vm.halt() != halt => record_silently(seen),
            Some(Halt::Crashed) if unchanged_for >= CRASH_PATIENCE => Some(Action::DestroyCrashed),
            _ => None,
        }
    }

    fn as_standby(&self, view: &View<'_>, unchanged_for: Duration) -> Option<Action> {
        let View { vm, loss, .. } = *view;
        if let Some(doubt) = loss.filter(|_| !planted(Mutant::ClaimUnaccounted)) {
            return Some(record_disks(vm, vm.clone().with_doubt(Some(doubt.to_owned()))));
        }
        if vm.wanted == Wanted::Stopped || vm.is_given_up() && !planted(Mutant::StartForEver) {
            return None;
        }
        self.take_over(view, unchanged_for)
    }

    /// Waits until every holder has been down for the grace time, and until it is this host's turn.
    fn take_over(&self, view: &View<'_>, unchanged_for: Duration) -> Option<Action> {
        let View { now, me, vm, lives, turn, .. } = *view;
        let holders = holders_of(vm);
        let grace = if holders.is_empty() || planted(Mutant::EvictBeforeGrace) { Duration::ZERO } else { vm.grace() };
        let down_for = holders.iter().map(|holder| self.down_for(holder, now)).min().unwrap_or(Some(unchanged_for))?;
        let silent = holders.iter().filter_map(|holder| lives.get(holder.session)).find(|life| !life.struck);
        if let Some(life) = silent.filter(|_| down_for < grace && !planted(Mutant::SpareNobody)) {
            return Some(Action::Spare(life.session));
        }
        // This host sees that its former guest is gone. It waits for a lease all the same, in case another host has its name.
        let was_here = holders.iter().all(|holder| holder.host == me.host && lives.get(holder.session).is_none());
        if down_for < if was_here { grace.min(LEAST_GRACE) } else { grace } + TURN * turn? {
            return None;
        }
        Self::fence_and_claim(view, &holders, down_for)
    }

    fn fence_and_claim(view: &View<'_>, holders: &[&Holder], down_for: Duration) -> Option<Action> {
        let View { me, vm, lives, .. } = *view;
        let mut unfenced = holders.iter().filter_map(|holder| lives.get(holder.session)).peekable();
        if unfenced.peek().is_some() && !planted(Mutant::ClaimBeforeFence) {
            return unfenced.find(|life| !life.struck).map(|life| Action::Evict(life.session));
        }
        let mut claimed = vm.claimed_by(me).at_rest();
        claimed.evidence.copying = None;
        match vm.owner() {
            Some(owner) => {
                let what =
                    format!("is started here, because {} has been down for {} s", owner.host, down_for.as_secs());
                record(claimed, EventKind::VmRestarted, what)
            }
            None => record(claimed, EventKind::VmChanged, "is started here"),
        }
    }
}

/// A guest that runs under a lease holds QEMU's locks on its disks, whatever the record says.
fn adopt(&View { me, vm, .. }: &View<'_>) -> Option<Action> {
    if vm.owner().is_some_and(|owner| owner.host == me.host) {
        // Its disks may be those of this host's former session.
        return None;
    }
    let has_migrated = vm.target.as_ref() == Some(me);
    let wanted = if has_migrated { vm.wanted } else { Wanted::Running };
    let what = if has_migrated { "has migrated to this host" } else { "runs here" };
    record(Vm { wanted, failures: Vec::new(), ..vm.adopted_by(me) }, EventKind::VmChanged, what)
}

/// This host owns the VM, and its guest does not run.
fn after_end(vm: &Vm, host: &str, ended: Ended) -> Option<Action> {
    // From now on the definition on this host counts.
    let stopped = Vm { wanted: Wanted::Stopped, pending: Pending::default(), ..vm.released() };
    let has_crashed = vm.halt() == Some(Halt::Crashed) && !planted(Mutant::CrashCountsAsShutdown);
    match ended {
        _ if vm.wanted == Wanted::Stopped => record(stopped, EventKind::VmChanged, "has stopped"),
        _ if !vm.has_started() && vm.is_held_back() => record_silently(vm.released()),
        _ if !vm.has_started() => Some(Action::Start),
        Ended::OnPurpose if !has_crashed && !planted(Mutant::RestartAfterShutdown) => {
            record(stopped, EventKind::VmChanged, "was shut down, and stays off until it is started")
        }
        Ended::Migrated => {
            let why = "has migrated to a host without weft-ha.service";
            let given_up = (0..MOST_FAILURES).fold(vm.clone(), |vm, _| vm.failed_on(host, why));
            record(given_up, EventKind::VmStartFailed, why)
        }
        Ended::OnPurpose | Ended::Otherwise => {
            let (next, (kind, what)) = failure(vm, host, "has crashed");
            record(next, kind, what)
        }
    }
}

fn holders_of(vm: &Vm) -> Vec<&Holder> {
    let target = vm.target.iter().filter(|_| !planted(Mutant::IgnoreMigration));
    vm.owner().into_iter().chain(target).collect()
}
