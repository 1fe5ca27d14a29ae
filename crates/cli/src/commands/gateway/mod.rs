//! `weft gateway`: the command line of services, and what its commands share.

mod change;
mod checks;
mod clients;
mod daemon;
mod define;
mod ownership;
mod show;
mod transfer;
mod units;

use super::{Consent, Context};
use crate::locate;
use clap::Subcommand;
use weft_admin::{Admin, PATIENCE};
use weft_client::{Client, ConnectOptions};
use weft_command::{Failure, Outcome, While, check_name};
use weft_health::{Gateways, Observation, ServiceState, observe};
use weft_types::EventKind;

#[derive(Subcommand)]
pub enum GatewayCommand {
    /// Create a service, which one of the volume's gateways then serves
    Create(define::CreateArguments),
    /// Change a service; its clients reconnect, and its LUNs keep their numbers and identifiers
    Set(change::SetArguments),
    /// List the services and their owners; exit code 1 when one is not served
    List,
    /// Show one service and how to connect to it; exit code 1 when it is not served
    Status {
        /// Name of the service
        name: String,
    },
    /// List the clients that are connected to a service, with their load
    Clients {
        /// Name of the service
        name: String,
    },
    /// List the SCSI reservations of a service's LUNs, or clear them
    Reservations(clients::ReservationsArguments),
    /// Save the definitions of all services to a file, for `weft gateway import`
    Export(transfer::ExportArguments),
    /// Create the services that `weft gateway export` has saved, with the same LUN numbers and identifiers
    Import(transfer::ImportArguments),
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
        GatewayCommand::Set(arguments) => change::set(context, arguments),
        GatewayCommand::Clients { name } => clients::list(context, name),
        GatewayCommand::Reservations(arguments) => clients::reservations(context, arguments),
        GatewayCommand::Export(arguments) => transfer::export(context, arguments),
        GatewayCommand::Import(arguments) => transfer::import(context, arguments),
        GatewayCommand::List => show::list(context),
        GatewayCommand::Status { name } => show::status(context, name),
        GatewayCommand::Move { name, to } => ownership::hand_over(context, name, to.as_deref()),
        GatewayCommand::Delete { name, consent } => ownership::delete(context, name, *consent),
        GatewayCommand::Run(arguments) => daemon::run(context, arguments),
    }
}

/// Those of all volumes.
fn services(admin: &Admin) -> Outcome<Vec<ServiceState>> {
    observe_services(admin).map(|(services, _)| services)
}

/// # Errors
/// When the volume has a service, or that cannot be known.
pub fn check_no_services(admin: &Admin, volume: &str) -> Outcome {
    admin.require_administrator(&format!("read the services of volume {volume}"))?;
    let gateways = Gateways::read(admin, &observe(admin)?).unwrap_or_default();
    if let Some((_, why)) = gateways.unknown.iter().find(|(name, _)| name == volume) {
        return Err(Failure::failed(format!("could not read the services of volume {volume}: {why}")));
    }
    gateways.services.iter().find(|service| service.volume == volume).map_or(Ok(()), |ServiceState { name, .. }| {
        Err(Failure::input(format!(
            "volume {volume} is in use by the gateway service {name}: run `weft gateway delete {name}` first"
        )))
    })
}

fn observe_services(admin: &Admin) -> Outcome<(Vec<ServiceState>, Observation)> {
    admin.require_administrator("read the services of gateways")?;
    let observed = observe(admin)?;
    let gateways = Gateways::read(admin, &observed)
        .ok_or_else(|| Failure::failed("there is no metadata leader: see `weft cluster health`"))?;
    match gateways.unknown.first() {
        Some((volume, why)) => Err(Failure::failed(format!("could not read the services of volume {volume}: {why}"))),
        None => Ok((gateways.services, observed)),
    }
}

fn service(admin: &Admin, name: &str) -> Outcome<ServiceState> {
    check_name("service", name)?;
    named(&services(admin)?, name)
}

fn named(all: &[ServiceState], name: &str) -> Outcome<ServiceState> {
    let found = all.iter().find(|service| service.name == name).cloned();
    found.ok_or_else(|| {
        Failure::input(format!("there is no service `{name}`: `weft gateway list` shows those that exist"))
    })
}

/// The change is made, so a failure here is only a warning.
async fn record_change(client: &Client, what: String) {
    if let Err(error) = weft_gateway::store::record_event(client, EventKind::ServiceChanged, what).await {
        eprintln!("weft: warning: the change is not in the event list: {error}");
    }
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
