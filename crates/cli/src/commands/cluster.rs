//! `weft cluster`: make a cluster, see how it is.

mod check;
mod quarantine;

use super::administrator::{self, AdministratorArguments};
use super::node_info::Descriptions;
use super::{Consent, Context, Decision, backup, node, recover, rollout};
use crate::output::{Listing, pairs};
use clap::{Args, Subcommand};
use std::path::PathBuf;
use std::time::Duration;
use weft_admin::unexpected;
use weft_command::{Failure, Outcome, units};
use weft_health::{Backups, Observation, Verdict, judge, observe, observe_settled};
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_types::map::{DiskState, NodeState};

#[derive(Subcommand)]
pub enum ClusterCommand {
    /// Check servers over ssh, and make them a cluster with a mounted volume, or add them to one. It changes only what is missing
    Deploy(Box<rollout::DeployArguments>),
    /// Take nodes, mounts, gateways and monitors to a new release over ssh, one server at a time, while guests run
    Upgrade(rollout::UpgradeArguments),
    /// Create a cluster: its certificate authority, its first node and the administrator's identity
    Init(InitArguments),
    /// Show nodes, disks and volumes
    Status,
    /// Report whether the cluster is healthy, what is wrong, and which nodes may be rebooted now
    Health,
    /// Show or set whether disks and nodes that hang, are slow or flap go into quarantine
    Quarantine {
        /// `off` also ends all present quarantines
        switch: Option<node::Switch>,
    },
    /// Replace the cluster's certificate authority and all certificates, without interrupting I/O
    RotateCa(RotateArguments),
    /// Create an administrator identity; run it as root on a node
    Admin(AdministratorArguments),
    /// Save the metadata to a file, with the key of the cluster's certificate authority
    Backup(backup::BackupArguments),
    /// Compare the metadata with what the disks hold, and name the files that a recovery has repaired or blocked
    Check(check::CheckArguments),
    /// Recover after the permanent loss of in-sync replicas, metadata or most voters; shows first what would be lost
    Recover(recover::RecoverArguments),
    /// Update the node addresses that this machine's node and identity use; run it on every node and every host
    Readdress(super::readdress::ReaddressArguments),
}

#[derive(Args)]
pub struct InitArguments {
    /// Directory of the first node
    #[arg(long)]
    pub dir: PathBuf,
    /// Configuration file [default: node.toml in the directory]
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Directory for the administrator's identity
    #[arg(long, default_value = "/etc/weft")]
    pub admin: PathBuf,
    #[command(flatten)]
    pub setup: node::Setup,
}

#[derive(Args)]
pub struct RotateArguments {
    #[command(flatten)]
    consent: Consent,
}

/// # Errors
/// As the cluster says; `health` fails with exit code 1 when the cluster is not healthy.
pub fn run(context: Context<'_>, command: &ClusterCommand) -> Outcome {
    match command {
        ClusterCommand::Deploy(arguments) => rollout::deploy(context, arguments),
        ClusterCommand::Upgrade(arguments) => rollout::upgrade(context, arguments),
        ClusterCommand::Init(arguments) => super::node_run::init(context, arguments),
        ClusterCommand::Status => status(context),
        ClusterCommand::Health => health(context),
        ClusterCommand::Quarantine { switch } => quarantine::run(context, *switch),
        ClusterCommand::RotateCa(arguments) => rotate(context, arguments),
        ClusterCommand::Admin(arguments) => administrator::run(context, arguments),
        ClusterCommand::Backup(arguments) => backup::run(context, arguments),
        ClusterCommand::Check(arguments) => check::run(context, arguments),
        ClusterCommand::Recover(arguments) => recover::run(context, arguments),
        ClusterCommand::Readdress(arguments) => super::readdress::run(context, arguments),
    }
}

