//! Which files hold a VM's latest writes: what its record says after each sign of that, and when nobody knows (design 14.5). Pure.
//!
//! Guarantees: a record whose guest may have written elsewhere gets a doubt, and no host starts a VM with a doubt.

use crate::layout::Layout;
use crate::mutants::{Mutant, planted};
use crate::pending::Pending;
use crate::record::{Evidence, Footprint, KnownLocks, Vm, shortened};
use std::path::PathBuf;
use weft_proto::pins::{TakenLock, WriteLock};
use weft_types::{InodeNumber, SessionId};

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
    /// The locks that QEMU had taken before the definition was read.
    pub known_locks: Option<KnownLocks>,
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
    let last_host = vm.owner().map(|owner| owner.host.clone()).or_else(|| vm.last_host.clone());
    let evidence = Evidence { copying, doubt, is_at_rest: false, ..vm.evidence.clone() };
    let mut next = Vm { uuid, uncovered, last_host, renamed_to: None, evidence, ..vm.clone() };
    next.note_side_files(live.job_targets.iter());
    // `copying` names one device, so the targets of all jobs stay unknown until the last job has ended.
    let none_known = live.known_locks.map(|known| KnownLocks { up_to: None, ..known });
    next.evidence.known_locks = match live.copying {
        None => live.known_locks.or(vm.evidence.known_locks),
        Some(_) => vm.evidence.known_locks.or(none_known),
    };
    if next.evidence.doubt.is_some() {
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

/// How a guest's QEMU has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// The guest had stopped writing by itself.
    PoweredOff,
    /// A crash, a kill or `virsh destroy`. It may have come after a pivot, and before libvirt has learned of that.
    Abrupt,
}

/// The last XML of a guest has none of the backing files that libvirt found in headers, so they are taken from the record.
fn with_recorded_bases(last: &Live, vm: &Vm) -> Live {
    let (recorded, mut last) = (vm.layout.clone().unwrap_or_default(), last.clone());
    if planted(Mutant::ForgetBasesAtEnd) {
        return last;
    }
    last.layout = last.layout.continued_by(&recorded);
    for base in &vm.footprint.bases {
        let path = base.to_string_lossy();
        let is_below = last.layout.0.iter().flat_map(|drive| &drive.bases).any(|layer| layer.path == path);
        // No layout has the files outside the volume, or those of read-only disks.
        if (is_below || !recorded.has_file(&path)) && !last.footprint.bases.contains(base) {
            last.footprint.bases.push(base.clone());
        }
    }
    last.local_bases.retain(|base| !vm.local_bases.contains(base));
    last.local_bases.extend(vm.local_bases.iter().cloned());
    last
}

/// The record of a guest whose QEMU has ended. `last` is from the XML of libvirt's hook, which shows no block job.
#[must_use]
pub fn ended(vm: &Vm, last: &Live, ending: Ending) -> Vm {
    // A start that has failed tells nothing new about the same disks.
    let is_news = vm.has_started() || last.layout.disks() != vm.disks || !last.outside.is_empty();
    let next = if is_news { seen(vm, &with_recorded_bases(last, vm)) } else { vm.clone().with_doubt(None) };
    let top_of = |vm: &Vm, device: &str| Some(vm.layout.as_ref()?.drive(device)?.top.clone());
    let may_have_pivoted = |device: &&String| {
        ending == Ending::Abrupt
            && top_of(vm, device) == top_of(&next, device)
            && !planted(Mutant::StartAfterCrashInCopy)
    };
    let in_copy = vm.evidence.copying.as_ref().filter(may_have_pivoted);
    let doubt = in_copy.map(|device| format!("it ended while its disk {device} was being copied or committed"));
    let doubt = next.evidence.doubt.clone().or(doubt);
    Vm { evidence: Evidence { doubt, copying: None, is_at_rest: true, ..next.evidence.clone() }, ..next }
}

/// A file that the guest of `session` may have pivoted to: its QEMU has locked it for writing, and the record does not account for that.
/// `history` has those locks, and `named` the files of the record.
#[must_use]
pub fn unknown_image(vm: &Vm, session: SessionId, history: &[TakenLock], named: &[InodeNumber]) -> Option<InodeNumber> {
    let known = vm.evidence.known_locks.filter(|_| !planted(Mutant::StartBesideUnknownImage))?;
    let up_to = known.up_to.filter(|_| known.session == session);
    let unknown = history.iter().filter(|lock| Some(lock.request) > up_to && !named.contains(&lock.inode));
    unknown.max_by_key(|lock| lock.request).map(|lock| lock.inode)
}

/// The doubt about an [`unknown_image`].
#[must_use]
pub fn doubt_about(image: InodeNumber) -> String {
    format!("its QEMU had begun to write to another file of the volume, with the inode number {}", image.0)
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
    vm.owner().is_some() && vm.layout.is_some() && vm.evidence.doubt.is_none() && !vm.evidence.is_at_rest
}

/// Why the recorded disks may lack writes of a guest whose host is gone. QEMU releases its lock on a file that it stops writing to.
#[must_use]
pub fn doubt_after_loss(
    vm: &Vm,
    lock_of: impl Fn(&str, SessionId) -> Option<WriteLock>,
    unknown_image: Option<InodeNumber>,
) -> Option<String> {
    let (owner, layout) = vm.owner().zip(vm.layout.as_ref()).filter(|_| is_unaccounted(vm))?;
    let has = |path: &str, lock| vm.holders().any(|it| lock_of(path, it.session) == Some(lock));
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
        let is_copied = vm.evidence.copying.as_ref() == Some(device)
            || drive.bases.iter().any(|base| has(&base.path, WriteLock::Kept));
        if is_copied && !planted(Mutant::StartDuringCopy) {
            return Some(format!("its disk {device} was being copied or committed when {host} was lost"));
        }
    }
    unknown_image.map(doubt_about)
}

#[cfg(test)]
pub(crate) mod tests;
