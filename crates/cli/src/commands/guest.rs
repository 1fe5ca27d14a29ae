//! `weft guest`: freezes and thaws the file systems of this host's guests, through libvirt, Proxmox's `qm` or a hook of root's.
//!
//! Guarantees: what was frozen is thawed when standard input ends, at a signal, and after a minute. A file names it until then, so
//! the next `weft guest` thaws what a killed one has left. One freeze at a time runs on a host. A guest that another program has frozen
//! is left to that program.

mod qm;
mod state;

use crate::interrupt::Interrupt;
use crate::output::tell;
use clap::Subcommand;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use state::State;
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use weft_command::proxmox::{self, VmId};
use weft_command::{Failure, Outcome, While};

/// The line that says that the snapshot can be taken.
pub const FROZEN: &str = "frozen";
/// Begins a line before that one, about a guest that cannot be frozen for the moment.
pub const SKIPPED: &str = "skipped: ";
/// A guest whose QEMU is younger may not have started its agent yet.
const BOOTS_WITHIN: Duration = Duration::from_secs(300);
/// Windows gives up on its own freeze after this long.
const MOST_FROZEN: Duration = Duration::from_secs(60);
const COMMAND_PATIENCE: Duration = Duration::from_secs(60);
/// `qm` says so when the agent has not answered a ping within 3 s.
const QM_NO_AGENT: &str = "QEMU guest agent is not running";
const QM_NOT_CONFIGURED: &str = "No QEMU guest agent configured";

#[derive(Subcommand)]
pub enum GuestCommand {
    /// Freeze guests of this host until standard input ends; `--freeze` runs this on each guest's host
    Freeze,
    /// Thaw the guests that a killed `weft guest freeze` has left frozen on this host
    Thaw,
}

/// The first line of standard input.
#[derive(Serialize, Deserialize)]
pub struct Request {
    pub images: Vec<PathBuf>,
}

/// What one command freezes.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Target {
    Domain(String),
    Hook { program: PathBuf, images: Vec<PathBuf> },
    Proxmox(VmId),
}

/// The failures of `virsh domfsfreeze` and `qm guest cmd` after which it is certain that this call has frozen nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Refusal {
    /// The agent says so while the guest is frozen, and if its administrator has blocked the command.
    Disabled,
    /// Also when it is paused.
    NotRunning,
    NoAgent,
}

impl Refusal {
    fn of(failure: &Failure) -> Option<Self> {
        let said = failure.to_string();
        let phrases = [
            ("has been disabled", Self::Disabled),
            ("domain is not running", Self::NotRunning),
            ("failed to get domain", Self::NotRunning),
            ("agent is not connected", Self::NoAgent),
            ("agent is not configured", Self::NoAgent),
            (QM_NOT_CONFIGURED, Self::NoAgent),
            (QM_NO_AGENT, Self::NoAgent),
            // After "VM 100". The configuration is on another host when a VM is migrating here.
            (" is not running", Self::NotRunning),
            (".conf' does not exist", Self::NotRunning),
        ];
        phrases.into_iter().find(|(phrase, _)| said.contains(phrase)).map(|(_, refusal)| refusal)
    }
}

/// Whether the guest, libvirt or the hook has only taken too long.
fn is_timeout(failure: &Failure) -> bool {
    let said = failure.to_string();
    let phrases = ["agent is not responding", "timed out", "Timed out", "deadline has elapsed", "got timeout"];
    said.contains(QM_NO_AGENT) || Refusal::of(failure).is_none() && phrases.iter().any(|phrase| said.contains(phrase))
}

/// How many file systems the agent has frozen or thawed, from "Froze 2 filesystem(s)" or "2".
fn count_in(printed: &str) -> Option<u32> {
    printed.split_whitespace().find_map(|word| word.parse().ok())
}

/// # Errors
/// When a guest could not be frozen or thawed.
pub fn run(command: &GuestCommand) -> Outcome {
    weft_admin::single_thread_runtime()?.block_on(async {
        match command {
            GuestCommand::Freeze => freeze().await,
            GuestCommand::Thaw => state::thaw_abandoned().await,
        }
    })
}

