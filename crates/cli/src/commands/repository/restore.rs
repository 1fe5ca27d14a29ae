//! `weft backup restore`: a backup becomes a snapshot of a volume, or one image of it a local file. Nothing that exists is replaced.

use super::settings::Directory;
use super::{Context, Row, block_on, choose, failure, with_bar};
use crate::commands::vm;
use crate::moment::Moment;
use crate::place::Place;
use crate::sessions::{Sessions, until_interrupted};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use weft_backup::bases::Base;
use weft_backup::reader::Position;
use weft_backup::record::{Contents, Entry, Named};
use weft_backup::snapshots::{self, Replaced};
use weft_backup::space::{Floor, Reserve};
use weft_backup::{Arrival, Error, QUEUED_RECORDS, Record, TreePath};
use weft_command::{Failure, Outcome, While, units};
use weft_image::Target;
use weft_repository::{Browser, Losses, Origin, Progress, Repository, Summary};
use weft_volume::{EventKind, Volume};

const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(3);
/// `--json` has all.
const LOSSES_SHOWN: usize = 50;

#[derive(clap::Args)]
pub struct Arguments {
    /// Name of the repository
    repository: String,
    /// What was backed up, or a directory or image in it
    #[arg(value_name = "VOLUME[/PATH]")]
    place: OsString,
    /// Id of the backup [default: the newest]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// The newest backup up to this day or time, in UTC: tuesday, 2026-03-01, "2026-03-01 18:00", or an age such as 12h
    #[arg(long, value_parser = Moment::parse, conflicts_with = "backup")]
    date: Option<Moment>,
    /// Restore to this new path, as a VM with its own name, UUID and MAC addresses, and with its network links down
    #[arg(long, value_name = "VOLUME/NEW", conflicts_with_all = ["to_volume", "name", "output"])]
    to: Option<OsString>,
    /// Volume to restore into [default: the one with the same name]
    #[arg(long, value_name = "VOLUME")]
    to_volume: Option<String>,
    /// Name of the snapshot that the restore creates [default: restored-ID]
    #[arg(long)]
    name: Option<String>,
    /// Write one image to this new local file instead; needs no cluster
    #[arg(long, value_name = "FILE", conflicts_with_all = ["to_volume", "name"])]
    output: Option<PathBuf>,
    /// Go on past data that the backup has lost, leave zeros there, name the ranges, and exit with 1
    #[arg(long)]
    skip_lost: bool,
    /// Restore nothing, and delete what this restore has left in the volume when it was interrupted
    #[arg(long, conflicts_with_all = ["output", "skip_lost"])]
    abandon: bool,
    /// Also take the last tenth of the volume's space, which otherwise stays free for running guests
    #[arg(long, conflicts_with_all = ["output", "abandon"])]
    force: bool,
}

struct Restore<'a> {
    repository: Repository,
    backup: Summary,
    place: &'a Place,
    losses: Losses,
    skips_lost: bool,
    sends_samples: bool,
    reserve: Reserve,
    /// Where it becomes a VM of its own.
    to: Option<&'a Place>,
}

