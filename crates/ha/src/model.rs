//! Three hosts, a leader and one VM on a clock of the test, under the real decisions, admission and guard.
//!
//! QEMU's image lock is left out, so that it cannot hide a wrong decision.

use crate::admission::{Arrival, Offer, admit};
use crate::decision::{self, Action, Domain, Ended, View, Watch};
use crate::guard::{Order, order};
use crate::mutants::{Mutant, plant};
use crate::record::{Halt, Holder, Host, Lives, Vm, Wanted};
use crate::standbys;
use std::collections::BTreeMap;
use weft_command::mount_status::MountStatus;
use weft_proto::control::SessionLife;
use weft_types::limits::{SESSION_SILENT_AFTER, SESSION_TTL};
use weft_types::{BootTime, SessionId};

const GRACE_SECONDS: u64 = 30;
const FENCE_SECONDS: u64 = 2;
type Checked = Result<(), String>;

pub fn mount_at(path: &str) -> MountStatus {
    MountStatus {
        mount_point: path.into(),
        volume: path.into(),
        identity: "/etc/weft".into(),
        bind: None,
        host: String::new(),
        command: Vec::new(),
        session: SessionId(0),
        lease_end: BootTime::ZERO,
        is_fenced: false,
        has_guest_locks: false,
        processes: Vec::new(),
    }
}

pub fn must(holds: bool, what: &str) -> Checked {
    if holds { Ok(()) } else { Err(what.to_owned()) }
}

struct Machine {
    mount: MountStatus,
    is_cut: bool,
    domain: Domain,
    /// Under which its guest started.
    guest_session: SessionId,
    watch: Watch,
}

struct World {
    seconds: u64,
    machines: Vec<Machine>,
    /// When the leader heard each session, and when it began to fence it.
    sessions: BTreeMap<SessionId, (u64, Option<u64>)>,
    last_session: u64,
    has_leader: bool,
    vm: Vm,
    starts: u32,
    evictions: u32,
    spared_at_seconds: u64,
    can_start: bool,
    halt: Option<Halt>,
    has_space: bool,
    /// The guest has left its disk, and no agent has seen that.
    has_left_disk: bool,
    others_may_boot: bool,
    leaving: Option<usize>,
}

impl World {
    /// The VM runs on host 0.
    fn new() -> Result<Self, String> {
        let machine = |number: u64| Machine {
            mount: MountStatus { host: format!("hv{number}"), session: SessionId(number), ..mount_at("/mnt") },
            is_cut: false,
            domain: Domain::Off(Ended::Otherwise),
            guest_session: SessionId(number),
            watch: Watch::default(),
        };
        let mut vm = Vm { wanted: Wanted::Running, ..Vm::new(vec!["disk".into()]) };
        vm.settings.hosts = (0..3).map(|number| format!("hv{number}")).collect();
        let mut world = Self {
            seconds: 1000,
            machines: (0..3).map(machine).collect(),
            sessions: (0..3).map(|number| (SessionId(number), (1000, None))).collect(),
            last_session: 2,
            has_leader: true,
            vm,
            starts: 0,
            evictions: 0,
            spared_at_seconds: 0,
            can_start: true,
            halt: None,
            has_space: true,
            has_left_disk: false,
            others_may_boot: false,
            leaving: None,
        };
        world.run(5)?;
        must(world.running() == [0] && world.starts == 1, "the first host in line starts it")?;
        Ok(world)
    }

    fn now(&self) -> BootTime {
        BootTime::from_millis(self.seconds * 1000)
    }

    fn holder(&self, at: usize) -> Holder {
        Holder { host: self.machines[at].mount.host.clone(), session: self.machines[at].mount.session }
    }

    fn lives(&self) -> Lives {
        Lives::new(self.sessions.iter().map(|(&session, &(heard, struck))| {
            let silent = Some(self.seconds - heard).filter(|seconds| *seconds >= SESSION_SILENT_AFTER.as_secs());
            SessionLife {
                session,
                struck: struck.is_some(),
                silent_ms: silent.map(|seconds| seconds * 1000),
                restarts: None,
            }
        }))
    }

