//! Checks this host's definition of one VM against its record, and against what the host has.

use super::Follower;
use crate::checks::Verdict;
use crate::decision::plan::Planner;
use crate::definition::{Definition, Placed};
use crate::libvirt;
use crate::needs::Need;
use crate::readiness::Readiness;
use crate::record::{Lives, Obstacle, Vm};
use weft_command::mount_status::MountStatus;

impl Follower {
    /// Apart from memory.
    pub(super) fn readiness(
        &self,
        name: &str,
        vm: &Vm,
        definition: &Definition,
        (mounts, lives): (&[MountStatus], &Lives),
    ) -> Readiness {
        let life = vm.owner().and_then(|owner| lives.get(owner.session));
        if let Some(hindrance) =
            self.second_site.hindrance(vm, life.is_some_and(|it| !it.struck && it.silent_ms.is_none()))
        {
            return hindrance;
        }
        // On its last host a person may have rebased an image of the stopped VM.
        let recorded = vm.layout.as_ref().filter(|_| vm.last_host.as_ref() != Some(&self.host));
        let has_other_bases = |mount| recorded.is_some_and(|it| !definition.layout(mount, mounts).conforms_to(it));
        let mount = match definition.place(mounts) {
            Err(why) => {
                return Readiness::Hindered(Obstacle::Refused, Some(format!("cannot protect it, because {why}")));
            }
            Ok(Placed { mount, disks }) if disks != vm.disks || has_other_bases(mount) => {
                let remedy = match self.planners.get(name).and_then(Planner::rewrite_failure) {
                    Some(why) => format!("{why}: run `weft ha sync` on its last host"),
                    None if vm.last_host.as_ref() == Some(&self.host) => {
                        "accept them with `weft ha add` there".to_owned()
                    }
                    None => "run `weft ha sync` on its last host".to_owned(),
                };
                return Readiness::Hindered(
                    Obstacle::OtherDisks,
                    Some(format!("{} ({remedy})", Obstacle::OtherDisks.explain())),
                );
            }
            Ok(Placed { mount, .. }) => mount,
        };
        if vm.footprint.tpm_state.is_some() && definition.footprint(mount, mounts).tpm_state != vm.footprint.tpm_state {
            return Readiness::Hindered(
                Obstacle::OtherDisks,
                Some("defines it with another UUID or TPM, so its keys would be missing".to_owned()),
            );
        }
        if libvirt::has_autostart(name) {
            return Obstacle::Autostart.into();
        }
        let bases = vm
            .footprint
            .bases
            .iter()
            .chain(&vm.local_bases)
            .map(|base| Need::Path("backing file", mount.mount_point.join(base)));
        match self.checks.verdict(definition.needs.iter().cloned().chain(bases)) {
            Verdict::Met => self.pinning.failure(name).map_or(Readiness::Ready, |why| {
                Readiness::Doubtful(format!("could not protect its files from deletion ({why})"))
            }),
            Verdict::Presumed => Readiness::Doubtful(
                "could not check all that it needs, because libvirt or a file system does not answer".to_owned(),
            ),
            Verdict::Unchecked => Readiness::Unchecked,
            Verdict::Lacks(lack) => Readiness::Hindered(Obstacle::MissingDevice, Some(lack)),
        }
    }
}