pub fn run(context: Context<'_>, directory: Directory<'_>, arguments: &Arguments) -> Outcome {
    let (place, settings) = (Place::parse(&arguments.place)?, directory.load(&arguments.repository)?);
    arguments.name.as_deref().map(snapshots::check_name).transpose()?;
    let to = arguments.to.as_deref().map(Place::parse).transpose()?;
    if to.is_some() && place.path.is_root() {
        return Err(Failure::input(
            "--to takes one VM or image: name its path, or use --to-volume for the whole volume",
        ));
    }
    let choose = async |cluster: Option<&str>| {
        let repository = directory.open(&settings).await?;
        let backup =
            choose(&repository, &arguments.repository, &place, (arguments.backup.as_deref(), arguments.date), cluster)
                .await?;
        super::run::warn_if_empty(&backup);
        if let Some(lack) = super::run::left_out_of(&backup, &place.path)
            && backup.left_out().any(|file| *file == place.path)
        {
            return Err(Failure::failed(lack));
        }
        Ok::<_, Failure>(Restore {
            repository,
            backup,
            place: &place,
            losses: Losses::default(),
            skips_lost: arguments.skip_lost,
            sends_samples: arguments.output.is_none(),
            reserve: if arguments.force { Reserve::Use } else { Reserve::Keep },
            to: to.as_ref(),
        })
    };
    match &arguments.output {
        Some(path) => block_on(async { choose(None).await?.to_file(context, path).await }),
        None => {
            let name = arguments.to_volume.as_ref().unwrap_or(&to.as_ref().unwrap_or(&place).volume);
            Sessions::new(context, "weft backup")?.in_volume(name, async |volume| {
                if let Some(to) = to.as_ref().filter(|_| !arguments.abandon) {
                    vm::clone::check_target(volume, to).await?;
                }
                let restore = until_interrupted(async {
                    let here = Origin::of(volume, name, &place.path).await.map_err(failure)?;
                    choose(Some(here.cluster())).await
                })
                .await?;
                if !arguments.abandon {
                    return restore.to_volume(context, (name, volume), arguments.name.as_deref()).await;
                }
                Arrival::claim(volume, &restore.contents()).await?.remove().await;
                let done = json!({ "backup": Row::of(&restore.backup) });
                context.audience.show(&done, |_| format!("nothing is left of a restore of {}", restore.source()))
            })
        }
    }
}

