//! `weft gateway move` and `delete`: both wait until the owner has let the service go.

use super::{define, in_volume, record_change, service};
use crate::commands::{Consent, Context, Decision};
use std::time::{Duration, Instant};
use weft_command::{Failure, Outcome, While};
use weft_gateway::store::{Handover, ServiceFile};
use weft_gateway::writing::Writing;

const PATIENCE: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(200);

pub fn hand_over(context: Context<'_>, name: &str, to: Option<&str>) -> Outcome {
    let admin = context.connect()?;
    let before = service(&admin, name)?;
    let (Some(owner), Some(from)) = (&before.owner, before.owner_session) else {
        return Err(Failure::failed(format!("no gateway serves {name}: see `weft gateway status {name}`")));
    };
    if to == Some(owner) {
        return context.audience.show(&before, |_| format!("{owner} serves {name} already"));
    }
    if !before.standbys.iter().any(|standby| to.is_none_or(|to| to == standby)) {
        let remedy = match before.standbys.join(", ") {
            _ if !before.warnings.is_empty() => before.warnings.join("; "),
            none if none.is_empty() => format!(
                "run `systemctl enable --now weft-gateway@{}` there, or see the log of that unit",
                before.volume
            ),
            standbys => format!("choose among {standbys}"),
        };
        let who = to.map_or("no other gateway stands".to_owned(), |to| format!("{} does not stand", to.escape_debug()));
        return Err(Failure::input(format!("{who} by for {name}: {remedy}")));
    }
    let handover = Handover { from, to_host: to.map(str::to_owned) };
    in_volume(context, &before.volume, async |client| {
        ServiceFile::new(client, before.file).write(&handover).await.doing(format!("move {name}"))
    })?;
    let began = Instant::now();
    while began.elapsed() < PATIENCE {
        std::thread::sleep(LOOK_EVERY);
        let now = service(&admin, name)?;
        match now.owner.as_deref().filter(|_| now.owner_session != Some(from)) {
            Some(next) if next == owner || to.is_some_and(|to| to != next) => {
                return Err(Failure::failed(format!(
                    "{next} serves {name}, because the chosen gateway did not take it: see that one's log"
                )));
            }
            Some(next) => return context.audience.show(&now, |_| format!("{next} serves {name}")),
            None => {}
        }
    }
    Err(Failure::failed(format!(
        "{name} has not moved within {} s: see `weft gateway status {name}`",
        PATIENCE.as_secs()
    )))
}

pub fn delete(context: Context<'_>, name: &str, consent: Consent) -> Outcome {
    let state = service(&context.connect()?, name)?;
    let loss = match state.protocol {
        "iscsi" => ", and forgets the reservations of its LUNs",
        "nfs" => ", which have to mount again even if it is created again",
        _ => "",
    };
    if consent.decide(context, &format!("disconnects the clients of the service {name}{loss}"))? == Decision::OnlySay {
        return Ok(());
    }
    in_volume(context, &state.volume, async |client| {
        let doing = format!("delete the service {name}");
        let file = ServiceFile::new(client, state.file);
        let lock = file.open().await.doing(&doing)?;
        let definition = state.definition.as_ref();
        Writing::begin(client).await.doing(&doing)?.delete(name, &file, definition).await.doing(&doing)?;
        let had =
            definition.map(|service| format!(": {}", define::summary(&state.volume, service))).unwrap_or_default();
        record_change(client, format!("the gateway service {name} is deleted{had}")).await;
        // Its addresses and images are free for another service only then.
        let began = Instant::now();
        while lock.is_held_elsewhere().await.doing(&doing)? {
            if began.elapsed() > PATIENCE {
                return Err(Failure::failed(format!(
                    "{name} is deleted, but its owner has not stopped serving it: restart that gateway"
                )));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    })?;
    context.audience.show(&serde_json::json!({ "deleted": name }), |_| format!("the service {name} is deleted"))
}
