//! Gives this host's definitions the disks of their guests, and notices what else has changed there (design 14.6).
//!
//! Guarantees: a definition changes only in its writable disks, and only to files of the volume. Must not know: when a rewrite is due.

use super::Follower;
use crate::definition::Definition;
use crate::edits::{Cause, Edits};
use crate::layout::{Drive, Layout};
use crate::libvirt::{self, PATIENCE, Version};
use crate::paths::{self, End};
use crate::record::{Host, Vm};
use crate::{drives, store};
use std::path::Path;
use weft_client::boot_time;
use weft_command::mount_status::MountStatus;
use weft_types::EventKind;

impl Follower {
    pub(super) async fn follow_disks(
        &mut self,
        (name, vm): (&str, &Vm),
        (own, layout): (&Layout, &Layout),
        mount: &MountStatus,
        mounts: &[MountStatus],
    ) {
        let failure = self.rewrite(name, layout, mount, mounts).await.err();
        self.planners.entry(name.to_owned()).or_default().note_rewrite(layout, boot_time(), failure.clone());
        if let Some(why) = failure {
            return tracing::warn!(vm = name, "its definition cannot follow its disks: {why}");
        }
        tracing::info!(vm = name, before = ?own.disks(), now = ?layout.disks(), "its definition follows its disks");
        if vm.last_host.as_ref() == Some(&self.host) {
            // A person may have prepared these disks for the next start.
            let [before, now] = [own, layout].map(|it| crate::record::shortened(&it.disks().join(", ")));
            let what =
                format!("VM {name} is defined here with the disks that it last ran with ({now}), and had {before}");
            store::record_event(&self.client, EventKind::VmChanged, what).await;
        }
        self.rewritten.insert(name.to_owned());
        self.definitions.remove(&(name.to_owned(), Version::Persistent));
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

    /// What this host publishes about its definition.
    pub(super) fn edits(&self, name: &str, definition: &Definition) -> Edits {
        let known = self.records.hosts.get(&self.host);
        let others = || self.records.hosts.iter().filter(|(host, _)| **host != self.host).map(|(_, record)| record);
        let agrees =
            |host: &&Host| host.definitions.get(name).is_some_and(|it| it.differences(&definition.digest).is_empty());
        let source = others().filter(agrees).filter_map(|host| host.edits.get(name)).max_by_key(|edits| edits.last());
        let cause = match source {
            _ if self.rewritten.contains(name) => Cause::Itself,
            Some(source) if !known.as_ref().is_some_and(agrees) => Cause::CopyOf(source),
            _ => Cause::Unknown,
        };
        let all: Vec<&Edits> = others().filter_map(|host| host.edits.get(name)).collect();
        Edits::next(known.and_then(|host| host.edits.get(name)), definition.print, &cause, &all)
    }
}