    fn order_of(&self, machine: &Machine) -> Order {
        order(machine.guest_session, Some(&machine.mount), self.now())
    }

    /// The hosts whose guest answers on the network.
    fn running(&self) -> Vec<usize> {
        let runs = |at: &usize| {
            self.machines[*at].domain == Domain::Running && self.order_of(&self.machines[*at]) == Order::Run
        };
        (0..self.machines.len()).filter(runs).collect()
    }

    fn run(&mut self, seconds: u64) -> Checked {
        for _ in 0..seconds {
            self.seconds += 1;
            let (now, has_leader) = (self.seconds, self.has_leader);
            self.sessions.retain(|_, (_, struck)| !has_leader || struck.is_none_or(|at| now < at + FENCE_SECONDS));
            if !has_leader {
                self.sessions.values_mut().for_each(|(heard, _)| *heard = now);
            }
            for at in 0..self.machines.len() {
                self.step(at)?;
                must(self.running().len() <= 1, "two guests run")?;
            }
        }
        Ok(())
    }

    fn step(&mut self, at: usize) -> Checked {
        let (now, is_connected) = (self.now(), self.has_leader && !self.machines[at].is_cut);
        if is_connected {
            let session = self.machines[at].mount.session;
            if self.sessions.get(&session).is_none_or(|(_, struck)| struck.is_some()) {
                // The mount is replaced before the guard has seen that it was fenced, which is the worse order.
                self.last_session += 1;
                self.machines[at].mount.session = SessionId(self.last_session);
            }
            self.sessions.insert(self.machines[at].mount.session, (self.seconds, None));
            self.machines[at].mount.lease_end = now + SESSION_TTL;
        }
        if self.order_of(&self.machines[at]) == Order::Kill && !matches!(self.machines[at].domain, Domain::Off(_)) {
            self.machines[at].domain = Domain::Off(Ended::Otherwise);
        }
        must(self.running().len() <= 1, "two guests run")?;
        if !is_connected {
            return Ok(());
        }
        let host = |machine: &Machine| Host {
            agent: machine.mount.session,
            vms: [("vm".to_owned(), None)].into(),
            is_leaving: self.leaving.is_some_and(|at| self.machines[at].mount.host == machine.mount.host),
            ..Host::default()
        };
        let hosts = self.machines.iter().map(|machine| (machine.mount.host.clone(), host(machine))).collect();
        let (me, lives, vm, domain) = (self.holder(at), self.lives(), self.vm.clone(), self.machines[at].domain);
        let turn = standbys::in_line("vm", &vm, &hosts, &lives)
            .iter()
            .position(|host| *host == me.host)
            .map(|turn| turn as u32);
        let is_lost = vm.owner().is_some_and(|owner| lives.get(owner.session).is_none()) && vm.evidence.doubt.is_none();
        match self.machines[at].watch.decide(&View {
            now,
            me: &me,
            vm: &vm,
            lives: &lives,
            domain,
            halt: self.halt,
            is_stalled: false,
            is_leaving: self.leaving == Some(at),
            others_may_boot: self.others_may_boot,
            loss: (is_lost && self.has_left_disk).then_some("it has left its disk"),
            live: None,
            turn,
        }) {
            Some(Action::Evict(session)) => {
                let (heard, struck) = self.sessions.get_mut(&session).ok_or("an unknown session is evicted")?;
                must(self.seconds - *heard >= GRACE_SECONDS, "a host is evicted before its grace time")?;
                (*struck, self.evictions) = (Some(self.seconds), self.evictions + 1);
            }
            Some(Action::Spare(_)) => self.spared_at_seconds = self.seconds,
            Some(Action::Record(next, _)) => self.vm = *next,
            Some(Action::Start) => return self.start(at),
            Some(Action::Shutdown | Action::Destroy | Action::DestroyCrashed) => {
                (self.machines[at].domain, self.halt) = (Domain::Off(Ended::OnPurpose), None)
            }
            Some(Action::Resume) => self.halt = self.halt.filter(|_| !self.has_space),
            None => {}
        }
        Ok(())
    }

