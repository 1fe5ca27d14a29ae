//! Moves a mount process out of the login that started it, into a systemd scope of its own.
//!
//! systemd ends a login's processes at logout (`KillUserProcesses=yes`) and at shutdown, in no order with the guests. The scope has the same
//! order as a mount from fstab. Guarantees: a process that a mount unit or an administrator's own service has started stays in that unit,
//! and so is stopped in that unit's order.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use weft_command::process::ProcessName;

/// The order that the package gives to mounts from fstab.
const ORDER: &str = include_str!("../../../package/mount-order.conf");
/// Services that run a user's commands in their own cgroup where PAM opens no session, and the one that replaces a fenced mount.
const LOGIN_SERVICES: [&str; 8] = ["weft-ha", "ssh", "sshd", "getty", "serial-getty", "console-getty", "cron", "atd"];
const MOVE_PATIENCE: Duration = Duration::from_secs(10);
/// By default systemd stops the whole scope when the OOM killer takes the worker, which the supervisor would have replaced.
const SURVIVE_OOM_KILL: [&str; 3] = ["OOMPolicy", "s", "continue"];

/// Does nothing on a machine without systemd.
///
/// # Errors
/// Why the process is still in the login's cgroup.
pub(super) fn move_out_of_login(supervisor: ProcessName, mount_point: &Path) -> Result<(), String> {
    let pid = supervisor.pid;
    let pids: Vec<i32> =
        std::iter::once(supervisor).chain(supervisor.descendants()).map(|process| process.pid).collect();
    let cgroups = || fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    if !Path::new("/run/systemd/system").is_dir() || !is_in_login(&cgroups()) {
        return Ok(());
    }
    let scope = format!("weft-mount-{pid}.scope");
    // Unlike systemd-run, this moves a process that runs already, so a failure here cannot fail the mount.
    let call = |further: &[[&str; 3]]| {
        Command::new("busctl")
            .args(["--quiet", &format!("--timeout={}", MOVE_PATIENCE.as_secs()), "call"])
            .args(["org.freedesktop.systemd1", "/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager"])
            .args(["StartTransientUnit", "ssa(sv)a(sa(sv))", &scope, "fail"])
            .args(properties(&pids, mount_point, further))
            .arg("0")
            .stdin(Stdio::null())
            .output()
            .map_err(|error| format!("busctl: {error}"))
    };
    let mut called = call(&[SURVIVE_OOM_KILL])?;
    if !called.status.success() {
        // Before version 253, systemd may not know this property of scopes, and then does not stop them either.
        called = call(&[])?;
    }
    if !called.status.success() {
        return Err(format!("busctl: {}", String::from_utf8_lossy(&called.stderr).trim()));
    }
    // systemd answers before it has started the scope.
    let deadline = Instant::now() + MOVE_PATIENCE;
    while !cgroups().contains(&scope) {
        if Instant::now() > deadline {
            return Err(format!("systemd has not started {scope} within {} s", MOVE_PATIENCE.as_secs()));
        }
        std::thread::sleep(super::POLL_INTERVAL);
    }
    Ok(())
}

/// `cgroups` is the text of `/proc/PID/cgroup`.
fn is_in_login(cgroups: &str) -> bool {
    let path_in = |hierarchy| cgroups.lines().find_map(|line| line.split_once(':')?.1.strip_prefix(hierarchy));
    // In a container, the host may have that hierarchy although this systemd does not use it.
    let path = path_in("name=systemd:").filter(|path| *path != "/").or_else(|| path_in(":")).unwrap_or_default();
    let unit = path.split('/').filter_map(|name| name.rsplit_once('.')).find(|(_, kind)| *kind != "slice");
    match unit {
        Some((_, "scope")) => true,
        Some((name, "service")) => {
            let template = name.split('@').next().unwrap_or(name);
            template == "user" || LOGIN_SERVICES.contains(&template)
        }
        _ => false,
    }
}

/// An array of properties in busctl's notation: each array begins with its length.
fn properties(pids: &[i32], mount_point: &Path, further: &[[&str; 3]]) -> Vec<String> {
    let description = format!("Weft mount at {}", mount_point.display());
    let mut properties: Vec<Vec<String>> = [
        &["Description", "s", &description][..],
        &["Slice", "s", "system.slice"],
        &["CollectMode", "s", "inactive-or-failed"],
    ]
    .map(|words| words.iter().map(ToString::to_string).collect())
    .into();
    properties.extend(further.iter().map(|words| words.map(str::to_owned).into()));
    let head = ["PIDs".to_owned(), "au".to_owned(), pids.len().to_string()];
    properties.push(head.into_iter().chain(pids.iter().map(i32::to_string)).collect());
    for (name, units) in ORDER.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('=')) {
        let head = [name.to_owned(), "as".to_owned(), units.split(' ').count().to_string()];
        properties.push(head.into_iter().chain(units.split(' ').map(str::to_owned)).collect());
    }
    std::iter::once(properties.len().to_string()).chain(properties.into_iter().flatten()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_in_a_login_is_moved() {
        for login in [
            "0::/user.slice/user-0.slice/session-3.scope",
            "0::/user.slice/user-1000.slice/user@1000.service/app.slice/gnome-terminal-server.service",
            "1:name=systemd:/\n0::/user.slice/user-0.slice/session-c6.scope",
            "0::/system.slice/ssh.service",
            "0::/system.slice/system-getty.slice/getty@tty1.service",
            "4:memory:/\n1:name=systemd:/user.slice/user-0.slice/session-c1.scope\n0::/",
        ] {
            assert!(is_in_login(login), "{login}");
        }
        for other in ["0::/system.slice/mnt-vms.mount", "0::/system.slice/our-storage.service", "0::/", ""] {
            assert!(!is_in_login(other), "{other}");
        }
    }

    #[test]
    fn the_scope_stops_after_the_guests_and_before_the_node() {
        let words = properties(&[77, 78], Path::new("/mnt/vms"), &[SURVIVE_OOM_KILL]);
        let array = |name: &str| {
            let at = words.iter().position(|word| word == name).unwrap();
            words[at + 3..][..words[at + 2].parse().unwrap()].join(" ")
        };
        assert_eq!((words[0].as_str(), array("PIDs").as_str()), ("7", "77 78"));
        assert!(words.join(" ").contains(" OOMPolicy s continue "));
        assert!(array("After").ends_with(" weft.service weft-ha-linger.service"));
        assert!(array("Before").starts_with("remote-fs.target ") && array("Before").contains(" pve-guests.service"));
    }
}
