//! The notes that the hook's script leaves when a protected guest ends: its [`Guest`] in one line, and then its last XML (design 14.5).
//!
//! A note needs neither the program nor the cluster, and outlives a reboot. Guarantees: it counts only for the run that wrote it.

use crate::definition::Definition;
use crate::guard::Guest;
use crate::record::{Holder, Vm};
use crate::{decision, store, whereabouts};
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

/// The record after the end of its owner's guest, if that was on this host and is not recorded yet. `mounts` has one of `volume`.
pub(crate) fn account(name: &str, vm: &Vm, volume: &MountStatus, mounts: &[MountStatus]) -> Option<Vm> {
    let owner = vm.owner.as_ref().filter(|owner| owner.host == volume.host && vm.target.is_none() && !vm.is_at_rest)?;
    let note = std::fs::read_to_string(file_of(name)).ok()?;
    let (guest, xml) = note.split_once('\n')?;
    let guest: Guest = serde_json::from_str(guest).ok()?;
    let is_its = |mount: &&MountStatus| {
        mount.mount_point == guest.mount_point && (&mount.identity, &mount.volume) == (&volume.identity, &volume.volume)
    };
    let mount =
        mounts.iter().find(is_its).filter(|_| (guest.session, guest.starts) == (owner.session, Some(vm.starts)))?;
    Some(whereabouts::ended(vm, &Definition::parse(xml).ok()?.live(mount, mounts)))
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
        let vm = record.as_mut().filter(|vm| vm.owner.as_ref() == Some(&me) && vm.target.is_none())?;
        let what;
        (*vm, what) = decision::left_with_host(&account(name, vm, mount, mounts).unwrap_or_else(|| vm.clone()));
        Some(what)
    };
    if let Some(what) = store::update(client, name, change).await? {
        store::record_event(client, EventKind::VmChanged, format!("VM {name} {what}")).await;
    }
    Ok(())
}
