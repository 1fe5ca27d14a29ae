//! The state of each protected VM, as `weft ha list`, health and the monitor show it. Pure.

use crate::phase::{Condition, Phase};
use crate::placement::{self, Planned};
use crate::record::{Halt, Lives, Priority, Unprotected, Vm, Wanted};
use crate::standbys;
use crate::store::Records;
use serde::Serialize;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum State {
    Running,
    Migrating,
    Starting,
    Stopping,
    Stopped,
    /// It is to run, and its host is silent or it has none.
    Down,
    /// It is not tried again.
    Failed,
    /// Its host has a lease and runs no agent, so the record may be out of date.
    Unknown,
    /// By an I/O error, or for a reason that libvirt does not know.
    Paused,
    /// Its QEMU still runs, and is about to be replaced.
    Crashed,
}

impl State {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Migrating => "migrating",
            Self::Starting => "starting",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Down => "down",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
            Self::Paused => "paused",
            Self::Crashed => "crashed",
        }
    }
}

#[derive(Clone, Serialize, Debug)]
pub struct VmState {
    pub name: String,
    pub volume: String,
    pub state: State,
    /// Where it runs, or last ran if it is down.
    pub host: Option<String>,
    /// The other hosts that could start it, the first in line first.
    pub standbys: Vec<String>,
    /// Why the remaining hosts could not, a phrase for each.
    pub obstacles: Vec<String>,
    /// Empty allows all.
    pub allowed_hosts: Vec<String>,
    pub grace_seconds: u64,
    pub disks: Vec<String>,
    /// The last failed start or crash, until it has run for a minute.
    pub failure: Option<String>,
    /// What was attached to the running guest that a restart would lack.
    pub uncovered: Option<String>,
    pub priority: Priority,
    /// The VMs that are to run on other hosts.
    pub apart: Vec<String>,
    /// Those of them that run on its host all the same.
    pub together_with: Vec<String>,
    /// How the definitions of other hosts differ from that of its last host, a phrase for each.
    pub drift: Vec<String>,
    /// It has no standby because the other VMs of its host would take their memory.
    pub is_crowded_out: bool,
    /// What hosts could not check or pin, a phrase for each. They would start it all the same.
    pub doubts: Vec<String>,
    /// Why no host may start it until a person has decided, and what to do.
    pub held_back: Option<String>,
    /// Why it could not migrate, and so would be shut down with its host.
    pub unmovable: Option<String>,
    /// It is paused, and libvirt knows no reason.
    pub is_stalled: bool,
    /// The host whose definition has the changes of all others, if they differ.
    pub changed_last_on: Option<String>,
    pub shutdown_seconds: u64,
    /// A device whose change waits for the next start, and would be lost in a failover.
    pub unfollowed: Option<String>,
    /// As in its record.
    #[serde(skip)]
    pub side_files: Vec<String>,
}

/// What to say about [`VmState::unfollowed`].
#[must_use]
pub fn unfollowed_change(name: &str, device: &str) -> String {
    let name = weft_command::shell_word(name.as_bytes());
    shown(&format!(
        "VM {name} would lose the change of its disk {device} in a failover, because only its definition has it: repeat it with --live, or stop the VM and run `weft ha add {name} --sync`"
    ))
}

fn shown(text: &str) -> String {
    text.replace(char::is_control, "?")
}

fn state_of(name: &str, vm: &Vm, records: &Records, lives: &Lives) -> State {
    let owner = vm.owner().filter(|owner| lives.is_alive(owner.session));
    let sees_it = |host: &str| {
        let is_blind =
            |host: &crate::record::Host| host.vms.get(name) == Some(&Some(crate::record::Obstacle::NoLibvirt));
        records.hosts.get(host).is_some_and(|host| lives.is_alive(host.agent) && !is_blind(host))
    };
    match (owner, vm.wanted, &vm.phase) {
        (Some(owner), ..) if !sees_it(&owner.host) => State::Unknown,
        (Some(_), Wanted::Stopped, _) => State::Stopping,
        (Some(_), _, Phase::Started(_, Condition::Halted(Halt::IoError) | Condition::Stalled)) => State::Paused,
        (Some(_), _, Phase::Started(_, Condition::Halted(Halt::Crashed))) => State::Crashed,
        (Some(_), ..) if vm.target.is_some() => State::Migrating,
        (Some(_), _, Phase::Started(_, Condition::Working)) => State::Running,
        (Some(_), ..) => State::Starting,
        (None, Wanted::Stopped, _) => State::Stopped,
        (None, ..) if vm.is_given_up() => State::Failed,
        (None, ..) => State::Down,
    }
}

/// Sorted by name.
#[must_use]
pub fn of(volume: &str, records: &Records, lives: &Lives) -> Vec<VmState> {
    after_others(volume, records, lives, &mut Planned::default())
}

