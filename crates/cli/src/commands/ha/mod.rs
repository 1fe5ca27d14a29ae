//! `weft ha`: its command line, and what its commands share. They need no more than the identity of a hypervisor.

mod forget;
mod leave;
mod linger;
mod maintenance;
mod predecessor;
mod protect;
mod remote;
mod sync;

use super::Context;
use crate::interrupt::Interrupt;
use crate::locate;
use crate::output::Listing;
use clap::Subcommand;
use std::io::{IsTerminal as _, Read as _};
use weft_client::{Client, ConnectOptions};
use weft_command::mount_status::MountStatus;
use weft_command::{Failure, Outcome, While};
use weft_ha::overview::VmState;
use weft_ha::record::Wanted;
use weft_health::ProtectedVms;

const PROGRAM: &str = "weft ha";

#[derive(Subcommand)]
pub enum HaCommand {
    /// Protect a VM of this host's libvirt, or change its settings
    Add(protect::AddArguments),
    /// Stop protecting a VM; it keeps running
    Remove {
        /// Name of the libvirt domain
        name: String,
    },
    /// Start a protected VM on the first host that can, also after its starts have failed
    Start {
        /// Name of the libvirt domain
        name: String,
    },
    /// Shut a protected VM down; it is destroyed if it still runs after its --shutdown-time
    Stop {
        /// Name of the libvirt domain
        name: String,
    },
    /// List the protected VMs, their hosts and their standbys; exit code 1 when one is down
    List,
    /// Copy this host's definitions of protected VMs to the other hosts, over your own ssh
    Sync(sync::Arguments),
    /// Forget a host that is gone for good, with the warnings about it
    Forget {
        /// Its name, as `weft ha list` shows it
        host: String,
    },
    /// weft-ha-leave.service runs this while the host shuts down
    #[command(hide = true)]
    Leave(remote::Remote),
    /// weft-ha-linger.service runs this before the node stops
    #[command(hide = true)]
    Linger,
    /// Migrate all protected VMs off this host and start none here, or end that
    Maintenance(maintenance::Arguments),
    /// Guard this host's protected VMs, and stand by for those of others; weft-ha.service runs this
    Run,
    /// libvirt runs this
    #[command(hide = true)]
    Hook {
        /// Name of the libvirt domain
        name: String,
        /// What libvirt is about to do
        operation: String,
    },
}

/// # Errors
/// As the commands say.
pub fn run(context: Context<'_>, command: &HaCommand) -> Outcome {
    match command {
        HaCommand::Add(arguments) => protect::add(context, arguments),
        HaCommand::Remove { name } => protect::remove(context, name),
        HaCommand::Start { name } => protect::want(context, name, Wanted::Running),
        HaCommand::Stop { name } => protect::want(context, name, Wanted::Stopped),
        HaCommand::Sync(arguments) => sync::run(context, arguments),
        HaCommand::Forget { host } => forget::run(context, host),
        HaCommand::Leave(remote) => leave::run(remote),
        HaCommand::Linger => linger::run(),
        HaCommand::List => list(context),
        HaCommand::Maintenance(arguments) => maintenance::run(context, arguments),
        HaCommand::Run => block_on(async {
            let mut interrupt = Interrupt::new()?;
            weft_ha::run(async { drop(interrupt.told().await) }).await
        }),
        HaCommand::Hook { name, operation } => {
            let mut xml = String::new();
            std::io::stdin().read_to_string(&mut xml).doing("read the domain's XML")?;
            block_on(weft_ha::hook::run(name, operation, &xml))
        }
    }
}

fn block_on<T>(work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    weft_client::block_on(work).doing("start")?
}

fn local_mounts() -> Outcome<Vec<MountStatus>> {
    if !rustix::process::geteuid().is_root() {
        return Err(Failure::failed("this needs root: run it again with `sudo`"));
    }
    let all = MountStatus::attached().doing("read the status of this host's mounts")?;
    Ok(all.into_iter().filter(MountStatus::has_process).collect())
}

/// One mount of each volume.
fn local_volumes() -> Outcome<Vec<MountStatus>> {
    let (mut mounts, mut volumes) = (local_mounts()?, std::collections::BTreeSet::new());
    mounts.retain(|mount| volumes.insert((mount.identity.clone(), mount.volume.clone())));
    if mounts.is_empty() {
        return Err(Failure::input("this host has no Weft mount: type this on the hypervisor itself"));
    }
    Ok(mounts)
}