impl Restore<'_> {
    /// The same for all attempts that restore the same bytes.
    fn contents(&self) -> Vec<u8> {
        let backup =
            format!("{} {} {}/", self.repository.identity(), self.backup.id.short(), self.backup.snapshot.id.0);
        [backup.as_bytes(), self.place.path.as_ref().as_os_str().as_encoded_bytes()].concat()
    }

    fn records<'r>(
        &'r self,
        snapshot: Named,
        from: Option<Position>,
        progress: &'r Progress,
    ) -> weft_repository::Restore<'r> {
        let (repository, losses) = (&self.repository, self.skips_lost.then_some(&self.losses));
        weft_repository::Restore {
            repository,
            backup: self.backup.id,
            path: &self.place.path,
            snapshot,
            from,
            losses,
            progress,
            sends_samples: self.sends_samples,
        }
    }

    async fn check_space(&self, floor: &mut Floor, from: Option<Position>) -> Outcome {
        let progress = Progress::default();
        let records = self.records(self.backup.snapshot.clone(), from, &progress);
        let checked = floor.check(self.backup.size_bytes, async || records.data_bytes().await).await;
        checked.map_err(|error| match error {
            weft_repository::Error::Volume(lack @ Error::LacksSpace { .. }) => {
                Failure::failed(format!("{lack}, or add --force"))
            }
            other => failure(other),
        })
    }

    /// Passes the records to `take`, and reports the first of the two that fails.
    async fn feed<T>(
        &self,
        snapshot: Named,
        from: Option<Position>,
        take: impl AsyncFnOnce(mpsc::Receiver<Record>) -> Outcome<T>,
    ) -> Outcome<T> {
        let ((to, records), progress) = (mpsc::channel(QUEUED_RECORDS), &Progress::default());
        if let Some(Position { path, offset }) = &from {
            eprintln!("resuming at {} of {}", units::bytes(*offset), Place::new(&self.place.volume, path));
        }
        let restore = self.records(snapshot, from, progress);
        match with_bar(progress, &self.place.to_string(), async { tokio::join!(restore.send(to), take(records)) }).await
        {
            (Ok(()) | Err(weft_repository::Error::Volume(Error::BrokenOff)), taken) => taken,
            (Err(cause), _) => Err(failure(cause)),
        }
    }

    /// Adds the ranges that are lost, and fails if there are any.
    fn report(&self, context: Context<'_>, mut done: Value, text: &str) -> Outcome {
        let ranges = self.losses.ranges.borrow();
        let lost = || {
            ranges.iter().map(|(path, range)| {
                (Place::new(&self.place.volume, path).to_string(), range.start, range.end - range.start)
            })
        };
        done["lost"] =
            lost().map(|(path, offset, bytes)| json!({ "path": path, "offset": offset, "bytes": bytes })).collect();
        let lines = lost()
            .take(LOSSES_SHOWN)
            .map(|(path, offset, bytes)| format!("\nlost: {bytes} bytes at offset {offset} of {path}"));
        let text = text.to_owned() + &lines.collect::<String>();
        context.audience.show(&done, |_| text.clone())?;
        if ranges.is_empty() {
            return crate::sessions::fail_with(super::run::left_out_of(&self.backup, &self.place.path).as_slice());
        }
        let (bytes, count) = (units::bytes(lost().map(|(_, _, bytes)| bytes).sum()), ranges.len());
        Err(Failure::failed(format!(
            "{bytes} in {count} ranges are lost, and read as zeros: check the guests' file systems; --json lists all ranges"
        )))
    }

    fn source(&self) -> String {
        format!(
            "{} from backup {} of {} UTC",
            self.place,
            self.backup.id.short(),
            units::utc(self.backup.taken.seconds)
        )
    }

    async fn to_file(&self, context: Context<'_>, path: &Path) -> Outcome {
        let tree = Browser::new(self.repository.clone()).tree(self.backup.id).await.map_err(failure)?;
        let size_bytes = match tree.number_of(&self.place.path).and_then(|number| tree.entry(number)) {
            Some(Entry { contents: Contents::File { size_bytes, .. }, .. }) => *size_bytes,
            Some(_) => {
                return Err(Failure::input(format!(
                    "{} is no regular file: name one image for --output; `weft backup files` lists them",
                    self.place
                )));
            }
            None => return Err(failure(weft_repository::Error::NotInBackup(self.place.path.clone()))),
        };
        drop(tree);
        weft_image::check_name_of_copy(self.place.path.as_ref(), path)?;
        let (mut target, done_bytes) = Target::resume(path, size_bytes, &self.contents())?;
        let write = async |mut records: mpsc::Receiver<Record>| {
            let (mut saved, mut unsaved_end) = (Instant::now(), None);
            loop {
                // The next attempt has to find what is lost again.
                let is_due = saved.elapsed() >= CHECKPOINT_INTERVAL && !self.losses.any.load(Ordering::SeqCst);
                if let Some(end) = unsaved_end.take_if(|_| is_due) {
                    target.checkpoint(end)?;
                    saved = Instant::now();
                }
                let Ok(record) = tokio::time::timeout(CHECKPOINT_INTERVAL, records.recv()).await else { continue };
                match record.ok_or(Error::BrokenOff)? {
                    Record::Data { offset, bytes } => {
                        target.write(offset, &bytes)?;
                        unsaved_end = Some(offset + bytes.len() as u64);
                    }
                    Record::End => return Ok(()),
                    _ => {}
                }
            }
        };
        let from = (done_bytes > 0).then(|| Position { path: self.place.path.clone(), offset: done_bytes });
        let written = self.feed(self.backup.snapshot.clone(), from, write).await;
        if let (Err(_), Some(draft)) = (&written, target.kept_draft()) {
            eprintln!("{} stays, so that this restore resumes when it is typed again", draft.display());
        }
        written?;
        target.finish(Permissions::from_mode(0o600))?;
        weft_image::warn_of_local_name(path);
        let done = json!({ "backup": Row::of(&self.backup), "output": path.to_string_lossy() });
        self.report(context, done, &format!("restored {} to {}", self.source(), path.display()))
    }

    async fn as_own_vm(&self, context: Context<'_>, volume: &Volume, snapshot: &str, to: &Place) -> Outcome {
        let path = self.place.path.in_snapshot(&snapshots::find(volume, snapshot).await?);
        let source = Place::new(&to.volume, &crate::place::parse_path(path)?);
        let next = vm::clone::of_restored(volume, &source, to).await.map_err(|why| {
            Failure::failed(format!(
                "{why}; the restored files stay in {source}, where `weft image clone` can take them"
            ))
        })?;
        // The clone has the data, so its deletion then frees them.
        volume.delete_snapshot(snapshot).await.doing(format!("delete snapshot `{snapshot}`"))?;
        let done = json!({ "backup": Row::of(&self.backup), "of": to.to_string(), "snapshot": null, "live": true });
        self.report(context, done, &format!("restored {} to {to}\n{next}", self.source()))
    }

    async fn to_volume(
        &self,
        context: Context<'_>,
        (volume_name, volume): (&str, &Volume),
        name: Option<&str>,
    ) -> Outcome {
        let (path, here) = (&self.place.path, snapshots::list(volume).await?);
        // With its own id, the whole backup can be the base of the next one. A part, or one with gaps, must not have that id.
        let keeps_id = *path == self.backup.origin.path
            && !self.skips_lost
            && self.to.is_none()
            && !here.iter().any(|other| other.id == self.backup.snapshot.id);
        let id = if keeps_id { self.backup.snapshot.id } else { self.backup.id.mark(snapshots::random_id()?) };
        let numbered = (1..).map(|number| {
            format!(
                "restored-{}{}",
                self.backup.id.short(),
                if number == 1 { String::new() } else { format!("-{number}") }
            )
        });
        let free = || {
            numbered.take(here.len() + 1).find(|name| here.iter().all(|other| other.name != *name)).unwrap_or_default()
        };
        let name = name.map_or_else(free, str::to_owned);

        let arrival = Arrival::claim(volume, &self.contents()).await?;
        let received = until_interrupted(async {
            let mut floor = Floor::new(volume, self.reserve);
            self.check_space(&mut floor, arrival.done().cloned()).await?;
            let receive = async |records| Ok(arrival.receive(records, self.losses.any.clone(), floor).await?);
            self.feed(Named { name: name.clone(), id }, arrival.done().cloned(), receive).await
        })
        .await;
        if received.is_ok() {
            arrival.remove().await;
        } else if arrival.leave().await {
            let id = self.backup.id.short();
            eprintln!(
                "what has arrived stays in the volume: repeat the command with --backup {id} to resume, and add --abandon to delete it"
            );
        }
        received?;
        let target = self.to.map_or_else(|| format!("snapshot {name}"), Place::to_string);
        let what = format!("{} was restored to {target}", self.source());
        weft_backup::record_event(volume, EventKind::BackupRestored, &what).await;
        if let Some(to) = self.to {
            return self.as_own_vm(context, volume, &name, to).await;
        }

        let (live, target) = (is_vacant(volume, path).await?, Place::new(volume_name, path));
        let snapshot = snapshots::find(volume, &name).await?;
        if live {
            // It also makes the missing directories above the path, with the modes that they had.
            snapshots::roll_back(volume, &snapshot, path, Replaced::Discard).await?;
        }
        let missing =
            Base::all_of(volume, &snapshot, path).await.unwrap_or_default().into_iter().find(|it| it.path.is_none());
        let done = json!({ "backup": Row::of(&self.backup), "of": target.to_string(), "snapshot": name, "live": live });
        let next = if let Some(Base { image, name, .. }) = missing.filter(|_| live) {
            format!(
                "{target} is in place, but {image} needs {name:?}, which the volume does not have: restore that too"
            )
        } else if live {
            format!("{target} is ready to use")
        } else {
            format!(
                "{target} exists and was not changed: to replace it, stop its VMs and type `weft snapshot roll-back {volume_name} {name} --yes`"
            )
        };
        self.report(context, done, &format!("restored {} as snapshot {name}\n{next}", self.source()))
    }
}

/// Whether a rollback of the path would replace nothing.
async fn is_vacant(volume: &Volume, path: &TreePath) -> Outcome<bool> {
    if !path.is_root() {
        return Ok(!snapshots::exists(volume, path).await?);
    }
    Ok(volume.list("").await.doing("list the volume")?.next().await.doing("list the volume")?.is_none())
}