    fn start(&mut self, at: usize) -> Checked {
        let holds_disks = |machine: &Machine| {
            !matches!(machine.domain, Domain::Off(_)) && self.sessions.contains_key(&machine.guest_session)
        };
        must(!self.machines.iter().any(holds_disks), "a guest is started while another one is not fenced")?;
        self.starts += 1;
        if self.can_start {
            return self.arrive(at, Arrival::Start, Domain::Running);
        }
        self.vm = decision::failure(&self.vm, &self.holder(at).host, "failed").0;
        Ok(())
    }

    fn arrive(&mut self, at: usize, arrival: Arrival, domain: Domain) -> Checked {
        self.vm = admit(
            "vm",
            &self.vm,
            (&self.holder(at), Offer { disks: &["disk".to_owned()], ..Offer::default() }),
            &self.lives(),
            arrival,
        )?;
        (self.machines[at].domain, self.machines[at].guest_session) = (domain, self.machines[at].mount.session);
        Ok(())
    }

    /// Both hosts need their storage for it.
    fn can_migrate(&self, from: usize, to: usize) -> bool {
        let works = |machine: &Machine| !machine.is_cut && self.lives().is_alive(machine.mount.session);
        self.has_leader
            && works(&self.machines[from])
            && works(&self.machines[to])
            && matches!(self.machines[to].domain, Domain::Off(_))
    }

    fn begin_migration(&mut self, to: usize) -> Checked {
        self.arrive(to, Arrival::Migration, Domain::InTransit)?;
        self.arrive(to, Arrival::Start, Domain::InTransit)
    }
}

fn a_cut_off_host_stops_its_guest_and_another_starts_it() -> Checked {
    let mut world = World::new()?;
    world.machines[0].is_cut = true;
    world.run(GRACE_SECONDS - 1)?;
    must(
        world.running().is_empty() && world.starts == 1,
        "the guest is frozen, and none is started before the grace time",
    )?;
    world.run(16)?;
    must(world.running() == [1], "the next in line runs it within the grace time and 15 s")?;
    world.machines[0].is_cut = false;
    world.run(100)?;
    must(world.running() == [1] && world.starts == 2, "the old guest is gone, and the new one stays")
}

fn a_short_cut_and_an_outage_of_all_storage_restart_nothing() -> Checked {
    let mut world = World::new()?;
    world.machines[0].is_cut = true;
    world.run(GRACE_SECONDS - 2)?;
    (world.machines[0].is_cut, world.has_leader) = (true, false);
    world.run(120)?;
    world.has_leader = true;
    world.run(20)?;
    world.machines[0].is_cut = false;
    world.run(100)?;
    must(world.running() == [0] && (world.starts, world.evictions) == (1, 0), "the same guest goes on")
}

fn a_silent_host_is_spared_and_a_fenced_one_restarts_its_own_guest() -> Checked {
    let mut world = World::new()?;
    (world.vm.settings.grace_seconds, world.machines[0].is_cut) = (300, true);
    world.run(SESSION_SILENT_AFTER.as_secs())?;
    for _ in 0..60 {
        world.run(1)?;
        must(world.spared_at_seconds == world.seconds, "the silent host is spared")?;
    }
    world.sessions.remove(&SessionId(0));
    world.machines[0].is_cut = false;
    world.run(30)?;
    must(world.running() == [0] && world.starts == 2, "its host starts it without the rest of the grace time")
}

fn a_host_that_is_evicted_by_hand_has_its_lease_first() -> Checked {
    let mut world = World::new()?;
    world.machines[0].is_cut = true;
    world.sessions.insert(SessionId(0), (world.seconds, Some(world.seconds)));
    world.run(GRACE_SECONDS + 15)?;
    must(world.running() == [1], "it is started elsewhere")
}

