//! This host's libvirt, through `virsh` and the files that libvirt keeps for each domain. Must not know: records, or what to do about a domain.

use crate::decision::{Domain, Ended};
use crate::definition::Definition;
use crate::record::Halt;
use crate::whereabouts::Ending;
use std::collections::BTreeMap;
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, SystemTime};
use weft_command::process::ProcessName;

pub const URI: &str = "qemu:///system";
const DEFINITIONS: &str = "/etc/libvirt/qemu";
const RUNNING: &str = "/run/libvirt/qemu";
const SNAPSHOTS: &str = "/var/lib/libvirt/qemu/snapshot";
const LOGS: &str = "/var/log/libvirt/qemu";
/// For what libvirt answers from its memory.
pub const PATIENCE: Duration = Duration::from_secs(20);
/// The agent's loop waits so long for a change of a domain, and otherwise asks again later.
const CHANGE_PATIENCE: Duration = Duration::from_secs(3);
/// A start waits for QEMU to allocate the guest's memory.
pub const ACTION_PATIENCE: Duration = Duration::from_secs(300);

/// Returns what it has printed.
///
/// # Errors
/// What it has said, in one line.
pub async fn virsh(words: &[&str], patience: Duration) -> Result<String, String> {
    virsh_at(URI, words, "", patience).await
}

