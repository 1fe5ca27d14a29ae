//! `weft cluster deploy`, `weft cluster upgrade` and `weft doctor`: their arguments, and how checks and plans are shown.

use super::Context;
use crate::output::{Audience, say, tell};
use clap::{Args, ValueEnum};
use serde::Serialize;
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;
use weft_command::{Failure, Outcome, While, check_name, units};
use weft_deploy::deploy::{self, Deployment, ForServer, Network, absolute_directory};
use weft_deploy::upgrade::{self, Upgrade};
use weft_deploy::{Check, Destination, Grade, PlannedStep, Reach, Ssh, Subject, Summary};

#[derive(Args)]
pub struct SshArguments {
    /// The ssh command, with options such as `-l admin`. The user has to be root, or have sudo without a password
    #[arg(long, value_name = "COMMAND", default_value = "ssh", allow_hyphen_values = true)]
    ssh: Ssh,
}

#[derive(Args)]
pub struct Confirmation {
    /// Carry out the plan without asking
    #[arg(long)]
    yes: bool,
    /// Make the checks, show the plan, and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
}

#[derive(Args)]
pub struct DeployArguments {
    /// Servers that are to be nodes and to mount the volume, as `ssh` takes them
    #[arg(value_name = "HOST", value_delimiter = ',', required_unless_present_any = ["witness", "client"])]
    hosts: Vec<Destination>,
    /// The .deb to install [default: the one that this server was deployed or upgraded with]
    #[arg(long, value_name = "FILE")]
    package: Option<PathBuf>,
    /// An empty directory that becomes a disk, on every HOST or on one; may be repeated [default: disks/0 in /var/lib/weft]
    #[arg(long, value_name = "[HOST:]DIR")]
    disk: Vec<ForServer<PathBuf>>,
    /// A server that votes in the metadata group, and neither stores data nor mounts; may be repeated
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    witness: Vec<Destination>,
    /// A server that only mounts the volume; may be repeated
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    client: Vec<Destination>,
    /// The network in which new nodes listen, such as 10.0.0.0/24 [default: that of the cluster, or the address that ssh reaches]
    #[arg(long, value_name = "CIDR")]
    network: Option<Network>,
    /// A second network for the replication between new nodes
    #[arg(long, value_name = "CIDR")]
    replication_network: Option<Network>,
    /// The failure domain of a new node, such as node1=rack-1; may be repeated
    #[arg(long, value_name = "HOST=DOMAIN", value_delimiter = ',')]
    domain: Vec<ForServer<String>>,
    /// Journal size of the disks of new nodes, in MiB or with a unit [default: 512]
    #[arg(long, value_name = "MIB", value_parser = units::parse_mebibytes)]
    journal_mib: Option<u32>,
    /// The volume to mount; it is created if it does not exist [default: vms, or what the cluster's servers mount]
    #[arg(long, value_name = "NAME")]
    volume: Option<String>,
    /// Replicas of a new volume [default: 3, or as many as there are nodes with disks]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..=i64::from(weft_types::limits::MAX_REPLICAS)))]
    replica: Option<u8>,
    /// Where the volume is mounted [default: /mnt/VOLUME]
    #[arg(long, value_name = "DIR", value_parser = absolute_directory)]
    mount_point: Option<PathBuf>,
    /// Mount nothing
    #[arg(long, conflicts_with = "mount_point")]
    no_mount: bool,
    /// Do not add the servers to the cluster of the machine on which this runs
    #[arg(long)]
    new_cluster: bool,
    /// Go on although this check fails; may be repeated
    #[arg(long, value_enum, value_name = "CHECK", value_delimiter = ',')]
    ignore_check: Vec<Ignorable>,
    #[command(flatten)]
    ssh: SshArguments,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// A check of the directories guards data, and is not among them.
#[derive(Clone, Copy, ValueEnum)]
enum Ignorable {
    /// The version of Linux
    Kernel,
    /// Ports that are closed or in use
    Ports,
    /// Large frames that do not arrive
    Mtu,
}

#[derive(Args)]
pub struct UpgradeArguments {
    /// The .deb of the new release
    package: PathBuf,
    /// Upgrade only these servers, as `ssh` takes them [default: all nodes and hosts of this machine's cluster]
    #[arg(value_name = "HOST", value_delimiter = ',')]
    hosts: Vec<Destination>,
    /// How long a step may wait for the cluster to become healthy
    #[arg(long, default_value = "30m", value_parser = units::parse_duration)]
    timeout: Duration,
    /// Go on despite the problems that health reports at the start. A node that writes need is still not restarted
    #[arg(long)]
    accept_problems: bool,
    /// Restart a node although writes wait until it is back, as in a cluster of one or two nodes
    #[arg(long)]
    allow_pause: bool,
    #[command(flatten)]
    ssh: SshArguments,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Args)]
