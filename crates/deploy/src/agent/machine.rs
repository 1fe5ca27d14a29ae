//! Collects the facts of this server. Changes nothing.

use super::run::run;
use super::{cluster, mounting, network, node_setup, package, processes};
use crate::facts::{COMPANION_UNITS, Facts, HA_UNIT, IDENTITY_DIRECTORY, LocalIdentity, NODE_UNIT, Unit};
use std::fs;
use std::path::Path;
use weft_client::Identity;
use weft_transport::PeerRole;

pub(super) fn facts(identity: Option<&Path>) -> Facts {
    let host_name = weft_client::options::host_name();
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let has_systemd = Path::new("/run/systemd/system").is_dir();
    let units = [NODE_UNIT, HA_UNIT].into_iter().chain(COMPANION_UNITS).filter(|_| has_systemd);
    let synchronised = run(&["timedatectl", "show", "--value", "--property=NTPSynchronized"]);
    let connection = std::env::var("SSH_CONNECTION").unwrap_or_default();
    Facts {
        // Containers may share the boot id, and never the network namespace of a node.
        machine: format!("{} {:?}", boot.trim(), fs::read_link("/proc/self/ns/net").unwrap_or_default()),
        host_name,
        kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
        architecture: run(&["dpkg", "--print-architecture"]).ok(),
        has_systemd,
        has_fuse: Path::new("/dev/fuse").exists(),
        fuse_timeouts: fuse_timeouts(),
        cores: std::thread::available_parallelism().map_or(1, usize::from),
        is_clock_synchronised: synchronised.ok().map(|answer| answer == "yes"),
        addresses: network::addresses(),
        ssh_address: connection.split(' ').nth(2).and_then(|address| address.parse().ok()),
        installed: package::installed_version(),
        // Another identity stands for another cluster than that of this machine's node.
        node: if identity.is_some() { crate::facts::LocalNode::None } else { node_setup::state() },
        identity: local_identity(identity.unwrap_or(Path::new(IDENTITY_DIRECTORY))),
        units: units.map(|name| (name.to_owned(), unit(name))).collect(),
        fstab: mounting::in_fstab(),
        processes: processes::running(),
        is_in_upgrade: Path::new(cluster::UPGRADE_MARK).exists(),
        is_package_held: package::is_held(),
        libvirt: super::libvirt::facts(),
        proxmox: super::proxmox::facts(),
    }
}

fn fuse_timeouts() -> Vec<String> {
    let is_set =
        |name: &&str| fs::read_to_string(format!("/proc/sys/fs/fuse/{name}")).is_ok_and(|value| value.trim() != "0");
    ["default_request_timeout", "max_request_timeout"]
        .into_iter()
        .filter(is_set)
        .map(|name| format!("fs.fuse.{name}"))
        .collect()
}

fn local_identity(directory: &Path) -> Option<LocalIdentity> {
    let identity = Identity::load(directory).ok()?;
    let is_administrator = matches!(identity.credentials.identity().role, PeerRole::Admin(_));
    Some(LocalIdentity { cluster: identity.cluster.to_string(), is_administrator })
}

fn unit(name: &str) -> Unit {
    let shown = run(&["systemctl", "show", "--property=ActiveState,UnitFileState", name]).unwrap_or_default();
    let has = |wanted: &str| shown.lines().any(|line| line == wanted);
    Unit {
        is_enabled: has("UnitFileState=enabled"),
        is_active: has("ActiveState=active"),
        is_masked: has("UnitFileState=masked"),
    }
}