/// As [`of`], when the VMs of other volumes take memory of the same hosts.
pub fn after_others(volume: &str, records: &Records, lives: &Lives, planned: &mut Planned) -> Vec<VmState> {
    let lines = placement::lines(records, lives, planned);
    let state = |(name, vm): (&String, &Vm)| {
        let (state, line, runs_on) = (state_of(name, vm, records, lives), &lines[name], placement::runs_on(vm, lives));
        let is_other = |host: &&str| Some(*host) != runs_on;
        let obstacle = |host: &str| {
            let crowded = line
                .crowded
                .iter()
                .any(|it| it == host)
                .then_some("has too little free memory after the VMs that start before it");
            let known = records.hosts.get(host);
            let remedy = known.filter(|known| !known.in_maintenance && !lives.is_alive(known.agent)).map(|_| {
                format!(
                    " (if it is gone or renamed, run `weft ha forget {}`)",
                    weft_command::shell_word(host.as_bytes())
                )
            });
            let why = standbys::obstacle(name, known, lives).or(crowded)?;
            Some(shown(&format!("{host} {why}{}", remedy.unwrap_or_default())))
        };
        let drift = |host: &str| {
            let (parts, last) = (standbys::drift(name, vm, &records.hosts, host), vm.last_host.as_ref()?);
            let is_news =
                !parts.is_empty() && [host, last].iter().all(|host| lives.is_alive(records.hosts[*host].agent));
            is_news.then(|| shown(&format!("{host} differs from {last} in {}", parts.join(", "))))
        };
        let doubt = |(host, record): (&String, &crate::record::Host)| {
            let doubt = record.reasons.get(name).filter(|_| standbys::obstacle(name, Some(record), lives).is_none())?;
            Some(shown(&format!("{host} {doubt}")))
        };
        let partners = || placement::partners(name, &records.vms);
        let is_beside = |other: &Vm| runs_on.is_some() && placement::runs_on(other, lives) == runs_on;
        let unmovable = runs_on.and_then(|host| records.hosts.get(host)).and_then(|host| {
            host.unmovable.get(name).map(String::as_str).or(host.lacks_ssh_key.then_some(crate::migration::NO_SSH_KEY))
        });
        let drift: Vec<String> = standbys::allowed(name, vm, &records.hosts).into_iter().filter_map(drift).collect();
        let all_edits = || {
            let alive = records.hosts.iter().filter(|(_, record)| lives.is_alive(record.agent));
            alive.filter_map(|(host, record)| Some((record.edits.get(name)?, host)))
        };
        let complete = all_edits().filter(|(own, _)| !all_edits().any(|(other, _)| own.would_undo(other)));
        let changes = complete.filter_map(|(edits, host)| Some((edits.last()?, host)));
        let changed_last = changes.max_by_key(|(number, host)| (*number, vm.last_host.as_ref() == Some(host)));
        VmState {
            held_back: vm.objection(name).as_deref().map(shown),
            unmovable: unmovable.map(shown),
            is_stalled: state == State::Paused && vm.halt().is_none(),
            changed_last_on: changed_last.filter(|_| !drift.is_empty()).map(|(_, host)| shown(host)),
            shutdown_seconds: vm.shutdown_time().as_secs(),
            unfollowed: vm.pending.unfollowed.as_deref().filter(|_| runs_on.is_some()).map(shown),
            side_files: vm.evidence.side_files.iter().map(|file| shown(file)).collect(),
            name: shown(name),
            volume: volume.to_owned(),
            state,
            host: vm.owner().filter(|_| state != State::Stopped).map(|owner| shown(&owner.host)),
            standbys: line.hosts.iter().map(|(host, _)| shown(host)).collect(),
            priority: vm.settings.priority,
            apart: partners().map(|(other, _)| shown(other)).collect(),
            together_with: partners().filter(|(_, other)| is_beside(other)).map(|(other, _)| shown(other)).collect(),
            drift,
            doubts: records.hosts.iter().filter_map(doubt).collect(),
            is_crowded_out: line.hosts.is_empty() && !line.crowded.is_empty(),
            obstacles: standbys::allowed(name, vm, &records.hosts)
                .into_iter()
                .filter(is_other)
                .filter_map(obstacle)
                .collect(),
            allowed_hosts: vm.settings.hosts.iter().map(|host| shown(host)).collect(),
            grace_seconds: vm.grace().as_secs(),
            disks: vm.disks.iter().map(|disk| shown(disk)).collect(),
            uncovered: vm.uncovered.as_deref().map(shown),
            failure: vm.failures.last().map(|last| shown(&format!("on {} it {}", last.host, last.why))),
        }
    };
    records.vms.iter().map(state).collect()
}