fn status(context: Context<'_>) -> Outcome {
    let admin = context.connect()?;
    if admin.is_client() {
        crate::rights::say_unseen(context.cluster, "the nodes' reports, or the volumes that its token excludes");
    }
    context.audience.show(&observe(&admin)?, |observed| {
        let text = describe(observed, &Descriptions::ask(&admin, &observed.status));
        let is_off = observed.status.leader.is_some() && matches!(quarantine::is_on(&admin), Ok(false));
        if is_off { format!("{text}\n\n{}", quarantine::IS_OFF) } else { text }
    })
}

fn describe(observed: &Observation, descriptions: &Descriptions) -> String {
    let status = &observed.status;
    let voters = status.map.nodes.iter().filter(|n| n.voter).count();
    let head = pairs(&[
        ("cluster", status.map.cluster.to_string()),
        ("map version", status.map.version.to_string()),
        (
            "features",
            if observed.is_partial() {
                crate::rights::UNKNOWN.to_owned()
            } else {
                format!("level {} of {}", observed.features.used, observed.features.known)
            },
        ),
        (
            "metadata",
            format!(
                "{voters} {}{}",
                if voters == 1 { "voter" } else { "voters" },
                // The loss of one stops the cluster: design 3 wants that said.
                if voters <= 2 { ": no metadata redundancy; add nodes until there are three" } else { "" }
            ),
        ),
    ]);
    let head = match observed.features.sentence() {
        Some(why) => format!("{head}\n{why}"),
        None => head,
    };
    let mut disks =
        Listing::new(&["disk", "on node", "state", "file system", ">size", ">free", ">journal", "path"], "no disks");
    // Removed ones are in the JSON only.
    for disk in status.map.disks.iter().filter(|disk| disk.state != DiskState::Removed) {
        let report = observed.reports.iter().flat_map(|(_, r)| &r.disks).find(|r| r.disk == disk.id);
        let node = status.map.nodes.iter().find(|n| n.id == disk.node).map_or_else(String::new, |n| n.name.clone());
        disks.row([
            disk.id.to_string().chars().take(8).collect(),
            node,
            match disk.state {
                DiskState::Active if observed.unknown_nodes.contains(&disk.node) => "unknown",
                DiskState::Active => "active",
                DiskState::Missing => "MISSING",
                DiskState::Failed => "FAILED",
                DiskState::Removed => "removed",
            }
            .to_owned(),
            report.map_or_else(|| "-".to_owned(), |r| r.filesystem.clone()),
            units::bytes(report.map_or(disk.capacity_bytes, |r| r.total_bytes)),
            report.map_or_else(|| "-".to_owned(), |r| units::bytes(r.free_bytes)),
            report.map_or_else(
                || "-".to_owned(),
                |r| format!("{} %", r.journal_used_bytes * 100 / r.journal_total_bytes.max(1)),
            ),
            report.map_or_else(|| "-".to_owned(), |r| r.path.clone()),
        ]);
    }
    let mut volumes =
        Listing::new(&["volume", ">groups", ">all in sync", "state"], "no volumes yet: `weft volume create NAME`");
    for (name, health) in &observed.volumes {
        let in_sync = if health.unknown > 0 { "-".to_owned() } else { health.full.to_string() };
        volumes.row([name.clone(), health.groups.to_string(), in_sync, health.summary()]);
    }
    let nodes: Vec<_> = status.map.nodes.iter().filter(|node| node.state != NodeState::Removed).collect();
    let nodes =
        node::table(&nodes, status, &observed.reports, (&observed.sickness, descriptions), observed.is_partial());
    [head, nodes, disks.finish(), volumes.finish()].join("\n\n")
}

fn health(context: Context<'_>) -> Outcome {
    let admin = context.connect()?;
    let mut observed = observe_settled(&admin)?;
    observed.backups = Backups::read(&admin, &observed);
    observed.gateways = weft_health::Gateways::read(&admin, &observed);
    observed.hosts = weft_health::Hosts::read(&admin, &observed, None);
    let verdict = judge(&observed);
    let backups = observed.backups.as_ref().map_or(&[][..], |read| &read.backups);
    context.audience.show(&Health { builds: weft_health::builds(&observed), verdict: &verdict, backups }, |_| {
        describe_verdict(&verdict) + &describe_backups(backups)
    })?;
    if verdict.healthy { Ok(()) } else { Err(Failure::failed("the cluster is not healthy: see the reasons above")) }
}

