//! `weft`, the one binary: reads the command line, runs one command, says in one sentence what went wrong.
//!
//! Exit codes: 0 done, 1 could not be done, 2 the request was wrong and nothing was changed.

mod allocator;
mod commands;
mod consent;
mod examples;
mod guests;
mod host_names;
mod interrupt;
mod locate;
mod moment;
mod mount_helper;
mod output;
mod pasted;
mod place;
mod privacy;
mod protected;
#[cfg(test)]
mod reference;
mod replaced;
mod rights;
mod rules;
mod served;
mod sessions;
mod version;
#[cfg(test)]
mod vocabulary;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use commands::Context;
use output::Audience;
use std::path::PathBuf;
use std::process::ExitCode;
use tracing_subscriber::EnvFilter;
use weft_command::{Failure, Outcome, While, log};

#[global_allocator]
static ALLOCATOR: allocator::BySize = allocator::BySize;

/// Shared storage for virtual machines on commodity servers
#[derive(Parser)]
#[command(name = "weft", version, long_version = version::LONG.as_str(), propagate_version = true, subcommand_required = true, arg_required_else_help = true)]
struct CommandLine {
    /// Directory of the identity with which to connect to the cluster [default: ./weft-data of `weft dev`, then
    /// /etc/weft]
    #[arg(long, global = true, env = "WEFT_CLUSTER", value_name = "DIR")]
    cluster: Option<PathBuf>,
    /// Print JSON for programs instead of text for people
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a whole cluster on this machine
    Dev(commands::dev::DevArguments),
    /// Create, inspect, back up and recover a cluster
    #[command(subcommand)]
    Cluster(commands::cluster::ClusterCommand),
    /// Check the servers of a cluster over ssh: kernel, clocks, file systems, sync latency, ports, MTU and services
    Doctor(commands::rollout::DoctorArguments),
    /// Join, run, drain and remove nodes, and put them into maintenance
    #[command(subcommand)]
    Node(commands::node::NodeCommand),
    /// Add, drain, replace and remove disks
    #[command(subcommand)]
    Disk(commands::disk::DiskCommand),
    /// Create, list and revoke single-use join tokens
    #[command(subcommand)]
    Token(commands::token::TokenCommand),
    /// List, renew and revoke the identities of clients and administrators
    #[command(subcommand)]
    Identity(commands::identity::IdentityCommand),
    /// Create, inspect, change, heal and delete volumes
    #[command(subcommand)]
    Volume(commands::volume::VolumeCommand),
    /// List, import, clone and delete whole VMs
    #[command(subcommand)]
    Vm(commands::vm::VmCommand),
    /// Create, import, export, clone, resize and delete images
    #[command(subcommand)]
    Image(commands::image::ImageCommand),
    /// Take snapshots, roll back to them, export and import them
    #[command(subcommand)]
    Snapshot(commands::snapshot::SnapshotCommand),
    /// Take and delete snapshots on a schedule
    #[command(subcommand)]
    Schedule(commands::schedule::ScheduleCommand),
    /// Replicate to a second cluster, and fail over to it
    #[command(subcommand)]
    Replicate(commands::replicate::ReplicateCommand),
    /// Back up to S3 or a directory, and restore
    Backup(commands::repository::BackupArguments),
    /// Freeze and thaw the guests of this host
    #[command(subcommand)]
    Guest(commands::guest::GuestCommand),
    /// Restart the VMs of a dead libvirt host on another one
    #[command(subcommand)]
    Ha(commands::ha::HaCommand),
    /// Serve volumes over NFS, iSCSI and NBD
    #[command(subcommand)]
    Gateway(commands::gateway::GatewayCommand),
    /// Mount a volume
    Mount(commands::mount::MountArguments),
    /// Unmount a volume
    Unmount(commands::mount::UnmountArguments),
    /// Join as a client; list and evict sessions of mounts
    #[command(subcommand)]
    Client(commands::client::ClientCommand),
    /// Show which sessions hold or wait for locks
    #[command(subcommand)]
    Lock(commands::lock::LockCommand),
    /// Show recent cluster events
    Events(commands::events::EventsArguments),
    /// Show which images are busy, on which host, and how long their requests take
    Top(commands::top::TopArguments),
    /// Serve a status page, metrics and health over HTTP, and send alarms
    Monitor(commands::monitor::MonitorArguments),
    /// List and copy the files on disks whose cluster is gone; changes no disk
    #[command(subcommand)]
    Salvage(commands::salvage::SalvageCommand),
    /// Look inside a disk; changes nothing
    #[command(subcommand)]
    Debug(commands::debug::DebugCommand),
    /// Write manual pages and completions, for packages
    #[command(hide = true)]
    Manual(commands::manual::ManualArguments),
    /// Answer the requests of a deployment, an upgrade or `weft doctor` on standard input
    #[command(hide = true)]
    ServerAgent,
    /// Read pools and discard free blocks for the node, on the listening socket that is standard input
    #[command(hide = true)]
    DeviceService,
}