/// No, unless a person at a terminal says yes.
fn agrees(question: &str) -> bool {
    if !(std::io::stdin().is_terminal() && std::io::stderr().is_terminal()) {
        return false;
    }
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).is_ok()
        && ["y", "yes"].iter().any(|yes| answer.trim().eq_ignore_ascii_case(yes))
}

/// Ends the session, whatever became of the work.
async fn closing<T>(client: Client, work: impl AsyncFnOnce(&Client) -> Outcome<T>) -> Outcome<T> {
    let outcome = crate::sessions::until_interrupted(work(&client)).await;
    let closed = client.close().await.doing("end the session");
    outcome.and_then(|done| closed.map(|()| done))
}

async fn connect(context: Context<'_>, volume: &str) -> Outcome<Client> {
    let identity = locate::identity_directory(context.cluster)?;
    let options = ConnectOptions { fail_after: Some(weft_admin::PATIENCE), ..ConnectOptions::new(identity) };
    Client::connect(&options, volume, PROGRAM).await.doing(format!("open volume `{volume}`"))
}

/// # Errors
/// When the cluster does not answer.
pub fn unprotect(context: Context<'_>, vm: &VmState) -> Outcome {
    block_on(async {
        closing(connect(context, &vm.volume).await?, async |client| protect::remove_record(client, &vm.name).await)
            .await
    })
}

/// # Errors
/// When the cluster does not answer.
pub fn protected(context: Context<'_>) -> Outcome<Vec<VmState>> {
    let admin = context.connect()?;
    if admin.is_client() {
        crate::rights::say_only_own_volumes(context.cluster);
    }
    let volumes: Vec<_> = admin.volumes()?.into_iter().map(|volume| volume.record).collect();
    let read = ProtectedVms::read(&admin, &volumes);
    match read.unknown.first() {
        Some((volume, why)) => Err(Failure::failed(format!("could not read the protected VMs of {volume}: {why}"))),
        None => Ok(read.vms),
    }
}

fn list(context: Context<'_>) -> Outcome {
    let all = protected(context)?;
    let troubles: Vec<(bool, String)> = all.iter().filter_map(VmState::trouble).collect();
    context.audience.show(&all, |all| {
        let empty = "no protected VMs: run `weft ha add NAME` on the host of one";
        let mut table = Listing::new(&["vm", "volume", "state", "host", "standbys"], empty).compact().without_rules();
        for vm in all {
            let standbys = if vm.standbys.is_empty() { "none".to_owned() } else { vm.standbys.join(", ") };
            let host = vm.host.clone().unwrap_or("-".to_owned());
            table.row([vm.name.clone(), vm.volume.clone(), vm.state.name().to_owned(), host, standbys]);
        }
        let warnings = troubles.iter().filter(|(is_down, _)| !is_down).map(|(_, what)| format!("\nwarning: {what}"));
        let further = all.iter().flat_map(VmState::warnings).map(|(_, what)| format!("\nwarning: {what}"));
        let mut hindered = std::collections::BTreeMap::<&str, Vec<&str>>::new();
        for vm in all.iter().filter(|vm| !vm.standbys.is_empty() || vm.trouble().is_none()) {
            vm.obstacles.iter().for_each(|why| hindered.entry(why).or_default().push(&vm.name));
        }
        let mut unmovable = std::collections::BTreeMap::<&str, Vec<&str>>::new();
        for vm in all {
            vm.unmovable.iter().for_each(|why| unmovable.entry(why).or_default().push(&vm.name));
        }
        let notes = hindered.iter().map(|(why, names)| format!("\nnote: VM {}: {why}", names.join(", ")));
        let notes = notes.chain(unmovable.iter().map(|(why, names)| {
            format!("\nnote: VM {} would be shut down and not migrated at a reboot, because {why}", names.join(", "))
        }));
        table.finish() + &notes.chain(warnings).chain(further).collect::<String>()
    })?;
    let problems: Vec<String> = troubles.into_iter().filter(|(is_down, _)| *is_down).map(|(_, what)| what).collect();
    crate::sessions::fail_with(&problems)
}
