//! `weft backup prune`, `protect` and `unprotect`: which backups stay.

use super::inspect::table;
use super::settings::Directory;
use super::{Context, Row, are_of_several_clusters, block_on, failure, find};
use crate::commands::Consent;
use crate::commands::schedule::parse_interval;
use crate::place::Place;
use clap::Args;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeSet;
use std::ffi::OsString;
use weft_backup::{Interval, LongRetention};
use weft_command::{Failure, Outcome, While, units};
use weft_repository::{BackupId, Error, Location, Pruned, Strays, Summary, Sweep, expired};

#[derive(Args)]
pub struct Arguments {
    /// Name of the repository
    repository: String,
    /// Only the backups of this volume, or of what is at or below this path
    #[arg(value_name = "VOLUME[/PATH]")]
    place: Option<OsString>,
    /// Which backups of each path to keep, as for `weft backup schedule`; this also counts those made by hand [default: all]
    #[arg(long, value_name = "24h,7d,4w")]
    keep: Option<LongRetention>,
    /// Also keep every backup that the server has stored within this time, whatever its own date, for example 30d
    #[arg(long, value_name = "DURATION", value_parser = parse_interval, requires = "keep")]
    keep_within: Option<Interval>,
    /// Delete the backup with this id; the others stay complete
    #[arg(long, value_name = "ID")]
    delete: Vec<String>,
    /// Also delete data that no backup names and no deletion accounts for
    #[arg(long)]
    strays: bool,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Args)]
pub struct ProtectArguments {
    /// Name of the repository
    repository: String,
    /// Id of the backup
    id: String,
}

#[derive(Serialize)]
struct Done {
    deleted: Vec<String>,
    #[serde(flatten)]
    pruned: Pruned,
}

pub fn run(context: Context<'_>, directory: Directory<'_>, arguments: &Arguments) -> Outcome {
    let (name, settings) = (&arguments.repository, directory.load(&arguments.repository)?);
    let place = arguments.place.as_deref().map(Place::parse).transpose()?;
    if settings.append_only {
        return Err(failure(Error::AppendOnly));
    }
    block_on(async {
        let (repository, now) = (directory.open(&settings).await?, Timestamp::now());
        let is_meant = |Summary { origin, .. }: &Summary| {
            place.as_ref().is_none_or(|place| origin.volume == place.volume && origin.path.is_within(&place.path))
        };
        let (mut all, others): (Vec<_>, Vec<_>) =
            repository.list().await.map_err(failure)?.backups.into_iter().partition(is_meant);
        if let Some(place) = place.as_ref().filter(|_| all.is_empty() && arguments.delete.is_empty()) {
            return Err(Failure::input(format!("{name} has no backups of {place}: see `weft backup list {name}`")));
        }
        if arguments.keep.is_some() {
            repository.find_last_whole(&mut all).await.map_err(failure)?;
        }
        for damaged in all.iter().filter(|backup| backup.is_damaged) {
            eprintln!(
                "weft: warning: backup {} has lost data, so the last whole one before it stays",
                damaged.id.short()
            );
        }
        let is_old = |backup: &&Summary| {
            arguments
                .keep_within
                .is_none_or(|within| now.as_second() - backup.stored_seconds > within.seconds().cast_signed())
        };
        let old = arguments.keep.iter().flat_map(|keep| expired(&all, (keep, None), now));
        let mut ids: Vec<BackupId> = old.filter(is_old).map(|backup| backup.id).collect();
        for id in &arguments.delete {
            ids.push(find(&repository, name, id).await?);
        }
        if let Some(Row { id, of, .. }) = others.iter().find(|other| ids.contains(&other.id)).map(Row::of) {
            return Err(Failure::input(format!("backup {id} is of {of}: check the id, or leave the path out")));
        }
        ids.sort_unstable();
        ids.dedup();
        let rows: Vec<Row> = all.iter().filter(|backup| ids.contains(&backup.id)).map(Row::of).collect();
        if let Some(row) = rows.iter().find(|row| row.protected) {
            return Err(failure(Error::Protected(row.id.clone())));
        }
        let deleted: Vec<String> = ids.iter().map(|id| id.short()).collect();
        if let Location::Directory(path) = &settings.location {
            weft_node::preflight::check_writable(path).doing(format!("prune {name}"))?;
        }
        if arguments.consent.dry_run {
            return context
                .audience
                .show(&json!({ "would_delete": deleted }), |_| format!("would delete:\n{}", table(&rows, &all)));
        }
        let is_shared = are_of_several_clusters(&all);
        if !ids.is_empty() || arguments.strays {
            let what = if ids.is_empty() { "stray data".to_owned() } else { format!("{} of the backups", ids.len()) };
            let whose = if is_shared { ", which several clusters share" } else { "" };
            let paths = BTreeSet::from_iter(rows.iter().map(|row| row.of.as_str()));
            let of =
                if paths.is_empty() { String::new() } else { format!(" (of {})", Vec::from_iter(paths).join(", ")) };
            arguments.consent.decide(context, &format!("deletes {what} in {name}{whose}{of}"))?;
        }
        if is_shared && arguments.keep.is_some() {
            eprintln!("weft: warning: these backups are of several clusters, and --keep applies to those of each");
        }
        let strays = if arguments.strays { Strays::Delete } else { Strays::Keep };
        let pruned = repository.prune(&ids, Sweep::Always, strays, now).await;
        directory.note_change(name);
        let pruned = pruned.map_err(failure)?;
        repository.repair_all().await.map_err(failure)?;
        context.audience.show(&Done { deleted, pruned }, |done| describe(name, done))
    })
}

fn describe(name: &str, Done { deleted, pruned }: &Done) -> String {
    let bytes = units::bytes(pruned.deleted_bytes);
    let space = match pruned.keeps_versions {
        Some(true) if pruned.deleted_bytes > 0 => format!(
            "deleted {bytes}, which is not freed yet: the bucket keeps versions until a lifecycle rule expires those that are not current"
        ),
        None if pruned.deleted_bytes > 0 => format!("deleted {bytes}, which is freed unless the bucket keeps versions"),
        _ => format!("freed {bytes}"),
    };
    let strays = (pruned.stray_bytes > 0).then(|| {
        format!(
            "\nkept {} that no backup names: if the repository is not being copied and has lost no index, type `weft backup prune {name} \
             --strays --yes`",
            units::bytes(pruned.stray_bytes)
        )
    });
    format!("deleted backups: {}; {space}{}", deleted.len(), strays.unwrap_or_default())
}

pub fn protect(
    context: Context<'_>,
    directory: Directory<'_>,
    arguments: &ProtectArguments,
    is_protected: bool,
) -> Outcome {
    let (name, settings) = (&arguments.repository, directory.load(&arguments.repository)?);
    let id = block_on(async {
        let repository = directory.open(&settings).await?;
        let id = find(&repository, name, &arguments.id).await?;
        let listing = repository.list().await.map_err(failure)?;
        let was_protected = listing.backups.iter().any(|backup| backup.id == id && backup.is_protected);
        repository.protect(id, is_protected).await.map_err(failure)?;
        context.note_change(was_protected != is_protected);
        Ok(id.short())
    })?;
    context.audience.show(&json!({ "id": id, "protected": is_protected }), |_| {
        format!("backup {id} is {}", if is_protected { "protected" } else { "not protected" })
    })
}
