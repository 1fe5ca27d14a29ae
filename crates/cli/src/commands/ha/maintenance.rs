//! `weft ha maintenance`: takes this host out of the standbys, and migrates its protected VMs to the first standby of each.
//! A host that shuts down does the same, but stands by again when it has booted.

use super::remote::Remote;
use super::{Context, PROGRAM, block_on, closing, local_volumes};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;
use weft_client::Client;
use weft_command::{Failure, Outcome, While};
use weft_ha::decision::Domain;
use weft_ha::record::Host;
use weft_ha::store::{self, Records};
use weft_ha::{libvirt, overview};

/// When all hosts are shut down together, each has heard of the others by then, and nothing migrates.
const OTHERS_LEAVE_WITHIN: Duration = Duration::from_secs(3);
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
    #[command(flatten)]
    remote: Remote,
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
    let mounts = local_volumes()?;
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

/// A VM that stays is shut down with its host, and started on another one.
pub fn leave(remote: &Remote) -> Outcome {
    if !weft_ha::guard::has_guests() {
        // The agent may never have run.
        let _ = std::fs::write(weft_ha::LEAVING_MARK, "");
        return Ok(());
    }
    std::fs::write(weft_ha::LEAVING_MARK, "").doing("tell weft-ha.service")?;
    std::thread::sleep(OTHERS_LEAVE_WITHIN);
    let (mut report, mut troubles) = (Report::default(), Vec::new());
    for mount in local_volumes()? {
        let evacuated = block_on(async {
            let client = store::connect(&mount, PROGRAM, Some(weft_admin::PATIENCE)).await?;
            closing(client, async |client| {
                let known = troubles.len();
                evacuate(client, remote, &mut report, &mut troubles).await?;
                for trouble in &troubles[known..] {
                    store::record_event(
                        client,
                        weft_types::EventKind::VmChanged,
                        format!("the host shuts down, and {trouble}"),
                    )
                    .await;
                }
                Ok(())
            })
            .await
        });
        troubles.extend(evacuated.err().map(|why| why.to_string()));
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
    if report.in_maintenance { evacuate(client, &arguments.remote, report, troubles).await } else { Ok(()) }
}

async fn evacuate(client: &Client, remote: &Remote, report: &mut Report, troubles: &mut Vec<String>) -> Outcome {
    let (mut records, ask, volume) = (Records::default(), store::asking(client), client.volume());
    let mut tried = BTreeSet::new();
    loop {
        // Again for each VM: the last one has taken memory of its destination.
        records.refresh(&ask, volume.id).await.doing("read the protected VMs")?;
        let lives = store::lives(&ask, volume.id).await.doing("list the sessions")?;
        let domains = libvirt::domains().await.map_err(Failure::failed)?;
        let runs_here =
            |vm: &overview::VmState| domains.get(&vm.name).is_some_and(|domain| !matches!(domain, Domain::Off(_)));
        let all = overview::of(&volume.name, &records, &lives).into_iter().filter(runs_here);
        let Some(vm) = all.filter(|vm| !tried.contains(&vm.name)).min_by_key(|vm| vm.priority) else { break };
        tried.insert(vm.name.clone());
        match migrate(&vm, remote).await {
            Ok(to) => report.migrated.push(Migrated { name: vm.name, to }),
            Err(why) => troubles.push(format!("VM {} was not migrated: {why}", vm.name)),
        }
    }
    Ok(())
}

/// Returns the destination.
async fn migrate(vm: &overview::VmState, remote: &Remote) -> Result<String, String> {
    let mut failures = Vec::new();
    for (host, destination) in vm.standbys.iter().filter_map(|host| Some((host, remote.uri_of(host)?))) {
        eprintln!("migrating {} to {host}", vm.name);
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