async fn freeze() -> Outcome {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).doing("read the list of images")?;
    let Request { images } = serde_json::from_str(&line)
        .map_err(|_| Failure::input("this is not for typing: add --freeze to `weft snapshot create` instead"))?;
    let (ended, input_ended) = tokio::sync::oneshot::channel();
    let wait = move || ended.send(std::io::copy(&mut std::io::stdin(), &mut std::io::sink()));
    std::thread::Builder::new().spawn(wait).doing("start a thread")?;
    let (targets, mut failures) = targets_of(images).await?;
    let mut state = State::take().await?;
    let mut interrupt = Interrupt::new()?;
    state.write(&targets)?;
    let limit = tokio::time::sleep(MOST_FROZEN);
    let frozen = join_all(targets.iter().map(|target| target.freeze(&state.file))).await;
    let (mut own, mut awaited, mut foreign, mut counted) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (target, (outcome, refusal)) in targets.into_iter().zip(frozen) {
        match (refusal, outcome) {
            (Some(Refusal::Disabled), _) if state.is_stuck(&target) => own.push(target),
            (Some(Refusal::Disabled), Err(why)) => foreign.push((target, why)),
            (Some(Refusal::NotRunning), _) => tell(&format!("{SKIPPED}{target} is paused or has stopped")),
            (Some(Refusal::NoAgent), Err(why)) if why.to_string().contains(QM_NOT_CONFIGURED) => failures.push(why),
            (Some(Refusal::NoAgent), _) if target.age().is_some_and(|age| age < BOOTS_WITHIN) => {
                tell(&format!("{SKIPPED}{target} has just started, and no guest agent answers in it"));
            }
            (Some(Refusal::NoAgent), outcome) => failures.extend(outcome.err()),
            (_, outcome) => {
                // An agent that has not answered at all may hang for good, and would delay every snapshot of this host.
                if !outcome.as_ref().is_err_and(|why| why.to_string().contains("agent is not responding")) {
                    awaited.push(target.clone());
                }
                if matches!(outcome, Ok(Some(0))) {
                    tell(&format!("{SKIPPED}the agent of {target} has frozen no file system"));
                }
                counted.extend(matches!(outcome, Ok(Some(1..))).then(|| target.clone()));
                failures.extend(outcome.err());
                own.push(target);
            }
        }
    }
    state.write(&own)?;
    tell(FROZEN);
    tokio::select! {
        _ = input_ended => {}
        _ = interrupt.told() => failures.push(Failure::failed("the guests were thawed early, by a signal")),
        () = limit => failures.push(Failure::failed(format!("the guests were thawed after {} s", MOST_FROZEN.as_secs()))),
    }
    match state.thaw(own, &awaited).await {
        Ok(unfrozen) => failures.extend(unfrozen.iter().filter(|target| counted.contains(target)).map(|target| {
            Failure::failed(format!(
                "{target} was no longer frozen at the end: another program thawed it, or it rebooted"
            ))
        })),
        Err(why) => failures.push(why),
    }
    for (target, why) in foreign {
        // The other program's freeze serves as well, if it has lasted.
        failures.extend((!target.is_frozen().await).then_some(why));
    }
    let failures: Vec<String> = failures.iter().map(Failure::to_string).collect();
    if failures.is_empty() { Ok(()) } else { Err(Failure::failed(failures.join("; "))) }
}

/// With a failure for each image that no guest is found for.
async fn targets_of(mut images: Vec<PathBuf>) -> Outcome<(Vec<Target>, Vec<Failure>)> {
    if !images.iter().all(|image| image.is_absolute()) {
        return Err(Failure::input("the images have to be named by absolute paths"));
    }
    let program = PathBuf::from(std::env::var_os("WEFT_FREEZE_HOOK").unwrap_or_else(|| "/etc/weft-freeze-hook".into()));
    if let Ok(hook) = program.metadata() {
        if ![0, rustix::process::geteuid().as_raw()].contains(&hook.uid()) || hook.mode() & 0o022 != 0 {
            let path = program.display();
            return Err(Failure::failed(format!(
                "other users can change {path}: type `chown root {path}; chmod 755 {path}`"
            )));
        }
        return Ok((vec![Target::Hook { program, images }], Vec::new()));
    }
    let file_of = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    let mut targets = Vec::new();
    for vm in qm::vms_of(&mut images)? {
        if proxmox::forbids_freeze(vm) {
            tell(&format!("{SKIPPED}the options of VM {vm} forbid a freeze"));
        } else {
            targets.push(Target::Proxmox(vm));
        }
    }
    if images.is_empty() || proxmox::is_installed() {
        for image in images {
            tell(&format!("{SKIPPED}no VM has {image:?} open, so a container or another program writes to it"));
        }
        return Ok((targets, Vec::new()));
    }
    for domain in call("virsh".as_ref(), &["list", "--name"], None).await?.lines().filter(|name| !name.is_empty()) {
        // It may have stopped meanwhile.
        let Ok(disks) = call("virsh".as_ref(), &["-q", "domblklist", "--domain", domain], None).await else { continue };
        let disks: Vec<_> =
            disks.lines().filter_map(|line| file_of(Path::new(line[line.find('/')?..].trim_end()))).collect();
        if images.extract_if(.., |image| file_of(image).is_some_and(|file| disks.contains(&file))).count() > 0 {
            targets.push(Target::Domain(domain.to_owned()));
        }
    }
    let unknown = |image| {
        Failure::failed(format!("no libvirt domain has the disk {image:?}: write a hook in {}", program.display()))
    };
    Ok((targets, images.into_iter().map(unknown).collect()))
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Domain(name) => write!(f, "VM {name}"),
            Self::Proxmox(vm) => write!(f, "VM {vm}"),
            Self::Hook { program, .. } => write!(f, "a guest of {}", program.display()),
        }
    }
}

