//! Keeps each protected guest of this host from running while its mount has no lease (design 14.2).
//!
//! Guarantees: it reads only files in `/run` and sends only signals, so neither storage nor libvirt can hold it up. A guest is thawed only
//! under the session with which it started. Must not know: records.

use crate::libvirt;
use crate::mutants::{Mutant, planted};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use weft_client::boot_time;
use weft_command::mount_status::{self, MountStatus};
use weft_command::process::ProcessName;
use weft_types::{BootTime, SessionId};

pub(crate) const DIRECTORY: &str = "/run/weft/ha";
const EXTENSION: &str = "guest";
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// A guest is frozen this long before its lease ends, which covers one late look.
const FREEZE_AHEAD: Duration = Duration::from_millis(500);
/// A mount writes its status every second. Looks are counted, not seconds, because the mount may have stood still with the guard.
pub(crate) const LOOKS_WITHOUT_STATUS: u32 = 15;

/// A protected guest of this host. It is a file, so that it outlives an agent.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Guest {
    pub name: String,
    pub mount_point: PathBuf,
    pub session: SessionId,
    pub grace_seconds: u64,
    /// `None` until libvirt has started QEMU.
    pub process: Option<ProcessName>,
    pub taps: Vec<String>,
    /// As in the VM's record.
    #[serde(default)]
    pub starts: Option<u64>,
}

fn file_of(name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(format!("{name}.{EXTENSION}"))
}

pub(crate) fn make_directory() -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(DIRECTORY)
}

impl Guest {
    /// The domain of this name as it runs now, or is about to, on this mount.
    #[must_use]
    pub fn new(name: &str, mount: &MountStatus, vm: &crate::record::Vm, taps: Vec<String>) -> Self {
        let (mount_point, process) = (mount.mount_point.clone(), libvirt::process_of(name));
        Self {
            name: name.to_owned(),
            mount_point,
            session: mount.session,
            grace_seconds: vm.grace().as_secs(),
            process,
            taps,
            starts: Some(vm.starts),
        }
    }

    /// # Errors
    /// When `/run` cannot be written.
    pub fn store(&self) -> io::Result<()> {
        make_directory()?;
        mount_status::replace(&file_of(&self.name), self)
    }

    #[must_use]
    pub fn load(name: &str) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(file_of(name)).ok()?).ok()
    }

    pub fn forget(name: &str) {
        // There may be none.
        let _ = std::fs::remove_file(file_of(name));
    }

    #[must_use]
    pub fn is_running(&self) -> bool {
        self.process.is_some_and(ProcessName::is_alive)
    }

    pub(crate) fn all() -> io::Result<Vec<Self>> {
        Ok(mount_status::read_all(Path::new(DIRECTORY), EXTENSION)?.into_iter().map(|(_, guest)| guest).collect())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Order {
    Run,
    Freeze,
    /// Its disks fail for good, and it may run elsewhere.
    Kill,
}

/// What becomes of a guest that started under `session`. `mount` is what is now at its mount point.
#[must_use]
pub fn order(session: SessionId, mount: Option<&MountStatus>, now: BootTime) -> Order {
    match mount.filter(|mount| !mount.is_fenced && (mount.session == session || planted(Mutant::ThawUnderAnySession))) {
        None => Order::Kill,
        Some(mount) if now + FREEZE_AHEAD < mount.lease_end || planted(Mutant::RunWithoutLease) => Order::Run,
        Some(_) => Order::Freeze,
    }
}

/// What the guard has seen of one guest's mount. A status file that was deleted, or that a listing has missed, does not prove that the mount is gone.
#[derive(Default)]
pub(crate) struct Sightings {
    last: Option<MountStatus>,
    missed_looks: u32,
}

impl Sightings {
    /// As [`order`], once for each look.
    pub(crate) fn order(&mut self, session: SessionId, mount: Option<&MountStatus>, now: BootTime) -> Order {
        if mount.is_some_and(|mount| mount.session == session) || planted(Mutant::KillWithoutStatus) {
            *self = Self { last: mount.cloned(), missed_looks: 0 };
            return order(session, mount, now);
        }
        if self.last.as_ref().is_some_and(|last| last.is_fenced || last.has_process()) {
            return order(session, self.last.as_ref(), now);
        }
        self.missed_looks = self.missed_looks.saturating_add(1);
        if self.missed_looks > LOOKS_WITHOUT_STATUS { Order::Kill } else { Order::Freeze }
    }
}

/// The running guests, each with its own mount, or else with another one at that place.
pub(crate) fn running() -> io::Result<Vec<(Guest, Option<MountStatus>)>> {
    // The guests first: the mount of each had its status before it.
    let (guests, mounts) = (Guest::all()?, MountStatus::all()?);
    let with_mount = |guest: Guest| {
        let here = mounts.iter().map(|(_, mount)| mount).filter(|mount| mount.mount_point == guest.mount_point);
        let mount = here.max_by_key(|mount| mount.session == guest.session).cloned();
        (guest, mount)
    };
    Ok(guests.into_iter().filter(Guest::is_running).map(with_mount).collect())
}

/// Whether a protected guest runs on this host.
#[must_use]
pub fn has_guests() -> bool {
    running().is_ok_and(|guests| !guests.is_empty())
}

/// The life of the guard's thread.
pub(crate) fn keep() -> ! {
    let (mut known, mut ordered) = (Vec::new(), BTreeMap::<String, (ProcessName, Order, Sightings)>::new());
    loop {
        match running() {
            Ok(guests) => known = guests,
            // The leases that were read last still end.
            Err(error) => tracing::warn!(%error, "the leases of this host's mounts cannot be read"),
        }
        let mut before = std::mem::take(&mut ordered);
        for (Guest { name, session, process, .. }, mount) in &known {
            let Some(process) = *process else { continue };
            let earlier = before.remove(name).filter(|(same, ..)| *same == process);
            let (last, mut seen) = earlier.map(|(_, last, seen)| (Some(last), seen)).unwrap_or_default();
            let now = seen.order(*session, mount.as_ref(), boot_time());
            // The signal goes first, because the log may block.
            match now {
                // An earlier agent may have frozen it.
                Order::Run if last != Some(Order::Run) => process.signal(Signal::CONT),
                Order::Run => {}
                Order::Freeze => process.signal(Signal::STOP),
                Order::Kill => process.signal(Signal::KILL),
            }
            match now {
                _ if last.unwrap_or(Order::Run) == now => {}
                Order::Run => tracing::info!(vm = name, "thawed: its mount has a lease again"),
                Order::Freeze => {
                    tracing::warn!(vm = name, "frozen: its mount has no lease, so another host may start it")
                }
                Order::Kill => tracing::error!(vm = name, "killed: its mount was fenced or is gone"),
            }
            ordered.insert(name.clone(), (process, now, seen));
        }
        // A guest that is no longer protected must not stay frozen.
        before
            .values()
            .filter(|(_, last, _)| *last == Order::Freeze)
            .for_each(|(process, ..)| process.signal(Signal::CONT));
        std::thread::sleep(LOOK_EVERY);
    }
}
