//! The long-lived processes of Weft on this server, from `/proc`. Works for those of every release.

use super::run::run;
use crate::facts::{ProcessKind, Running};
use std::fs;
use std::path::{Path, PathBuf};
use weft_command::mounts;
use weft_command::mounts::Mounted;

/// The words of a file such as `/proc/PID/cmdline`.
pub(super) fn words(file: &Path) -> Vec<String> {
    let bytes = fs::read(file).unwrap_or_default();
    String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect()
}

/// One for each node, mount and so on, although some have two processes.
pub(super) fn running() -> Vec<Running> {
    let own_namespace = fs::read_link("/proc/self/ns/pid").ok();
    let pids =
        fs::read_dir("/proc").into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    // Those of containers are not this server's.
    let is_own = |pid: &i32| fs::read_link(format!("/proc/{pid}/ns/pid")).ok() == own_namespace;
    let ours: Vec<(i32, Vec<String>)> = pids
        .filter(|pid| program_of(*pid).is_some_and(|program| program.ends_with("weft")) && is_own(pid))
        .map(|pid| (pid, words(Path::new(&format!("/proc/{pid}/cmdline")))))
        .collect();
    let daemons = ours.iter().filter_map(|(pid, words)| describe(*pid, kind_of(words)?));
    let mounts =
        mounts::all().into_iter().filter(Mounted::is_weft).filter_map(|Mounted { point: mount_point, .. }| {
            let serving = weft_fuse::served_by(&mount_point).and_then(|pid| i32::try_from(pid).ok());
            let names_it = |words: &[String]| words.iter().any(|word| Path::new(word) == mount_point);
            let named = || ours.iter().find(|(_, words)| subcommand(words).next() == Some("mount") && names_it(words));
            let pid = serving.or_else(|| named().map(|(pid, _)| *pid))?;
            describe(pid, ProcessKind::Mount { can_hand_over: serving.is_some(), mount_point })
        });
    let mut all: Vec<Running> = daemons.chain(mounts).collect();
    all.sort_by(|one, other| one.kind.cmp(&other.kind));
    all
}

fn describe(pid: i32, kind: ProcessKind) -> Option<Running> {
    let is_replaced = weft_transport::program::is_replaced(Path::new(&format!("/proc/{pid}/exe")));
    Some(Running { pid, kind, unit: service_of(pid), program: program_of(pid)?, is_replaced })
}

fn program_of(pid: i32) -> Option<PathBuf> {
    weft_transport::program::path_of(Path::new(&format!("/proc/{pid}/exe")))
}

/// The words after the options that every command has.
fn subcommand(words: &[String]) -> impl Iterator<Item = &str> {
    let mut is_value = true;
    words.iter().map(String::as_str).filter(move |word| {
        !std::mem::replace(&mut is_value, *word == "--cluster") && !word.starts_with("--cluster") && *word != "--json"
    })
}

/// `None` for a mount, a node's worker, and commands that end by themselves.
fn kind_of(words: &[String]) -> Option<ProcessKind> {
    let words: Vec<&str> = subcommand(words).collect();
    let name = || {
        let after = words.windows(2).find_map(|pair| (pair[0] == "--name").then_some(pair[1]));
        after.or_else(|| words.iter().find_map(|word| word.strip_prefix("--name="))).map(str::to_owned)
    };
    match words[..] {
        ["node", "run", ..] if !words.contains(&"--worker-of") => Some(ProcessKind::Node),
        ["monitor", ..] if !words.iter().any(|word| ["--test-alarm", "--statistics-of"].contains(word)) => {
            Some(ProcessKind::Monitor)
        }
        ["gateway", "run", ..] => Some(ProcessKind::Gateway { name: name() }),
        ["ha", "run"] => Some(ProcessKind::HaAgent),
        _ => None,
    }
}

/// A login may be in `ssh.service`, which is why the main process has to be this one or its supervisor.
fn service_of(pid: i32) -> Option<String> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let unit = groups.split(['/', '\n']).rfind(|name| name.ends_with(".service"))?;
    let main: i32 = run(&["systemctl", "show", "--value", "--property=MainPID", unit]).ok()?.parse().ok()?;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let parent: i32 = status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()?;
    [pid, parent].contains(&main).then(|| unit.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemons_are_told_from_workers_and_commands() {
        let kind = |line: &str| kind_of(&Vec::from_iter(line.split(' ').map(str::to_owned)));
        assert_eq!(kind("/usr/bin/weft node run --dir /var/lib/weft"), Some(ProcessKind::Node));
        assert_eq!(kind("weft --cluster monitor ha run"), Some(ProcessKind::HaAgent));
        let gateway = ProcessKind::Gateway { name: Some("gw".to_owned()) };
        assert_eq!(kind("weft --cluster=/etc/weft gateway run vms --name gw"), Some(gateway));
        for other in ["weft node run --worker-of 7 --dir d", "weft node list", "weft gateway list", "weft mount vms /m"]
        {
            assert_eq!(kind(other), None, "{other}");
        }
    }
}
