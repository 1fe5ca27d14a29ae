//! Disks that were attached to a running guest or detached from it with `--config` alone, and so wait for its next start (design 14.6). Pure.
//!
//! Guarantees: what was attached or detached with `--live` alone is never undone, and no pending change keeps a VM from starting.

use crate::layout::{ChainEnd, Drive, Layout};
use crate::mutants::{Mutant, planted};
use crate::record::{Lives, Vm, Wanted};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
#[serde(default)]
pub struct Pending {
    /// The devices that guest and definition have both had, for as long as either has them. That tells which side has changed.
    shared: BTreeSet<String>,
    added: Vec<Drive>,
    removed: Vec<String>,
    /// A device whose change only this host's definition can hold.
    pub unfollowed: Option<String>,
}

impl Pending {
    /// From the disks of the guest, and those of its host's definition.
    pub(crate) fn next(&self, live: &Layout, defined: &Layout) -> Self {
        let devices = |layout: &Layout| layout.0.iter().map(|drive| drive.device.clone()).collect::<BTreeSet<_>>();
        let (of_guest, of_definition) = (devices(live), devices(defined));
        let shared = &(&self.shared & &(&of_guest | &of_definition)) | &(&of_guest & &of_definition);
        let mut next = Self { shared, ..Self::default() };
        next.removed = (&(&next.shared & &of_guest) - &of_definition).into_iter().collect();
        for drive in &defined.0 {
            let is_detached = next.shared.contains(&drive.device) && !planted(Mutant::AttachDetachedDisk);
            let is_plain = drive.check().is_ok() && drive.end == ChainEnd::Complete && !live.has_file(&drive.top.path);
            match live.drive(&drive.device) {
                Some(running) if running.top.path == drive.top.path => {}
                None if is_detached => {}
                None if is_plain => next.added.push(drive.clone()),
                _ => next.unfollowed = Some(drive.device.clone()),
            }
        }
        next
    }

    pub(crate) fn added(&self) -> &[Drive] {
        &self.added
    }
}

/// Whether the VM is about to be started, and no guest can write to its disks any more.
pub(crate) fn is_due(vm: &Vm, lives: &Lives) -> bool {
    let Pending { added, removed, unfollowed, .. } = &vm.pending;
    (!added.is_empty() || !removed.is_empty() || unfollowed.is_some())
        && vm.wanted == Wanted::Running
        && !vm.is_held_back()
        && vm.holders().all(|holder| lives.get(holder.session).is_none())
}

/// The record for the next start, and a device whose change it lacks. The files of the devices in `missing` are gone.
pub(crate) fn applied(vm: &Vm, missing: &[String]) -> (Vm, Option<String>) {
    let (pending, mut layout) = (&vm.pending, vm.layout.clone().unwrap_or_default());
    layout.0.retain(|drive| !pending.removed.contains(&drive.device));
    layout.0.extend(pending.added.iter().filter(|drive| !missing.contains(&drive.device)).cloned());
    let mut next = Vm { pending: Pending::default(), ..vm.clone() }.at_rest();
    if vm.layout.is_some() && !layout.0.is_empty() {
        next = next.with_layout(layout);
    }
    (next, pending.unfollowed.clone().or(missing.first().cloned()))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::definition::Definition;
    use crate::drives::tests::{disk, domain};
    use crate::model::{mount_at, must};

    /// Each letter is a raw file and its device.
    fn layout(letters: &str) -> Layout {
        let disks: Vec<String> = letters.chars().map(String::from).map(|it| disk(&it, &[&it], "")).collect();
        let mounts = [mount_at("/mnt")];
        Definition::parse(&domain(&disks)).unwrap().layout(&mounts[0], &mounts)
    }

    fn after(history: &[(&str, &str)]) -> Vm {
        history.iter().fold(Vm { wanted: Wanted::Running, ..Vm::new(Vec::new()) }, |vm, (live, defined)| Vm {
            pending: vm.pending.next(&layout(live), &layout(defined)),
            ..vm.with_layout(layout(live))
        })
    }

    pub fn a_restart_has_each_change_whether_the_guest_or_its_definition_got_it() -> Result<(), String> {
        for (history, disks) in [
            (&[("ab", "ab"), ("ab", "abc")][..], "abc"),
            (&[("ab", "ab"), ("ab", "a")], "a"),
            (&[("ab", "ab"), ("abc", "ab")], "abc"),
            (&[("ab", "ab"), ("a", "ab")], "a"),
            (&[("ab", "ab"), ("ab", "abc"), ("abc", "abc"), ("ab", "abc")], "ab"),
            (&[("ab", "ab"), ("a", "a"), ("a", "ab")], "ab"),
            (&[("ab", "ab"), ("ab", "abc"), ("ab", "ab")], "ab"),
        ] {
            let (next, lacking) = applied(&after(history), &[]);
            must(next.disks.concat() == disks && lacking.is_none(), &format!("{history:?}: {:?}", next.disks))?;
            must(!is_due(&next, &Lives::default()), "a change is applied twice")?;
        }
        let vm = after(&[("a", "ab")]);
        let (next, lacking) = applied(&vm, &["b".to_owned()]);
        must(is_due(&vm, &Lives::default()) && next.disks == ["a"] && lacking.is_some(), "a file that is gone")?;
        let mut unlisted = layout("ab");
        unlisted.0[1].end = ChainEnd::Open;
        let pending = Pending::default().next(&layout("a"), &unlisted);
        must(pending.added.is_empty() && pending.unfollowed.is_some(), "a disk that may have a backing file")
    }
}
