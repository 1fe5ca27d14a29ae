//! `weft ha maintenance`: takes this host out of the standbys, and migrates its protected VMs to the first standby of each.
//!
//! The address of a destination comes from this command line, never from the volume: a URI can make libvirt run a command.

use super::{Context, PROGRAM, block_on, closing, local_mounts};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;
use weft_client::Client;
use weft_command::{Failure, Outcome, While};
use weft_ha::decision::Domain;
use weft_ha::record::Host;
use weft_ha::store::{self, Records};
use weft_ha::{libvirt, overview};

const HOST_WORD: &str = "{host}";
/// Auto-convergence slows a guest until its migration ends.
const MIGRATION_PATIENCE: Duration = Duration::from_secs(6 * 3600);

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Switch {
    /// Start no VM here, and migrate the protected ones away
    On,
    /// Stand by again; no VM moves back
    Off,
}

#[derive(clap::Args)]
pub struct Arguments {
    /// Whether maintenance begins or ends
    switch: Switch,
    /// libvirt's address of a destination; `{host}` stands for its name
    #[arg(long, value_name = "URI", default_value = "qemu+ssh://{host}/system")]
    uri: String,
}

#[derive(Serialize, Default)]
struct Report {
    in_maintenance: bool,
    migrated: Vec<Migrated>,
    /// Also those that are not protected.
    still_running: Vec<String>,
}

#[derive(Serialize)]
struct Migrated {
    name: String,
    to: String,
}

pub fn run(context: Context<'_>, arguments: &Arguments) -> Outcome {
    if !arguments.uri.contains(HOST_WORD) {
        return Err(Failure::input("--uri needs `{host}` in it, as in qemu+tls://{host}/system"));
    }
    let (mut mounts, mut volumes) = (local_mounts()?, BTreeSet::new());
    mounts.retain(|mount| volumes.insert((mount.identity.clone(), mount.volume.clone())));
    if mounts.is_empty() {
        return Err(Failure::input("this host has no Weft mount: type this on the hypervisor itself"));
    }
    let mut report = Report { in_maintenance: arguments.switch == Switch::On, ..Report::default() };
    let mut troubles = Vec::new();
    block_on(async {
        for mount in &mounts {
            let client = store::connect(mount, PROGRAM, Some(weft_admin::PATIENCE)).await?;
            closing(client, async |client| in_volume(client, &mount.host, arguments, &mut report, &mut troubles).await)
                .await?;
        }
        if report.in_maintenance {
            let domains = libvirt::domains().await.map_err(Failure::failed)?.into_iter();
            report.still_running =
                domains.filter(|(_, domain)| !matches!(domain, Domain::Off(_))).map(|(name, _)| name).collect();
        }
        Ok(())
    })?;
    context.audience.show(&report, |report| match (report.in_maintenance, &report.still_running[..]) {
        (false, _) => "this host stands by for protected VMs again".to_owned(),
        (true, []) => "this host is in maintenance and runs no VM; `weft ha maintenance off` ends that".to_owned(),
        (true, names) => format!("this host is in maintenance, and still runs {}", names.join(", ")),
    })?;
    if troubles.is_empty() && !report.still_running.is_empty() {
        troubles.push(
            "those VMs are not protected: migrate them with `virsh migrate --live`, or shut them down".to_owned(),
        );
    }
    crate::sessions::fail_with(&troubles)
}

async fn in_volume(
    client: &Client,
    host: &str,
    arguments: &Arguments,
    report: &mut Report,
    troubles: &mut Vec<String>,
) -> Outcome {
    let (mut records, ask, volume) = (Records::default(), store::asking(client), client.volume());
    records.refresh(&ask, volume.id).await.doing("read the protected VMs")?;
    if records.vms.is_empty() && records.hosts.is_empty() {
        return Ok(());
    }
    let change =
        async |record: &mut Option<Host>| record.get_or_insert_default().in_maintenance = report.in_maintenance;
    store::update(client, host, change).await.doing("record the maintenance")?;
    let mut tried = BTreeSet::new();
    while report.in_maintenance {
        // Again for each VM: the last one has taken memory of its destination.
        records.refresh(&ask, volume.id).await.doing("read the protected VMs")?;
        let lives = store::lives(&ask, volume.id).await.doing("list the sessions")?;
        let domains = libvirt::domains().await.map_err(Failure::failed)?;
        let runs_here =
            |vm: &overview::VmState| domains.get(&vm.name).is_some_and(|domain| !matches!(domain, Domain::Off(_)));
        let mut all = overview::of(&volume.name, &records, &lives).into_iter().filter(runs_here);
        let Some(vm) = all.find(|vm| tried.insert(vm.name.clone())) else { break };
        match migrate(&vm, &arguments.uri).await {
            Ok(to) => report.migrated.push(Migrated { name: vm.name, to }),
            Err(why) => troubles.push(format!("VM {} was not migrated: {why}", vm.name)),
        }
    }
    Ok(())
}

/// Returns the destination.
async fn migrate(vm: &overview::VmState, uri: &str) -> Result<String, String> {
    let mut failures = Vec::new();
    let is_host_name =
        |host: &&String| !host.starts_with('-') && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    for host in vm.standbys.iter().filter(is_host_name) {
        eprintln!("migrating {} to {host}", vm.name);
        let destination = uri.replace(HOST_WORD, host);
        // libvirt does not know that a Weft mount is shared, and `weft ha add` has checked that all writable disks are on one.
        let words = [
            "migrate",
            "--live",
            "--auto-converge",
            "--abort-on-error",
            "--unsafe",
            "--domain",
            &vm.name,
            "--desturi",
            &destination,
        ];
        match libvirt::virsh(&words, MIGRATION_PATIENCE).await {
            Ok(_) => return Ok(host.clone()),
            Err(why) => failures.push(format!("to {host}: {why}")),
        }
    }
    Err(if failures.is_empty() {
        format!("no other host can take it: {}", vm.why_no_standby())
    } else {
        failures.join("; ")
    })
}