fn a_migration_ends_with_one_guest_whichever_host_dies() -> Checked {
    for (dead, has_switched, survivors) in
        [(0, false, &[1, 2][..]), (0, true, &[2]), (2, false, &[0]), (2, true, &[0, 1])]
    {
        let mut world = World::new()?;
        world.begin_migration(2)?;
        world.run(20)?;
        if has_switched {
            let source = if dead == 0 { Domain::InTransit } else { Domain::Off(Ended::Migrated) };
            (world.machines[0].domain, world.machines[2].domain) = (source, Domain::Running);
        }
        world.machines[dead].is_cut = true;
        world.run(GRACE_SECONDS + 15)?;
        must(
            matches!(world.running()[..], [one] if survivors.contains(&one)),
            "one guest runs after a broken migration",
        )?;
        must(
            world.vm.target.is_none() && world.vm.owner() == Some(&world.holder(world.running()[0])),
            "the record names it",
        )?;
    }
    Ok(())
}

/// The destination's agent is slow, so its QEMU stays.
fn no_start_slips_into_a_migration() -> Checked {
    let mut world = World::new()?;
    world.begin_migration(2)?;
    must(world.arrive(1, Arrival::Start, Domain::Running).is_err(), "a start by hand is refused")?;
    world.machines[0].is_cut = true;
    let destination = world.machines.pop().ok_or("no host")?;
    for _ in 0..100 {
        world.sessions.insert(destination.mount.session, (world.seconds, None));
        world.run(1)?;
    }
    must(world.starts == 1, "nothing is started while the destination lives")
}

fn a_shutdown_stays_and_a_crash_does_not() -> Checked {
    let mut world = World::new()?;
    world.machines[0].domain = Domain::Off(Ended::Otherwise);
    world.run(100)?;
    must(world.running() == [1] && world.vm.failures.is_empty(), "a crashed guest is started again")?;
    world.machines[1].domain = Domain::Off(Ended::OnPurpose);
    world.run(100)?;
    must(world.running().is_empty() && world.vm.wanted == Wanted::Stopped, "a guest that was shut down stays off")?;
    world.arrive(2, Arrival::Start, Domain::Running)?;
    world.run(5)?;
    world.vm.wanted = Wanted::Stopped;
    world.run(5)?;
    must(world.running().is_empty() && world.vm.owner().is_none(), "it is stopped on request")
}

fn a_paused_guest_is_resumed_and_a_panicked_one_restarted() -> Checked {
    let mut world = World::new()?;
    (world.halt, world.has_space) = (Some(Halt::IoError), false);
    world.run(100)?;
    must(world.vm.halt() == Some(Halt::IoError), "the pause is recorded")?;
    world.has_space = true;
    world.run(25)?;
    must((world.halt, world.vm.halt(), world.starts) == (None, None, 1), "the same guest goes on")?;
    world.halt = Some(Halt::Crashed);
    world.run(30)?;
    must(world.running() == [1] && world.vm.halt().is_none(), "a guest that has panicked is started again")
}

fn only_its_last_host_reverts_a_vm_or_changes_its_tpm() -> Checked {
    let mut world = World::new()?;
    world.vm = world.vm.released();
    world.vm.footprint.tpm_state = Some("tpm".into());
    let admits = |offer| {
        [0, 1].map(|at| admit("vm", &world.vm, (&world.holder(at), offer), &world.lives(), Arrival::Start).is_ok())
    };
    let (same, base) =
        (Offer { disks: &world.vm.disks, tpm_state: Some("tpm".as_ref()), ..Offer::default() }, ["base".to_owned()]);
    must(admits(same) == [true, true], "any host starts it")?;
    must(admits(Offer { disks: &base, is_of_snapshot: true, ..same }) == [true, false], "the revert")?;
    must(admits(Offer { tpm_state: Some("other".as_ref()), ..same }) == [true, false], "the other TPM")
}

fn a_vm_whose_guest_has_left_its_disk_stays_down() -> Checked {
    let mut world = World::new()?;
    (world.has_left_disk, world.machines[0].is_cut) = (true, true);
    world.run(100)?;
    world.machines[0].is_cut = false;
    world.run(100)?;
    must(world.starts == 1 && world.vm.evidence.doubt.is_some(), "no host starts it, and the record says why")
}

fn a_guest_that_is_shut_down_with_its_host_runs_again() -> Checked {
    let mut world = World::new()?;
    (world.leaving, world.machines[0].domain) = (Some(0), Domain::Off(Ended::OnPurpose));
    world.run(5)?;
    must(world.running() == [1] && world.vm.failures.is_empty(), "another host starts it without a grace time")
}

