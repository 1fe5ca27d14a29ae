//! `weft monitor`: runs the monitor of `weft_monitor`.

use super::Context;
use crate::sessions::fail_with;
use crate::{locate, output};
use clap::Args;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use weft_command::{Failure, Outcome, While};
use weft_monitor::{
    Access, Endpoint, Hooks, Monitor, Receiver, SERVICE_SETTINGS, WEBHOOK_VARIABLE, print_mount_statistics,
};

#[derive(Args)]
pub struct MonitorArguments {
    /// Directory of this machine's node, whose identity the monitor then uses [default: the identity of `--cluster`]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Address and port of the HTTP server
    #[arg(long, default_value = "127.0.0.1:9470", value_name = "ADDRESS:PORT", value_parser = weft_command::address::socket)]
    listen: SocketAddr,
    /// File with the password that HTTP clients must send; required unless the address is loopback
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Program to run when an alarm begins or ends; it reads the alarm as JSON
    #[arg(long, value_name = "PROGRAM")]
    hook: Option<PathBuf>,
    /// URL to which each alarm is posted as JSON
    #[arg(long, value_name = "URL", env = WEBHOOK_VARIABLE, hide_env_values = true)]
    webhook: Option<String>,
    /// Directory that keeps undelivered alarms and the page's history across a restart [default: they are only in memory]
    #[arg(long, value_name = "DIRECTORY")]
    state_dir: Option<PathBuf>,
    /// Send one test alarm and exit; without --hook and --webhook, use those in /etc/default/weft-monitor
    #[arg(long)]
    test_alarm: bool,
    /// Internal: the monitor reads the counters of a mount in a process with this flag
    #[arg(long, hide = true, value_name = "MOUNTPOINT")]
    statistics_of: Option<PathBuf>,
}

/// # Errors
/// When it has no identity, or cannot listen.
pub fn run(context: Context<'_>, arguments: &MonitorArguments) -> Outcome {
    if let Some(mount_point) = &arguments.statistics_of {
        return print_mount_statistics(mount_point);
    }
    let (hook, webhook) = (arguments.hook.as_deref(), arguments.webhook.as_deref().filter(|url| !url.is_empty()));
    if arguments.test_alarm {
        return test_alarm(context, Receiver::all(hook, webhook)?);
    }
    let receivers = Receiver::unchecked(hook, webhook)?;
    webhook.map_or(Ok(()), hide_from_process_list)?;
    let endpoint = Endpoint::new(arguments.listen, arguments.token_file.as_deref())?;
    let access = match &arguments.dir {
        Some(directory) => Access::as_node(directory)?,
        None => {
            let identity = locate::identity_directory(context.cluster)?;
            locate::node_beside(&identity).map_or_else(|| Access::as_administrator(&identity), Access::as_node)?
        }
    };
    let hooks = Hooks::start(receivers, arguments.state_dir.as_deref())?;
    let monitor = Monitor::start(endpoint, access, hooks, arguments.state_dir.as_deref())?;
    let address = monitor.address();
    let ready = format!("ready: http://{address}/ shows the cluster, /metrics is for Prometheus, /health for others");
    // Standard output is usually the log, which may block.
    std::thread::Builder::new().spawn(move || output::tell(&ready)).doing("start a thread")?;
    monitor.run()
}

/// The URL is often a secret. If it is an argument, this replaces the process by one that has it in its environment.
fn hide_from_process_list(url: &str) -> Outcome {
    let mut words: Vec<_> = std::env::args_os().collect();
    let Some(at) = words.iter().position(|word| word.as_encoded_bytes().starts_with(b"--webhook")) else {
        return Ok(());
    };
    if words.remove(at) == "--webhook" {
        words.remove(at);
    }
    let mut again = std::process::Command::new(std::env::current_exe().doing("find this program")?);
    Err(again.arg0(words.remove(0)).args(words).env(WEBHOOK_VARIABLE, url).exec()).doing("start the monitor")
}

fn test_alarm(context: Context<'_>, mut receivers: Vec<Receiver>) -> Outcome {
    if receivers.is_empty() {
        receivers = Receiver::of_service(Path::new(SERVICE_SETTINGS))?;
    }
    if receivers.is_empty() {
        return Err(Failure::input(format!(
            "alarms have no receiver: give --hook PROGRAM or --webhook URL, here or in {SERVICE_SETTINGS}"
        )));
    }
    let (mut accepted, mut failures) = (Vec::new(), Vec::new());
    for receiver in &receivers {
        match receiver.send_test_alarm() {
            Ok(()) => accepted.push(receiver.kind()),
            Err(failure) => failures.push(failure.to_string()),
        }
    }
    if !accepted.is_empty() {
        context.audience.show(&serde_json::json!({ "accepted_by": accepted }), |_| {
            format!("the {} accepted the test alarm", accepted.join(" and the "))
        })?;
    }
    fail_with(&failures)
}