#[derive(serde::Serialize)]
struct Health<'a> {
    #[serde(flatten)]
    verdict: &'a Verdict,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    backups: &'a [weft_health::BackupState],
    builds: std::collections::BTreeMap<&'a str, String>,
}

/// A line for the scheduled backups that were read back longest ago.
fn describe_backups(backups: &[weft_health::BackupState]) -> String {
    let scheduled = backups.iter().filter(|backup| backup.every_seconds.is_some());
    scheduled.max_by_key(|backup| backup.verified_age_seconds.unwrap_or(u64::MAX)).map_or_else(String::new, |oldest| {
        let (of, to) = (&oldest.of, &oldest.repository);
        match oldest.verified_age_seconds.map(weft_command::units::seconds) {
            Some(age) => format!("\nthe oldest full verification of backups is {age} old: that of {of} in {to}"),
            None => format!("\nthe backups of {of} in {to} have had no full verification yet"),
        }
    })
}

fn describe_verdict(verdict: &Verdict) -> String {
    let mut lines = vec![match (verdict.healthy, verdict.is_partial()) {
        (true, false) => "healthy".to_owned(),
        (true, true) => "unknown: this identity sees no problem, but cannot see everything".to_owned(),
        (false, _) => "NOT healthy:".to_owned(),
    }];
    lines.extend(verdict.problems.iter().map(|problem| format!("- {problem}")));
    lines.extend(verdict.warnings.iter().map(|warning| format!("- warning: {warning}")));
    if verdict.space_by_class.len() > 1 {
        lines.extend(verdict.space_by_class.iter().map(|space| {
            let (free, total) =
                (weft_command::units::bytes(space.free_bytes), weft_command::units::bytes(space.total_bytes));
            format!("{}: {free} free of {total} on {} disks", space.class, space.disks)
        }));
    }
    lines.push(match verdict.may_reboot.as_slice() {
        _ if verdict.is_partial() => "this identity cannot tell which node may be rebooted".to_owned(),
        [] => "no node may be rebooted now without stopping writes".to_owned(),
        nodes => format!("any one of these may be rebooted now: {}", nodes.join(", ")),
    });
    lines.extend(
        verdict.may_reboot.iter().filter_map(|node| verdict.before_reboot(node)).map(|what| format!("- but {what}")),
    );
    lines.join("\n")
}

/// How often it is said who is waited for, at most.
const ROTATION_LOOK: Duration = Duration::from_millis(500);

/// Goes on by itself when this command is ended.
fn rotate(context: Context<'_>, arguments: &RotateArguments) -> Outcome {
    let admin = context.connect()?;
    let what = "replaces the cluster's certificate authority: hosts that are off or have no mount during the change \
                must join again";
    let now = admin.leader_status()?.map.authorities;
    if arguments.consent.dry_run {
        super::dry_run::check_administrator(&admin, "replace the certificate authority")?;
    }
    if arguments.consent.decide(context, what)? == Decision::OnlySay {
        return Ok(());
    }
    // One that is under way is watched.
    let mut former = if now.len() < 2 { now.first().copied() } else { None };
    let mut said = None;
    loop {
        let request = AdminRequest::ReplaceAuthority { former: former.take() };
        let waits_for = match admin.ask(request, "replace the certificate authority")? {
            AdminReply::AuthorityReplaced { waits_for } => waits_for,
            other => return Err(unexpected(&other)),
        };
        // It also gives this identity its new certificate.
        let authorities = admin.leader_status()?.map.authorities;
        if authorities.len() < 2 {
            return context.audience.show(&authorities, |_| {
                "every node and client has a certificate from the new authority; the old authority is no longer \
                 trusted"
                    .to_owned()
            });
        }
        if !waits_for.is_empty() && said.as_ref() != Some(&waits_for) {
            eprintln!("waiting for {}", waits_for.join(", "));
            said = Some(waits_for);
        }
        std::thread::sleep(ROTATION_LOOK);
    }
}
