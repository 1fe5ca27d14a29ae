//! `weft gateway run`.

use crate::commands::Context;
use crate::interrupt::Interrupt;
use crate::locate;
use clap::Args;
use std::net::IpAddr;
use std::path::PathBuf;
use weft_client::{ConnectOptions, Identity};
use weft_command::{Failure, Outcome, While, address, check_name};

#[derive(Args)]
pub struct RunArguments {
    /// Name of the volume
    volume: String,
    /// Name of this gateway [default: the host's name]
    #[arg(long)]
    name: Option<String>,
    /// Local address for the connections to the cluster
    #[arg(long, value_name = "IP", value_parser = address::ip)]
    bind: Option<IpAddr>,
    /// Directory with a directory of secrets for each service that uses CHAP or TLS
    #[arg(long, value_name = "DIR", default_value = weft_gateway::SECRETS_DIRECTORY)]
    secrets: PathBuf,
    /// Directory for the Unix sockets of services
    #[arg(long, value_name = "DIR", default_value = weft_gateway::SOCKETS_DIRECTORY)]
    sockets: PathBuf,
    /// Serve only these services, on a host that is not meant for the others [default: all of the volume]
    #[arg(long, value_name = "SERVICE", value_delimiter = ',')]
    only: Vec<String>,
    /// Sleep between requests. This saves processor time under load, and adds latency
    #[arg(long)]
    no_polling: bool,
}

pub fn run(context: Context<'_>, arguments: &RunArguments) -> Outcome {
    check_name("volume", &arguments.volume)?;
    arguments.only.iter().try_for_each(|name| check_name("service", name))?;
    let identity = locate::host_identity(context.cluster)?;
    if let Ok(known) = Identity::load(&identity) {
        weft_admin::identity::check_bind(arguments.bind, &known.control_addresses)?;
    }
    weft_transport::polling::allow(!arguments.no_polling);
    let mut connect = ConnectOptions::new(identity);
    (connect.bind, connect.is_long_lived, connect.io_threads) =
        (arguments.bind, true, weft_client::options::default_io_threads());
    if let Some(name) = &arguments.name {
        check_name("gateway", name)?;
        connect.host.clone_from(name);
    }
    let options = weft_gateway::Options {
        connect,
        volume: arguments.volume.clone(),
        secrets: arguments.secrets.clone(),
        sockets: arguments.sockets.clone(),
        only: arguments.only.clone(),
    };
    let serve = async {
        let mut interrupt = Interrupt::new()?;
        weft_gateway::run(options, async { drop(interrupt.told().await) }).await.map_err(Failure::failed)
    };
    weft_client::block_on(serve).doing("start")?
}
