//! `weft gateway clients` and `reservations`: who uses a service, and who has reserved its LUNs.

use super::{in_volume, record_change, service};
use crate::commands::{Consent, Context, Decision};
use crate::output::Listing;
use clap::Args;
use serde::Serialize;
use std::time::{Duration, Instant};
use weft_client::Client;
use weft_command::{Failure, Outcome, While, units};
use weft_gateway::activity::LOAD_PERIOD;
use weft_gateway::service::{Protocol, Unit, parse_iscsi_name};
use weft_gateway::store::{Clearing, Record, ServiceFile};
use weft_gateway::writing::Writing;
use weft_health::ServiceState;

const CLEAR_PATIENCE: Duration = Duration::from_secs(30);

#[derive(Args)]
pub struct ReservationsArguments {
    /// Name of the service
    name: String,
    /// Remove the registrations and the reservation of this LUN, by its number or its image
    #[arg(long, value_name = "LUN")]
    clear: Option<String>,
    /// With --clear: only those of this initiator
    #[arg(long, value_name = "IQN", value_parser = parse_iscsi_name, requires = "clear")]
    initiator: Option<String>,
    #[command(flatten)]
    consent: Consent,
}

fn not_served(name: &str) -> Failure {
    Failure::failed(format!("no gateway serves {name}: see `weft gateway status {name}`"))
}

pub fn list(context: Context<'_>, name: &str) -> Outcome {
    let state = service(&context.connect()?, name)?;
    let owner = state.owner.as_ref().ok_or_else(|| not_served(name))?;
    let activity = state.activity.as_ref().ok_or_else(|| {
        Failure::failed(format!(
            "{owner} has not reported the clients of {name}: try again, and restart that gateway if it runs an earlier release"
        ))
    })?;
    context.audience.show(&activity.clients, |clients| {
        let headings = ["client", "initiator", ">connections", ">requests/s", ">received/s", ">sent/s"];
        let mut table = Listing::new(&headings, "no client is connected");
        for client in clients {
            table.row([
                client.address.map_or_else(|| "Unix socket".to_owned(), |address| address.to_string()),
                client.initiator.clone().unwrap_or_default(),
                client.connections.to_string(),
                client.requests_per_second.to_string(),
                units::bytes(client.received_bytes_per_second),
                units::bytes(client.sent_bytes_per_second),
            ]);
        }
        let note = match activity.client_count {
            0 => String::new(),
            count if count > clients.len() => format!("\nthese are the busiest of {count} clients"),
            _ => format!("\nthe load is an average over {} s", LOAD_PERIOD.as_secs()),
        };
        table.finish() + &note
    })
}

#[derive(Serialize)]
struct Row {
    lun: u8,
    initiator: String,
    /// `None` for RESERVE(6) and (10), like the key.
    portal_group: Option<u16>,
    key: Option<String>,
    /// The type of the reservation that it holds.
    holds: Option<&'static str>,
}

async fn rows_of(client: &Client, state: &ServiceState, unit: &Unit) -> Outcome<Vec<Row>> {
    let stored = weft_iscsi::stored_reservations(client, state.file, unit.id).await;
    let stored = stored.doing(format!("read the reservations of LUN {}", unit.lun.0))?;
    let persistent = stored.registrations().map(|one| Row {
        lun: unit.lun.0,
        initiator: one.nexus.initiator_name().to_owned(),
        portal_group: Some(one.nexus.target_port),
        key: Some(format!("{:#x}", one.key)),
        holds: one.holds,
    });
    let reserved = state.activity.iter().flat_map(|seen| &seen.reserved).filter(|(lun, _)| *lun == unit.lun);
    let volatile = reserved.map(|(lun, initiator)| Row {
        lun: lun.0,
        initiator: initiator.clone(),
        portal_group: None,
        key: None,
        holds: Some("RESERVE(6)"),
    });
    Ok(persistent.chain(volatile).collect())
}

pub fn reservations(context: Context<'_>, arguments: &ReservationsArguments) -> Outcome {
    let state = service(&context.connect()?, &arguments.name)?;
    let Some(Protocol::Iscsi { units, .. }) = state.definition.as_ref().map(|service| &service.protocol) else {
        return Err(Failure::input(format!("{} is no iSCSI service, so it has no reservations", state.name)));
    };
    if let Some(typed) = &arguments.clear {
        let path = super::units::path_of(&state.volume, units, typed)?;
        let unit = units.iter().find(|unit| unit.path == path).ok_or_else(|| {
            Failure::input(format!(
                "the service has no LUN {}: see `weft gateway status {}`",
                typed.escape_debug(),
                state.name
            ))
        })?;
        return in_volume(context, &state.volume, async |client| clear(context, client, &state, unit, arguments).await);
    }
    let rows = in_volume(context, &state.volume, async |client| {
        let mut rows = Vec::new();
        for unit in units {
            rows.extend(rows_of(client, &state, unit).await?);
        }
        Ok(rows)
    })?;
    context.audience.show(&rows, |rows| {
        let mut table =
            Listing::new(&[">LUN", "initiator", ">portal", "key", "holds"], "no registrations or reservations");
        for row in rows {
            table.row([
                row.lun.to_string(),
                row.initiator.clone(),
                row.portal_group.map(|group| group.to_string()).unwrap_or_default(),
                row.key.clone().unwrap_or_default(),
                row.holds.unwrap_or_default().to_owned(),
            ]);
        }
        table.finish()
    })
}

async fn clear(
    context: Context<'_>,
    client: &Client,
    state: &ServiceState,
    unit: &Unit,
    arguments: &ReservationsArguments,
) -> Outcome {
    let (name, lun) = (&state.name, unit.lun.0);
    let mut rows = rows_of(client, state, unit).await?;
    rows.retain(|row| arguments.initiator.as_ref().is_none_or(|chosen| *chosen == row.initiator));
    let whose = arguments.initiator.as_deref().unwrap_or("all initiators");
    if rows.is_empty() {
        return Err(Failure::input(format!(
            "LUN {lun} has no such registration or reservation: see `weft gateway reservations {name}`"
        )));
    }
    let owner = state.owner_session.ok_or_else(|| not_served(name))?;
    let what = format!(
        "clears the registrations and the reservation of {whose} on LUN {lun} of {name}, so hosts that the reservation has fenced can write again"
    );
    if arguments.consent.decide(context, &what)? == Decision::OnlySay {
        return Ok(());
    }
    let (file, doing) = (ServiceFile::new(client, state.file), format!("clear the reservations of LUN {lun}"));
    let _alone = Writing::begin(client).await.doing(&doing)?;
    file.write(&Clearing { owner, lun: unit.lun, initiator: arguments.initiator.clone() }).await.doing(&doing)?;
    let began = Instant::now();
    while file.read::<Clearing>().await.doing(&doing)?.is_some() {
        if began.elapsed() > CLEAR_PATIENCE {
            file.remove(Clearing::ATTRIBUTE).await.doing(&doing)?;
            return Err(Failure::failed(format!(
                "the owner has not confirmed it: see `weft gateway status {name}` and `weft gateway reservations {name}`"
            )));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let done = format!("the reservations of {whose} on LUN {lun} of the gateway service {name} are cleared");
    record_change(client, done.clone()).await;
    context.audience.show(&rows, |_| done)
}
