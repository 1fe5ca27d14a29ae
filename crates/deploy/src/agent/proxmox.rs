//! This server's Proxmox VE: whether its library loads the storage plugin, and which of its VMs use which mount.

use super::run::run;
use crate::facts::{Plugin, Proxmox, ProxmoxMount};
use std::collections::BTreeSet;
use std::fs;
use weft_command::mount_status::MountStatus;
use weft_command::{mounts, proxmox};

/// Proxmox only warns of a plugin that it rejects. Its daemons run in taint mode too.
const LOAD_PLUGIN: &str = r#"
    my @warnings;
    local $SIG{__WARN__} = sub { push @warnings, $_[0] };
    alarm 60;
    require PVE::Storage;
    my $plugin = eval { PVE::Storage::Plugin->lookup('weft') };
    my ($why) = grep { /WeftPlugin/ } @warnings;
    die(($why // 'Proxmox has not found it') =~ s/\n.*//sr, "\n") if !$plugin;
    print $plugin->api(), ' ', PVE::Storage::APIVER();
"#;

pub(super) fn facts() -> Option<Proxmox> {
    proxmox::is_installed().then(|| Proxmox { plugin: plugin(), mounts: weft_mounts() })
}

fn plugin() -> Result<Plugin, String> {
    let printed = run(&["perl", "-T", "-e", LOAD_PLUGIN])?;
    let versions = printed.split_once(' ').and_then(|(api, newest)| Some((api.parse().ok()?, newest.parse().ok()?)));
    versions.map(|(api, proxmox_api)| Plugin { api, proxmox_api }).ok_or_else(|| format!("Perl printed {printed:?}"))
}

fn weft_mounts() -> Vec<ProxmoxMount> {
    let (statuses, mut files) = (MountStatus::attached().unwrap_or_default(), Vec::new());
    for process in proxmox::vm_processes() {
        let open = process.open_files().unwrap_or_default();
        files.extend(open.iter().filter_map(|file| Some((process.vm, fs::read_link(&file.link).ok()?))));
    }
    let describe = |mounts::Mounted { point: mount_point, source, .. }| {
        // A mount of a release before 0.3 has no status.
        let status = statuses.iter().find(|status| status.mount_point == mount_point && status.has_process());
        let vms: BTreeSet<_> =
            files.iter().filter(|(_, file)| file.starts_with(&mount_point)).map(|(vm, _)| *vm).collect();
        ProxmoxMount {
            volume: source.trim_start_matches("weft:").to_owned(),
            has_guest_locks: status.is_some_and(|status| status.has_guest_locks),
            is_fenced: status.is_some_and(|status| status.is_fenced),
            vms: vms.into_iter().collect(),
            mount_point,
        }
    };
    mounts::all().into_iter().filter(mounts::Mounted::is_weft).map(describe).collect()
}