impl Target {
    /// Returns for how many file systems it was done, if that is known.
    async fn order(&self, verb: &str, lock: Option<&File>) -> Outcome<Option<u32>> {
        let printed = match self {
            Self::Domain(name) => call("virsh".as_ref(), &[&format!("domfs{verb}")[..], "--domain", name], lock).await,
            Self::Proxmox(vm) => qm::order(*vm, verb, lock).await,
            Self::Hook { program, images } => {
                let words: Vec<&OsStr> = [verb.as_ref()].into_iter().chain(images.iter().map(AsRef::as_ref)).collect();
                return call(program, &words, lock).await.map(|_| None);
            }
        };
        Ok(count_in(&printed?))
    }

    async fn freeze(&self, lock: &File) -> (Outcome<Option<u32>>, Option<Refusal>) {
        let outcome = self.order("freeze", Some(lock)).await;
        let refusal = match (self, outcome.as_ref().err().and_then(Refusal::of)) {
            (Self::Hook { .. }, _) => None,
            (Self::Proxmox(vm), Some(Refusal::NoAgent)) if qm::is_paused(*vm).await => Some(Refusal::NotRunning),
            (_, refusal) => refusal,
        };
        (outcome, refusal)
    }

    async fn is_frozen(&self) -> bool {
        match self {
            Self::Domain(name) => {
                let words = ["qemu-agent-command", "--domain", name, r#"{"execute":"guest-fsfreeze-status"}"#];
                call("virsh".as_ref(), &words, None).await.is_ok_and(|status| status.contains("\"frozen\""))
            }
            Self::Proxmox(vm) => qm::order(*vm, "status", None).await.is_ok_and(|status| status == "frozen"),
            Self::Hook { .. } => false,
        }
    }

    fn age(&self) -> Option<Duration> {
        match self {
            Self::Domain(name) => weft_ha::libvirt::age_of(name),
            Self::Proxmox(vm) => proxmox::age_of(*vm),
            Self::Hook { .. } => None,
        }
    }
}

/// Returns what the program printed. With `lock` as its standard input, a freeze that outlives this process ends before any thaw begins.
async fn call(program: &Path, words: &[impl AsRef<OsStr>], lock: Option<&File>) -> Outcome<String> {
    let shown =
        words.iter().fold(program.display().to_string(), |line, word| format!("{line} {}", word.as_ref().display()));
    let doing = format!("run `{}`", shown.escape_debug());
    let input = lock.map(File::try_clone).transpose().doing(&doing)?.map_or_else(Stdio::null, Stdio::from);
    let mut command = tokio::process::Command::new(program);
    // `Refusal` reads its messages.
    command.envs((program == Path::new("virsh")).then_some(("LC_ALL", "C.UTF-8"))).env_remove("LANGUAGE");
    command.args(words).stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let child = command.spawn().doing(&doing)?;
    let output = tokio::time::timeout(COMMAND_PATIENCE, child.wait_with_output()).await.doing(&doing)?.doing(&doing)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr).split_whitespace().take(60).collect::<Vec<_>>().join(" ");
    Err(Failure::failed(format!("could not {doing} ({}): {said}", output.status)))
}