#[test]
fn a_host_that_has_just_booted_waits_a_grace_time_for_those_that_were_shut_down_with_it() -> Checked {
    let mut world = World::new()?;
    world.run(2)?;
    (world.leaving, world.machines[0].domain) = (Some(0), Domain::Off(Ended::OnPurpose));
    world.machines.iter_mut().for_each(|machine| machine.watch = Watch::default());
    world.others_may_boot = true;
    world.run(GRACE_SECONDS - 2)?;
    must(world.running().is_empty(), "it takes the VM at once")?;
    world.run(8)?;
    must(world.running() == [1], "it waits for ever")
}

fn three_failures_end_the_attempts() -> Checked {
    let mut world = World::new()?;
    (world.can_start, world.machines[0].is_cut) = (false, true);
    world.run(300)?;
    must(world.starts == 4 && world.vm.is_given_up(), "three starts are tried")
}

fn the_hook_refuses_other_disks_and_saved_memory() -> Checked {
    let world = World::new()?;
    let asked = |disk: &str, arrival| {
        admit(
            "vm",
            &world.vm,
            (&world.holder(0), Offer { disks: &[disk.to_owned()], ..Offer::default() }),
            &world.lives(),
            arrival,
        )
    };
    must(asked("disk", Arrival::Start).is_ok(), "the owner may start it")?;
    must(asked("base", Arrival::Start).is_err() && asked("disk", Arrival::Restore).is_err(), "both are refused")
}

fn a_guest_outlives_the_status_file_of_its_mount() -> Checked {
    let world = World::new()?;
    let (now, mut mount) = (world.now(), world.machines[0].mount.clone());
    let without_file = |mount: &MountStatus, looks: u32, at: BootTime| {
        let mut seen = crate::guard::Sightings::default();
        let first = seen.order(mount.session, Some(mount), now);
        (0..looks).fold(first, |_, _| seen.order(mount.session, None, at))
    };
    let many = crate::guard::LOOKS_WITHOUT_STATUS + 1;
    must(without_file(&mount, 1, now) == Order::Freeze, "another process may have taken the mount over")?;
    must(without_file(&mount, many, now) == Order::Kill, "a mount without a process and a file is gone")?;
    mount.processes.extend(weft_command::process::ProcessName::of(std::process::id().cast_signed()));
    must(without_file(&mount, many, now) == Order::Run, "the lease of a live mount holds")?;
    must(without_file(&mount, many, mount.lease_end) == Order::Freeze, "that lease ends")
}

