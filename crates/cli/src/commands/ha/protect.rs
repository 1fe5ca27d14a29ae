//! `weft ha add | remove | start | stop`: each changes the record of one VM, and the agents do the rest.

use super::predecessor::Predecessor;
use super::{Context, PROGRAM, agrees, block_on, closing, connect, local_mounts, protected};
use std::time::{Duration, Instant};
use weft_client::Client;
use weft_command::{Failure, Outcome, While, units};
use weft_ha::decision::Domain;
use weft_ha::definition::Placed;
use weft_ha::guard::Guest;
use weft_ha::hook::Marks;
use weft_ha::libvirt::{self, Version};
use weft_ha::overview::{self, State, VmState};
use weft_ha::record::{
    Holder, LEAST_GRACE, LEAST_SHUTDOWN_TIME, MOST_GRACE, MOST_NAME_BYTES, MOST_SHUTDOWN_TIME, MOST_VMS, Obstacle,
    Priority, Vm, Wanted,
};
use weft_ha::store::{self, Records};
use weft_types::EventKind;

/// Each agent looks once a second, and needs two looks to check a new VM.
const AGENTS_LOOK_WITHIN: Duration = Duration::from_secs(6);
const LOOK_EVERY: Duration = Duration::from_millis(250);
const MOST_HOSTS: usize = 64;

#[derive(clap::Args)]
pub struct AddArguments {
    /// Name of the libvirt domain
    name: String,
    /// The hosts that may start it, the preferred one first, or `all` [default: all]
    #[arg(long, value_name = "HOST,...", value_delimiter = ',')]
    hosts: Option<Vec<String>>,
    /// How long its host may be silent before another one starts it; 15s to 1h [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_grace)]
    grace: Option<Duration>,
    /// How long it may take to shut down before it is destroyed; 10s to 6h [default: 3m]
    #[arg(long, value_name = "DURATION", value_parser = parse_shutdown_time)]
    shutdown_time: Option<Duration>,
    /// high, normal or low: a VM of a higher priority starts first, and gets free memory first [default: normal]
    #[arg(long, value_parser = parse_priority)]
    priority: Option<Priority>,
    /// Protected VMs of the same volume that are to run on other hosts, or `none`
    #[arg(long, value_name = "VM,...", value_delimiter = ',')]
    apart: Option<Vec<String>>,
    /// Also copy its definition to the other hosts, as `weft ha sync` does
    #[arg(long)]
    sync: bool,
    /// Do not ask before accepting the disks of a VM that is held back, or before --sync undoes a change on another host
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    remote: super::remote::Remote,
}

fn parse_priority(text: &str) -> Result<Priority, &'static str> {
    serde_json::from_value(text.trim().to_lowercase().into()).map_err(|_| "it has to be high, normal or low")
}

fn partners(name: &str, typed: &[String], records: &Records) -> Outcome<Vec<String>> {
    let partners = typed.iter().map(|it| it.trim().to_owned()).filter(|it| !it.is_empty() && it != "none");
    let partners: std::collections::BTreeSet<String> = partners.collect();
    match partners.iter().find(|it| !records.vms.contains_key(*it) || *it == name) {
        Some(other) => Err(Failure::input(format!(
            "--apart names {}, which is no other protected VM of this volume: see `weft ha list`",
            other.escape_debug()
        ))),
        None => Ok(partners.into_iter().collect()),
    }
}

/// The rule holds for both VMs, so it has to leave the other records too.
async fn end_apart(client: &Client, name: &str, records: &Records) -> Outcome {
    for (other, _) in records.vms.iter().filter(|(_, vm)| vm.settings.apart.iter().any(|it| it == name)) {
        let change =
            async |record: &mut Option<Vm>| record.iter_mut().for_each(|vm| vm.settings.apart.retain(|it| it != name));
        store::update(client, other, change).await.doing(format!("record VM {other}"))?;
    }
    Ok(())
}

/// libvirt lists them only for a running domain.
fn backing_files(disk: &std::path::Path) -> Option<Vec<std::path::PathBuf>> {
    let mut info = std::process::Command::new("qemu-img");
    let info = info
        .args(["info", "--force-share", "--backing-chain", "--output=json", "-f", "qcow2"])
        .arg(disk)
        .output()
        .ok()?;
    let chain: Vec<serde_json::Value> = serde_json::from_slice(&info.stdout).ok()?;
    let bases = chain.iter().filter_map(|image| image["full-backing-filename"].as_str());
    Some(bases.filter(|base| base.starts_with('/')).map(Into::into).collect())
}

