//! libvirt's hook: admits a start or a migration of a protected VM, records it, and hands the guest to the guard.
//!
//! Guarantees: a domain that is not protected needs no session and is never refused for its definition; the hook never calls libvirt, which
//! waits for it. libvirt runs this through a script, which ignores a failure unless the VM is marked or `FOUND` was printed.

mod marks;
#[cfg(test)]
mod tests;

pub(crate) use marks::DIRECTORY as STATE_DIRECTORY;
pub use marks::Marks;

use crate::admission::{Arrival, Offer, admit};
use crate::definition::{Definition, Placed};
use crate::guard::{self, Guest, Order};
use crate::record::{Holder, Vm};
use crate::writers::Writers;
use crate::{LEAVING_MARK, endings, store};
use rustix::process::Signal;
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;
use weft_client::{Client, boot_time};
use weft_command::mount_status::MountStatus;
use weft_command::process::ProcessName;
use weft_command::{Failure, Outcome, While};

const DIRECTORY: &str = "/etc/libvirt/hooks/qemu.d";
const NAME: &str = "weft-ha";
/// Of the monolithic daemon and of the modular one.
const DAEMONS: [(&str, &str); 2] = [("libvirtd", "/run/libvirtd.pid"), ("virtqemud", "/run/virtqemud.pid")];
/// Exists in the guard's directory while a running libvirt may not know the hook, so that a restarted agent finishes the installation.
const UNLOADED: &str = "hook-unloaded";
const RELOAD_PAUSE: Duration = Duration::from_secs(2);
const PATIENCE: Duration = Duration::from_secs(30);
const SCRIPT: &str = include_str!("../../cli/package/libvirt-hook");
/// The script looks for this line.
const FOUND: &str = "weft: the VM is protected";
/// The beginning of an earlier release's script, which passes every failure of the program on to libvirt.
const EARLIER_SCRIPT: &str = "#!/bin/sh\n# Written by `weft ha run`.";

fn script_for(program: &Path) -> String {
    SCRIPT.replacen("/usr/bin/weft", &program.to_string_lossy().replace('\'', r"'\''"), 1)
}

fn installed_script() -> String {
    std::fs::read_to_string(Path::new(DIRECTORY).join(NAME)).unwrap_or_default()
}

/// Returns whether it has changed.
fn write_script() -> io::Result<bool> {
    let script = script_for(&std::env::current_exe()?);
    if installed_script() == script {
        return Ok(false);
    }
    std::fs::create_dir_all(DIRECTORY)?;
    // libvirt runs every executable file of that directory, so the draft is outside.
    let draft = Path::new(DIRECTORY).with_file_name(format!(".{NAME}.{}", std::process::id()));
    let written = std::fs::File::create(&draft).and_then(|mut file| {
        file.write_all(script.as_bytes())?;
        file.set_permissions(std::fs::Permissions::from_mode(0o755))?;
        // A hook that is empty after a power loss would fail for every guest.
        file.sync_all()
    });
    let renamed = written.and_then(|()| std::fs::rename(&draft, Path::new(DIRECTORY).join(NAME)));
    renamed.map(|()| true).inspect_err(|_| drop(std::fs::remove_file(&draft)))
}

/// Writes the hook unless it is there, and has libvirt look for hooks again. A first installation waits for a running libvirt to answer.
pub(crate) async fn install() -> io::Result<()> {
    let (script, unloaded) = (Path::new(DIRECTORY).join(NAME), Path::new(guard::DIRECTORY).join(UNLOADED));
    if !script.metadata().is_ok_and(|file| file.permissions().mode() & 0o100 != 0) {
        std::fs::write(&unloaded, "")?;
    }
    if write_script()? {
        tracing::info!(file = %script.display(), "installed libvirt's hook");
    }
    if !unloaded.exists() {
        return Ok(());
    }
    // Until it answers, a starting daemon dies of the signal or ignores it. One that starts later finds the hook by itself.
    loop {
        let daemons = running_daemons();
        let answer = if daemons.is_empty() { Ok(()) } else { crate::libvirt::domains().await.map(drop) };
        let Err(why) = answer else {
            for daemon in daemons {
                daemon.signal(Signal::HUP);
            }
            return std::fs::remove_file(unloaded);
        };
        tracing::warn!("waiting for libvirt, which has to load the hook: {why}");
        tokio::time::sleep(RELOAD_PAUSE).await;
    }
}

pub(crate) fn running_daemons() -> Vec<ProcessName> {
    let running = |(name, pid_file): (&str, &str)| {
        let daemon = ProcessName::of(std::fs::read_to_string(pid_file).ok()?.trim().parse().ok()?)?;
        (std::fs::read_to_string(format!("/proc/{}/comm", daemon.pid)).ok()?.trim() == name).then_some(daemon)
    };
    DAEMONS.into_iter().filter_map(running).collect()
}

