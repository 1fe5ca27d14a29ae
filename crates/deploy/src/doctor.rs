//! `weft doctor`: the checks of a deployment on a running cluster, with its services and its health. Changes nothing.
//!
//! Guarantees: a server that cannot be reached fails a check, so that nothing passes unexamined.

mod proxmox;

use crate::checks::{Check, Findings, Grade, Subject};
use crate::destination::Destination;
use crate::facts::{COMPANION_UNITS, Facts, HA_UNIT, NODE_UNIT, ProcessKind, VmView};
use crate::servers::{Reach, Servers};
use crate::survey::{Role, survey};
use weft_command::{Outcome, shell_word};

/// Stands for the server of a check that concerns all.
const CLUSTER: &str = "cluster";

/// Without `servers`, all of this machine's cluster are examined.
///
/// # Errors
/// When the servers are not known, or one is lost in the middle.
pub fn examine(reach: &Reach, servers: &[Destination]) -> Outcome<Vec<Check>> {
    let mut servers = Servers::of_cluster(reach, servers)?;
    let view = servers.view();
    let roles: Vec<Role> = servers.all.iter().map(Role::as_it_is).collect();
    let mut checks = Vec::new();
    for (name, why) in &servers.unreachable {
        let what = format!("it was not examined: {why}");
        checks.push(Check { server: name.clone(), subject: Subject::Ssh, grade: Grade::Failed, what });
    }
    checks.extend(survey(&mut servers, &roles, view.as_ref().ok())?);
    checks.extend(servers.all.iter().flat_map(|server| services(&server.facts).checks));
    checks.extend(servers.all.iter().flat_map(|server| proxmox::judge(&server.facts).checks));
    let mut health = Findings::of(CLUSTER);
    match view {
        Ok(view) => {
            checks.extend(servers.all.iter().flat_map(|server| protected_vms(&server.facts, &view.vms).checks));
            view.problems.iter().for_each(|(_, what)| health.add(Subject::Health, Grade::Failed, what));
            view.warnings.iter().for_each(|(_, what)| health.add(Subject::Health, Grade::Warning, what));
            if view.problems.is_empty() {
                health.add(Subject::Health, Grade::Ok, "healthy");
            }
        }
        Err(why) => health.add(Subject::Health, Grade::Failed, format!("unknown: {why}")),
    }
    checks.extend(health.checks);
    Ok(checks)
}

fn protected_vms(facts: &Facts, vms: &[VmView]) -> Findings {
    let (mut findings, unit) = (Findings::of(facts.short_name()), facts.unit(HA_UNIT));
    let is_hypervisor =
        !unit.is_masked && vms.iter().any(|vm| vm.may_run_on(facts) && (unit.is_active || facts.defines(vm)));
    let Some(libvirt) = facts.libvirt.as_ref().filter(|_| is_hypervisor) else { return findings };
    let faults = [
        (
            !(unit.is_active && unit.is_enabled),
            "it has protected VMs, and needs their service at every boot: `systemctl enable --now weft-ha`",
        ),
        (!libvirt.has_nft, "it could not take a fenced guest off the network: `apt install nftables`"),
        (
            libvirt.suspends_guests,
            "protected VMs cannot resume from saved memory: set ON_SHUTDOWN=shutdown in /etc/default/libvirt-guests",
        ),
    ];
    faults
        .iter()
        .filter(|(is_so, _)| *is_so)
        .for_each(|(_, what)| findings.add(Subject::Services, Grade::Warning, *what));
    for vm in vms.iter().filter(|_| unit.is_active) {
        if let Some(why) = vm.obstacles.iter().find_map(|why| why.strip_prefix(&facts.host_name)?.strip_prefix(' ')) {
            findings.add(Subject::Services, Grade::Warning, format!("it is no standby for VM {}: it {why}", vm.name));
        }
    }
    let mut unmovable = std::collections::BTreeMap::<&str, Vec<&str>>::new();
    for vm in vms.iter().filter(|vm| vm.host.as_ref() == Some(&facts.host_name)) {
        vm.unmovable.iter().for_each(|why| unmovable.entry(why).or_default().push(&vm.name));
    }
    for (why, names) in unmovable {
        let what = format!("a reboot would shut down VM {} instead of migrating it, because {why}", names.join(", "));
        findings.add(Subject::Services, Grade::Warning, what);
    }
    findings
}

fn services(facts: &Facts) -> Findings {
    let mut findings = Findings::of(facts.short_name());
    let mut add = |grade, what: String| findings.add(Subject::Services, grade, what);
    if facts.cluster().is_none() {
        add(Grade::Failed, format!("it is in no cluster: `weft cluster deploy {}` adds it", facts.short_name()));
    }
    for name in [NODE_UNIT].into_iter().chain(COMPANION_UNITS).filter(|_| facts.member().is_some()) {
        let (unit, grade) = (facts.unit(name), if name == NODE_UNIT { Grade::Failed } else { Grade::Warning });
        match (unit.is_active, unit.is_enabled) {
            _ if unit.is_masked && name != NODE_UNIT => {}
            (false, _) => add(grade, format!("{name} does not run: `systemctl enable --now {name}`")),
            (true, false) => add(grade, format!("{name} would not start after a reboot: `systemctl enable {name}`")),
            (true, true) => {}
        }
    }
    for mount in facts.fstab.iter().filter(|mount| mount.is_mounted_at_boot && !mount.is_mounted) {
        let place = shell_word(mount.mount_point.as_os_str().as_encoded_bytes());
        let remedy = format!("`systemctl start {place}`, or remove its line from /etc/fstab if the volume is deleted");
        add(Grade::Failed, format!("{} is not mounted: {remedy}", mount.volume));
    }
    // A service of the administrator's own brings its mount back.
    for process in facts.processes.iter().filter(|process| process.unit.is_none()) {
        if let ProcessKind::Mount { mount_point, .. } = &process.kind
            && !facts.fstab.iter().any(|line| line.resolved == *mount_point)
        {
            add(
                Grade::Warning,
                format!("{} would not come back after a reboot: add it to /etc/fstab (BOOT.md)", process.kind),
            );
        }
    }
    for process in facts.processes.iter().filter(|process| process.is_replaced) {
        add(
            Grade::Warning,
            format!("{} runs an old program: `weft cluster upgrade PACKAGE` restarts it", process.kind),
        );
    }
    if facts.is_in_upgrade {
        add(
            Grade::Failed,
            "an upgrade has stopped here, or is at work: repeat `weft cluster upgrade PACKAGE`".to_owned(),
        );
    }
    if findings.checks.is_empty() {
        let running = Vec::from_iter(facts.processes.iter().map(|process| process.kind.to_string())).join(", ");
        let version = facts.installed.as_deref().unwrap_or("without the package");
        let what = format!("Weft {version}: {}", if running.is_empty() { "nothing runs" } else { &running });
        findings.add(Subject::Services, Grade::Ok, what);
    }
    findings
}
