//! Keeps the disks in this host's definitions the same as those of the guests, and notices what else has changed there (design 14.6).
//!
//! Guarantees: only the definition of the same VM is rewritten, only in its writable disks, and never while its guest is on this host.

use super::{Follower, Scene};
use crate::decision::Action;
use crate::definition::Definition;
use crate::edits::{Cause, Edits};
use crate::layout::{Drive, Layout};
use crate::libvirt::{self, PATIENCE, Version};
use crate::paths::{self, End};
use crate::record::{Host, Vm, Wanted};
use crate::{drives, pending, store};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};
use weft_command::mount_status::MountStatus;
use weft_types::{ErrorKind, EventKind};

const RETRY_AFTER: Duration = Duration::from_secs(10);
/// A nightly backup changes the disks of all VMs at once, and a look must not take long.
const REWRITES_PER_LOOK: u32 = 4;

/// By VM.
#[derive(Default)]
pub(super) struct Following {
    /// What the definition had last. If it has other disks while the VM is stopped, a person has changed them.
    followed: BTreeMap<String, Layout>,
    failures: BTreeMap<String, (Layout, Instant, String)>,
    /// Since this host's record was last stored.
    pub rewritten: BTreeSet<String>,
    name_asked_at: BTreeMap<String, Instant>,
}

impl Following {
    pub fn failure(&self, name: &str) -> Option<&str> {
        self.failures.get(name).map(|(.., why)| why.as_str())
    }

    pub fn retain(&mut self, vms: &BTreeMap<String, Vm>) {
        self.followed.retain(|name, _| vms.contains_key(name));
        self.failures.retain(|name, _| vms.contains_key(name));
        self.name_asked_at.retain(|name, _| vms.contains_key(name));
    }
}

impl Follower {
    /// For a domain that is off here. Returns its definition from now on.
    pub(super) async fn follow_disks(
        &mut self,
        (name, vm): (&str, &Vm),
        definition: Definition,
        mount: &MountStatus,
        scene: &mut Scene<'_>,
    ) -> Option<Definition> {
        let Some(layout) = vm.layout.as_ref().filter(|_| !vm.is_held_back()) else { return Some(definition) };
        let own = definition.layout(mount, scene.mounts);
        if own.conforms_to(layout) {
            self.following.failures.remove(name);
            self.following.followed.insert(name.to_owned(), layout.clone());
            return Some(definition);
        }
        let is_same_vm = definition.uuid == vm.uuid || own.disks().iter().any(|disk| layout.has_file(disk));
        let is_due = match vm.wanted {
            // The record may be out of date until this host's own guest is accounted for.
            Wanted::Running => !vm
                .owner
                .iter()
                .chain(&vm.target)
                .any(|it| it.host == self.host && scene.lives.get(it.session).is_some()),
            Wanted::Stopped => {
                vm.last_host.as_ref() != Some(&self.host) && self.following.followed.get(name) != Some(layout)
            }
        };
        let has_just_failed =
            |(tried, at, _): &(Layout, Instant, String)| tried == layout && at.elapsed() < RETRY_AFTER;
        if !(is_same_vm && is_due && (vm.hosts.is_empty() || vm.hosts.contains(&self.host)))
            || definition.place(scene.mounts).is_err()
            || self.following.failures.get(name).is_some_and(has_just_failed)
        {
            return Some(definition);
        }
        self.has_acted = true;
        if scene.rewrites >= REWRITES_PER_LOOK {
            scene.postponed.insert(name.to_owned());
            return Some(definition);
        }
        scene.rewrites += 1;
        if let Err(why) = self.rewrite(name, layout, mount, scene.mounts).await {
            tracing::warn!(vm = name, "its definition cannot follow its disks: {why}");
            self.following.failures.insert(name.to_owned(), (layout.clone(), Instant::now(), why));
            return Some(definition);
        }
        tracing::info!(vm = name, before = ?own.disks(), now = ?layout.disks(), "its definition follows its disks");
        if vm.last_host.as_ref() == Some(&self.host) {
            // A person may have prepared these disks for the next start.
            let [before, now] = [&own, layout].map(|it| crate::record::shortened(&it.disks().join(", ")));
            let what =
                format!("VM {name} is defined here with the disks that it last ran with ({now}), and had {before}");
            store::record_event(&self.client, EventKind::VmChanged, what).await;
        }
        self.following.failures.remove(name);
        self.following.rewritten.insert(name.to_owned());
        self.definitions.remove(&(name.to_owned(), Version::Persistent));
        self.definition(name, Version::Persistent).await
    }