/// `operation` is libvirt's word, and `xml` the domain.
///
/// # Errors
/// When the start has to be refused.
pub async fn run(name: &str, operation: &str, xml: &str) -> Outcome {
    if installed_script().starts_with(EARLIER_SCRIPT) {
        // The agent may be disabled, or not restarted since the upgrade. The next call tries again.
        let _ = write_script();
    }
    let arrival = match operation {
        "prepare" => Arrival::Start,
        "migrate" => Arrival::Migration,
        "restore" => Arrival::Restore,
        "started" => return started(name, xml),
        "release" => {
            Guest::forget(name);
            return Ok(());
        }
        _ => return Ok(()),
    };
    Guest::forget(name);
    let mounts = MountStatus::attached().doing("read the status of this host's mounts")?;
    let definition = Definition::parse(xml).map_err(Failure::failed)?;
    let Some(mount) = definition.mount(&mounts) else { return unless_protected_elsewhere(name) };
    match marks::record_of(name, &mount.mount_point).symlink_metadata().map_err(|error| error.kind()) {
        Ok(_) => eprintln!("{FOUND}"),
        Err(io::ErrorKind::NotFound | io::ErrorKind::InvalidFilename) => return unless_protected_elsewhere(name),
        // The mount is fenced or dead, so only the cluster knows.
        Err(_) => {}
    }
    let client = store::connect(mount, "weft ha hook", Some(PATIENCE)).await?;
    let admitted = arrive(&client, name, (&definition, &mounts), arrival).await;
    // An unclosed session ends by its lease.
    let _ = client.close().await;
    let Some(vm) = admitted? else { return Ok(()) };
    Marks::of_this_host().set(name, &mount.mount_point);
    Guest { process: None, ..Guest::new(name, mount, &vm, Vec::new()) }.store().doing("note the guest")
}

/// For a domain that has no record where its disks are. If they were moved there, another host could run it from the old ones.
fn unless_protected_elsewhere(name: &str) -> Outcome {
    let is_there = |record: &std::path::PathBuf| {
        !record.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    };
    let Some(record) = Marks::of_this_host().record(name).filter(is_there) else {
        Marks::of_this_host().remove(name);
        return Ok(());
    };
    eprintln!("{FOUND}");
    let (name, place) = (weft_command::shell_word(name.as_bytes()), record.ancestors().nth(2).unwrap_or(&record));
    Err(Failure::input(format!(
        "VM {name} is protected by weft ha in {}, and this definition has its disks elsewhere: if they are its latest, run `weft ha add {name}` or `weft ha remove {name}`",
        place.display()
    )))
}

/// Returns the record of a protected VM.
async fn arrive(
    client: &Client,
    name: &str,
    (definition, mounts): (&Definition, &[MountStatus]),
    arrival: Arrival,
) -> Outcome<Option<Vm>> {
    let change = async |record: &mut Option<Vm>| {
        let Some(vm) = record else { return Ok(None) };
        eprintln!("{FOUND}");
        let Placed { mount, disks } = definition.place(mounts).map_err(|why| {
            Failure::input(format!("VM {name} is protected by weft ha, and {why}, or type `weft ha remove {name}`"))
        })?;
        // The connection and the record's lock may have taken longer than the lease that was read before them.
        let current = MountStatus::attached().doing("read the status of this host's mounts")?;
        let current = current.iter().find(|it| it.mount_point == mount.mount_point);
        if guard::order(mount.session, current, boot_time()) != Order::Run {
            let shown = mount.mount_point.display();
            return Err(Failure::failed(format!("the mount at {shown} has no lease: see `weft cluster health`")));
        }
        if arrival == Arrival::Migration && Path::new(LEAVING_MARK).exists() {
            return Err(Failure::failed(format!("{} is shutting down: migrate to another host", mount.host)));
        }
        let lives = store::lives(&store::asking(client), client.volume().id).await.doing("list the sessions")?;
        let me = Holder { host: mount.host.clone(), session: mount.session };
        if let Some(ended) =
            endings::account(client, (name, vm), mount, mounts).await.doing("read the locks of its disks")?
        {
            *vm = ended;
        }
        let writers = Writers { client, mount_point: &mount.mount_point };
        let loss = writers.doubt(vm, &lives).await.doing("read the locks of its disks")?;
        vm.evidence.doubt = vm.evidence.doubt.take().or(loss);
        let has_them = |earlier: Definition| earlier.place(mounts).is_ok_and(|placed| placed.disks == disks);
        let is_of_snapshot = disks != vm.disks && crate::libvirt::snapshot_definitions(name).any(has_them);
        let tpm_state = definition.footprint(mount, mounts).tpm_state;
        let layout = definition.layout(mount, mounts);
        let offer = Offer { disks: &disks, layout: Some(&layout), is_of_snapshot, tpm_state: tpm_state.as_deref() };
        *vm = admit(name, vm, (&me, offer), &lives, arrival).map_err(Failure::input)?;
        endings::forget(name);
        // A dead host has left them behind, and libvirt 9 would refuse the start. It says why if this fails.
        definition
            .transient_overlays(name)
            .filter(|_| vm.target.is_none())
            .for_each(|overlay| drop(std::fs::remove_file(overlay)));
        Ok(Some(vm.clone()))
    };
    store::update(client, name, change).await.doing(format!("record VM {name}"))?
}

fn started(name: &str, xml: &str) -> Outcome {
    let Some(guest) = Guest::load(name) else { return Ok(()) };
    let taps = Definition::parse(xml).map_err(Failure::failed)?.taps;
    Guest { process: crate::libvirt::process_of(name), taps, ..guest }.store().doing("note the guest")
}
