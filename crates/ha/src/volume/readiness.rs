//! Whether a start of one VM on this host would succeed, and the one reason if not.

use super::Follower;
use crate::checks::Verdict;
use crate::definition::{Definition, Placed};
use crate::needs::Need;
use crate::record::{Host, Lives, Memory, Obstacle, Vm, shortened};
use crate::{libvirt, memory};
use weft_command::mount_status::MountStatus;

#[derive(PartialEq, Eq)]
pub(super) enum Readiness {
    Ready,
    /// The host would try, and health warns with this text, which follows its name.
    Doubtful(String),
    Unchecked,
    /// An earlier release reads only the kind. The text follows the name of the host.
    Hindered(Obstacle, Option<String>),
}

impl From<Obstacle> for Readiness {
    fn from(obstacle: Obstacle) -> Self {
        Self::Hindered(obstacle, None)
    }
}

impl Readiness {
    pub const fn would_start(&self) -> bool {
        matches!(self, Self::Ready | Self::Doubtful(_))
    }

    pub fn with_memory(self, definition: &Definition, free: Option<&Memory>) -> Self {
        match free.and_then(|free| memory::lack(free, &definition.memory)) {
            Some(lack) if self.would_start() => Self::Hindered(Obstacle::NoMemory, Some(lack)),
            _ => self,
        }
    }

    /// What the host has published last.
    pub fn as_in(report: &Host, name: &str) -> Self {
        match (report.vms.get(name), report.reasons.get(name).cloned()) {
            (None, _) => Self::Unchecked,
            (Some(None), doubt) => doubt.map_or(Self::Ready, Self::Doubtful),
            (Some(Some(obstacle)), reason) => Self::Hindered(*obstacle, reason),
        }
    }

    pub fn add_to(self, report: &mut Host, name: &str) {
        let (obstacle, reason) = match self {
            Self::Ready => (None, None),
            Self::Doubtful(doubt) => (None, Some(doubt)),
            Self::Unchecked => return,
            Self::Hindered(obstacle, reason) => (Some(obstacle), reason),
        };
        report.vms.insert(name.to_owned(), obstacle);
        report.reasons.extend(reason.map(|reason| (name.to_owned(), shortened(&reason))));
    }
}

impl Follower {
    /// Apart from memory.
    pub(super) fn readiness(
        &self,
        name: &str,
        vm: &Vm,
        definition: &Definition,
        (mounts, lives): (&[MountStatus], &Lives),
    ) -> Readiness {
        let life = vm.owner.as_ref().and_then(|owner| lives.get(owner.session));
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
                let remedy = match self.following.failure(name) {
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
