//! What makes a server a standby in a cluster that uses `weft ha`. Pure.
//!
//! Guarantees: no definition is replaced, and each comes from a server that the administrator has named or works on.

use super::{Situation, Step, Subject};
use crate::facts::{Facts, HA_UNIT, VmView};

impl Situation<'_> {
    /// The VMs for which the server is to stand by, unless it runs the service already or has it masked.
    fn vms_for(&self, server: &Subject<'_>) -> Vec<&VmView> {
        let (unit, new) = (server.facts.unit(HA_UNIT), self.new_mounts(server).unwrap_or_default());
        let mounts = |vm: &VmView| {
            server.facts.fstab.iter().chain(&new).any(|line| line.volume == vm.volume && !line.is_read_only)
        };
        let all = self.view.iter().flat_map(|view| &view.vms);
        all.filter(|vm| !unit.is_enabled && !unit.is_masked && vm.may_run_on(server.facts) && mounts(vm)).collect()
    }

    fn source_of(&self, vm: &VmView) -> Option<&Facts> {
        self.known().filter(|facts| facts.defines(vm)).max_by_key(|facts| vm.host.as_ref() == Some(&facts.host_name))
    }

    /// The service comes last, so that an interrupted run is taken up again.
    pub(super) fn hypervisor_steps(&self, server: &Subject<'_>) -> Vec<Step> {
        let vms = self.vms_for(server);
        if vms.is_empty() || server.facts.libvirt.is_none() {
            return Vec::new();
        }
        let define =
            |vm: &VmView| Some(Step::Define { name: vm.name.clone(), from: self.source_of(vm)?.host_name.clone() });
        let missing = vms.into_iter().filter(|vm| !server.facts.defines(vm));
        missing.filter_map(define).chain([Step::Start { units: vec![HA_UNIT.to_owned()] }]).collect()
    }

    pub(super) fn hypervisor_notes(&self) -> impl Iterator<Item = String> {
        self.servers.iter().filter_map(|server| {
            let (name, vms) = (server.facts.short_name(), self.vms_for(server));
            if server.facts.libvirt.is_none() {
                let is_news = !vms.is_empty() && server.facts.cluster().is_none();
                return is_news.then(|| {
                    format!(
                        "{name} has no libvirt: if it is to run protected VMs, install that and repeat this command"
                    )
                });
            }
            let unknown: Vec<&str> =
                vms.iter().filter(|vm| self.source_of(vm).is_none()).map(|vm| vm.name.as_str()).collect();
            (!unknown.is_empty()).then(|| {
                format!(
                    "{name} gets no definition of {}: afterwards, run `weft ha sync` on their hosts",
                    unknown.join(", ")
                )
            })
        })
    }
}