fn parse_seconds(text: &str) -> Result<Duration, String> {
    text.parse().map(Duration::from_secs).or_else(|_| units::parse_duration(text)).map_err(|why| why.to_string())
}

fn parse_shutdown_time(text: &str) -> Result<Duration, String> {
    let time = Some(parse_seconds(text)?).filter(|time| (LEAST_SHUTDOWN_TIME..=MOST_SHUTDOWN_TIME).contains(time));
    time.ok_or_else(|| "it has to be from 10s to 6h".to_owned())
}

/// Only a person can know which files have the latest writes of a VM that is held back.
fn accept(name: &str, doubt: &str, disks: &[String]) -> Outcome {
    let what = format!("VM {name} is held back, because {doubt}. This host defines it with {}", disks.join(", "));
    let what = what.replace(char::is_control, "?");
    if agrees(&format!("{what}.\nWhatever it wrote to other files would be missing. Accept these disks?")) {
        return Ok(());
    }
    Err(Failure::input(format!(
        "{what}: if these have its latest writes, add --yes, and otherwise correct them with `virsh edit` first"
    )))
}

fn parse_grace(text: &str) -> Result<Duration, String> {
    let grace = parse_seconds(text)?;
    let wrong =
        || "it has to be from 15s to 1h: a host's lease lasts 10 s, and its guests have to be stopped first".to_owned();
    (LEAST_GRACE..=MOST_GRACE).contains(&grace).then_some(grace).ok_or_else(wrong)
}

fn allowed_hosts(typed: &[String]) -> Outcome<Vec<String>> {
    let mut hosts: Vec<String> = Vec::new();
    for host in typed.iter().map(|host| host.trim()).filter(|host| !host.is_empty()) {
        if !hosts.iter().any(|known| known == host) {
            hosts.push(host.to_owned());
        }
    }
    if hosts.is_empty() || hosts.len() > MOST_HOSTS || hosts.iter().any(|host| host.len() > MOST_NAME_BYTES) {
        return Err(Failure::input(format!(
            "--hosts needs 1 to {MOST_HOSTS} host names as `hostname` prints them, or `all`"
        )));
    }
    Ok(if hosts == ["all"] { Vec::new() } else { hosts })
}

/// Also refuses a cluster that is not upgraded yet.
async fn read(client: &Client) -> Outcome<(Records, Vec<VmState>)> {
    let (mut records, ask, volume) = (Records::default(), store::asking(client), client.volume());
    records.refresh(&ask, volume.id).await.doing("read the protected VMs")?;
    let lives = store::lives(&ask, volume.id).await.doing("read the protected VMs")?;
    let states = overview::of(&volume.name, &records, &lives);
    Ok((records, states))
}

async fn state_of(client: &Client, name: &str) -> Outcome<VmState> {
    let found = read(client).await?.1.into_iter().find(|vm| vm.name == name);
    found.ok_or_else(|| not_protected(name))
}

pub(super) fn not_protected(name: &str) -> Failure {
    Failure::input(format!("VM {} is not protected: `weft ha list` shows those that are", name.escape_debug()))
}