#[test]
fn every_rule_holds_and_its_planted_bug_is_caught() {
    for bug in Mutant::ALL {
        let scenario = match bug {
            Mutant::SpareNobody => a_silent_host_is_spared_and_a_fenced_one_restarts_its_own_guest,
            Mutant::EvictBeforeGrace => a_short_cut_and_an_outage_of_all_storage_restart_nothing,
            Mutant::ClaimBeforeFence | Mutant::RunWithoutLease | Mutant::ThawUnderAnySession => {
                a_cut_off_host_stops_its_guest_and_another_starts_it
            }
            Mutant::KillWithoutStatus => a_guest_outlives_the_status_file_of_its_mount,
            Mutant::ClaimAtEviction => a_host_that_is_evicted_by_hand_has_its_lease_first,
            Mutant::IgnoreMigration | Mutant::AdmitBesideOwner => no_start_slips_into_a_migration,
            Mutant::RestartAfterShutdown => a_shutdown_stays_and_a_crash_does_not,
            Mutant::MemoryForEachAlone => crate::placement::tests::memory_goes_by_priority_as_it_was_shown,
            Mutant::StartBesidePartner => crate::placement::tests::partners_share_a_host_only_as_a_last_resort,
            Mutant::CrashCountsAsShutdown => a_paused_guest_is_resumed_and_a_panicked_one_restarted,
            Mutant::RevertAnywhere | Mutant::AdmitOtherTpm => only_its_last_host_reverts_a_vm_or_changes_its_tpm,
            Mutant::StartForEver => three_failures_end_the_attempts,
            Mutant::AdmitOtherDisks => the_hook_refuses_other_disks_and_saved_memory,
            Mutant::OverlookMovedDisk | Mutant::StartDespiteDoubt => {
                crate::whereabouts::tests::a_disk_outside_the_volume_holds_the_vm_back_until_it_returns
            }
            Mutant::StartFromReleasedDisk | Mutant::StartDuringCopy => {
                crate::whereabouts::tests::a_change_that_no_agent_has_recorded_is_doubted
            }
            Mutant::StartBesideUnknownImage => crate::whereabouts::tests::only_a_lock_that_no_agent_has_seen_is_doubted,
            Mutant::StartAfterCrashInCopy => crate::whereabouts::tests::a_crash_during_a_copy_is_doubted,
            Mutant::ForgetBasesAtEnd => crate::whereabouts::tests::a_guest_that_ends_keeps_its_backing_files,
            Mutant::IgnoreHeaders => crate::headers::tests::a_record_gets_its_backing_files_back_from_the_headers,
            Mutant::DataFileAnywhere => crate::definition::tests::only_a_data_file_that_the_guest_reads_may_be_local,
            Mutant::AdmitFormerFile => crate::whereabouts::tests::only_the_last_host_starts_it_with_more_or_fewer_disks,
            Mutant::AttachDetachedDisk => {
                crate::pending::tests::a_restart_has_each_change_whether_the_guest_or_its_definition_got_it
            }
            Mutant::FollowOutOfVolume => crate::drives::tests::a_description_from_the_volume_names_nothing_of_the_host,
            Mutant::DecideBeforeEnd => decision::plan::tests::nothing_is_decided_before_an_end_is_recorded,
            Mutant::ChangeDisksAfterLoss => decision::plan::tests::a_loss_is_recorded_before_any_disk_changes,
            Mutant::GuardUnderNewSession => decision::plan::tests::a_guest_of_a_former_session_is_left_to_the_guard,
            Mutant::ClaimUnaccounted => a_vm_whose_guest_has_left_its_disk_stays_down,
            Mutant::StayOffAfterLeave => a_guest_that_is_shut_down_with_its_host_runs_again,
            Mutant::LeaveBeforeOthers => {
                crate::linger::tests::a_node_outlasts_the_guests_of_other_hosts_for_a_limited_time
            }
            // The tests of `hook` and `second_site` plant these bugs, because the model has no script and no second site.
            Mutant::LeaveUnmarked | Mutant::StartPromotedVm => continue,
        };
        assert_eq!(scenario(), Ok(()), "without {bug:?}");
        plant(Some(bug));
        assert!(scenario().is_err(), "{bug:?} goes unnoticed");
        plant(None);
    }
}

#[test]
fn a_broken_migration_leaves_one_guest() {
    assert_eq!(a_migration_ends_with_one_guest_whichever_host_dies(), Ok(()));
}

#[test]
fn any_order_of_faults_leaves_one_guest_and_never_two() {
    for seed in 0..200u32 {
        let mut draws = blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
        let mut world = World::new().unwrap();
        for _ in 0..40 {
            let mut bytes = [0; 3];
            draws.fill(&mut bytes);
            let (at, pause) = (usize::from(bytes[1] % 3), u64::from(bytes[2] % 45));
            match (bytes[0] % 7, &world.running()[..]) {
                (0..3, _) => world.machines[at].is_cut ^= true,
                (3, _) => world.has_leader ^= true,
                (4, _) => {
                    if let Some((_, struck)) = world.sessions.get_mut(&world.machines[at].mount.session) {
                        struck.get_or_insert(world.seconds);
                    }
                }
                (5, &[from]) if from != at && world.can_migrate(from, at) && world.begin_migration(at).is_ok() => {
                    (world.machines[from].domain, world.machines[at].domain) =
                        (Domain::Off(Ended::Migrated), Domain::Running);
                }
                _ => {}
            }
            world.run(pause).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        }
        world.has_leader = true;
        world.machines.iter_mut().for_each(|machine| machine.is_cut = false);
        world.run(2 * GRACE_SECONDS).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        assert_eq!(world.running().len(), 1, "seed {seed}: {:?}", world.vm);
    }
}
