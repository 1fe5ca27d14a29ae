//! Whether the node of a machine that is being powered off has to stay for the guests of other hosts (design 14.7). Pure.

use crate::mutants::{Mutant, planted};
use crate::record::{Lives, Vm, Wanted};
use crate::store::Records;
use crate::{placement, standbys};
use std::collections::BTreeSet;
use std::time::Duration;

/// A UPS tells all hosts within a minute, and an agent has published that soon after.
pub const OTHERS_LEAVE_WITHIN: Duration = Duration::from_secs(75);
/// The last host's minute and its guests' default time fit in, and the machine is off within five minutes.
pub const LONGEST: Duration = Duration::from_secs(270);

/// The hosts for which it stays. `mounted` are the other hosts whose mounts have a lease, `locking` those that hold a guest's lock,
/// and `elapsed` counts from the `poweroff`.
#[must_use]
pub fn awaited<'h>(
    records: &Records,
    lives: &Lives,
    mounted: &BTreeSet<&'h str>,
    locking: &BTreeSet<&str>,
    elapsed: Duration,
) -> Vec<&'h str> {
    let has_guests = |host: &str| {
        let runs_or_will = |(name, vm): (&String, &Vm)| match placement::runs_on(vm, lives) {
            Some(owner) => owner == host,
            None => vm.wanted == Wanted::Running && standbys::in_line(name, vm, &records.hosts, lives).contains(&host),
        };
        records.vms.iter().any(runs_or_will) || records.hosts.get(host).is_some_and(|it| !it.unprotected.is_empty())
    };
    // A host without an agent, as under Proxmox, cannot announce its shutdown.
    let is_leaving = |host: &str| records.hosts.get(host).map_or(locking.contains(host), |host| host.is_leaving);
    let may_leave = elapsed < OTHERS_LEAVE_WITHIN && !planted(Mutant::LeaveBeforeOthers);
    mounted
        .iter()
        .copied()
        .filter(|host| elapsed < LONGEST && (is_leaving(host) || may_leave && has_guests(host)))
        .collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::model::must;
    use crate::record::{Holder, Host};
    use weft_proto::control::SessionLife;
    use weft_types::SessionId;

    pub fn a_node_outlasts_the_guests_of_other_hosts_for_a_limited_time() -> Result<(), String> {
        let (mut records, session) = (Records::default(), SessionId(2));
        let lives = Lives::new([SessionLife { session, struck: false, silent_ms: None, restarts: None }]);
        let stays = |records: &Records, mounted: &[&str]| {
            let mounted = mounted.iter().copied().collect();
            [0, 70, 80, 265, 275]
                .map(|at| !awaited(records, &lives, &mounted, &["pve"].into(), Duration::from_secs(at)).is_empty())
        };
        must(stays(&records, &["hv2"]) == [false; 5], "it stays in a cluster without protected VMs")?;
        must(stays(&records, &["pve"]) == [true, true, true, true, false], "beside guests on a host without an agent")?;
        records.vms.insert("web".into(), Vm::new(Vec::new()).claimed_by(&Holder { host: "hv2".into(), session }));
        must(stays(&records, &["hv2"]) == [true, true, false, false, false], "beside a host that stays on")?;
        records.hosts.insert("hv2".into(), Host { is_leaving: true, ..Host::default() });
        must(stays(&records, &["hv2"]) == [true, true, true, true, false], "beside a host that shuts down")?;
        must(stays(&records, &[]) == [false; 5], "after that host has unmounted")
    }
}
