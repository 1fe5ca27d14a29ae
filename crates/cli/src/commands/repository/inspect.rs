//! `weft backup list`, `verify` and `prune`: the commands that need only the repository.

use super::settings::Directory;
use super::{Context, Row, block_on, failure, find, with_bar};
use crate::commands::Consent;
use crate::output::Listing;
use crate::place::Place;
use crate::sessions::fail_with;
use clap::Args;
use jiff::Timestamp;
use serde_json::json;
use std::ffi::OsString;
use weft_backup::Retention;
use weft_command::{Failure, Outcome, units};
use weft_repository::{BackupId, Damage, Progress, Summary, Sweep, expired};

/// A lost bucket has thousands.
const DAMAGE_SHOWN: usize = 20;

#[derive(Args)]
pub struct ListArguments {
    /// Name of the repository
    repository: String,
    /// Only the backups of this volume, or of what is at or below this path
    #[arg(value_name = "VOLUME[/PATH]")]
    place: Option<OsString>,
}

#[derive(Args)]
pub struct VerifyArguments {
    /// Name of the repository
    repository: String,
    /// Only the backup with this id [default: all]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Share of the data to download and decrypt; it moves on each day, so 5% covers everything in 20 days
    #[arg(long, value_name = "PERCENT", default_value = "100%", value_parser = parse_percent)]
    read: u8,
}

#[derive(Args)]
pub struct PruneArguments {
    #[command(flatten)]
    of: ListArguments,
    /// Which backups of each path to keep, as for `weft schedule set` [default: all]
    #[arg(long, value_name = "24h,7d,4w")]
    keep: Option<Retention>,
    /// Delete the backup with this id; the others stay complete
    #[arg(long, value_name = "ID")]
    delete: Vec<String>,
    #[command(flatten)]
    consent: Consent,
}

fn parse_percent(text: &str) -> Result<u8, String> {
    let percent = text.trim().trim_end_matches('%').trim_end().parse().ok().filter(|percent| *percent <= 100);
    percent.ok_or_else(|| "write a whole number from 0% to 100%".to_owned())
}

impl ListArguments {
    fn among(&self, mut backups: Vec<Summary>) -> Outcome<Vec<Summary>> {
        if let Some(place) = self.place.as_deref().map(Place::parse).transpose()? {
            backups.retain(|backup| backup.origin.volume == place.volume && backup.origin.path.is_within(&place.path));
        }
        Ok(backups)
    }
}

fn table(rows: &[Row]) -> String {
    let mut table = Listing::new(&["id", "of", "taken (UTC)", ">size", ">stored", ">added"], "no backups");
    for row in rows {
        let sizes = [row.size_bytes, row.stored_bytes, row.added_bytes].map(units::bytes);
        table.row([row.id.clone(), row.of.clone(), units::utc(row.taken_seconds)].into_iter().chain(sizes));
    }
    table.finish()
}

pub fn list(context: Context<'_>, directory: Directory<'_>, arguments: &ListArguments) -> Outcome {
    let (name, settings) = (&arguments.repository, directory.load(&arguments.repository)?);
    let listing = block_on(async { settings.open().await?.list().await.map_err(failure) })?;
    let rows: Vec<Row> = arguments.among(listing.backups)?.iter().map(Row::of).collect();
    context.audience.show(&rows, |rows| table(rows))?;
    let unreadable = |id: &BackupId| {
        format!("backup {0} cannot be read: type `weft backup prune {name} --delete {0} --yes`", id.short())
    };
    fail_with(&listing.unreadable.iter().map(unreadable).collect::<Vec<_>>())
}

pub fn verify(context: Context<'_>, directory: Directory<'_>, arguments: &VerifyArguments) -> Outcome {
    let (name, settings) = (&arguments.repository, directory.load(&arguments.repository)?);
    let verdict = block_on(async {
        let (repository, progress) = (settings.open().await?, Progress::default());
        let only = match &arguments.backup {
            Some(id) => Some(find(&repository, name, id).await?),
            None => None,
        };
        with_bar(&progress, name, repository.verify(only, arguments.read, &progress)).await.map_err(failure)
    })?;
    context.audience.show(&verdict, |verdict| {
        let (read, damaged) = (units::bytes(verdict.read_bytes), verdict.damage.len());
        let head = format!(
            "backups: {}; packs: {}, of which {} were read ({read}); damaged objects: {damaged}",
            verdict.backups, verdict.packs, verdict.packs_read
        );
        let line = |damage: &Damage| {
            let state = if damage.missing {
                "is missing"
            } else if damage.repairable {
                "is damaged, and can be repaired"
            } else {
                "is damaged beyond repair"
            };
            let needed = if damage.backups.is_empty() { "all backups".to_owned() } else { damage.backups.join(", ") };
            format!("\n{} {state}; needed by {needed}", damage.object)
        };
        std::iter::once(head).chain(verdict.damage.iter().take(DAMAGE_SHOWN).map(line)).collect()
    })?;
    match &verdict.damage[..] {
        [] => Ok(()),
        all if all.iter().all(|damage| damage.repairable) => {
            Err(Failure::failed("all backups can still be restored, and the next `weft backup run` repairs the damage"))
        }
        _ => Err(Failure::failed(format!(
            "some backups are incomplete: type `weft backup run` for one that is whole, and then `weft backup prune {name} --delete ID --yes` for each of them"
        ))),
    }
}

pub fn prune(context: Context<'_>, directory: Directory<'_>, arguments: &PruneArguments) -> Outcome {
    let (name, settings) = (&arguments.of.repository, directory.load(&arguments.of.repository)?);
    block_on(async {
        let (repository, now) = (settings.open().await?, Timestamp::now());
        let backups = arguments.of.among(repository.list().await.map_err(failure)?.backups)?;
        let mut ids: Vec<BackupId> =
            arguments.keep.iter().flat_map(|keep| expired(&backups, keep, now)).map(|backup| backup.id).collect();
        for id in &arguments.delete {
            ids.push(find(&repository, name, id).await?);
        }
        ids.sort_unstable();
        ids.dedup();
        let deleted: Vec<String> = ids.iter().map(|id| id.short()).collect();
        if arguments.consent.dry_run {
            let rows: Vec<Row> = backups.iter().filter(|backup| ids.contains(&backup.id)).map(Row::of).collect();
            return context
                .audience
                .show(&json!({ "would_delete": deleted }), |_| format!("would delete:\n{}", table(&rows)));
        }
        if !ids.is_empty() && !arguments.consent.yes {
            return Err(Failure::input(format!(
                "this deletes {} of the backups in {name}: repeat the command with --yes to do it, or --dry-run to preview it",
                ids.len()
            )));
        }
        let pruned = repository.prune(&ids, Sweep::Always, now).await.map_err(failure)?;
        let done =
            json!({ "deleted": deleted, "deleted_packs": pruned.deleted_packs, "freed_bytes": pruned.freed_bytes });
        context
            .audience
            .show(&done, |_| format!("deleted backups: {}; freed {}", ids.len(), units::bytes(pruned.freed_bytes)))
    })
}