/// The guests that are not protected and whose mount was fenced, each with its host, unless they run on another mount by now.
#[must_use]
pub fn fenced_guests(records: &Records, lives: &Lives) -> Vec<(String, String, Unprotected)> {
    let all = || {
        records
            .hosts
            .iter()
            .flat_map(|(host, record)| record.unprotected.iter().map(move |(name, guest)| (host, name, guest)))
    };
    let runs = |name: &String| {
        records.vms.contains_key(name)
            || all().any(|(_, other, guest)| other == name && lives.get(guest.session).is_some())
    };
    all()
        .filter(|(_, name, _)| !runs(name))
        .map(|(host, name, guest)| (shown(name), shown(host), guest.clone()))
        .collect()
}

impl VmState {
    /// Why there is no standby, and what to do.
    #[must_use]
    pub fn why_no_standby(&self) -> String {
        if let Some(why) = &self.held_back {
            return why.clone();
        }
        if self.obstacles.is_empty() {
            let how = if self.allowed_hosts.is_empty() {
                "run `systemctl enable --now weft-ha` on another host"
            } else {
                "allow another one with `weft ha add --hosts`"
            };
            return how.to_owned();
        }
        self.obstacles.join("; ")
    }

    /// What needs attention beside [`Self::trouble`], each with its subject.
    #[must_use]
    pub fn warnings(&self) -> Vec<(&'static str, String)> {
        let (name, host) = (weft_command::shell_word(self.name.as_bytes()), self.host.as_deref().unwrap_or("its host"));
        let drift = (!self.drift.is_empty()).then(|| {
            let how = self.drift.join("; ");
            let host = self.changed_last_on.as_ref().map_or("the host that has the right one".to_owned(), |host| {
                format!("{host}, where it was changed last")
            });
            ("definition", format!("VM {name} has different definitions ({how}): run `weft ha sync {name}` on {host}"))
        });
        let together = self.together_with.iter().find(|other| **other > self.name).map(|other| {
            ("apart", format!("VM {name} and VM {other} are to run apart, and both run on {host}: migrate one of them"))
        });
        let doubts = (!self.doubts.is_empty()).then(|| {
            (
                "doubt",
                format!("VM {name} may not come back: {}; see `journalctl -u weft-ha` there", self.doubts.join("; ")),
            )
        });
        let unfollowed = self.unfollowed.as_ref().map(|device| ("pending", unfollowed_change(&self.name, device)));
        drift.into_iter().chain(together).chain(doubts).chain(unfollowed).collect()
    }

    /// What an administrator has to act on, and whether the VM is down by it.
    #[must_use]
    pub fn trouble(&self) -> Option<(bool, String)> {
        let (name, host) = (weft_command::shell_word(self.name.as_bytes()), self.host.as_deref().unwrap_or("its host"));
        let failure = self.failure.as_deref().unwrap_or_default();
        Some(match self.state {
            State::Failed => (
                true,
                format!(
                    "VM {name} is not started any more, because {failure}: fix that, then run `weft ha start {name}`"
                ),
            ),
            State::Down if self.standbys.is_empty() => {
                (true, format!("VM {name} is down, and no host can start it: {}", self.why_no_standby()))
            }
            State::Down if self.host.is_some() => {
                let (next, grace) = (&self.standbys[0], self.grace_seconds);
                (
                    true,
                    format!(
                        "VM {name} is down with {host}: {next} starts it {grace} s after that host's last heartbeat"
                    ),
                )
            }
            State::Down => (true, format!("VM {name} is down: {} is about to start it", self.standbys[0])),
            State::Paused if self.is_stalled => (
                true,
                format!(
                    "VM {name} is paused on {host}, and libvirt knows no reason: see its log in /var/log/libvirt/qemu there, and run `virsh resume {name}` or `virsh reset {name}`"
                ),
            ),
            State::Paused => (
                true,
                format!(
                    "VM {name} is paused on {host} by an I/O error, and is resumed when its cause has ended: see `virsh domblkerror {name}` there, and the volume's free space and quota"
                ),
            ),
            State::Crashed => (
                true,
                format!(
                    "VM {name} has crashed on {host}, and is restarted as soon as libvirt has finished its dump, if it writes one"
                ),
            ),
            State::Running if self.is_crowded_out => (
                false,
                format!(
                    "the other hosts lack the memory to absorb the loss of {host}, so VM {name} would stay down: free memory there, or raise its --priority"
                ),
            ),
            State::Unknown => (
                false,
                format!(
                    "VM {name} is not watched, and may keep running if {host} were cut off: start weft-ha.service and libvirt there"
                ),
            ),
            State::Stopped if self.standbys.is_empty() => {
                (false, format!("VM {name} is stopped, and no host could start it: {}", self.why_no_standby()))
            }
            State::Running if self.standbys.is_empty() => {
                (false, format!("no other host could start VM {name} if {host} fails: {}", self.why_no_standby()))
            }
            State::Running => (
                false,
                format!("VM {name} would not be restarted as it runs now, because {}", self.uncovered.as_ref()?),
            ),
            _ => return None,
        })
    }
}
