//! All that an agent does about one VM in one look, from the facts that it has gathered: its action, and the upkeep of its definition here.
//!
//! Guarantees: only the definition of the same VM is rewritten, never while its guest is on this host, and never after a loss that raises
//! a doubt (design 14.6). Must not know: how a fact is found, or how a step is carried out.

use super::{Action, Domain, Ended, View, Watch};
use crate::layout::Layout;
use crate::libvirt::State;
use crate::mutants::{Mutant, planted};
use crate::placement::{self, Line};
use crate::readiness::Readiness;
use crate::record::{Footprint, Holder, Lives, Memory, Vm, Wanted};
use crate::store::Records;
use crate::whereabouts::{self, Live};
use crate::{pending, standbys};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use weft_command::mount_status::MountStatus;
use weft_proto::pins::PinKind;
use weft_types::{BootTime, EventKind, SessionId};

const REWRITE_EVERY: Duration = Duration::from_secs(10);
/// A nightly backup changes the disks of all VMs at once, and a look must not take long.
const REWRITES_PER_LOOK: u32 = 4;

/// The facts about the host and the cluster that one pass of the agent has gathered.
pub struct Scene<'a> {
    pub host: &'a str,
    pub mounts: &'a [MountStatus],
    pub lives: &'a Lives,
    pub lines: BTreeMap<String, Line>,
    pub free_memory: Option<Memory>,
    pub is_leaving: bool,
    /// In this look. The lines do not know of them.
    pub claimed: BTreeSet<String>,
    /// The number of definitions rewritten in this pass.
    pub rewrites: u32,
}

/// The facts about one VM that one pass of the agent has gathered.
pub struct Facts<'a> {
    pub name: &'a str,
    pub vm: &'a Vm,
    pub now: BootTime,
    /// `None` if libvirt has no domain of that name.
    pub state: Option<State>,
    /// `None` also if libvirt has not shown the domain's definition.
    pub defined: Option<Defined>,
    /// libvirt's name for the domain with the VM's UUID, if this pass has asked for it.
    pub other_name: Option<String>,
    /// An earlier call of libvirt for this VM is under way.
    pub is_busy: bool,
    /// The hook has noted the end of a guest, and the record lacks it.
    pub has_unrecorded_end: bool,
    /// A mount with a lease: that of the domain's disks, or else that of a holder.
    pub mount: Option<&'a MountStatus>,
    /// The session under which the guard knows a QEMU that runs.
    pub guarded_session: Option<SessionId>,
    /// As in [`View`].
    pub live: Option<Live>,
    /// As in [`View`].
    pub loss: Option<String>,
    /// The devices of pending changes whose files are gone.
    pub missing_devices: Vec<String>,
    pub readiness: Readiness,
}

/// From the definition of an active domain, or else from that of its next start.
pub struct Defined {
    pub uuid: Option<String>,
    pub memory: Memory,
    pub taps: Vec<String>,
    /// `None` for an active domain, and unless its disks are on [`Facts::mount`].
    pub files: Option<Files>,
}

/// The files of the volume that a definition names.
pub struct Files {
    pub layout: Layout,
    /// `None` if the domain cannot be protected.
    pub disks: Option<Vec<String>>,
    pub footprint: Footprint,
}

pub struct Plan<'f> {
    /// The readiness that the host publishes.
    pub readiness: Readiness,
    pub steps: Vec<Step<'f>>,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Step<'f> {
    /// Gives this host's definition these disks. [`Planner::note_rewrite`] takes the result.
    Rewrite {
        before: &'f Layout,
        after: &'f Layout,
        mount: &'f MountStatus,
    },
    /// Tells the hook's script that the VM is protected.
    Mark(&'f MountStatus),
    /// Hands the running guest to the guard.
    Guard {
        mount: &'f MountStatus,
        taps: &'f [String],
    },
    ReleaseMemory,
    /// Ends the plan unless the host's rate limit admits another start.
    LimitStarts {
        has_to_yield: bool,
    },
    PromiseMemory(Memory),
    Act(Action),
    /// The next look may find more to do.
    LookAgainSoon,
}

struct Rewrite {
    layout: Layout,
    at: BootTime,
    failure: Option<String>,
}

/// The state that an agent keeps between passes for one VM and its definition.
#[derive(Default)]
pub struct Planner {
    watch: Watch,
    /// The last layout of the definition. If the definition has other disks while the VM is stopped, a person has changed them.
    followed: Option<Layout>,
    /// Until the definition has the recorded disks.
    last_rewrite: Option<Rewrite>,
}

impl Facts<'_> {
    fn domain(&self) -> Domain {
        self.state.map_or(Domain::Off(Ended::Otherwise), |state| state.domain)
    }

    fn is_off(&self) -> bool {
        matches!(self.domain(), Domain::Off(_))
    }

    /// After a loss, this host's definition may be all that names the latest disks.
    fn may_change_disks(&self) -> bool {
        self.is_off() && (self.loss.is_none() || planted(Mutant::ChangeDisksAfterLoss))
    }
}

