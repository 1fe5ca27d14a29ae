//! Gathers what `decision` needs to know of one VM from libvirt, this host's files and the metadata leader.
//!
//! Guarantees: it changes nothing but the agent's caches, and reads a guest's locks before its definition. Must not know: what follows from a fact.

use super::{Follower, VolumeKey};
use crate::decision::Domain;
use crate::decision::plan::{Defined, Facts, Files, Scene};
use crate::definition::Definition;
use crate::guard::{self, Guest, Order};
use crate::libvirt::{self, State, Version};
use crate::paths::{self, End};
use crate::record::{Obstacle, Vm};
use crate::whereabouts::Live;
use crate::writers::Writers;
use crate::{endings, pending, placement, store};
use std::path::Path;
use std::time::{Duration, Instant};
use weft_client::boot_time;
use weft_command::mount_status::MountStatus;
use weft_types::ErrorKind;

const ASK_NAME_EVERY: Duration = Duration::from_secs(10);

fn defined(definition: Definition, mount: Option<&MountStatus>, mounts: &[MountStatus]) -> Defined {
    let files = mount.map(|mount| Files {
        layout: definition.layout(mount, mounts),
        disks: definition.place(mounts).ok().map(|placed| placed.disks),
        footprint: definition.footprint(mount, mounts),
    });
    Defined { files, uuid: definition.uuid, memory: definition.memory, taps: definition.taps }
}

impl Follower {
    pub(super) async fn gather<'a>(
        &mut self,
        (name, vm): (&'a str, &'a Vm),
        state: Option<State>,
        scene: &Scene<'a>,
    ) -> Result<Facts<'a>, ErrorKind> {
        let (mounts, is_mine) = (scene.mounts, placement::runs_on(vm, scene.lives) == Some(scene.host));
        let of_volume: Vec<&MountStatus> = mounts.iter().filter(|mount| VolumeKey::of(mount) == self.key).collect();
        let state = state.map(|state| if is_mine { state.explained(name) } else { state });
        let domain = state.map(|state| state.domain);
        let is_active = matches!(domain, Some(Domain::Running | Domain::InTransit));
        // The guest may have ended since `record_endings` has looked.
        let last = of_volume.first().and_then(|mount| endings::unrecorded(name, vm, mount, mounts));

        let of_owner = of_volume.iter().find(|mount| vm.owner().is_some_and(|owner| owner.session == mount.session));
        let known_locks = match of_owner.filter(|_| domain == Some(Domain::Running)) {
            Some(mount) => self.known_locks(name, vm, mount).await?,
            None => None,
        };
        let current = match domain {
            Some(_) => self.definition(name, if is_active { Version::Live } else { Version::Persistent }).await,
            None => None,
        };
        let next = match current {
            Some(_) if is_active => self.definition(name, Version::Persistent).await,
            _ => current.clone(),
        };

        let has_lease = |mount: &&MountStatus| guard::order(mount.session, Some(mount), boot_time()) == Order::Run;
        let usable: Vec<&MountStatus> = of_volume.into_iter().filter(has_lease).collect();
        let of_disks = current.as_ref().and_then(|it| it.mount(mounts)).filter(|mount| usable.contains(mount));
        // The record may name this host after the disks were moved away, and after a transient domain has vanished.
        let mount = of_disks.or(usable.into_iter().find(|mount| vm.holders().any(|it| it.session == mount.session)));
        let (mut loss, mut missing_devices) = (None, Vec::new());
        if let Some(mount) = mount.filter(|_| !is_active) {
            loss = Writers { client: &self.client, mount_point: &mount.mount_point }.doubt(vm, scene.lives).await?;
            if pending::is_due(vm, scene.lives) {
                missing_devices = self.missing_devices(vm, mount).await?;
            }
        }

        let readiness = match &next {
            None if domain.is_some() && current.is_none() => Obstacle::NoLibvirt.into(),
            None => Obstacle::NotDefined.into(),
            Some(_) if of_disks.is_none() => Obstacle::NotMounted.into(),
            Some(next) => self
                .readiness(name, vm, next, (mounts, scene.lives))
                .with_memory(next, scene.free_memory.as_ref().filter(|_| !is_active && !is_mine)),
        };
        // A guest that has ended since `state` was read has the definition of its next start.
        let running = current.as_ref().filter(|it| is_active && it.is_of_running_guest);
        let live = running.zip(mount).map(|(running, mount)| Live {
            defined: next.map(|next| next.layout(mount, mounts)),
            known_locks,
            ..running.live(mount, mounts)
        });
        let other_name =
            if domain.is_none() && vm.was_left_on(scene.host) { self.other_name(name, vm).await } else { None };
        Ok(Facts {
            name,
            vm,
            now: boot_time(),
            state,
            defined: current.map(|it| defined(it, of_disks.filter(|_| !is_active), mounts)),
            other_name,
            is_busy: self.calls.contains_key(name),
            has_unrecorded_end: last.is_some(),
            mount,
            guarded_session: Guest::load(name).filter(Guest::is_running).map(|guest| guest.session),
            live,
            loss,
            missing_devices,
            readiness,
        })
    }

    async fn missing_devices(&self, vm: &Vm, mount: &MountStatus) -> Result<Vec<String>, ErrorKind> {
        let (ask, volume, mut missing) = (store::asking(&self.client), self.client.volume().id, Vec::new());
        for drive in vm.pending.added() {
            for layer in drive.layers() {
                let walked = paths::walk(&ask, volume, Some(&mount.mount_point), Path::new(&layer.path)).await?;
                missing.extend((walked.end != End::Found).then(|| drive.device.clone()));
            }
        }
        Ok(missing)
    }

    async fn other_name(&mut self, name: &str, vm: &Vm) -> Option<String> {
        let is_due = self.name_asked_at.get(name).is_none_or(|at| at.elapsed() >= ASK_NAME_EVERY);
        let uuid = vm.uuid.as_ref().filter(|_| is_due)?;
        self.name_asked_at.insert(name.to_owned(), Instant::now());
        libvirt::name_of(uuid).await.filter(|other| other != name)
    }
}
