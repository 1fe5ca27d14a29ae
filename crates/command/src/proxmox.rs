//! What Proxmox VE keeps on this host: whether it is installed, and the processes of its VMs. Asks no daemon, and no mount.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Both are in the package `qemu-server`.
pub const QM: &str = "/usr/sbin/qm";
const LIBRARY: &str = "/usr/share/perl5/PVE/QemuServer.pm";
const PID_FILES: &str = "/var/run/qemu-server";
const CONFIGURATIONS: &str = "/etc/pve/qemu-server";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize, Debug)]
pub struct VmId(pub u32);

impl std::fmt::Display for VmId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// A VM's QEMU, or the swtpm or storage daemon that has the state of its TPM.
#[derive(Clone, Debug)]
pub struct VmProcess {
    pub vm: VmId,
    directory: PathBuf,
}

/// A descriptor of a process.
#[derive(Clone, Debug)]
pub struct OpenFile {
    pub inode: u64,
    /// A link to the file. To follow it asks the file's file system.
    pub link: PathBuf,
}

#[must_use]
pub fn is_installed() -> bool {
    [QM, LIBRARY].iter().any(|file| Path::new(file).exists())
}

fn vm_of(pid_file: &str) -> Option<VmId> {
    let name = pid_file.strip_suffix(".pid")?;
    name.strip_prefix("qsd-").or_else(|| name.strip_suffix(".swtpm")).unwrap_or(name).parse().ok().map(VmId)
}

/// As Proxmox does, it believes a pid file only if the process names that file in its arguments.
#[must_use]
pub fn vm_processes() -> Vec<VmProcess> {
    let process = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let (vm, pid) = (vm_of(&name)?, fs::read_to_string(entry.path()).ok()?.trim().parse::<u32>().ok()?);
        let directory = PathBuf::from(format!("/proc/{pid}"));
        let arguments = fs::read(directory.join("cmdline")).ok()?;
        String::from_utf8_lossy(&arguments).contains(&format!("/{name}")).then_some(VmProcess { vm, directory })
    };
    fs::read_dir(PID_FILES).into_iter().flatten().flatten().filter_map(process).collect()
}

impl VmProcess {
    /// None if it has ended.
    ///
    /// # Errors
    /// When this process may not look at it.
    pub fn open_files(&self) -> io::Result<Vec<OpenFile>> {
        let descriptors = match fs::read_dir(self.directory.join("fdinfo")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            descriptors => descriptors?,
        };
        let file = |entry: fs::DirEntry| {
            let facts = fs::read_to_string(entry.path()).ok()?;
            let inode = facts.lines().find_map(|line| line.strip_prefix("ino:"))?.trim().parse().ok()?;
            Some(OpenFile { inode, link: self.directory.join("fd").join(entry.file_name()) })
        };
        Ok(descriptors.flatten().filter_map(file).collect())
    }
}

/// For how long the VM's QEMU has run.
#[must_use]
pub fn age_of(vm: VmId) -> Option<Duration> {
    Path::new(PID_FILES).join(format!("{vm}.pid")).metadata().and_then(|file| file.modified()).ok()?.elapsed().ok()
}

/// Whether the VM's options tell Proxmox not to freeze it.
#[must_use]
pub fn forbids_freeze(vm: VmId) -> bool {
    fs::read_to_string(Path::new(CONFIGURATIONS).join(format!("{vm}.conf"))).is_ok_and(|text| is_freeze_off(&text))
}

fn is_freeze_off(configuration: &str) -> bool {
    // The sections after the first are snapshots and pending changes.
    let mut current = configuration.lines().take_while(|line| !line.starts_with('['));
    let options = current.find_map(|line| line.strip_prefix("agent:")).unwrap_or_default().split(',');
    options.filter_map(|option| option.trim().split_once('=')).any(|(name, value)| {
        ["freeze-fs", "freeze-fs-on-backup", "guest-fsfreeze"].contains(&name)
            && ["0", "no", "off", "false"].contains(&value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_helpers_of_a_vm_count_as_that_vm() {
        assert_eq!(["100.pid", "100.swtpm.pid", "qsd-100.pid"].map(vm_of), [Some(VmId(100)); 3]);
        assert_eq!(["100.qga", "dbus.pid", "qsd-x.pid"].map(vm_of), [None; 3]);
    }

    #[test]
    fn only_the_current_options_of_a_vm_forbid_a_freeze() {
        assert!(is_freeze_off("cores: 2\nagent: 1,freeze-fs=0\n"));
        assert!(is_freeze_off("agent: enabled=1,freeze-fs-on-backup=0,type=isa"));
        assert!(!is_freeze_off("agent: 1,fstrim_cloned_disks=0,freeze-fs=1"));
        assert!(!is_freeze_off("cores: 2\n[monday]\nagent: 1,freeze-fs=0\n"));
    }
}