impl Planner {
    pub fn note_rewrite(&mut self, layout: &Layout, at: BootTime, failure: Option<String>) {
        self.last_rewrite = Some(Rewrite { layout: layout.clone(), at, failure });
    }

    /// Why the definition cannot follow the recorded disks.
    pub fn rewrite_failure(&self) -> Option<&str> {
        self.last_rewrite.as_ref()?.failure.as_deref()
    }

    pub fn plan<'f>(&mut self, facts: &'f Facts<'_>, scene: &Scene<'_>, records: &Records) -> Plan<'f> {
        if facts.has_unrecorded_end && facts.is_off() && !facts.is_busy && !planted(Mutant::DecideBeforeEnd) {
            return Plan { readiness: Readiness::Unchecked, steps: vec![Step::LookAgainSoon] };
        }
        let mut plan = Plan { readiness: facts.readiness.clone(), steps: Vec::new() };
        let is_blind = facts.state.is_some() && facts.defined.is_none();
        let mount = facts.mount.filter(|_| !is_blind);
        let action = mount.and_then(|mount| self.on_mount(mount, facts, scene, records, &mut plan));
        if let Some(action) = action.or_else(|| follow_rename(facts, scene.host)) {
            plan.steps.extend(steps_of(action, facts, scene, records));
        }
        plan
    }

    /// Adds the upkeep to `plan`, and returns the action.
    fn on_mount<'f>(
        &mut self,
        mount: &'f MountStatus,
        facts: &'f Facts<'_>,
        scene: &Scene<'_>,
        records: &Records,
        plan: &mut Plan<'f>,
    ) -> Option<Action> {
        let Facts { name, vm, .. } = *facts;
        if facts.may_change_disks() && pending::is_due(vm, scene.lives) {
            plan.readiness = Readiness::Unchecked;
            return Some(apply_pending(facts));
        }
        let rewrite = self.due_rewrite(facts, scene);
        if let Some((before, after)) = rewrite {
            // The VM keeps its standby until the next look has seen the new definition.
            let published = records.hosts.get(scene.host);
            plan.readiness = published.map_or(Readiness::Unchecked, |host| Readiness::as_in(host, name));
            plan.steps.extend((scene.rewrites < REWRITES_PER_LOOK).then_some(Step::Rewrite { before, after, mount }));
            plan.steps.push(Step::LookAgainSoon);
        }
        plan.steps.extend((placement::runs_on(vm, scene.lives) != Some(scene.host)).then_some(Step::ReleaseMemory));
        plan.steps.push(Step::Mark(mount));
        if facts.guarded_session.is_some_and(|it| it != mount.session) && !planted(Mutant::GuardUnderNewSession) {
            // The guard is about to kill it, or it runs on a detached mount and keeps its record.
            return None;
        }
        let running = facts.defined.as_ref().filter(|_| facts.domain() == Domain::Running);
        plan.steps.extend(running.map(|defined| Step::Guard { mount, taps: &defined.taps }));
        if facts.is_busy {
            return None;
        }
        let me = Holder { host: scene.host.to_owned(), session: mount.session };
        let action = self.watch.decide(&view(&me, facts, scene, records));
        action.or_else(|| follow_edit(facts, scene.host).filter(|_| rewrite.is_none()))
    }

    /// The disks that this host's definition has, and those that it is to get.
    fn due_rewrite<'f>(&mut self, facts: &'f Facts<'_>, scene: &Scene<'_>) -> Option<(&'f Layout, &'f Layout)> {
        let (vm, defined) = (facts.vm, facts.defined.as_ref()?);
        let own = defined.files.as_ref().filter(|_| facts.may_change_disks())?;
        let recorded = vm.layout.as_ref().filter(|_| !vm.is_held_back())?;
        if own.layout.conforms_to(recorded) {
            (self.followed, self.last_rewrite) = (Some(recorded.clone()), None);
            return None;
        }
        let is_same_vm = defined.uuid == vm.uuid || own.layout.disks().iter().any(|disk| recorded.has_file(disk));
        let is_allowed = vm.settings.hosts.is_empty() || vm.settings.hosts.iter().any(|host| host == scene.host);
        let is_due = match vm.wanted {
            // The record may be out of date until this host's own guest is accounted for.
            Wanted::Running => !vm.holders().any(|it| it.host == scene.host && scene.lives.get(it.session).is_some()),
            Wanted::Stopped => vm.last_host.as_deref() != Some(scene.host) && self.followed.as_ref() != Some(recorded),
        };
        let is_recent = |last: &Rewrite| last.layout == *recorded && facts.now.since(last.at) < REWRITE_EVERY;
        (is_same_vm
            && is_allowed
            && is_due
            && own.disks.is_some()
            && !self.last_rewrite.as_ref().is_some_and(is_recent))
        .then_some((&own.layout, recorded))
    }
}

