//! `weft monitor`: runs the monitor of `weft_monitor`.

use super::Context;
use crate::{locate, output};
use clap::Args;
use std::net::SocketAddr;
use std::path::PathBuf;
use weft_command::Outcome;
use weft_monitor::{Access, Endpoint, Hooks, Monitor};

#[derive(Args)]
pub struct MonitorArguments {
    /// Directory of this machine's node, whose identity the monitor then uses [default: the identity of `--cluster`]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Address and port of the HTTP server
    #[arg(long, default_value = "127.0.0.1:9470", value_name = "ADDRESS:PORT")]
    listen: SocketAddr,
    /// File with the password that HTTP clients must send; required unless the address is loopback
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Program to run when an alarm begins or ends; it reads the alarm as JSON
    #[arg(long, value_name = "PROGRAM")]
    hook: Option<PathBuf>,
    /// URL to which each alarm is posted as JSON
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
}

/// # Errors
/// When it has no identity, or cannot listen.
pub fn run(context: Context<'_>, arguments: &MonitorArguments) -> Outcome {
    let endpoint = Endpoint::new(arguments.listen, arguments.token_file.as_deref())?;
    let access = match &arguments.dir {
        Some(directory) => Access::as_node(directory)?,
        None => Access::as_administrator(&locate::identity_directory(context.cluster)?)?,
    };
    let hooks = Hooks::start(arguments.hook.clone(), arguments.webhook.clone())?;
    let monitor = Monitor::start(endpoint, access, hooks)?;
    let address = monitor.address();
    output::tell(&format!(
        "ready: http://{address}/ shows the cluster, /metrics is for Prometheus, /health for others"
    ));
    monitor.run()
}