    /// Records the disks for the next start, which the standbys then follow.
    pub(super) async fn apply_pending(&mut self, name: &str, vm: &Vm, mount: &MountStatus) -> Result<(), ErrorKind> {
        let (client, mut missing) = (self.client.clone(), Vec::new());
        let (ask, volume) = (store::asking(&client), client.volume().id);
        for drive in vm.pending.added() {
            for layer in drive.layers() {
                let walked = paths::walk(&ask, volume, Some(&mount.mount_point), Path::new(&layer.path)).await?;
                missing.extend((walked.end != End::Found).then(|| drive.device.clone()));
            }
        }
        let (next, lacking) = pending::applied(vm, &missing);
        let event = lacking.map(|device| {
            (EventKind::VmChanged, format!("is started without the change of {device} that only its definition had"))
        });
        self.has_acted = true;
        self.carry_out(name, vm, Action::Record(Box::new(next), event)).await
    }

    async fn rewrite(
        &self,
        name: &str,
        layout: &Layout,
        mount: &MountStatus,
        mounts: &[MountStatus],
    ) -> Result<(), String> {
        let (ask, volume) = (store::asking(&self.client), self.client.volume().id);
        for layer in layout.0.iter().flat_map(Drive::layers) {
            let walked = paths::walk(&ask, volume, Some(&mount.mount_point), Path::new(&layer.path)).await;
            if walked.map_err(|why| why.to_string())?.end != End::Found {
                return Err(format!("{} is no file of the volume", layer.path));
            }
            self.checks.found_image(mount.mount_point.join(&layer.path));
        }
        let changed_at = libvirt::changed_at(name, Version::Persistent);
        let xml =
            drives::rewritten(&libvirt::whole_definition(libvirt::URI, name, PATIENCE).await?, layout, mount, mounts)?;
        if libvirt::changed_at(name, Version::Persistent) != changed_at {
            return Err("it was changed at the same moment".to_owned());
        }
        libvirt::virsh_at(libvirt::URI, &["define", "/dev/stdin"], &xml, PATIENCE).await.map(drop)
    }

    /// The record after `virsh domrename` on the VM's last host, or after that was undone.
    pub(super) async fn after_rename(&mut self, name: &str, vm: &Vm, is_defined: bool) -> Option<Vm> {
        let uuid = vm.uuid.as_ref().filter(|_| vm.owner.is_none() && vm.last_host.as_ref() == Some(&self.host))?;
        let renamed_to = if is_defined {
            None
        } else if self.following.name_asked_at.get(name).is_none_or(|at| at.elapsed() >= RETRY_AFTER) {
            self.following.name_asked_at.insert(name.to_owned(), Instant::now());
            Some(libvirt::name_of(uuid).await.filter(|other| other != name)?)
        } else {
            return None;
        };
        (renamed_to != vm.renamed_to).then(|| Vm { renamed_to, ..vm.clone() })
    }

    /// What this host publishes about its definition.
    pub(super) fn edits(&self, name: &str, definition: &Definition) -> Edits {
        let known = self.records.hosts.get(&self.host);
        let others = || self.records.hosts.iter().filter(|(host, _)| **host != self.host).map(|(_, record)| record);
        let agrees =
            |host: &&Host| host.definitions.get(name).is_some_and(|it| it.differences(&definition.digest).is_empty());
        let source = others().filter(agrees).filter_map(|host| host.edits.get(name)).max_by_key(|edits| edits.last());
        let cause = match source {
            _ if self.following.rewritten.contains(name) => Cause::Itself,
            Some(source) if !known.as_ref().is_some_and(agrees) => Cause::CopyOf(source),
            _ => Cause::Unknown,
        };
        let all: Vec<&Edits> = others().filter_map(|host| host.edits.get(name)).collect();
        Edits::next(known.and_then(|host| host.edits.get(name)), definition.print, &cause, &all)
    }
}