pub fn add(context: Context<'_>, arguments: &AddArguments) -> Outcome {
    let (name, mounts) = (arguments.name.as_str(), local_mounts()?);
    let hosts = arguments.hosts.as_deref().map(allowed_hosts).transpose()?;
    block_on(async {
        let domains = libvirt::domains().await.map_err(Failure::failed)?;
        let unknown = || {
            Failure::input(format!("this host's libvirt has no domain {}: see `virsh list --all`", name.escape_debug()))
        };
        let domain = *domains.get(name).ok_or_else(unknown)?;
        let refused = |why: String| Failure::input(format!("VM {} cannot be protected: {why}", name.escape_debug()));
        if name.len() > MOST_NAME_BYTES || name.contains(char::is_control) {
            return Err(refused(format!(
                "give it a printable name of at most {MOST_NAME_BYTES} bytes with `virsh domrename`"
            )));
        }
        if libvirt::has_autostart(name) {
            return Err(refused(format!(
                "libvirt would start it at boot wherever it runs: type `virsh autostart --disable {name}`"
            )));
        }
        let version = if matches!(domain, Domain::Off(_)) { Version::Persistent } else { Version::Live };
        let mut definition = libvirt::definition(name, version).await.map_err(Failure::failed)?;
        let Placed { mount, disks } = definition.place(&mounts).map_err(refused)?;
        let me = Holder { host: mount.host.clone(), session: mount.session };
        let next = libvirt::definition(name, Version::Persistent).await.map_err(Failure::failed)?;
        if version == Version::Persistent {
            definition.backing_files.extend(next.qcow2_disks.iter().filter_map(|disk| backing_files(disk)).flatten());
        }
        let predecessor = Predecessor::find(name, &next, mount).await?;
        closing(store::connect(mount, PROGRAM, Some(weft_admin::PATIENCE)).await?, async |client| {
            let (records, before) = read(client).await?;
            if records.vms.len() >= MOST_VMS && !records.vms.contains_key(name) {
                return Err(refused(format!("a volume has at most {MOST_VMS} protected VMs: use a second volume")));
            }
            if definition.lacks_nvram && !records.vms.contains_key(name) {
                return Err(refused(format!(
                    "libvirt would keep its UEFI variables on this host: add <nvram>{}/{name}.vars</nvram> to its <os> with `virsh edit {name}`",
                    mount.mount_point.display()
                )));
            }
            if next.has_volatile_tpm && predecessor.is_none() && !records.vms.contains_key(name) {
                return Err(refused(format!(
                    "`virsh undefine` on any host would delete its TPM: add persistent_state='yes' to the TPM's <backend> with `virsh edit {name}`"
                )));
            }
            let apart = arguments.apart.as_deref().map(|typed| partners(name, typed, &records)).transpose()?;
            let as_seen = records.hosts.get(&me.host).and_then(|host| host.unprotected.get(name));
            if as_seen.is_some_and(|guest| guest.session != me.session && guest.process.is_alive()) {
                return Err(refused(format!(
                    "it runs on a mount that was fenced or detached: shut it down or type `virsh destroy {name}` first"
                )));
            }
            let runs_on =
                before.iter().find(|vm| vm.name == name && vm.state != State::Down).and_then(|vm| vm.host.as_ref());
            if let Some(host) = runs_on.filter(|host| **host != me.host && records.vms[name].disks != disks) {
                return Err(Failure::input(format!(
                    "VM {name} runs on {host} with other disks: define it here as it is there"
                )));
            }
            let known = records.vms.get(name).into_iter().chain(predecessor.iter().map(|it| &it.vm));
            let doubt = known.filter_map(|vm| vm.evidence.doubt.clone()).next();
            if let Some(host) = runs_on.filter(|host| **host != me.host && doubt.is_some()) {
                return Err(Failure::input(format!("VM {name} runs on {host} with other disks: run this there")));
            }
            if let Some(doubt) = doubt.as_ref().filter(|_| domain != Domain::Running && !arguments.yes) {
                let paths = disks.iter().map(|disk| mount.mount_point.join(disk).display().to_string());
                accept(name, doubt, &paths.collect::<Vec<_>>())?;
            }
            if apart.is_some() {
                end_apart(client, name, &records).await?;
            }
            let layout = definition.layout(mount, &mounts);
            let change = async |record: &mut Option<Vm>| {
 let before = record.clone();
 let vm = record.get_or_insert_with(|| predecessor.as_ref().map_or_else(|| Vm::new(Vec::new()), Predecessor::successor));
                let has_other_disks = vm.disks != disks;
                vm.settings.shutdown_seconds = arguments.shutdown_time.map(|time| time.as_secs()).or(vm.settings.shutdown_seconds);
                (vm.disks, vm.settings.hosts) = (disks, hosts.unwrap_or_else(|| vm.settings.hosts.clone()));
                vm.settings.grace_seconds = arguments.grace.unwrap_or(vm.grace()).as_secs();
                if domain == Domain::Running && vm.owner().is_none() {
                    *vm = vm.adopted_by(&me);
                }
                (vm.settings.priority, vm.settings.apart) = (arguments.priority.unwrap_or(vm.settings.priority), apart.unwrap_or_else(|| vm.settings.apart.clone()));
                if runs_on.is_none_or(|host| *host == me.host) {
                    (vm.footprint, vm.last_host) = (definition.footprint(mount, &mounts), Some(me.host.clone()));
                    vm.local_bases = definition.local_bases(&mounts);
                    (vm.uuid, vm.renamed_to) = (definition.uuid.clone(), None);
                    if has_other_disks || doubt.is_some() || vm.owner().is_none() || domain == Domain::Running {
                        vm.layout = Some(layout);
                    }
                    if has_other_disks || doubt.is_some() {
                        vm.pending = weft_ha::pending::Pending::default();
                    }
                    // A doubt that has come up since the question stays.
                    if doubt.is_some() || has_other_disks && vm.evidence.doubt.is_none() {
                        (vm.evidence.doubt, vm.evidence.copying, vm.evidence.is_at_rest) = (None, None, domain != Domain::Running);
                    }
                }
                (vm.clone(), before.as_ref() != Some(&*vm))
            };
            let (vm, is_changed) = store::update(client, name, change).await.doing(format!("record VM {name}"))?;
            weft_ha::paths::pin(client, &mount.mount_point, (name, &vm), None).await.doing(format!("protect the files of VM {name}"))?;
            if let Some(predecessor) = &predecessor {
                predecessor.retire(name).await?;
            }
            Marks::of_this_host().set(name, &mount.mount_point);
            let is_guarded = Guest::load(name).is_some_and(|guest| guest.is_running()) && predecessor.is_none();
            if domain == Domain::Running && !is_guarded {
                Guest::new(name, mount, &vm, definition.taps.clone()).store().doing("note the guest")?;
            }
            if is_changed {
                store::record_event(client, EventKind::VmChanged, format!("VM {name} is protected")).await;
            }
            context.note_change(is_changed);
            let (mut records, mut troubles) = (once_checked(client, name).await?, Vec::new());
            if arguments.sync {
                let copied = super::sync::copy(client, name, (&arguments.remote, arguments.yes), &mut troubles).await?;
                super::sync::wait_until_published(client, &[copied]).await;
                records = once_checked(client, name).await?;
            }
            let lacks_it = |host: &&str| matches!(records.hosts.get(*host).and_then(|it| *it.vms.get(name)?), Some(Obstacle::NotDefined | Obstacle::OtherDisks)) || predecessor.is_some() && !arguments.sync;
            let offer = weft_ha::standbys::allowed(name, &vm, &records.hosts).iter().any(lacks_it).then(|| {
                format!("\n`weft ha sync {}` copies this host's definition to the others over ssh", weft_command::shell_word(name.as_bytes()))
            });
            context.audience.show(&state_of(client, name).await?, |vm| describe(vm, "is protected") + &offer.unwrap_or_default())?;
            if vm.footprint.tpm_state.is_some() && !libvirt::knows_shared_filesystems() {
                eprintln!("weft: warning: VM {name} can be restarted but not migrated, because libvirt does not know that its TPM is on shared storage: set `shared_filesystems` in qemu.conf, if its version has that");
            }
            crate::sessions::fail_with(&troubles)
        })
        .await
    })
}

