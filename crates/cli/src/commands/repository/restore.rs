//! `weft backup restore`: a backup becomes a snapshot of a volume, or one image of it a local file. Nothing that exists is replaced.

use super::settings::Directory;
use super::{Context, Row, block_on, failure, find, with_bar};
use crate::place::Place;
use crate::sessions::{Sessions, until_interrupted};
use serde_json::json;
use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;
use weft_backup::record::{Contents, Entry, Named};
use weft_backup::snapshots::{self, Replaced};
use weft_backup::{Error, QUEUED_RECORDS, Record, Staging, TreePath};
use weft_command::{Failure, Outcome, While, units};
use weft_image::{Target, TargetFormat};
use weft_repository::{Progress, Repository, Summary};
use weft_volume::Volume;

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
    /// Volume to restore into [default: the one with the same name]
    #[arg(long, value_name = "VOLUME")]
    to_volume: Option<String>,
    /// Name of the snapshot that the restore creates [default: restored-ID]
    #[arg(long)]
    name: Option<String>,
    /// Write one image to this new local file instead; needs no cluster
    #[arg(long, value_name = "FILE", conflicts_with_all = ["to_volume", "name"])]
    output: Option<PathBuf>,
}

struct Restore<'a> {
    repository: Repository,
    backup: Summary,
    place: &'a Place,
}

pub fn run(context: Context<'_>, directory: Directory<'_>, arguments: &Arguments) -> Outcome {
    let (place, settings) = (Place::parse(&arguments.place)?, directory.load(&arguments.repository)?);
    arguments.name.as_deref().map(snapshots::check_name).transpose()?;
    let choose = async {
        let repository = settings.open().await?;
        let backup = choose(&repository, &place, arguments).await?;
        Ok::<_, Failure>(Restore { repository, backup, place: &place })
    };
    match &arguments.output {
        Some(path) => block_on(async { choose.await?.to_file(context, path).await }),
        None => {
            let name = arguments.to_volume.as_ref().unwrap_or(&place.volume);
            Sessions::new(context, "weft backup")?.in_volume(name, async |volume| {
                choose.await?.to_volume(context, (name, volume), arguments.name.as_deref()).await
            })
        }
    }
}

async fn choose(repository: &Repository, place: &Place, arguments: &Arguments) -> Outcome<Summary> {
    let name = &arguments.repository;
    let id = match &arguments.backup {
        Some(id) => Some(find(repository, name, id).await?),
        None => None,
    };
    let listing = repository.list().await.map_err(failure)?;
    if let (None, Some(unreadable)) = (id, listing.unreadable.last()) {
        eprintln!("weft: warning: backup {} cannot be read, and may be a newer one", unreadable.short());
    }
    let holds = |backup: &Summary| backup.origin.volume == place.volume && place.path.is_within(&backup.origin.path);
    let found = listing.backups.into_iter().rfind(|backup| holds(backup) && id.is_none_or(|id| id == backup.id));
    found.ok_or_else(|| {
        Failure::input(format!(
            "no such backup holds all of {place}: name a path that `weft backup list {name}` shows, or one below it"
        ))
    })
}

impl Restore<'_> {
    /// Passes the records to `take`, and reports the first of the two that fails.
    async fn feed<T>(
        &self,
        snapshot: Named,
        take: impl AsyncFnOnce(mpsc::Receiver<Record>) -> Outcome<T>,
    ) -> Outcome<T> {
        let ((to, from), progress) = (mpsc::channel(QUEUED_RECORDS), Progress::default());
        let sending = self.repository.restore(self.backup.id, &self.place.path, snapshot, &progress, to);
        match with_bar(&progress, &self.place.to_string(), async { tokio::join!(sending, take(from)) }).await {
            (Ok(()) | Err(weft_repository::Error::Volume(Error::BrokenOff)), taken) => taken,
            (Err(cause), _) => Err(failure(cause)),
        }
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
        let write = async |mut from: mpsc::Receiver<Record>| {
            let mut target = None;
            loop {
                match (from.recv().await.ok_or(Error::BrokenOff)?, &mut target) {
                    (Record::Entry(Entry { path: at, contents, .. }), _) if at == self.place.path => {
                        let Contents::File { size_bytes, .. } = contents else {
                            return Err(Failure::input(format!(
                                "{} is no regular file: name one image for --output",
                                self.place
                            )));
                        };
                        target = Some(Target::create(path, TargetFormat::Raw, size_bytes)?);
                    }
                    (Record::Data { offset, bytes }, Some(target)) => target.write(offset, &bytes)?,
                    (Record::End, _) => return target.ok_or(Error::BrokenOff)?.finish(Permissions::from_mode(0o600)),
                    _ => {}
                }
            }
        };
        self.feed(self.backup.snapshot.clone(), write).await?;
        let done = json!({ "backup": Row::of(&self.backup), "output": path.to_string_lossy() });
        context.audience.show(&done, |_| format!("restored {} to {}", self.source(), path.display()))
    }

    async fn to_volume(
        &self,
        context: Context<'_>,
        (volume_name, volume): (&str, &Volume),
        name: Option<&str>,
    ) -> Outcome {
        let (path, here) = (&self.place.path, snapshots::list(volume).await?);
        // With its own id, the whole backup can be the base of the next one. A part has other contents, and must not have that id.
        let keeps_id =
            *path == self.backup.origin.path && !here.iter().any(|other| other.id == self.backup.snapshot.id);
        let id = if keeps_id { self.backup.snapshot.id } else { snapshots::random_id()? };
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

        let staging = Staging::new(volume).await?;
        let receive = async |from| Ok(weft_backup::receive(&staging, from).await?);
        let received = until_interrupted(self.feed(Named { name: name.clone(), id }, receive)).await;
        staging.remove().await;
        received?;

        let (live, target) = (is_vacant(volume, path).await?, Place::new(volume_name, path));
        if live {
            let above = path.parent().unwrap_or_default();
            volume
                .create_directories(&above)
                .await
                .doing(format!("make {above} for snapshot `{name}`, which was restored"))?;
            snapshots::roll_back(volume, &snapshots::find(volume, &name).await?, path, Replaced::Discard).await?;
        }
        let done = json!({ "backup": Row::of(&self.backup), "of": target.to_string(), "snapshot": name, "live": live });
        context.audience.show(&done, |_| {
            let next = if live {
                format!("{target} is ready to use")
            } else {
                format!("{target} exists and was not changed: to replace it, stop its VMs and type `weft snapshot roll-back {volume_name} {name} --yes`")
            };
            format!("restored {} as snapshot {name}\n{next}", self.source())
        })
    }
}

/// Whether a rollback of the path would replace nothing.
async fn is_vacant(volume: &Volume, path: &TreePath) -> Outcome<bool> {
    if !path.is_root() {
        return Ok(!snapshots::exists(volume, path).await?);
    }
    Ok(volume.list("").await.doing("list the volume")?.next().await.doing("list the volume")?.is_none())
}
