//! Which starts and migrations of a protected VM libvirt's hook admits, and what it records for them. Pure.

use crate::layout::Layout;
use crate::mutants::{Mutant, planted};
use crate::phase::Phase;
use crate::record::{Holder, Lives, Vm};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Arrival {
    /// Any start of a QEMU, also the one that follows `Migration`.
    Start,
    Migration,
    /// From saved memory.
    Restore,
}

/// The definition with which libvirt is about to start the VM.
#[derive(Clone, Copy, Default)]
pub struct Offer<'a> {
    pub disks: &'a [String],
    pub layout: Option<&'a Layout>,
    /// A snapshot in this host's libvirt has these disks, so the VM may be reverting to it.
    pub is_of_snapshot: bool,
    pub tpm_state: Option<&'a std::path::Path>,
}

fn lacks_its_tpm(vm: &Vm, offered: Option<&std::path::Path>) -> bool {
    vm.footprint.tpm_state.as_deref().is_some_and(|last| Some(last) != offered) && !planted(Mutant::AdmitOtherTpm)
}

/// The record from now on.
///
/// # Errors
/// One sentence for whoever has typed `virsh`.
pub fn admit(
    name: &str,
    vm: &Vm,
    (me, Offer { disks, layout, is_of_snapshot, tpm_state }): (&Holder, Offer<'_>),
    lives: &Lives,
    arrival: Arrival,
) -> Result<Vm, String> {
    let (objection, name) = (vm.objection(name), weft_command::shell_word(name.as_bytes()));
    if let Some(why) = objection {
        return Err(format!("VM {name} is held back by weft ha, because {why}"));
    }
    let was_here = vm.last_host.as_ref() == Some(&me.host);
    if lacks_its_tpm(vm, tpm_state) && !was_here {
        return Err(format!(
            "VM {name} would not have its TPM with this definition: run `weft ha sync {name}` on its last host, or accept that with `weft ha add {name}`"
        ));
    }
    let is_revert = is_of_snapshot && (was_here || planted(Mutant::RevertAnywhere));
    let other_layout = layout.filter(|_| disks != vm.disks && arrival == Arrival::Start && vm.target.is_none());
    let redefined = other_layout.and_then(|layout| {
        // libvirt lists the backing files of the snapshot's disks only when the guest runs.
        let reverted = || Vm { pending: crate::pending::Pending::default(), ..vm.with_layout(layout.clone()) };
        crate::whereabouts::redefined(vm, layout).filter(|_| was_here).or_else(|| is_revert.then(reverted))
    });
    let mut vm = redefined.unwrap_or_else(|| vm.clone());
    vm.evidence.is_at_rest = false;
    if disks != vm.disks && !is_revert && !planted(Mutant::AdmitOtherDisks) {
        return Err(format!(
            "VM {name} last ran with the disks {}, and this definition has {}: define it as on its last host, or accept these disks \
             with `weft ha add {name}`",
            vm.disks.join(", "),
            disks.join(", ")
        ));
    }
    admit_beside_holders(&name, &vm, me, lives, arrival)
}

/// Decides by the hosts that run the VM, or may still run it.
fn admit_beside_holders(name: &str, vm: &Vm, me: &Holder, lives: &Lives, arrival: Arrival) -> Result<Vm, String> {
    let is_in_the_way = |holder: &&Holder| *holder != me && lives.get(holder.session).is_some();
    let other = vm.holders().find(is_in_the_way).filter(|_| !planted(Mutant::AdmitBesideOwner));
    match (arrival, other) {
        (Arrival::Restore, _) => Err(format!(
            "VM {name} is protected by weft ha, so its disks may have changed since its memory was saved: start it with `virsh start \
             --force-boot {name}`"
        )),
        (Arrival::Migration, _) => match vm.target.as_ref().filter(is_in_the_way) {
            Some(target) => {
                Err(format!("VM {name} is migrating to {}: wait until `weft ha list` shows its end", target.host))
            }
            None => Ok(Vm { target: Some(me.clone()), ..vm.clone() }),
        },
        (Arrival::Start, _) if vm.target.as_ref() == Some(me) => Ok(vm.clone()),
        (Arrival::Start, Some(other)) if lives.is_alive(other.session) => {
            Err(format!("VM {name} runs on {}: migrate it, or stop it with `weft ha stop {name}` first", other.host))
        }
        (Arrival::Start, Some(other)) => Err(format!(
            "VM {name} may still run on {}, which is silent: `weft ha start {name}` starts it {} s after that host's last heartbeat",
            other.host,
            vm.grace().as_secs()
        )),
        // The agent's own start.
        (Arrival::Start, None) if vm.phase == Phase::Starting(me.clone()) => Ok(vm.clone()),
        (Arrival::Start, None) => Ok(Vm { failures: Vec::new(), ..vm.claimed_by(me) }),
    }
}
