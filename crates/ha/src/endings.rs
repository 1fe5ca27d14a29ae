//! The notes that the hook's script leaves when a protected guest ends: its [`Guest`] in one line, and then its last XML (design 14.5).
//!
//! A note needs neither the program nor the cluster, and outlives a reboot. Guarantees: it counts only for the run that wrote it.

use crate::definition::Definition;
use crate::guard::Guest;
use crate::record::{Holder, Vm};
use crate::whereabouts::{Ending, Live};
use crate::writers::Writers;
use crate::{decision, libvirt, store, whereabouts};
use std::path::{Path, PathBuf};
use weft_client::Client;
use weft_command::mount_status::MountStatus;
use weft_types::{ErrorKind, EventKind};

fn file_of(name: &str) -> PathBuf {
    Path::new(crate::hook::STATE_DIRECTORY).join(format!("ended.{name}"))
}

pub(crate) fn forget(name: &str) {
    // There may be none.
    let _ = std::fs::remove_file(file_of(name));
}

/// The last state of the VM's guest, if it has ended on this host and the record lacks that end. `mounts` has one of `volume`.
pub(crate) fn unrecorded(name: &str, vm: &Vm, volume: &MountStatus, mounts: &[MountStatus]) -> Option<Live> {
    let owner =
        vm.owner().filter(|owner| owner.host == volume.host && vm.target.is_none() && !vm.evidence.is_at_rest)?;
    let note = std::fs::read_to_string(file_of(name)).ok()?;
    let (guest, xml) = note.split_once('\n')?;
    let guest: Guest = serde_json::from_str(guest).ok()?;
    let is_its = |mount: &&MountStatus| {
        mount.mount_point == guest.mount_point && (&mount.identity, &mount.volume) == (&volume.identity, &volume.volume)
    };
    let mount =
        mounts.iter().find(is_its).filter(|_| (guest.session, guest.starts) == (owner.session, Some(vm.starts)))?;
    Some(Definition::parse(xml).ok()?.live(mount, mounts))
}

/// The record after an [`unrecorded`] end.
pub(crate) async fn account(
    client: &Client,
    (name, vm): (&str, &Vm),
    volume: &MountStatus,
    mounts: &[MountStatus],
) -> Result<Option<Vm>, ErrorKind> {
    let Some((last, owner)) = unrecorded(name, vm, volume, mounts).zip(vm.owner()) else { return Ok(None) };
    let ending = libvirt::ending_of(name);
    let mut next = whereabouts::ended(vm, &last, ending);
    // No agent accounts for the locks of a start that fails.
    if ending == Ending::Abrupt && vm.has_started() && next.evidence.doubt.is_none() {
        let writers = Writers { client, mount_point: &volume.mount_point };
        next.evidence.doubt = writers.unknown_image(&next, owner.session).await?.map(whereabouts::doubt_about);
    }
    Ok(Some(next))
}

/// Gives up a VM whose guest was shut down with this host, so that another host starts it. The agent may not run any more.
///
/// # Errors
/// What the cluster refuses.
pub async fn hand_back(
    client: &Client,
    name: &str,
    mount: &MountStatus,
    mounts: &[MountStatus],
) -> Result<(), ErrorKind> {
    let me = Holder { host: mount.host.clone(), session: mount.session };
    let change = async |record: &mut Option<Vm>| {
        let Some(vm) = record.as_mut().filter(|vm| vm.owner() == Some(&me) && vm.target.is_none()) else {
            return Ok::<_, ErrorKind>(None);
        };
        let ended = account(client, (name, vm), mount, mounts).await?;
        let (next, what) = decision::left_with_host(ended.as_ref().unwrap_or(vm));
        *vm = next;
        Ok(Some(what))
    };
    if let Some(what) = store::update(client, name, change).await?? {
        store::record_event(client, EventKind::VmChanged, format!("VM {name} {what}")).await;
    }
    Ok(())
}
