//! `weft snapshot`: its arguments, and the commands that look at snapshots or change them.

mod create;
mod delete;
mod roll_back;
mod stream;

pub use roll_back::{Replacing, line_of_kept};

use super::Context;
use crate::output::{Listing, pairs};
use crate::place::Place;
use crate::sessions::Sessions;
use clap::{Args, Subcommand};
use futures_util::stream::{self as futures, StreamExt};
use serde::Serialize;
use std::path::PathBuf;
use std::time::Duration;
use weft_backup::freeze::{GuestState, GuestStates};
use weft_backup::{Error, TreePath};
use weft_backup::{snapshots, usage};
use weft_command::{Outcome, units};
use weft_volume::{SNAPSHOTS_DIRECTORY, Snapshot, SnapshotMark, Volume};

/// Counting reads hashes, which takes minutes for many large snapshots. A listing does not wait for that.
const COUNT_PATIENCE: Duration = Duration::from_secs(5);
const COUNTED_AT_ONCE: usize = 2;

#[derive(Subcommand)]
pub enum SnapshotCommand {
    /// Take a snapshot of a volume, a directory or a file, at one moment on all hosts
    Create(create::Arguments),
    /// List the snapshots of a volume, with the space that each alone uses
    List {
        /// A volume, or a VM or file in it: then only the snapshots of that path, of a part of it, or of a directory above it
        #[arg(value_name = "VOLUME[/PATH]")]
        place: std::ffi::OsString,
    },
    /// Show one snapshot
    Info(Named),
    /// Delete snapshots; their clones stay. A dry run says what they free together
    Delete(delete::Arguments),
    /// Keep a snapshot from being deleted
    Protect(Named),
    /// Let a snapshot be deleted again; for administrators only
    Unprotect(Named),
    /// Roll the live files back to a snapshot
    RollBack(roll_back::Arguments),
    /// Write a snapshot, or its changes since another one, as a checksummed stream
    Export(stream::ExportArguments),
    /// Create a snapshot from a stream; live files are not changed
    Import(stream::ImportArguments),
    /// Check that a stream is complete and undamaged; needs no cluster
    Verify {
        /// A file, or `-` for standard input
        #[arg(value_name = "FILE|-")]
        source: PathBuf,
    },
}

#[derive(Args)]
pub struct Named {
    /// Name of the volume
    volume: String,
    /// Name of the snapshot
    name: String,
}

/// # Errors
/// As the commands say.
pub fn run(context: Context<'_>, command: &SnapshotCommand) -> Outcome {
    match command {
        SnapshotCommand::Create(arguments) => create::run(context, arguments),
        SnapshotCommand::List { place } => list(context, &Place::parse(place)?),
        SnapshotCommand::Info(named) => {
            named.with(context, async |volume, found| {
                // The rest is of use while a placement group is down, too.
                let counted = usage::own_bytes(volume, &found).await;
                let used_bytes = counted.inspect_err(|why| eprintln!("weft: warning: {why}")).ok();
                let guests = GuestStates::read(volume).await?.of(found.id);
                warn_if_partial(volume, &found).await?;
                context.audience.show(&Row { used_bytes, guests, ..Row::of(&found) }, Row::describe)
            })
        }
        SnapshotCommand::Delete(arguments) => delete::run(context, arguments),
        SnapshotCommand::Protect(named) => mark(context, named, SnapshotMark::Protect, "protect"),
        SnapshotCommand::Unprotect(named) => mark(context, named, SnapshotMark::Unprotect, "unprotect"),
        SnapshotCommand::RollBack(arguments) => roll_back::run(context, arguments),
        SnapshotCommand::Export(arguments) => stream::export(context, arguments),
        SnapshotCommand::Import(arguments) => stream::import(context, arguments),
        SnapshotCommand::Verify { source } => stream::verify(context, source),
    }
}

fn in_volume(context: Context<'_>, name: &str, work: impl AsyncFnOnce(&Volume) -> Outcome) -> Outcome {
    Sessions::new(context, "weft snapshot")?.in_volume(name, work)
}

impl Named {
    fn with(&self, context: Context<'_>, work: impl AsyncFnOnce(&Volume, Snapshot) -> Outcome) -> Outcome {
        in_volume(context, &self.volume, async |volume| work(volume, snapshots::find(volume, &self.name).await?).await)
    }
}

#[derive(Serialize)]
struct Row {
    name: String,
    id: String,
    path: String,
    taken_seconds: i64,
    files: u32,
    size_bytes: u64,
    /// What its deletion would free on each replica. `None`: it was not counted.
    used_bytes: Option<u64>,
    protected: bool,
    kept_for: Vec<String>,
    doubtful: bool,
    /// `None`: it was not taken here with `--freeze`.
    guests: Option<GuestState>,
}

