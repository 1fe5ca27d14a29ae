//! The VMs that `weft ha` protects, and the findings about those that are down or have no standby. They are read without a session.

use crate::finding::{Finding, Severity};
use futures_util::FutureExt as _;
use weft_admin::Admin;
use weft_ha::overview::{self, State, VmState};
use weft_ha::paths;
use weft_ha::store::{self, Records};
use weft_proto::control::ControlReply;
use weft_types::ErrorKind;
use weft_types::map::{VolumeRecord, VolumeState};

/// An agent that is restarted, or a guest that is being started, is back within this.
const SETTLES_WITHIN_SECONDS: i64 = 25;
const VM: &str = "vm ";
const UNKNOWN: &str = "protected vms of ";

#[derive(Clone, Default, Debug)]
pub struct ProtectedVms {
    pub vms: Vec<VmState>,
    /// The volumes that could not be read, each with the reason.
    pub unknown: Vec<(String, String)>,
    /// The hosts whose kernel does not block a guest without a lease, each with the reason.
    unguarded: Vec<(String, String)>,
    /// The guests that are not protected and whose mount was fenced, each with its host.
    fenced: Vec<(String, String)>,
    planned: weft_ha::placement::Planned,
}

impl ProtectedVms {
    #[must_use]
    pub fn read(admin: &Admin, volumes: &[VolumeRecord]) -> Self {
        let mut read = Self::default();
        for volume in volumes.iter().filter(|volume| volume.state == VolumeState::Active) {
            // Each further volume would wait for its timeout too.
            let failed = read.unknown.last().map(|(_, why)| why.clone());
            if let Some(why) = failed.or_else(|| read.add(admin, volume).err().map(|why| why.to_string())) {
                read.unknown.push((volume.name.clone(), why));
            }
        }
        read.vms.sort_by(|one, other| one.name.cmp(&other.name));
        // A VM whose disks were moved is protected in the volume that they have left.
        read.fenced.retain(|(name, _)| !read.vms.iter().any(|vm| vm.name == *name && vm.held_back.is_some()));
        read.unguarded.sort();
        read.unguarded.dedup();
        read
    }

    fn add(&mut self, admin: &Admin, volume: &VolumeRecord) -> Result<(), ErrorKind> {
        let ask = async |request| match admin.control(request, "read the protected VMs") {
            Ok(ControlReply::Refused(why)) => Err(why),
            reply => reply.map_err(|failure| ErrorKind::Unavailable(failure.to_string())),
        };
        let reading = async {
            let mut records = Records::default();
            records.refresh(&ask, volume.id).await?;
            if let Some(file) = records.unreadable.first() {
                return Err(ErrorKind::Invalid(format!(
                    "this release cannot read {}: install the cluster's",
                    file.escape_debug()
                )));
            }
            if !records.vms.is_empty() {
                let lives = store::lives(&ask, volume.id).await?;
                self.vms.extend(overview::after_others(&volume.name, &records, &lives, &mut self.planned));
                for (name, host, guest) in overview::fenced_guests(&records, &lives) {
                    let disk = paths::walk(&ask, volume.id, None, &guest.disk.unwrap_or_default()).await?;
                    self.fenced.extend((disk.end != paths::End::Missing).then_some((name, host)));
                }
                let running = records.hosts.into_iter().filter(|(_, host)| lives.is_alive(host.agent));
                self.unguarded.extend(running.filter_map(|(name, host)| Some((name, host.network_trouble?))));
            }
            Ok(())
        };
        // `Admin` blocks, so nothing in it waits.
        reading.now_or_never().unwrap_or(Err(ErrorKind::WouldBlock))
    }

    pub(crate) fn findings(&self) -> impl Iterator<Item = Finding> {
        let of_vms = self.vms.iter().filter_map(|vm| {
            let (is_down, what) = vm.trouble()?;
            let severity = if is_down { Severity::Problem } else { Severity::Warning };
            let finding = Finding::new(severity, format!("{VM}{}/{}", vm.volume, vm.name), what).at(&vm.volume);
            let passes_within_seconds = if vm.state == State::Failed { 0 } else { SETTLES_WITHIN_SECONDS };
            Some(Finding { passes_within_seconds, ..finding.on(vm.host.as_deref().unwrap_or_default()) })
        });
        let unknown = self.unknown.iter().map(|(volume, why)| {
            let what = format!("it is unknown whether the protected VMs of {volume} run: {why}");
            Finding::new(Severity::Warning, format!("{UNKNOWN}{volume}"), what).at(volume)
        });
        let unguarded = self.unguarded.iter().map(|(host, why)| {
            let what = format!(
                "a guest on {host} could use its address beside its successor after that host was paused: {why}"
            );
            Finding::new(Severity::Warning, format!("network guard of {host}"), what.replace(char::is_control, "?"))
                .on(host)
        });
        let fenced = self.fenced.iter().map(|(name, host)| {
            let what = format!("VM {name} is not protected, and its mount on {host} was fenced or has ended: destroy it there if it still runs, and start it again; if that host is gone for good, run `weft ha forget {}`", weft_command::shell_word(host.as_bytes()));
            Finding::new(Severity::Warning, format!("fenced guest {name}"), what).on(host)
        });
        let further = self.vms.iter().flat_map(|vm| {
            let finding = |(subject, what)| {
                Finding::new(Severity::Warning, format!("{VM}{}/{}/{subject}", vm.volume, vm.name), what).at(&vm.volume)
            };
            vm.warnings().into_iter().map(finding)
        });
        of_vms.chain(fenced).chain(
            unknown
                .chain(unguarded)
                .chain(further)
                .map(|finding| Finding { passes_within_seconds: SETTLES_WITHIN_SECONDS, ..finding }),
        )
    }
}

/// Whether the finding `unknown` says that the volume could not be read which the finding `about` concerns.
pub(crate) fn hides(unknown: &str, about: &str) -> bool {
    about.strip_prefix(VM).is_some_and(|place| place.split('/').next() == unknown.strip_prefix(UNKNOWN))
}
