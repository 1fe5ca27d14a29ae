//! Which hosts could start a VM, and in which order they try. Every host computes the same from the same records.

use crate::record::{Host, Lives, Obstacle, Vm};
use std::collections::BTreeMap;

/// Why the host could not start the VM, to follow its name.
#[must_use]
pub fn obstacle<'h>(name: &str, host: Option<&'h Host>, lives: &Lives) -> Option<&'h str> {
    match host {
        Some(host) if host.in_maintenance => Some("is in maintenance"),
        Some(host) if lives.is_alive(host.agent) && host.is_leaving => Some("is shutting down"),
        Some(host) if lives.is_alive(host.agent) => {
            let explain = |why: Obstacle| host.reasons.get(name).map_or(why.explain(), String::as_str);
            host.vms.get(name).map_or(Some("has not checked it yet"), |obstacle| obstacle.map(explain))
        }
        _ => Some("is down, or lacks weft-ha.service or a mount of the volume"),
    }
}

/// The hosts that may start the VM, whether or not they could.
#[must_use]
pub fn allowed<'a>(name: &str, vm: &'a Vm, hosts: &'a BTreeMap<String, Host>) -> Vec<&'a str> {
    if !vm.settings.hosts.is_empty() {
        return vm.settings.hosts.iter().map(String::as_str).collect();
    }
    // By a hash, so that the VMs of a dead host are spread over the others.
    let mut all: Vec<&str> = hosts.keys().map(String::as_str).collect();
    all.sort_by_cached_key(|host| *blake3::hash(format!("{name}/{host}").as_bytes()).as_bytes());
    all
}

/// In which parts the host's definition differs from that of the VM's last host.
#[must_use]
pub fn drift(name: &str, vm: &Vm, hosts: &BTreeMap<String, Host>, host: &str) -> Vec<&'static str> {
    let digest = |host: &str| hosts.get(host)?.definitions.get(name);
    let pair = vm.last_host.as_deref().and_then(digest).zip(digest(host));
    pair.map(|(last, own)| last.differences(own)).unwrap_or_default()
}

/// The hosts that could start it alone, the first in line first. Those on which it has just failed, or with another definition, come last.
#[must_use]
pub fn in_line<'a>(name: &str, vm: &'a Vm, hosts: &'a BTreeMap<String, Host>, lives: &Lives) -> Vec<&'a str> {
    let mut able = allowed(name, vm, hosts);
    able.retain(|host| !vm.is_held_back() && obstacle(name, hosts.get(*host), lives).is_none());
    able.sort_by_key(|host| {
        (vm.failures.iter().filter(|failure| failure.host == *host).count(), !drift(name, vm, hosts, host).is_empty())
    });
    able
}

/// Whether a host that may start the VM is perhaps on its way: it was shut down in order, or its agent has only just begun.
#[must_use]
pub fn may_be_booting(name: &str, vm: &Vm, hosts: &BTreeMap<String, Host>, lives: &Lives) -> bool {
    let mut known = allowed(name, vm, hosts).into_iter().filter_map(|host| hosts.get(host));
    known.any(|host| {
        !host.in_maintenance && (host.is_leaving || lives.is_alive(host.agent) && !host.vms.contains_key(name))
    })
}