/// The records when the agents have looked at the VM.
async fn once_checked(client: &Client, name: &str) -> Outcome<Records> {
    let began = Instant::now();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let records = read(client).await?.0;
        let is_checked = !records.hosts.is_empty() && records.hosts.values().all(|host| host.vms.contains_key(name));
        if began.elapsed() > AGENTS_LOOK_WITHIN / if is_checked { 3 } else { 1 } {
            return Ok(records);
        }
    }
}

fn describe(vm: &VmState, what: &str) -> String {
    let mut lines = vec![match (&vm.host, vm.state) {
        (_, State::Stopped) => format!(
            "VM {0} {what}, and is stopped: `weft ha start {0}` starts it",
            weft_command::shell_word(vm.name.as_bytes())
        ),
        (Some(host), _) => format!("VM {} {what} on {host}", vm.name),
        (None, _) => format!("VM {} {what}", vm.name),
    }];
    lines.extend((vm.priority != Priority::Normal).then(|| format!("priority: {:?}", vm.priority).to_lowercase()));
    lines.extend((!vm.apart.is_empty()).then(|| format!("apart from: {}", vm.apart.join(", "))));
    lines.extend((!vm.standbys.is_empty()).then(|| format!("standbys: {}", vm.standbys.join(", "))));
    lines.extend(vm.trouble().filter(|_| vm.state == State::Unknown).map(|(_, what)| format!("warning: {what}")));
    if vm.standbys.is_empty() {
        lines.push(format!("warning: no other host could start it: {}", vm.why_no_standby()));
    } else {
        lines.extend(vm.obstacles.iter().map(|obstacle| format!("warning: {obstacle}")));
    }
    lines.extend(vm.warnings().into_iter().map(|(_, what)| format!("warning: {what}")));
    lines.join("\n")
}