/// As [`virsh`], for any libvirt. `input` is what `/dev/stdin` has.
///
/// # Errors
/// As [`virsh`].
pub async fn virsh_at(uri: &str, words: &[&str], input: &str, patience: Duration) -> Result<String, String> {
    let in_memory = || {
        let mut file = std::fs::File::from(rustix::fs::memfd_create("input", rustix::fs::MemfdFlags::CLOEXEC)?);
        file.write_all(input.as_bytes()).and_then(|()| file.rewind()).map(|()| Stdio::from(file))
    };
    let input = in_memory().map_err(|error| format!("could not run virsh ({error})"))?;
    let mut command = tokio::process::Command::new("virsh");
    command.args(["--connect", uri, "--quiet"]).args(words).env("LC_ALL", "C.UTF-8").env_remove("LANGUAGE");
    let output = tokio::time::timeout(patience, command.stdin(input).kill_on_drop(true).output()).await;
    let output = output
        .map_err(|_| format!("`virsh {}` did not end within {} s", words.join(" "), patience.as_secs()))?
        .map_err(|error| format!("could not run virsh ({error}): install libvirt-clients"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr).replace("error: ", "");
    Err(said.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join(": "))
}

/// All domains by name. It does not talk to any QEMU, so a frozen one holds nothing up.
///
/// # Errors
/// As [`virsh`].
pub async fn domains() -> Result<BTreeMap<String, Domain>, String> {
    Ok(states().await?.into_iter().map(|(name, state)| (name, state.domain)).collect())
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct State {
    pub domain: Domain,
    pub halt: Option<Halt>,
    /// It is paused or off, and libvirt does not know why.
    pub is_unexplained: bool,
}

impl State {
    /// With what QEMU's log adds, for a guest that this host owns.
    pub fn explained(self, name: &str) -> Self {
        match self.domain {
            Domain::Off(ended) if ended == Ended::OnPurpose || self.is_unexplained => {
                // libvirt forgets the reason when it restarts.
                let log = last_run(name);
                let is_meant = ended == Ended::OnPurpose || tells_of_shutdown(&log);
                let daemons: Vec<i32> = crate::hook::running_daemons().iter().map(|daemon| daemon.pid).collect();
                let ended =
                    if is_meant && !tells_of_kill(&log, &daemons) { Ended::OnPurpose } else { Ended::Otherwise };
                Self { domain: Domain::Off(ended), ..self }
            }
            Domain::Running if self.is_unexplained && tells_of_kvm_error(&last_run(name)) => {
                Self { halt: Some(Halt::Crashed), ..self }
            }
            _ => self,
        }
    }
}

pub(crate) type States = BTreeMap<String, State>;

pub(crate) async fn states() -> Result<States, String> {
    virsh(&["domstats", "--state", "--raw", "--nowait"], PATIENCE).await.map(|text| parse_states(&text))
}

fn parse_states(text: &str) -> States {
    let (mut all, mut name, mut state) = (BTreeMap::new(), "", "");
    for line in text.lines() {
        if let Some(quoted) = line.strip_prefix("Domain: '").and_then(|rest| rest.strip_suffix('\'')) {
            name = quoted;
        } else if let Some(number) = line.trim().strip_prefix("state.state=") {
            state = number;
        } else if let Some(reason) = line.trim().strip_prefix("state.reason=") {
            // The numbers of `virDomainState`, `virDomainShutoffReason` and `virDomainPausedReason`.
            let domain = match (state, reason) {
                ("5", "1" | "2" | "5" | "7") => Domain::Off(Ended::OnPurpose),
                ("5", "4") => Domain::Off(Ended::Migrated),
                ("5", _) => Domain::Off(Ended::Otherwise),
                ("3", "2" | "11" | "12" | "13") => Domain::InTransit,
                _ => Domain::Running,
            };
            let halt = match (state, reason) {
                ("3", "5") => Some(Halt::IoError),
                ("6", _) | ("3", "6" | "10") => Some(Halt::Crashed),
                _ => None,
            };
            let is_unexplained = matches!((state, reason), ("3", "0" | "14") | ("5", "0"));
            all.insert(name.to_owned(), State { domain, halt, is_unexplained });
        }
    }
    all
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Version {
    /// What the next start would use.
    Persistent,
    Live,
}

/// # Errors
/// As [`virsh`].
pub async fn definition(name: &str, version: Version) -> Result<Definition, String> {
    let words = ["dumpxml", "--domain", name, "--inactive"];
    Definition::parse(&virsh(if version == Version::Live { &words[..3] } else { &words }, PATIENCE).await?)
}

/// What `virsh define` needs for the same domain, with its passwords.
///
/// # Errors
/// As [`virsh`].
pub async fn whole_definition(uri: &str, name: &str, patience: Duration) -> Result<String, String> {
    virsh_at(uri, &["dumpxml", "--inactive", "--security-info", "--domain", name], "", patience).await
}

pub(crate) async fn name_of(uuid: &str) -> Option<String> {
    Some(virsh(&["domname", "--domain", uuid], PATIENCE).await.ok()?.trim_end_matches('\n').to_owned())
}

/// libvirt deletes a dump that is not finished.
pub(crate) async fn is_dumping(name: &str) -> bool {
    let job = virsh(&["domjobinfo", "--domain", name], PATIENCE).await.unwrap_or_default();
    job.lines().any(|line| line.split_whitespace().eq(["Operation:", "Dump"]))
}

/// Whether each change of a running domain that libvirt has begun is in its XML now. This query waits for libvirt's lock on the domain,
/// which `dumpxml` does not.
pub(crate) async fn has_finished_changes(name: &str) -> bool {
    virsh(&["domjobinfo", "--domain", name], CHANGE_PATIENCE).await.is_ok()
}

/// When libvirt last wrote that definition, so that it need not be read every second.
#[must_use]
pub fn changed_at(name: &str, version: Version) -> Option<SystemTime> {
    let directory = if version == Version::Live { RUNNING } else { DEFINITIONS };
    Path::new(directory).join(format!("{name}.xml")).metadata().and_then(|file| file.modified()).ok()
}

#[must_use]
pub fn has_autostart(name: &str) -> bool {
    Path::new(DEFINITIONS).join(format!("autostart/{name}.xml")).exists()
}

/// Without that setting, swtpm keeps its lock during a migration, and the destination fails.
#[must_use]
pub fn knows_shared_filesystems() -> bool {
    let settings = std::fs::read_to_string("/etc/libvirt/qemu.conf").unwrap_or_default();
    settings.lines().any(|line| line.trim_start().starts_with("shared_filesystems"))
}

/// Without a call, for which systemd could not start an idle libvirt while the host shuts down.
#[must_use]
pub fn has_running_domains() -> bool {
    let mut files = std::fs::read_dir(RUNNING).into_iter().flatten().flatten();
    files.any(|file| file.path().extension().is_some_and(|extension| extension == "xml"))
}

fn pid_file(name: &str) -> PathBuf {
    Path::new(RUNNING).join(format!("{name}.pid"))
}

/// The QEMU of a running domain.
#[must_use]
pub fn process_of(name: &str) -> Option<ProcessName> {
    ProcessName::of(std::fs::read_to_string(pid_file(name)).ok()?.trim().parse().ok()?)
}

/// How long ago a running domain was started, or has migrated to this host.
#[must_use]
pub fn age_of(name: &str) -> Option<Duration> {
    pid_file(name).metadata().and_then(|file| file.modified()).ok()?.elapsed().ok()
}

/// The definitions that the domain had when this host's libvirt took its snapshots.
pub(crate) fn snapshot_definitions(name: &str) -> impl Iterator<Item = Definition> {
    std::fs::read_dir(Path::new(SNAPSHOTS).join(name)).into_iter().flatten().flatten().filter_map(|file| {
        let xml = std::fs::read_to_string(file.path()).ok()?;
        crate::definition::child(roxmltree::Document::parse(&xml).ok()?.root_element(), "domain").map(Definition::of)
    })
}

/// The end of what the domain's last QEMU has logged. After an error of KVM that has the registers of each processor.
fn last_run(name: &str) -> String {
    const TAIL_BYTES: u64 = 256 << 10;
    let tail = || {
        let (mut log, mut tail) = (std::fs::File::open(Path::new(LOGS).join(format!("{name}.log")))?, Vec::new());
        log.seek(SeekFrom::Start(log.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
        log.read_to_end(&mut tail).map(|_| tail)
    };
    let tail = tail().unwrap_or_default();
    String::from_utf8_lossy(&tail).rsplit("starting up libvirt").next().unwrap_or_default().to_owned()
}

/// How the domain's last QEMU has ended.
pub(crate) fn ending_of(name: &str) -> Ending {
    let daemons: Vec<i32> = crate::hook::running_daemons().iter().map(|daemon| daemon.pid).collect();
    let log = last_run(name);
    let is_orderly = log.contains("shutting down, reason=shutdown") && !tells_of_kill(&log, &daemons);
    if is_orderly { Ending::PoweredOff } else { Ending::Abrupt }
}

fn tells_of_shutdown(log: &str) -> bool {
    ["shutting down, reason=shutdown", "shutting down, reason=destroyed"].iter().any(|line| log.contains(line))
}

/// QEMU then stops the guest for good. Asking its monitor would taint the domain.
fn tells_of_kvm_error(log: &str) -> bool {
    ["KVM internal error", "KVM: entry failed", "KVM: unknown exit", "kvm run failed"].iter().any(|it| log.contains(it))
}

/// Whether another process than libvirt has ended QEMU with a signal. libvirt reports that as a shutdown.
fn tells_of_kill(log: &str, daemons: &[i32]) -> bool {
    let last_run = log.rsplit("starting up libvirt").next().unwrap_or_default();
    let sender = last_run
        .lines()
        .find_map(|line| line.split_once("terminating on signal")?.1.split_once("from pid ")?.1.split_once(' '));
    // A confined QEMU cannot read the sender's name.
    sender.is_some_and(|(pid, program)| {
        let is_libvirt = program.contains("libvirtd")
            || program.contains("virtqemud")
            || pid.parse().is_ok_and(|pid| daemons.contains(&pid));
        !is_libvirt && !daemons.is_empty() && !last_run.contains("reason=destroyed")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_signal_of_the_last_run_from_another_process_is_a_kill() {
        let line = |sender: &str| format!("qemu-system-x86_64: terminating on signal 15 from pid {sender}\n");
        assert!(tells_of_kill(&line("9 (<unknown process>)"), &[7]));
        for log in
            [line("7 (<unknown process>)"), line("5 (/usr/sbin/libvirtd)"), line("9 (bash)") + "starting up libvirt"]
        {
            assert!(!tells_of_kill(&log, &[7]), "{log}");
        }
    }

    #[test]
    fn a_shutdown_a_crash_and_a_migration_are_told_apart() {
        let of = |state: u8, reason: u8| {
            let text = format!("Domain: 'it's a vm'\n  state.state={state}\n  state.reason={reason}\n\n");
            parse_states(&text)["it's a vm"].domain
        };
        assert_eq!([of(1, 1), of(3, 1), of(3, 5)], [Domain::Running; 3]);
        assert_eq!([of(3, 2), of(3, 11)], [Domain::InTransit; 2]);
        let ends = [Ended::OnPurpose, Ended::OnPurpose, Ended::Otherwise, Ended::Migrated, Ended::Otherwise];
        assert_eq!([of(5, 1), of(5, 2), of(5, 3), of(5, 4), of(5, 0)], ends.map(Domain::Off));
    }
}
