//! `weft gateway export` and `import`: the definitions of services in a file (ON-DISK.md).
//!
//! Guarantees: an import checks every service before it creates the first; it changes no service that exists; a handle that an NFS client
//! has from another volume never names a file here.

use super::checks::{Surroundings, check_image, check_path, path_in, shown};
use super::{define, in_volume, record_change, services};
use crate::commands::Context;
use clap::Args;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use weft_client::Client;
use weft_command::{Failure, Outcome, While, check_name};
use weft_gateway::luns::{self, History, Past};
use weft_gateway::service::{Protocol, Service, is_in_snapshot, parse_iscsi_name, random};
use weft_gateway::store;
use weft_gateway::writing::Writing;
use weft_health::ServiceState;
use weft_local::files::Readers;

const FORMAT: u32 = 1;

#[derive(Args)]
pub struct ExportArguments {
    /// File to write; an earlier export is replaced
    file: PathBuf,
}

#[derive(Args)]
pub struct ImportArguments {
    /// From `weft gateway export`
    file: PathBuf,
    /// Only these services [default: all in the file]
    #[arg(long, value_name = "SERVICE", value_delimiter = ',')]
    only: Vec<String>,
    /// Create them in this volume [default: the volume of the same name]
    #[arg(long)]
    volume: Option<String>,
    /// Serve an image under its saved identifier although it has no record of being that disk
    #[arg(long)]
    even_if_unlabelled: bool,
    /// Check the services, and create none
    #[arg(long)]
    dry_run: bool,
}