/// Of several volumes that protect the same name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Which {
    InUse,
    LeftOver,
}

/// Works in the volume of a protected VM.
fn with_vm(
    context: Context<'_>,
    (name, which): (&str, Which),
    work: impl AsyncFnOnce(&Client, VmState) -> Outcome,
) -> Outcome {
    let mut found: Vec<VmState> = protected(context)?.into_iter().filter(|vm| vm.name == name).collect();
    // A VM whose disks were moved to another volume leaves a record behind, which no host can start. That one is removed first.
    found.sort_by_key(|vm| vm.standbys.is_empty() != (which == Which::LeftOver));
    let vm = found.into_iter().next().ok_or_else(|| not_protected(name))?;
    block_on(async { closing(connect(context, &vm.volume).await?, async |client| work(client, vm).await).await })
}

pub async fn remove_record(client: &Client, name: &str) -> Outcome {
    let change = async |record: &mut Option<Vm>| *record = None;
    store::update(client, name, change).await.doing(format!("remove VM {name}"))?;
    end_apart(client, name, &read(client).await?.0).await?;
    store::record_event(client, EventKind::VmChanged, format!("VM {name} is no longer protected")).await;
    Ok(())
}

pub fn remove(context: Context<'_>, name: &str) -> Outcome {
    with_vm(context, (name, Which::LeftOver), async |client, vm| {
        remove_record(client, name).await?;
        context.audience.show(&vm, |vm| {
            format!("VM {name} of volume {} is no longer protected; it is neither started nor stopped", vm.volume)
        })
    })
}

pub fn want(context: Context<'_>, name: &str, wanted: Wanted) -> Outcome {
    with_vm(context, (name, Which::InUse), async |client, mut before| {
        // An agent that has yet to see its guest end would then record it as stopped, and so undo this start.
        let began = Instant::now();
        while wanted == Wanted::Running && before.state == State::Stopping && began.elapsed() < AGENTS_LOOK_WITHIN {
            tokio::time::sleep(LOOK_EVERY).await;
            before = state_of(client, name).await?;
        }
        if let Some(why) =
            before.held_back.as_ref().filter(|_| wanted == Wanted::Running && before.state == State::Stopped)
        {
            return Err(Failure::failed(format!("VM {name} is held back, because {why}")));
        }
        let change =
            async |record: &mut Option<Vm>| record.as_mut().map(|vm| (vm.wanted, vm.failures) = (wanted, Vec::new()));
        store::update(client, name, change)
            .await
            .doing(format!("record VM {name}"))?
            .ok_or_else(|| not_protected(name))?;
        let vm = state_of(client, name).await?;
        let text = match (wanted, vm.state, vm.host.as_deref()) {
            (Wanted::Running, State::Down, _) if vm.standbys.is_empty() => {
                return Err(Failure::failed(format!(
                    "VM {name} starts when a host can start it, and none can now: {}",
                    vm.why_no_standby()
                )));
            }
            (Wanted::Running, State::Down, None) => {
                format!("VM {name} is being started on {}: see `weft ha list`", vm.standbys[0])
            }
            (Wanted::Running, State::Down, Some(_)) => vm.trouble().map(|(_, what)| what).unwrap_or_default(),
            (Wanted::Running, ..) if before.state == State::Stopping => {
                format!("VM {name} is not destroyed; if it obeys the shutdown that was sent, type this again")
            }
            (Wanted::Running, _, host) => format!("VM {name} is on {} already", host.unwrap_or("a host")),
            (Wanted::Stopped, State::Unknown, host) => {
                let host = host.unwrap_or("its host");
                return Err(Failure::failed(format!(
                    "VM {name} stops when weft-ha.service runs on {host}: start that, or type `virsh shutdown {name}` there"
                )));
            }
            (Wanted::Stopped, _, Some(host)) => format!("VM {name} is being shut down on {host}: see `weft ha list`"),
            (Wanted::Stopped, _, None) => format!("VM {name} is stopped"),
        };
        if vm.state != before.state {
            let what = if wanted == Wanted::Running { "started" } else { "stopped" };
            store::record_event(client, EventKind::VmChanged, format!("VM {name} is to be {what}")).await;
        }
        context.audience.show(&vm, |_| text)
    })
}