pub struct DoctorArguments {
    /// Examine only these servers, as `ssh` takes them [default: all nodes and hosts of this machine's cluster]
    #[arg(value_name = "HOST", value_delimiter = ',')]
    hosts: Vec<Destination>,
    #[command(flatten)]
    ssh: SshArguments,
}

fn reach(context: Context<'_>, arguments: &SshArguments) -> Outcome<Reach> {
    let named = context.cluster.map(|directory| crate::locate::identity_directory(Some(directory))).transpose()?;
    let identity = named.map(std::path::absolute).transpose().doing("find the identity")?;
    if std::io::stderr().is_terminal() {
        eprintln!("examining the servers ...");
    }
    Ok(Reach { ssh: arguments.ssh.clone(), identity })
}

/// The one document of `--json`. For a person, each part is printed when it is known.
#[derive(Serialize, Default)]
struct Report {
    checks: Vec<Check>,
    plan: Vec<PlannedStep>,
    notes: Vec<String>,
    /// `None` unless the plan was carried out to its end.
    cluster: Option<Summary>,
}

impl Report {
    fn ending(&self, audience: Audience, outcome: Outcome) -> Outcome {
        if audience == Audience::Program {
            audience.show(self, |_| String::new())?;
        }
        outcome
    }

    /// Shows the plan. Returns whether it is to be carried out.
    fn confirm(&self, audience: Audience, confirmation: &Confirmation) -> Outcome<bool> {
        if audience == Audience::Person {
            say(&describe_plan(&self.plan, &self.notes))?;
        }
        if confirmation.dry_run || confirmation.yes || self.plan.is_empty() {
            return Ok(!confirmation.dry_run);
        }
        if audience == Audience::Person
            && std::io::stdin().is_terminal()
            && crate::consent::is_confirmed("Carry out this plan?")?
        {
            return Ok(true);
        }
        Err(Failure::input("nothing was changed: repeat the command with --yes to carry out the plan"))
    }

    fn finish(&mut self, audience: Audience, summary: Summary) -> Outcome {
        if audience == Audience::Person {
            let head = if summary.healthy { "the cluster is healthy" } else { "the cluster is NOT healthy" };
            tell(&format!("{head}, at feature level {}", summary.feature_level));
            summary.problems.iter().for_each(|problem| tell(&format!("- {problem}")));
            summary.warnings.iter().for_each(|warning| tell(&format!("- warning: {warning}")));
            summary.next_steps.iter().for_each(|line| tell(&printable(line)));
        }
        let is_healthy = self.cluster.insert(summary).healthy;
        if is_healthy { Ok(()) } else { Err(Failure::failed("all steps are done, but the cluster is not healthy")) }
    }
}

/// A reader that has gone must not end the run in the middle.
fn progress(audience: Audience) -> impl Fn(&str) + Sync {
    move |line| {
        let line = format!("[{}] {}", jiff::ZonedDateTime::now().strftime("%H:%M:%S"), printable(line));
        if audience == Audience::Person { tell(&line) } else { eprintln!("{line}") }
    }
}

/// Names and messages come from other machines.
fn printable(text: &str) -> String {
    text.replace(char::is_control, "?")
}

fn describe_plan(plan: &[PlannedStep], notes: &[String]) -> String {
    let width = plan.iter().map(|step| step.server.len()).max().unwrap_or(0);
    let head = if plan.is_empty() { "nothing to do" } else { "plan:" };
    let steps = plan.iter().map(|step| printable(&format!("  {:width$}  {}", step.server, step.what)));
    let notes = notes.iter().map(|note| printable(&format!("note: {note}")));
    [head.to_owned()].into_iter().chain(steps).chain(notes).collect::<Vec<_>>().join("\n")
}

