//! What the page shows of all VMs and of one, as JSON. The latest poll adds the hosts, the I/O and the state in `weft ha`.

use crate::history::vms::{SLOT_SECONDS, Slot};
use crate::memory::Memory;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use weft_command::shell_word;
use weft_health::Severity;
use weft_health::events::is_about;
use weft_health::vms::{Io, Protection, RestorePoint, Vm};

const EVENTS_SHOWN: usize = 100;

/// `hosts` and `io` are `None` when they are unknown.
#[derive(Serialize)]
struct Row<'m> {
    #[serde(flatten)]
    vm: &'m Vm,
    hosts: Option<BTreeSet<&'m str>>,
    io: Option<Io>,
    ha: Option<Protection>,
}

#[derive(Serialize)]
struct Event {
    at: i64,
    severity: Option<Severity>,
    what: String,
}

/// The words of the VM's commands, quoted for a shell.
#[derive(Serialize)]
struct Words {
    vm: String,
    volume: String,
    path: String,
    /// A new directory beside it.
    copy: String,
    domain: String,
    /// By their names.
    repositories: BTreeMap<String, String>,
}

#[derive(Serialize)]
struct Detail<'m> {
    restore_points: &'m [RestorePoint],
    /// The latest first. `None` when they are unknown.
    events: Option<Vec<Event>>,
    slot_seconds: i64,
    day: Vec<Slot>,
    words: Words,
}

#[derive(Serialize)]
pub struct View<'m> {
    /// The ages of the VMs are from this time.
    read_at: Option<i64>,
    troubles: &'m [String],
    vms: Vec<Row<'m>>,
    /// Of the VM that was asked for, if there is such a one.
    detail: Option<Detail<'m>>,
}

impl<'m> View<'m> {
    /// Of all VMs, or only of the one with this `VOLUME/PATH`.
    pub fn of(memory: &'m Memory, only: Option<&str>) -> Self {
        let (survey, seen) = (&memory.vms, memory.current());
        let hosts = seen.and_then(|seen| seen.observed.hosts.as_ref()).filter(|_| !memory.is_client);
        let mut running = BTreeMap::<&str, BTreeSet<&str>>::new();
        for mount in seen.iter().flat_map(|seen| &seen.observed.mounts) {
            let images = hosts.and_then(|hosts| hosts.images.get(&mount.session)).into_iter().flatten();
            for (directory, _) in images.filter_map(|image| image.rsplit_once('/')) {
                running.entry(directory).or_default().insert(&mount.host);
            }
        }
        let row = |vm: &'m Vm| Row {
            vm,
            hosts: hosts.map(|_| running.get(vm.vm.as_str()).cloned().unwrap_or_default()),
            io: seen.and_then(|seen| seen.vm_io.as_ref()).map(|all| all.get(&vm.vm).copied().unwrap_or_default()),
            ha: hosts.and_then(|hosts| vm.protection(&hosts.protected.vms)),
        };
        let vms: Vec<_> = survey.vms.iter().filter(|vm| only.is_none_or(|only| vm.vm == only)).map(row).collect();
        let detail = only.and(vms.first()).map(|row| Detail::of(memory, row));
        Self { read_at: survey.read_at, troubles: &survey.troubles, vms, detail }
    }
}

impl<'m> Detail<'m> {
    fn of(memory: &'m Memory, Row { vm, ha, .. }: &Row<'m>) -> Self {
        let events = memory.vms.events.as_ref().map(|all| {
            let own = all.iter().rev().filter(|event| is_about(&event.what, &vm.volume, &vm.path)).take(EVENTS_SHOWN);
            own.map(|event| Event { at: event.at_seconds, severity: event.severity, what: event.sentence() }).collect()
        });
        let path = vm.path.as_ref().as_os_str().as_encoded_bytes();
        let place = [vm.volume.as_bytes(), b"/", path].concat();
        let directory = vm.path.as_ref().file_name().unwrap_or_default().as_encoded_bytes();
        let repositories = vm.backups.iter().filter_map(|job| job.repository.as_ref());
        let words = Words {
            vm: shell_word(&place),
            volume: shell_word(vm.volume.as_bytes()),
            path: shell_word(path),
            copy: shell_word(&[&place[..], b"-test"].concat()),
            domain: shell_word(ha.as_ref().map_or(directory, |ha| ha.name.as_bytes())),
            repositories: repositories.map(|name| (name.clone(), shell_word(name.as_bytes()))).collect(),
        };
        let day = memory.history.vms.of(&vm.vm);
        Self { restore_points: &vm.restore_points, events, slot_seconds: SLOT_SECONDS, day, words }
    }
}
