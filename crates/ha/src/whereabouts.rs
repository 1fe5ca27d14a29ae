//! Which files hold a VM's latest writes: what its record says after each sign of that, and when nobody knows (design 14.5). Pure.
//!
//! Guarantees: a record whose guest may have written elsewhere gets a doubt, and no host starts a VM with a doubt.

use crate::layout::Layout;
use crate::mutants::{Mutant, planted};
use crate::pending::Pending;
use crate::record::{Footprint, Vm, shortened};
use std::path::PathBuf;
use weft_proto::pins::WriteLock;
use weft_types::SessionId;

/// What the definition of a running domain says, as seen from one volume.
#[derive(Clone, Default, Debug)]
pub struct Live {
    pub uuid: Option<String>,
    pub layout: Layout,
    /// The other writable disks: each device, and where it is.
    pub outside: Vec<(String, String)>,
    /// A device whose block job ends with a pivot.
    pub copying: Option<String>,
    /// The files of the volume that such jobs write to.
    pub job_targets: Vec<String>,
    /// The disks in its host's definition, if it has one.
    pub defined: Option<Layout>,
    /// libvirt has asked for that pivot.
    pub is_pivoting: bool,
    /// Why the fence does not cover all that it writes.
    pub uncovered: Option<String>,
    pub local_bases: Vec<PathBuf>,
    pub footprint: Footprint,
}

/// The record of a guest that runs.
#[must_use]
pub fn seen(vm: &Vm, live: &Live) -> Vm {
    let disks = live.layout.disks();
    let was_inside = |(device, _): &&(String, String)| match &vm.layout {
        Some(layout) => layout.drive(device).is_some(),
        None => vm.disks.iter().any(|disk| !disks.contains(disk)),
    };
    let moved = live.outside.iter().find(was_inside).filter(|_| !planted(Mutant::OverlookMovedDisk));
    let doubt = match moved {
        Some((device, place)) => Some(shortened(&format!("its disk {device} was moved out of the volume, to {place}"))),
        None => disks.is_empty().then(|| "all its disks in the volume were detached".to_owned()),
    };
    let (uuid, copying, uncovered) = (live.uuid.clone(), live.copying.clone(), live.uncovered.clone());
    let last_host = vm.owner.as_ref().map(|owner| owner.host.clone()).or_else(|| vm.last_host.clone());
    let mut next = Vm { uuid, copying, uncovered, doubt, last_host, renamed_to: None, is_at_rest: false, ..vm.clone() };
    next.note_side_files(live.job_targets.iter());
    if next.doubt.is_some() {
        // The old layout tells when the disk is back.
        return next;
    }
    let (local_bases, footprint) = (live.local_bases.clone(), live.footprint.clone());
    let pending = match &live.defined {
        Some(defined) => vm.pending.next(&live.layout, defined),
        // They were relative to other disks.
        None if disks != vm.disks => Pending::default(),
        None => vm.pending.clone(),
    };
    Vm { local_bases, footprint, pending, ..next.with_layout(live.layout.clone()) }
}

/// The record of a guest that had `last` when its QEMU ended.
#[must_use]
pub fn ended(vm: &Vm, last: &Live) -> Vm {
    // After a failed start, libvirt has not listed the backing files.
    let is_news = vm.has_started || last.layout.disks() != vm.disks || !last.outside.is_empty();
    let next = if is_news { seen(vm, last) } else { Vm { doubt: None, ..vm.clone() } };
    let in_pivot = last.copying.as_ref().filter(|_| last.is_pivoting);
    let doubt = next.doubt.clone().or(in_pivot.map(|device| format!("it ended during the pivot of its disk {device}")));
    Vm { doubt, copying: None, is_at_rest: true, ..next }
}

/// The record after disks were attached to a stopped VM or detached from it. `None` for any other change of its disks.
#[must_use]
pub fn redefined(vm: &Vm, layout: &Layout) -> Option<Vm> {
    let recorded = vm.layout.as_ref().filter(|recorded| layout.only_adds_or_removes(recorded))?;
    Some(Vm { pending: Pending::default(), ..vm.with_layout(layout.with_chains_of(recorded)) })
}

/// Whether [`doubt_after_loss`] has anything to judge, once all holders are fenced. An earlier release records no layout, and no orderly end.
#[must_use]
pub const fn is_unaccounted(vm: &Vm) -> bool {
    vm.owner.is_some() && vm.layout.is_some() && vm.doubt.is_none() && !vm.is_at_rest
}

/// Why the recorded disks may lack writes of a guest whose host is gone. QEMU releases its lock on a file that it stops writing to.
#[must_use]
pub fn doubt_after_loss(vm: &Vm, lock_of: impl Fn(&str, SessionId) -> Option<WriteLock>) -> Option<String> {
    let (owner, layout) = vm.owner.as_ref().zip(vm.layout.as_ref()).filter(|_| is_unaccounted(vm))?;
    let has = |path: &str, lock| vm.owner.iter().chain(&vm.target).any(|it| lock_of(path, it.session) == Some(lock));
    // A migration's source gives its locks to the destination.
    let last = vm.target.as_ref().unwrap_or(owner);
    let host = &last.host;
    for drive in &layout.0 {
        let (device, path) = (&drive.device, &drive.top.path);
        let is_left = lock_of(path, last.session) == Some(WriteLock::Released) && !has(path, WriteLock::Kept);
        if is_left && !planted(Mutant::StartFromReleasedDisk) {
            return Some(shortened(&format!("it had stopped writing to {path} before {host} was lost")));
        }
        // QEMU keeps the old file locked for a moment after a pivot.
        let is_copied =
            vm.copying.as_ref() == Some(device) || drive.bases.iter().any(|base| has(&base.path, WriteLock::Kept));
        if is_copied && !planted(Mutant::StartDuringCopy) {
            return Some(format!("its disk {device} was being copied or committed when {host} was lost"));
        }
    }
    None
}

#[cfg(test)]
pub(crate) mod tests;