/// What needs the operator comes last, so that it stays on the screen.
fn describe_checks(checks: &[Check]) -> String {
    let width = checks.iter().map(|check| check.server.len()).max().unwrap_or(0);
    let mut sorted: Vec<&Check> = checks.iter().collect();
    sorted.sort_by_key(|check| check.grade);
    let line = |Check { server, subject, grade, what }: &Check| {
        let grade = match grade {
            Grade::Ok => "ok",
            Grade::Warning => "warning",
            Grade::Failed => "FAILED",
        };
        printable(&format!("{grade:7}  {server:width$}  {:9}  {what}", subject.to_string()))
    };
    sorted.into_iter().map(line).collect::<Vec<_>>().join("\n")
}

/// # Errors
/// When a check or a step fails, or the plan is not confirmed.
pub fn deploy(context: Context<'_>, arguments: &DeployArguments) -> Outcome {
    arguments.volume.iter().try_for_each(|name| check_name("volume", name))?;
    let subject = |check: &Ignorable| match check {
        Ignorable::Kernel => Subject::Kernel,
        Ignorable::Ports => Subject::Ports,
        Ignorable::Mtu => Subject::Mtu,
    };
    let wanted = deploy::Wanted {
        nodes: arguments.hosts.clone(),
        witnesses: arguments.witness.clone(),
        clients: arguments.client.clone(),
        disks: arguments.disk.clone(),
        domains: arguments.domain.clone(),
        network: arguments.network,
        replication_network: arguments.replication_network,
        journal_mib: arguments.journal_mib,
        volume: arguments.volume.clone(),
        replicas: arguments.replica,
        mount_point: arguments.mount_point.clone(),
        mounts_nothing: arguments.no_mount,
        package: arguments.package.clone(),
        is_new_cluster: arguments.new_cluster,
        ignored: arguments.ignore_check.iter().map(subject).collect(),
    };
    let (audience, deployment) = (context.audience, Deployment::prepare(&reach(context, &arguments.ssh)?, &wanted)?);
    let mut report = Report { checks: deployment.checks.clone(), notes: deployment.notes.clone(), ..Report::default() };
    let run = || {
        if audience == Audience::Person {
            say(&format!("{}\n", describe_checks(&report.checks)))?;
        }
        deployment.refusal().map_or(Ok(()), Err)?;
        report.plan = deployment.plan();
        if !report.confirm(audience, &arguments.confirmation)? {
            return Ok(());
        }
        report.finish(audience, deployment.carry_out(&progress(audience))?)
    };
    let outcome = run();
    report.ending(audience, outcome)
}

/// # Errors
/// When the cluster is in no state for an upgrade, a step fails, or a process is left with the old program.
pub fn upgrade(context: Context<'_>, arguments: &UpgradeArguments) -> Outcome {
    let wanted = upgrade::Wanted {
        package: arguments.package.clone(),
        servers: arguments.hosts.clone(),
        patience: arguments.timeout,
        accepts_problems: arguments.accept_problems,
        allows_pause: arguments.allow_pause,
    };
    let (audience, upgrade) = (context.audience, Upgrade::prepare(&reach(context, &arguments.ssh)?, &wanted)?);
    let mut report = Report { plan: upgrade.plan(), notes: upgrade.notes.clone(), ..Report::default() };
    let run = || {
        if !report.confirm(audience, &arguments.confirmation)? {
            return Ok(());
        }
        let (summary, left) = upgrade.carry_out(&progress(audience))?;
        let finished = report.finish(audience, summary);
        if left.is_empty() {
            return finished;
        }
        Err(Failure::failed(printable(&format!("these do not run the new program yet: {}", left.join("; ")))))
    };
    let outcome = run();
    report.ending(audience, outcome)
}

/// # Errors
/// With exit code 1 when a check fails.
pub fn doctor(context: Context<'_>, arguments: &DoctorArguments) -> Outcome {
    let checks = weft_deploy::doctor::examine(&reach(context, &arguments.ssh)?, &arguments.hosts)?;
    context.audience.show(&checks, |checks| describe_checks(checks))?;
    match checks.iter().filter(|check| check.grade == Grade::Failed).count() {
        0 => Ok(()),
        1 => Err(Failure::failed("one check has failed")),
        failed => Err(Failure::failed(format!("{failed} checks have failed"))),
    }
}