fn view<'a>(me: &'a Holder, facts: &'a Facts<'_>, scene: &'a Scene<'_>, records: &Records) -> View<'a> {
    let Facts { name, vm, now, state, .. } = *facts;
    let is_free = !placement::partners(name, &records.vms).any(|(partner, _)| scene.claimed.contains(partner));
    let place = scene.lines.get(name).and_then(|line| line.hosts.iter().find(|(host, _)| *host == me.host));
    View {
        now,
        me,
        vm,
        lives: scene.lives,
        domain: facts.domain(),
        live: facts.live.as_ref(),
        halt: state.and_then(|state| state.halt),
        is_stalled: state.is_some_and(|state| state.is_unexplained),
        is_leaving: scene.is_leaving,
        others_may_boot: standbys::may_be_booting(name, vm, &records.hosts, scene.lives),
        loss: facts.loss.as_deref(),
        turn: place.filter(|_| is_free && facts.readiness.would_start()).map(|(_, turn)| *turn),
    }
}

/// A claim and a start take memory of this host.
fn steps_of<'f>(action: Action, facts: &Facts<'_>, scene: &Scene<'_>, records: &Records) -> Vec<Step<'f>> {
    let promise = || Step::PromiseMemory(facts.defined.as_ref().map(|it| it.memory.clone()).unwrap_or_default());
    match &action {
        Action::Start => {
            let has_to_yield = placement::has_to_yield(facts.vm, records, scene.lives, &scene.lines);
            vec![Step::LimitStarts { has_to_yield }, promise(), Step::Act(action)]
        }
        Action::Record(next, _) if next.starts != facts.vm.starts && facts.is_off() => {
            vec![promise(), Step::LookAgainSoon, Step::Act(action)]
        }
        Action::Record(..) | Action::Evict(_) => vec![Step::LookAgainSoon, Step::Act(action)],
        _ => vec![Step::Act(action)],
    }
}

/// Records the disks for the next start, which the standbys then follow.
fn apply_pending(facts: &Facts<'_>) -> Action {
    let (next, lacking) = pending::applied(facts.vm, &facts.missing_devices);
    let what = lacking.map(|device| format!("is started without the change of {device} that only its definition had"));
    Action::Record(Box::new(next), what.map(|what| (EventKind::VmChanged, what)))
}

/// Records what a stopped VM uses after its definition was edited on its last host. A file in the place of a disk is pinned, but a start
/// with it needs `weft ha add`.
fn follow_edit(facts: &Facts<'_>, host: &str) -> Option<Action> {
    let vm = facts.vm;
    let own = facts.defined.as_ref()?.files.as_ref().filter(|_| vm.was_left_on(host))?;
    let disks = own.disks.as_ref()?;
    let is_redefined = *disks != vm.disks && vm.wanted == Wanted::Stopped && !vm.is_held_back();
    if is_redefined && let Some(next) = whereabouts::redefined(vm, &own.layout) {
        return super::record_silently(next);
    }
    let mut footprint = Footprint { bases: vm.footprint.bases.clone(), ..own.footprint.clone() };
    let new_disks = disks.iter().filter(|disk| !vm.disks.contains(disk));
    footprint.files.extend(new_disks.map(|disk| (disk.into(), PinKind::Image)));
    (footprint != vm.footprint).then(|| Vm { footprint, ..vm.clone() }).and_then(super::record_silently)
}

/// Records a `virsh domrename` on the VM's last host, or that it was undone.
fn follow_rename(facts: &Facts<'_>, host: &str) -> Option<Action> {
    let renamed_to = if facts.state.is_some() { None } else { Some(facts.other_name.clone()?) };
    let is_news = facts.vm.was_left_on(host) && renamed_to != facts.vm.renamed_to;
    is_news.then(|| Vm { renamed_to, ..facts.vm.clone() }).and_then(super::record_silently)
}

#[cfg(test)]
pub(crate) mod tests;
