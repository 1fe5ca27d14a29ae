//! Replaces a mount of this host that is fenced or whose processes are both dead, so that the host can run protected VMs again.
//!
//! Guarantees: a mount that still serves is never touched, and one that an administrator has unmounted is not mounted again.

use crate::guard::Guest;
use rustix::io::Errno;
use rustix::mount::UnmountFlags;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use weft_client::boot_time;
use weft_command::mount_status::MountStatus;
use weft_command::{log, mounts};

/// The mount answers this by itself, without the cluster.
const LOCAL_ATTRIBUTE: &str = "weft.statistics";
const END_PATIENCE: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The life of its thread. `is_used` says whether a mount's volume has protected VMs.
pub fn keep(is_used: impl Fn(&MountStatus) -> bool) -> ! {
    let mut missing: Vec<MountStatus> = Vec::new();
    loop {
        let all = MountStatus::all().unwrap_or_default();
        for (file, mount) in &all {
            let is_here = |mount_point: &Path| mount_point == mount.mount_point;
            let has_guests = || Guest::all().unwrap_or_default().iter().any(|guest| is_here(&guest.mount_point));
            if all.iter().any(|(_, newer)| is_here(&newer.mount_point) && newer.session > mount.session) {
                // It is detached, and what is mounted at its place is another one.
                if !mount.has_process() {
                    let _ = std::fs::remove_file(file);
                }
            } else if is_lost(mount) && (is_used(mount) || has_guests()) && take_away(file, mount) {
                missing.push(mount.clone());
            }
        }
        missing.retain(|mount| !is_mounted(&mount.mount_point) && !mount_again(mount));
        std::thread::sleep(LOOK_EVERY);
    }
}

fn is_mounted(mount_point: &Path) -> bool {
    mounts::mounted_at(mount_point).is_some_and(|mounted| mounted.is_weft())
}

fn is_lost(mount: &MountStatus) -> bool {
    if mount.has_process() {
        return mount.is_fenced;
    }
    // A process that writes no status, or has not yet, may have taken it over.
    let is_disconnected = || {
        let asked = rustix::fs::getxattr(&mount.mount_point, LOCAL_ATTRIBUTE, &mut [0; 0][..]);
        matches!(asked, Err(Errno::NOTCONN | Errno::CONNABORTED))
    };
    if is_mounted(&mount.mount_point) { is_disconnected() } else { mount.lease_end < boot_time() }
}

/// Whether it was mounted. Without its status, the guard kills its guests.
fn take_away(file: &Path, mount: &MountStatus) -> bool {
    let was_mounted = is_mounted(&mount.mount_point);
    if was_mounted {
        tracing::error!(mount_point = %mount.mount_point.display(), "the mount is fenced or dead: replacing it");
        if let Err(error) = mounts::unmount(&mount.mount_point, UnmountFlags::DETACH | UnmountFlags::FORCE) {
            tracing::error!(%error, "it could not be unmounted");
            return false;
        }
    }
    // The next mount needs the claim that they hold.
    for process in mount.processes.iter().rev() {
        let ended = (0..END_PATIENCE.as_millis() / 50).any(|_| {
            std::thread::sleep(Duration::from_millis(50));
            !process.is_alive()
        });
        if !ended {
            process.kill_with_descendants();
        }
    }
    // The next look tries again.
    let _ = std::fs::remove_file(file);
    was_mounted
}

fn mount_again(mount: &MountStatus) -> bool {
    // The installed program, which may be newer than this process.
    let program = std::env::args_os().next().unwrap_or_else(|| "weft".into());
    let mut command = Command::new(program);
    command.args(&mount.command).stdin(Stdio::null()).stdout(log::relay()).stderr(log::relay());
    let ended = command.process_group(0).status();
    if let Err(error) = &ended {
        tracing::error!(%error, "`weft mount` could not be run");
    }
    ended.is_ok_and(|status| status.success())
}
