//! `weft gateway`: the command line of services, and what its commands share.

mod daemon;
mod define;
mod ownership;
mod show;

use super::{Consent, Context};
use crate::locate;
use clap::Subcommand;
use weft_admin::{Admin, PATIENCE};
use weft_client::{Client, ConnectOptions};
use weft_command::{Failure, Outcome, While, check_name};
use weft_health::{Gateways, ServiceState, observe};
use weft_types::FeatureLevel;

#[derive(Subcommand)]
pub enum GatewayCommand {
    /// Create a service, which one of the volume's gateways then serves
    Create(define::CreateArguments),
    /// Change the clients or the images of a service; its clients reconnect
    Set(define::SetArguments),
    /// List the services and their owners; exit code 1 when one is not served
    List,
    /// Show one service and how to connect to it; exit code 1 when it is not served
    Status {
        /// Name of the service
        name: String,
    },
    /// Move a service to another gateway
    Move {
        /// Name of the service
        name: String,
        /// Name of the gateway [default: any standby]
        #[arg(long, value_name = "GATEWAY")]
        to: Option<String>,
    },
    /// Stop and delete a service; its files stay
    Delete {
        /// Name of the service
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Serve the services of a volume, or stand by for them; weft-gateway@VOLUME.service runs this
    Run(daemon::RunArguments),
}

/// # Errors
/// As the commands say.
pub fn run(context: Context<'_>, command: &GatewayCommand) -> Outcome {
    match command {
        GatewayCommand::Create(arguments) => define::create(context, arguments),
        GatewayCommand::Set(arguments) => define::set(context, arguments),
        GatewayCommand::List => show::list(context),
        GatewayCommand::Status { name } => show::status(context, name),
        GatewayCommand::Move { name, to } => ownership::hand_over(context, name, to.as_deref()),
        GatewayCommand::Delete { name, consent } => ownership::delete(context, name, *consent),
        GatewayCommand::Run(arguments) => daemon::run(context, arguments),
    }
}

/// Those of all volumes.
fn services(admin: &Admin) -> Outcome<Vec<ServiceState>> {
    let observed = observe(admin)?;
    let gateways = Gateways::read(admin, &observed)
        .ok_or_else(|| Failure::failed("there is no metadata leader: see `weft cluster health`"))?;
    if observed.features.used < u64::from(FeatureLevel::GATEWAYS.0) {
        return Err(Failure::failed(
            "gateways need this release on every node and mount: `weft cluster status` shows what is left to upgrade",
        ));
    }
    match gateways.unknown.first() {
        Some((volume, why)) => Err(Failure::failed(format!("could not read the services of volume {volume}: {why}"))),
        None => Ok(gateways.services),
    }
}

fn service(admin: &Admin, name: &str) -> Outcome<ServiceState> {
    check_name("service", name)?;
    let found = services(admin)?.into_iter().find(|service| service.name == name);
    found.ok_or_else(|| {
        Failure::input(format!("there is no service `{name}`: `weft gateway list` shows those that exist"))
    })
}

/// Works with a session of its own. The work must not use an [`Admin`], which has another runtime.
fn in_volume<T>(context: Context<'_>, volume: &str, work: impl AsyncFnOnce(&Client) -> Outcome<T>) -> Outcome<T> {
    let options = ConnectOptions {
        fail_after: Some(PATIENCE),
        ..ConnectOptions::new(locate::identity_directory(context.cluster)?)
    };
    let with_session = async {
        let client =
            Client::connect(&options, volume, "weft gateway (command)").await.map_err(|error| match error {
                weft_client::ConnectError::NoVolume(_) => Failure::input(error.to_string()),
                error => Failure::failed(error.to_string()),
            })?;
        let outcome = crate::sessions::until_interrupted(work(&client)).await;
        let closed = client.close().await.doing("end the session");
        outcome.and_then(|done| closed.map(|()| done))
    };
    weft_client::block_on(with_session).doing("start")?
}