fn main() -> ExitCode {
    privacy::begin();
    host_names::begin();
    version::register();
    let Some(words) = mount_helper::words(std::env::args_os()) else { return ExitCode::SUCCESS };
    let (mut cluster, audience) = (None, Audience::of(words.iter().any(|word| word == "--json")));
    let outcome = parse(&words, audience).and_then(|(line, command)| {
        cluster.clone_from(&line.cluster);
        let context = Context { cluster: line.cluster.as_deref(), audience: Audience::of(line.json), command };
        let outcome = log_to_standard_error(&line.command).and_then(|()| run(context, &line));
        outcome.inspect_err(|failure| consent::record_failure(context, failure))
    });
    let Err(failure) = outcome else { return ExitCode::SUCCESS };
    let sentence = rights::advised(&failure.to_string(), cluster.as_deref());
    match audience {
        Audience::Person => log::line(format_args!("weft: {sentence}")),
        Audience::Program => {
            log::line(format_args!("{}", serde_json::json!({ "error": sentence, "exit_code": failure.code() })))
        }
    }
    failure.exit_code()
}

fn parse(words: &[std::ffi::OsString], audience: Audience) -> Outcome<(CommandLine, rules::Declared)> {
    let refuse = |error: clap::Error| match audience {
        Audience::Program if error.use_stderr() => {
            Failure::input(error.render().to_string().trim().trim_start_matches("error: "))
        }
        _ => error.exit(),
    };
    pasted::check_words(words)?;
    let mut root = CommandLine::command();
    let matches = root.try_get_matches_from_mut(words).map_err(refuse)?;
    pasted::check_values("", &root, &matches, words)?;
    let command = rules::Declared::of(&matches).ok_or_else(|| Failure::failed("this command has declared no rules"))?;
    Ok((CommandLine::from_arg_matches(&matches).map_err(refuse)?, command))
}

fn run(context: Context<'_>, line: &CommandLine) -> Outcome {
    match &line.command {
        Command::Dev(arguments) => commands::dev::run(context, arguments),
        Command::Cluster(command) => commands::cluster::run(context, command),
        Command::Doctor(arguments) => commands::rollout::doctor(context, arguments),
        Command::ServerAgent => weft_deploy::agent::serve(context.cluster),
        Command::DeviceService => weft_node::devices::service::serve().doing("serve the socket on standard input"),
        Command::Node(command) => commands::node::run(context, command),
        Command::Disk(command) => commands::disk::run(context, command),
        Command::Token(command) => commands::token::run(context, command),
        Command::Identity(command) => commands::identity::run(context, command),
        Command::Volume(command) => commands::volume::run(context, command),
        Command::Vm(command) => commands::vm::run(context, command),
        Command::Image(command) => commands::image::run(context, command),
        Command::Snapshot(command) => commands::snapshot::run(context, command),
        Command::Schedule(command) => commands::schedule::run(context, command),
        Command::Replicate(command) => commands::replicate::run(context, command),
        Command::Backup(arguments) => commands::repository::run(context, arguments),
        Command::Gateway(command) => commands::gateway::run(context, command),
        Command::Guest(command) => commands::guest::run(command),
        Command::Ha(command) => commands::ha::run(context, command),
        Command::Mount(arguments) => commands::mount::mount(context, arguments),
        Command::Unmount(arguments) => commands::mount::unmount(context, arguments),
        Command::Client(command) => commands::client::run(context, command),
        Command::Lock(command) => commands::lock::run(context, command),
        Command::Events(arguments) => commands::events::run(context, arguments),
        Command::Top(arguments) => commands::top::run(context, arguments),
        Command::Monitor(arguments) => commands::monitor::run(context, arguments),
        Command::Salvage(command) => commands::salvage::run(context, command),
        Command::Debug(command) => commands::debug::run(context, command),
        Command::Manual(arguments) => commands::manual::run(arguments, examples::added_to(CommandLine::command())),
    }
}

/// Daemons log what they do; a command for a person logs only what needs attention. `$WEFT_LOG` overrides both.
fn log_to_standard_error(command: &Command) -> Outcome {
    use commands::{gateway::GatewayCommand, ha::HaCommand, node::NodeCommand};
    let filter = match command {
        // A node reads its filter from its configuration.
        Command::Node(NodeCommand::Run(_)) => None,
        Command::Mount(_) | Command::Monitor(_) | Command::Gateway(GatewayCommand::Run(_)) => Some("info"),
        Command::Ha(HaCommand::Run) => Some("info"),
        // Guests depend on these as on a daemon.
        Command::Ha(HaCommand::Leave(_) | HaCommand::Linger) => Some("error"),
        Command::Backup(arguments) if arguments.is_mount() => Some("error"),
        _ => return start_log("error").doing("start the log"),
    };
    log::start();
    filter.map_or(Ok(()), start_log).doing("start the log")
}

/// # Errors
/// When a log was started before.
pub fn start_log(default_filter: &str) -> Result<(), String> {
    let filter = std::env::var("WEFT_LOG").unwrap_or_else(|_| default_filter.to_owned());
    let filter = EnvFilter::try_new(&filter).map_err(|e| format!("`{filter}` is not a valid log filter: {e}"))?;
    let subscriber = tracing_subscriber::fmt()
        // It would report them with `eprintln!`.
        .log_internal_errors(false)
        .with_env_filter(filter)
        .with_writer(|| log::Writer)
        .with_ansi(false);
    match std::env::var("WEFT_LOG_FORMAT").as_deref() {
        Ok("json") => subscriber.json().try_init().map_err(|e| e.to_string()),
        Err(_) | Ok("" | "text") => subscriber.try_init().map_err(|e| e.to_string()),
        Ok(other) => Err(format!("`{other}` is not a log format: $WEFT_LOG_FORMAT is json or text")),
    }
}