#[derive(Serialize, Deserialize)]
struct Saved {
    weft_gateway_services: u32,
    services: Vec<SavedService>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SavedService {
    name: String,
    volume: String,
    /// The cluster and the volume in which its NFS handles are valid.
    home: String,
    definition: Service,
    used_luns: History,
}

fn is_export(head: &[u8]) -> bool {
    String::from_utf8_lossy(&head[..head.len().min(256)]).contains("weft_gateway_services")
}

pub fn export(context: Context<'_>, arguments: &ExportArguments) -> Outcome {
    let mut saved = Saved { weft_gateway_services: FORMAT, services: Vec::new() };
    for ServiceState { name, volume, definition, .. } in services(&context.connect()?)? {
        let definition = definition.ok_or_else(|| {
            Failure::failed(format!("this release cannot read the service {name}: see `weft gateway status {name}`"))
        })?;
        let (home, used_luns) = in_volume(context, &volume, async |client| {
            let history = async { store::history(client, store::directory(client).await?, &name).await };
            Ok((luns::home_of(client), history.await.doing(format!("read the service {name}"))?))
        })?;
        saved.services.push(SavedService { name, volume, home, definition, used_luns });
    }
    let (path, text) = (&arguments.file, serde_json::to_string_pretty(&saved).doing("encode the services")? + "\n");
    crate::replaced::refuse_on_a_volume(path)?;
    crate::replaced::check(path, "export", is_export)?;
    weft_local::files::replace(path, text.as_bytes(), Readers::OwnerOnly).doing(format!("write {}", path.display()))?;

    let names: Vec<&str> = saved.services.iter().map(|service| service.name.as_str()).collect();
    context.audience.show(&names, |names| {
        format!(
            "saved {} to {}. The file has the keys of NFS handles: keep it secret, with a copy of {}",
            if names.is_empty() { "no services".to_owned() } else { names.join(", ") },
            path.display(),
            weft_gateway::SECRETS_DIRECTORY
        )
    })
}

fn read(arguments: &ImportArguments) -> Outcome<Vec<SavedService>> {
    let path = arguments.file.display();
    let text = weft_command::text::read(&arguments.file)
        .map_err(|error| Failure::input(format!("could not read {path}: {error}")))?;
    let wrong = |why: &dyn std::fmt::Display| {
        Failure::input(format!("{path} is not what `weft gateway export` of this release writes: {why}"))
    };
    let mut saved: Saved = serde_json::from_str(&text).map_err(|error| wrong(&error))?;
    if saved.weft_gateway_services != FORMAT {
        return Err(wrong(&format!("it has format {}", saved.weft_gateway_services)));
    }
    if let Some(name) = arguments.only.iter().find(|name| saved.services.iter().all(|service| service.name != **name)) {
        return Err(Failure::input(format!("{path} has no service `{}`", name.escape_debug())));
    }
    saved.services.retain(|service| arguments.only.is_empty() || arguments.only.contains(&service.name));
    for service in &mut saved.services {
        service.volume = arguments.volume.as_ref().unwrap_or(&service.volume).clone();
        check_name("service", &service.name).and_then(|()| check_name("volume", &service.volume))?;
        if let Protocol::Iscsi { target, initiators, units, .. } = &mut service.definition.protocol {
            let masks = units.iter_mut().flat_map(|unit| &mut unit.initiators);
            for name in masks.chain(initiators).chain([target]) {
                *name = parse_iscsi_name(name).map_err(|why| wrong(&why))?;
            }
        }
        let own = match &service.definition.protocol {
            Protocol::Nbd { path, .. } | Protocol::Nfs { path, .. } => Some(path),
            Protocol::Iscsi { .. } => None,
        };
        for typed in service.definition.units().iter().map(|unit| &unit.path).chain(own) {
            if path_in(&service.volume, &format!("{}/{typed}", service.volume))? != *typed {
                return Err(wrong(&format!("the path {typed:?} begins or ends with a slash")));
            }
        }
    }
    Ok(saved.services)
}

/// But for the key of NFS handles, which an import may have replaced.
fn is_same(saved: &SavedService, known: &ServiceState) -> bool {
    let without_key = |mut service: Service| {
        if let Protocol::Nfs { handle_key, .. } = &mut service.protocol {
            *handle_key = [0; 32];
        }
        service
    };
    known.volume == saved.volume
        && known.definition.clone().map(without_key) == Some(without_key(saved.definition.clone()))
}

async fn check_files(client: &Client, saved: &SavedService, others: &[ServiceState], needs_labels: bool) -> Outcome {
    check_path(client, &saved.definition.protocol).await?;
    for unit in saved.definition.units() {
        let (inode, image) = (check_image(client, &unit.path, others).await?.inode, shown(client, &unit.path));
        let why = match Past::of(client, &unit.path, inode).await.doing(format!("read the label of {image}"))? {
            Past::Was(_, id) | Past::CopyOf(id) if id == unit.id => continue,
            Past::Was(_, other) => format!("is naa.{other} now, not naa.{}: use a newer export", unit.id),
            _ if !needs_labels || is_in_snapshot(&unit.path) => continue,
            _ => format!(
                "has no record of being naa.{}: if it holds that disk's data, add --even-if-unlabelled",
                unit.id
            ),
        };
        return Err(Failure::input(format!("{image} {why}")));
    }
    Ok(())
}

async fn create(client: &Client, saved: &SavedService, surroundings: &mut Surroundings) -> Outcome {
    let (name, mut service) = (&saved.name, saved.definition.clone());
    if let Protocol::Nfs { handle_key, .. } = &mut service.protocol
        && saved.home != luns::home_of(client)
    {
        *handle_key = random().map_err(Failure::failed)?;
        eprintln!("weft: warning: {name} is in another volume than before, so its NFS clients have to mount it again");
    }
    let doing = format!("create the service {name}");
    let writing = Writing::begin(client).await.doing(&doing)?;
    surroundings.refresh(client, None).await?;
    surroundings.check(name, &saved.volume, &service)?;
    let mut history = writing.history(name).await.doing(&doing)?;
    let unknown: Vec<_> =
        saved.used_luns.0.iter().filter(|used| history.0.iter().all(|here| here.lun != used.lun)).cloned().collect();
    history.0.extend(unknown);
    if let Protocol::Iscsi { units, .. } = &mut service.protocol {
        for unit in units.iter_mut().filter(|unit| unit.initiators.is_empty()) {
            let Some(mask) = history.mask_of(unit.id) else { continue };
            unit.initiators = mask.to_vec();
            eprintln!(
                "weft: warning: LUN {0} of {name} was masked after the export, and stays so: `weft gateway set {name} --unmask {0}` ends that",
                unit.lun.0
            );
        }
    }
    writing.create(name, &service, history).await.doing(&doing)?;
    record_change(
        client,
        format!("the gateway service {name} is imported: {}", define::summary(&saved.volume, &service)),
    )
    .await;
    Ok(())
}

#[derive(Serialize, Default)]
struct Imported {
    created: Vec<String>,
    /// They exist as they are in the file.
    unchanged: Vec<String>,
}

pub fn import(context: Context<'_>, arguments: &ImportArguments) -> Outcome {
    let (all, mut surroundings) = (read(arguments)?, Surroundings::read(&context.connect()?)?);
    let (mut imported, mut new) = (Imported::default(), Vec::new());
    for saved in &all {
        if surroundings.others.iter().any(|known| known.name == saved.name && is_same(saved, known)) {
            imported.unchanged.push(saved.name.clone());
            continue;
        }
        let checked = surroundings.check(&saved.name, &saved.volume, &saved.definition).and_then(|()| {
            in_volume(context, &saved.volume, async |client| {
                check_files(client, saved, &surroundings.others, !arguments.even_if_unlabelled).await
            })
        });
        checked.map_err(|why| {
            Failure::input(format!(
                "nothing is imported, because of the service {}: {why}; --only leaves services out",
                saved.name
            ))
        })?;
        surroundings.others.push(ServiceState::planned(&saved.name, &saved.volume, saved.definition.clone()));
        new.push(saved);
    }
    for saved in new {
        if !arguments.dry_run {
            in_volume(context, &saved.volume, async |client| create(client, saved, &mut surroundings).await)?;
        }
        imported.created.push(saved.name.clone());
    }
    context.audience.show(&imported, |imported| {
        let verb = if arguments.dry_run { "would create" } else { "created" };
        let created = imported.created.iter().map(|name| format!("{verb} the service {name}"));
        let lines: Vec<String> =
            created.chain(imported.unchanged.iter().map(|name| format!("the service {name} exists already"))).collect();
        if lines.is_empty() { "the file has no services".to_owned() } else { lines.join("\n") }
    })
}