impl Row {
    fn of(snapshot: &Snapshot) -> Self {
        Self {
            name: snapshot.name.clone(),
            id: format!("{:032x}", snapshot.id.0),
            path: TreePath::of(snapshot).to_string(),
            taken_seconds: snapshot.taken.seconds,
            files: snapshot.files,
            size_bytes: snapshot.size_bytes,
            used_bytes: None,
            protected: snapshot.protected,
            kept_for: snapshot.kept_for.clone(),
            doubtful: snapshot.doubtful,
            guests: None,
        }
    }

    fn marks(&self) -> String {
        let marks = [(self.protected, "protected"), (!self.kept_for.is_empty(), "kept"), (self.doubtful, "doubtful")];
        marks
            .into_iter()
            .filter_map(|(has, mark)| has.then_some(mark))
            .chain(self.guests.map(GuestState::describe))
            .collect::<Vec<_>>()
            .join(", ")
    }

    fn describe(&self) -> String {
        let mut lines = vec![
            ("snapshot", self.name.clone()),
            ("id", self.id.clone()),
            ("of", self.path.clone()),
            ("read at", format!("/{SNAPSHOTS_DIRECTORY}/{}{}", self.name, self.path)),
            ("taken (UTC)", units::utc(self.taken_seconds)),
            ("holds", files_of(self.files.into(), self.size_bytes)),
            (
                "used",
                self.used_bytes
                    .map_or_else(|| "unknown".to_owned(), |used| format!("{} per replica", units::bytes(used))),
            ),
            ("protected", if self.protected { "yes" } else { "no" }.to_owned()),
        ];
        lines.push((
            "guests",
            self.guests
                .map_or("not recorded: taken without --freeze, or elsewhere, or unknown", GuestState::describe)
                .to_owned(),
        ));
        lines.extend(self.kept_for.iter().map(|who| ("kept for", who.escape_default().to_string())));
        if self.doubtful {
            lines.push(("doubtful", "the cluster was recovered since; contents may have changed".to_owned()));
        }
        pairs(&lines)
    }
}

pub(super) async fn warn_if_partial(volume: &Volume, snapshot: &Snapshot) -> Outcome {
    if let Some(files) = snapshots::left_out(volume, snapshot).await? {
        eprintln!("weft: warning: snapshot {} lacks {files}, which had too many layers", snapshot.name);
    }
    Ok(())
}

fn files_of(files: u64, size_bytes: u64) -> String {
    format!("{files} file{} of {}", if files == 1 { "" } else { "s" }, units::bytes(size_bytes))
}

fn list(context: Context<'_>, typed: &Place) -> Outcome {
    let name = &typed.volume;
    in_volume(context, name, async |volume| {
        let (mut all, path) = (snapshots::list(volume).await?, super::links::follow(volume, typed).await?.path);
        all.retain(|snapshot| path.is_within(&TreePath::of(snapshot)) || TreePath::of(snapshot).is_named_by(&path));
        let states = GuestStates::read(volume).await?;
        let mut rows: Vec<Row> = all.iter().map(|one| Row { guests: states.of(one.id), ..Row::of(one) }).collect();
        let counting = async {
            if all.is_empty() {
                return;
            }
            let Ok(counter) = usage::Counter::new(volume).await else { return };
            futures::iter(rows.iter_mut().zip(&all))
                .for_each_concurrent(COUNTED_AT_ONCE, async |(row, snapshot)| {
                    row.used_bytes = counter.own_bytes(snapshot).await.ok();
                })
                .await;
        };
        let is_late = tokio::time::timeout(COUNT_PATIENCE, counting).await.is_err();
        context.audience.show(&rows, |rows| {
            let empty = if path.is_root() { "no snapshots in this volume" } else { "no snapshots of this path" };
            let mut table = Listing::new(&["snapshot", "of", "taken (UTC)", ">used", "marks"], empty).compact();
            for row in rows {
                let used = row.used_bytes.map_or_else(|| "?".to_owned(), units::bytes);
                table.row([row.name.clone(), row.path.clone(), units::utc(row.taken_seconds), used, row.marks()]);
            }
            let hint = if is_late {
                format!("\n?: not counted in time; type `weft snapshot info {name} NAME`")
            } else {
                String::new()
            };
            table.finish() + &hint
        })
    })
}

fn mark(context: Context<'_>, named: &Named, mark: SnapshotMark, verb: &str) -> Outcome {
    named.with(context, async |volume, Snapshot { name, protected, .. }| {
        let is_changed = protected != (mark == SnapshotMark::Protect);
        volume
            .mark_snapshot(&name, mark)
            .await
            .map_err(|cause| Error::of(cause, format!("{verb} snapshot `{name}`")))?;
        if is_changed && protected {
            crate::consent::record(context, &format!("ends the protection of snapshot {name}"));
        }
        context.note_change(is_changed);
        context.audience.show(&Row::of(&snapshots::find(volume, &name).await?), |_| format!("{verb}ed snapshot {name}"))
    })
}
