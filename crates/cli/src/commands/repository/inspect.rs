//! `weft backup list`, `files` and `verify`: the commands that only look at a repository.

use super::settings::Directory;
use super::{Context, Row, are_of_several_clusters, block_on, choose, failure, find, summary_of, with_bar};
use crate::output::Listing;
use crate::place::Place;
use crate::sessions::fail_with;
use clap::Args;
use serde::Serialize;
use std::ffi::OsString;
use weft_backup::record::{Contents, Entry};
use weft_command::{Failure, Outcome, units};
use weft_repository::{Author, BackupId, Browser, Damage, Progress, Scope, Share, Summary, Verdict};

/// A lost bucket has thousands.
const DAMAGE_SHOWN: usize = 20;

#[derive(Args)]
pub struct ListArguments {
    /// Name of the repository
    repository: String,
    /// Only the backups that hold this volume or path, or a part of it
    #[arg(value_name = "VOLUME[/PATH]")]
    place: Option<OsString>,
}

#[derive(Args)]
pub struct FilesArguments {
    /// Name of the repository
    repository: String,
    /// Only what is at or below this path
    #[arg(value_name = "VOLUME[/PATH]", required_unless_present = "backup")]
    place: Option<OsString>,
    /// Id of the backup [default: the newest that holds the path]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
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

fn parse_percent(text: &str) -> Result<u8, String> {
    let percent = text.trim().trim_end_matches('%').trim_end().parse().ok().filter(|percent| *percent <= 100);
    percent.ok_or_else(|| "write a whole number from 0% to 100%".to_owned())
}

/// Names the cluster of each row if `all` are of several.
pub fn table(rows: &[Row], all: &[Summary]) -> String {
    let names_clusters = are_of_several_clusters(all);
    let mut table = Listing::new(&["id", "of", "taken (UTC)", ">size", ">stored", ">added", "notes"], "no backups");
    for row in rows {
        let sizes = [row.size_bytes, row.stored_bytes, row.added_bytes].map(units::bytes);
        let cluster = format!("cluster {}", row.cluster);
        let notes = [
            (names_clusters, cluster.as_str()),
            (row.made_by == Some(Author::Hand), "by hand"),
            (row.protected, "protected"),
            (row.damaged, "damaged"),
            (row.lacks_bytes > 0 || row.lacks_files > 0, "incomplete"),
        ];
        let notes = notes.into_iter().filter(|(holds, _)| *holds).map(|(_, note)| note);
        let notes: Vec<_> = notes.chain(row.guests.map(|guests| guests.describe())).collect();
        table.row(
            [row.id.clone(), row.of.clone(), units::utc(row.taken_seconds)]
                .into_iter()
                .chain(sizes)
                .chain([notes.join(", ")]),
        );
    }
    table.finish()
}

pub fn list(context: Context<'_>, directory: Directory<'_>, arguments: &ListArguments) -> Outcome {
    let (name, settings) = (&arguments.repository, directory.load(&arguments.repository)?);
    let place = arguments.place.as_deref().map(Place::parse).transpose()?;
    let listing = block_on(async {
        let repository = directory.open(&settings).await?;
        let mut listing = repository.list().await.map_err(failure)?;
        repository.mark_damaged(&mut listing.backups).await.map_err(failure).map(|()| listing)
    })?;
    let is_wanted = |Summary { origin, .. }: &&Summary| {
        place.as_ref().is_none_or(|Place { volume, path }| {
            origin.volume == *volume && (origin.path.is_within(path) || path.is_within(&origin.path))
        })
    };
    let rows: Vec<Row> = listing.backups.iter().filter(is_wanted).map(Row::of).collect();
    context.audience.show(&rows, |rows| table(rows, &listing.backups))?;
    let unreadable = |id: &BackupId| {
        format!(
            "backup {0} cannot be read: finish copying the repository, or type `weft backup prune {name} --delete {0} --yes`",
            id.short()
        )
    };
    let unconfirmed = |backup: &Summary| {
        format!(
            "backup {0} of {1} has lost its commit marker, which the next `weft backup run` writes again if all its data are there: \
             see `weft backup verify {name} --backup {0}`",
            backup.id.short(),
            Row::of(backup).of
        )
    };
    let unconfirmed = listing.unconfirmed.iter().filter(is_wanted).map(unconfirmed);
    fail_with(&listing.unreadable.iter().map(unreadable).chain(unconfirmed).collect::<Vec<_>>())
}

#[derive(Serialize)]
struct FileRow {
    path: String,
    kind: &'static str,
    size_bytes: Option<u64>,
    modified_seconds: i64,
    backup: String,
}

pub fn files(context: Context<'_>, directory: Directory<'_>, arguments: &FilesArguments) -> Outcome {
    let (name, settings) = (&arguments.repository, directory.load(&arguments.repository)?);
    let place = arguments.place.as_deref().map(Place::parse).transpose()?;
    let (backup, tree) = block_on(async {
        let repository = directory.open(&settings).await?;
        let backup = match (&arguments.backup, &place) {
            (None, Some(place)) => choose(&repository, name, place, (None, None), None).await?,
            (id, _) => {
                let id = find(&repository, name, id.as_deref().unwrap_or_default()).await?;
                summary_of(&repository.list().await.map_err(failure)?, id)?.clone()
            }
        };
        let tree = Browser::new(repository).tree(backup.id).await.map_err(failure)?;
        Ok((backup, tree))
    })?;
    let origin = &backup.origin;
    if let Some(lack) = super::run::left_out_of(&backup, place.as_ref().map_or(&origin.path, |place| &place.path)) {
        eprintln!("weft: warning: {lack}");
    }
    let wanted = tree.all().filter(|(path, _)| {
        path.is_within(&origin.path)
            && place.as_ref().is_none_or(|place| place.volume == origin.volume && path.is_within(&place.path))
    });
    let row = |(path, Entry { contents, properties, .. }): (_, &Entry)| {
        let (kind, size_bytes) = match contents {
            Contents::File { size_bytes, .. } => ("file", Some(*size_bytes)),
            Contents::Directory => ("directory", None),
            Contents::Symlink { .. } => ("link", None),
            Contents::Special { .. } => ("special", None),
        };
        let path = Place::new(&origin.volume, path).to_string();
        FileRow { path, kind, size_bytes, modified_seconds: properties.modified.seconds, backup: backup.id.short() }
    };
    let rows: Vec<FileRow> = wanted.map(row).collect();
    if let Some(place) = place.as_ref().filter(|_| rows.is_empty()) {
        let id = backup.id.short();
        return Err(Failure::input(format!(
            "backup {id} has no {place}: see `weft backup files {name} --backup {id}`"
        )));
    }
    context.audience.show(&rows, |rows| {
        let mut table = Listing::new(&["path", "kind", ">size", "modified (UTC)"], "no files");
        for row in rows {
            let size = row.size_bytes.map(units::bytes).unwrap_or_default();
            table.row([row.path.clone(), row.kind.to_owned(), size, units::utc(row.modified_seconds)]);
        }
        format!("backup {} of {} UTC\n{}", backup.id.short(), units::utc(backup.taken.seconds), table.finish())
    })
}

fn describe(verdict: &Verdict) -> String {
    let (read, damaged) = (units::bytes(verdict.read_bytes), verdict.damage.len());
    let head = format!(
        "backups: {}; packs: {}, of which {} were read ({read}); damaged objects: {damaged}",
        verdict.backups, verdict.packs, verdict.packs_read
    );
    let line = |damage: &Damage| {
        let state = match (damage.missing, damage.repairable) {
            (true, true) => "is missing, and can be repaired",
            (true, false) => "is missing",
            (false, true) => "is damaged, and can be repaired",
            (false, false) => "is damaged beyond repair",
        };
        let needed = if damage.backups.is_empty() { "all backups".to_owned() } else { damage.backups.join(", ") };
        format!("\n{} {state}; needed by {needed}", damage.object)
    };
    let incomplete =
        verdict.incomplete.iter().map(|id| format!("\nbackup {id} lacks data that the volume could not read"));
    std::iter::once(head)
        .chain(verdict.damage.iter().take(DAMAGE_SHOWN).map(line))
        .chain(incomplete.take(DAMAGE_SHOWN))
        .collect()
}

pub fn verify(context: Context<'_>, directory: Directory<'_>, arguments: &VerifyArguments) -> Outcome {
    let (name, settings) = (&arguments.repository, directory.load(&arguments.repository)?);
    let verdict = block_on(async {
        let (repository, progress) = (directory.open(&settings).await?, Progress::default());
        let scope = match &arguments.backup {
            Some(id) => Scope::Backup(find(&repository, name, id).await?),
            None => Scope::All,
        };
        with_bar(&progress, name, repository.verify(scope, Share::of_today(arguments.read), &progress))
            .await
            .map_err(failure)
    })?;
    directory.note_change(name);
    context.audience.show(&verdict, describe)?;
    if !verdict.incomplete.is_empty() || verdict.damage.iter().any(|damage| !damage.repairable) {
        return Err(Failure::failed(format!(
            "some backups are incomplete: type `weft backup run {name} VOLUME/PATH` for one that is whole, and then `weft backup prune {name} --delete ID --yes` for each of them"
        )));
    }
    if verdict.damage.is_empty() {
        return Ok(());
    }
    let there = if settings.append_only { " on the machine that prunes" } else { "" };
    Err(Failure::failed(format!(
        "all backups can still be restored, and `weft backup prune {name}`{there} repairs the damage"
    )))
}
