//! `weft snapshot create`, with the commands that freeze and thaw guests. `--after` runs whatever became of the snapshot.

use super::{Row, files_of, in_volume};
use crate::commands::{Context, links};
use crate::guests::ClusterGuests;
use crate::interrupt::Interrupt;
use crate::locate;
use crate::place::Place;
use rustix::process::{Pid, Signal, kill_process_group};
use std::ffi::OsString;
use std::process::Stdio;
use std::time::Duration;
use weft_backup::freeze::{self, GuestState};
use weft_backup::{Error, snapshots};
use weft_command::{Failure, Outcome, While};
use weft_volume::{SnapshotMark, Volume};

/// A freeze that hangs must not keep the thaw from running.
const HOOK_PATIENCE: Duration = Duration::from_secs(300);

#[derive(clap::Args)]
pub struct Arguments {
    /// A volume, or a directory or file in it
    #[arg(value_name = "VOLUME[/PATH]")]
    place: OsString,
    /// Name of the snapshot
    name: String,
    /// Protect the snapshot from deletion
    #[arg(long)]
    protect: bool,
    /// Freeze the file systems of running guests for the snapshot; exit code 1 if that fails
    #[arg(long)]
    freeze: bool,
    /// Command to run first, for example `virsh domfsfreeze VM`; no snapshot is taken if it fails
    #[arg(long, value_name = "COMMAND")]
    before: Option<String>,
    /// Command to run afterwards, even after a failure, for example `virsh domfsthaw VM`
    #[arg(long, value_name = "COMMAND")]
    after: Option<String>,
    /// Take the snapshot even if less than a tenth of the volume is free
    #[arg(long)]
    force: bool,
}

pub fn run(context: Context<'_>, arguments: &Arguments) -> Outcome {
    let mut after = arguments.after.as_deref();
    let outcome = create(context, arguments, &mut after);
    // The caller may have frozen the guest itself, so a refusal thaws too.
    let thawed = weft_admin::single_thread_runtime()?.block_on(hook("--after", after));
    outcome.map_err(|failure| with_hook(failure, &thawed))
}

/// Takes `after` when it runs it.
fn create(context: Context<'_>, arguments: &Arguments, after: &mut Option<&str>) -> Outcome {
    let (typed, name) = (Place::parse(&arguments.place)?, &arguments.name);
    in_volume(context, &typed.volume, async |volume| {
        let place = links::follow(volume, &typed).await?;
        check(volume, &place, arguments).await?;
        let mut interrupt = Interrupt::new()?;
        let taking = async {
            hook("--before", arguments.before.as_deref())
                .await
                .map_err(|why| Failure::failed(format!("no snapshot was taken: {why}")))?;
            if !arguments.freeze {
                return Ok((snapshots::take(volume, &place.path, name).await?, None));
            }
            let identity = locate::identity_directory(context.cluster)?;
            let (taken, freeze) = freeze::take_frozen(volume, &place.path, name, &ClusterGuests(&identity)).await?;
            Ok((taken, freeze.guests))
        };
        let taken = tokio::select! {
            taken = taking => taken,
            failure = interrupt.told() => Err(failure.saying("interrupted: `weft snapshot list` shows whether the snapshot was taken")),
        };
        let thawed = hook("--after", after.take()).await;
        let (mut snapshot, guests) = taken.map_err(|failure| with_hook(failure, &thawed))?;
        if arguments.protect {
            let marked = volume.mark_snapshot(name, SnapshotMark::Protect).await;
            marked
                .doing(format!("protect snapshot `{name}`, which was taken"))
                .map_err(|failure| with_hook(failure, &thawed))?;
            snapshot.protected = true;
        }
        thawed.map_err(|why| Failure::failed(format!("snapshot `{name}` was taken, but {why}")))?;
        if guests == Some(GuestState::NotFrozen) {
            return Err(Failure::failed(format!(
                "snapshot `{name}` was taken, but not all guests were frozen: see above"
            )));
        }
        links::tell_if_followed(&typed, &place);
        links::warn_of_snapshot(volume, name).await;
        let holds = files_of(snapshot.files.into(), snapshot.size_bytes);
        context
            .audience
            .show(&Row { guests, ..Row::of(&snapshot) }, |_| format!("took snapshot {name} of {place}: {holds}"))
    })
}

/// What can be known is refused before a guest is frozen for it.
async fn check(volume: &Volume, place: &Place, arguments: &Arguments) -> Outcome {
    snapshots::check_name(&arguments.name)?;
    snapshots::check_source(volume, &place.path).await?;
    if snapshots::list(volume).await?.iter().any(|other| other.name == arguments.name) {
        return Err(Error::NameTaken(arguments.name.clone()).into());
    }
    match snapshots::check_room(volume).await {
        Err(Error::LittleRoom { .. }) if arguments.force => Ok(()),
        Err(little @ Error::LittleRoom { .. }) => Err(Failure::failed(format!("{little}, or add --force"))),
        checked => Ok(checked?),
    }
}

fn with_hook(failure: Failure, hook: &Outcome) -> Failure {
    let Err(also) = hook else { return failure };
    let sentence = format!("{failure}; also, {also}");
    failure.saying(sentence)
}

/// A shell with all that it has started. What is given up on must not freeze a guest after the thaw.
struct Group(tokio::process::Child);

impl Drop for Group {
    fn drop(&mut self) {
        // It has no id once it was waited for.
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

async fn hook(flag: &str, command: Option<&str>) -> Outcome {
    let Some(command) = command else { return Ok(()) };
    let doing = format!("run the command of {flag}");
    let mut shell = tokio::process::Command::new("/bin/sh");
    // Standard output is for the result alone. In a group of its own, Ctrl-C does not reach a thaw.
    shell.args(["-c", command]).stdin(Stdio::null()).stdout(std::io::stderr()).process_group(0);
    let mut group = Group(shell.spawn().doing(&doing)?);
    let Ok(status) = tokio::time::timeout(HOOK_PATIENCE, group.0.wait()).await else {
        return Err(Failure::failed(format!("the command of {flag} was stopped after {} s", HOOK_PATIENCE.as_secs())));
    };
    let status = status.doing(&doing)?;
    if status.success() { Ok(()) } else { Err(Failure::failed(format!("the command of {flag} failed ({status})"))) }
}
