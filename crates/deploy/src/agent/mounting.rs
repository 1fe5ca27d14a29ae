//! The mounts of this server: their lines in `/etc/fstab`, starting one, and handing one over to the installed program.

use super::run::{command, finish, last_log_lines, run};
use super::{Answer, failed, processes};
use crate::facts::{FstabMount, INSTALLED_PROGRAM};
use serde::Deserialize;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use weft_command::mounts;

const FSTAB: &str = "/etc/fstab";
const MOUNT_LOG: &str = "/var/log/weft-mount.log";

#[derive(Deserialize)]
pub(super) struct FstabLine {
    source: String,
    pub(super) target: PathBuf,
    fstype: String,
    options: Option<String>,
}

pub(super) fn fstab() -> Vec<FstabLine> {
    #[derive(Deserialize)]
    struct Table {
        filesystems: Vec<FstabLine>,
    }
    // It fails for a table without lines.
    let shown = run(&["findmnt", "--fstab", "--json", "--output=SOURCE,TARGET,FSTYPE,OPTIONS"]).unwrap_or_default();
    serde_json::from_str(&shown).map(|table: Table| table.filesystems).unwrap_or_default()
}

pub(super) fn in_fstab() -> Vec<FstabMount> {
    let mount = |line: FstabLine| {
        let has = |wanted: &str| line.options.iter().flat_map(|all| all.split(',')).any(|option| option == wanted);
        let resolved = mounts::normalize(&line.target);
        let mounted = mounts::mounted_at(&resolved);
        FstabMount {
            resolved,
            volume: line.source.strip_prefix("weft:").unwrap_or(&line.source).to_owned(),
            is_read_only: has("ro"),
            is_mounted_at_boot: !has("noauto"),
            is_mounted: mounted.is_some_and(|mounted| mounted.is_weft() || mounted.is_automount()),
            mount_point: line.target,
        }
    };
    fstab().into_iter().filter(|line| line.fstype == "weft").map(mount).collect()
}

pub(super) fn mount(volume: &str, mount_point: &Path, is_read_only: bool) -> Answer<String> {
    let place = mount_point.to_string_lossy();
    match fstab().iter().find(|line| line.target == mount_point) {
        Some(line) if line.fstype == "weft" => {}
        Some(line) => return Err(format!("{FSTAB} puts {} at {place}: choose another --mount-point", line.source)),
        None => append(&fstab_line(volume, &place, is_read_only)).map_err(failed(format!("add a line to {FSTAB}")))?,
    }
    run(&["systemctl", "daemon-reload"])?;
    let resolved = mounts::normalize(mount_point);
    let unit = run(&["systemd-escape", "--path", "--suffix=mount", &resolved.to_string_lossy()])?;
    run(&["systemctl", "start", &unit]).map_err(|why| match last_log_lines(&unit) {
        said if said.is_empty() => format!("{why} See {MOUNT_LOG} there"),
        said => said.trim_start_matches("weft: ").to_owned(),
    })
}

fn fstab_line(volume: &str, place: &str, is_read_only: bool) -> String {
    let place = place.replace('\\', "\\134").replace(' ', "\\040").replace('\t', "\\011").replace('\n', "\\012");
    format!("weft:{volume} {place} weft _netdev,nofail,noatime{} 0 0\n", if is_read_only { ",ro" } else { "" })
}

/// In place, so that the file keeps its owner, label and links.
fn append(line: &str) -> std::io::Result<()> {
    let is_line_open = fs::read(FSTAB).is_ok_and(|text| text.last().is_some_and(|last| *last != b'\n'));
    let mut file = OpenOptions::new().append(true).create(true).open(FSTAB)?;
    file.write_all(format!("{}{line}", if is_line_open { "\n" } else { "" }).as_bytes())?;
    file.sync_all()
}

/// With the options, the directory and the log of the process that serves the mount now.
pub(super) fn take_over(mount_point: &Path) -> Answer<String> {
    let pid = weft_fuse::served_by(mount_point).ok_or("its process does not answer")?;
    let process = Path::new("/proc").join(pid.to_string());
    let mut take_over = command(&[INSTALLED_PROGRAM]);
    take_over.args(take_over_arguments(&processes::words(&process.join("cmdline"))));
    let variables = processes::words(&process.join("environ"));
    take_over.envs(variables.iter().filter_map(|one| one.split_once('=')).filter(|(name, _)| is_setting(name)));
    if let Some(log) = fs::read_link(process.join("fd/2")).ok().filter(|log| log.is_file()) {
        take_over.arg("--log").arg(log);
    }
    if let Some(directory) = fs::read_link(process.join("cwd")).ok().filter(|at| !at.starts_with(mount_point)) {
        take_over.current_dir(if directory.is_dir() { &directory } else { Path::new("/") });
    }
    finish(&mut take_over, "")
}

fn is_setting(variable: &str) -> bool {
    ["WEFT_CLUSTER", "WEFT_LOG", "WEFT_LOG_FORMAT", "WEFT_NO_POLLING"].contains(&variable)
}

/// The kernel keeps whether a mount is read-only, and `--take-over` refuses to be told.
fn take_over_arguments(running: &[String]) -> Vec<String> {
    let (mut words, mut arguments) = (running.iter().skip(1).map(String::as_str), Vec::new());
    while let Some(word) = words.next() {
        match word {
            "--foreground" | "--take-over" | "--read-only" => {}
            "--role" => drop(words.next()),
            _ if word.starts_with("--role=") => {}
            _ if word.starts_with("-o") => {
                let options = if word == "-o" { words.next().unwrap_or_default() } else { &word[2..] };
                let kept = options.split(',').filter(|option| !["ro", "rw", "remount"].contains(&option.trim()));
                arguments.extend(kept.flat_map(|option| ["-o".to_owned(), option.to_owned()]));
            }
            _ => arguments.push(word.to_owned()),
        }
    }
    arguments.push("--take-over".to_owned());
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_is_taken_over_with_its_own_options() {
        let again = |line: &str| take_over_arguments(&Vec::from_iter(line.split(' ').map(str::to_owned))).join(" ");
        assert_eq!(
            again(
                "/usr/bin/weft --cluster /etc/weft mount --foreground -o ro -o bind=10.0.0.1 --read-only iso /mnt/iso"
            ),
            "--cluster /etc/weft mount -o bind=10.0.0.1 iso /mnt/iso --take-over"
        );
        assert_eq!(
            again("weft mount vms /mnt/vms -orw,no_polling --memory-mib 512 --foreground --take-over --role worker"),
            "mount vms /mnt/vms -o no_polling --memory-mib 512 --take-over"
        );
    }

    #[test]
    fn a_space_in_a_mount_point_stays_in_its_field() {
        assert_eq!(fstab_line("vms", "/mnt/a b", false), "weft:vms /mnt/a\\040b weft _netdev,nofail,noatime 0 0\n");
    }
}
