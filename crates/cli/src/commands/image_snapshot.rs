//! What `weft image` does by way of snapshots: clones, differences, and the copy of an image whose VM runs.

use super::Context;
use super::links::{follow, tell_if_followed, warn};
use crate::output::Listing;
use crate::place::Place;
use crate::served::Served;
use crate::sessions::Sessions;
use clap::Args;
use serde::Serialize;
use serde_json::json;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use weft_backup::references::{InClone, References};
use weft_backup::{TreePath, links, snapshots};
use weft_command::{Failure, Outcome, While, units};
use weft_image::{Running, Use};
use weft_volume::{Access, Changes, Error, File, FileKind, Metadata, RunKind, Snapshot, Volume};

const PROGRAM: &str = "weft image";
/// The ranges of a difference are sorted in memory.
const MAX_RANGES: usize = 1 << 20;
/// Nobody reads more of them; a program gets all.
const RANGES_SHOWN: usize = 40;

#[derive(Args)]
pub struct CloneArguments {
    /// A file or directory, live or as VOLUME/.snapshots/NAME/PATH
    #[arg(value_name = "VOLUME/PATH")]
    source: OsString,
    /// Clones to create, in order; if one fails, the earlier ones remain
    #[arg(value_name = "VOLUME/NEW", required = true)]
    clones: Vec<OsString>,
    /// Clone even if links, data files or backing files lead out of the source; writes to the clone can then change the source
    #[arg(long)]
    allow_outside: bool,
}

#[derive(Args)]
pub struct DiffArguments {
    /// The image, in the later of the two snapshots
    #[arg(value_name = "VOLUME/PATH@SNAPSHOT")]
    image: OsString,
    /// The earlier snapshot [default: none, so all data count]
    #[arg(long, value_name = "SNAPSHOT")]
    since: Option<String>,
}

/// # Errors
/// When the source is missing, or the new name is taken or in another volume.
pub fn clone(context: Context<'_>, arguments: &CloneArguments) -> Outcome {
    let typed = Place::parse(&arguments.source)?;
    let mut clones = arguments.clones.iter().map(|clone| place_of_clone(&typed, clone)).collect::<Outcome<Vec<_>>>()?;
    Sessions::new(context, PROGRAM)?.in_volume(&typed.volume, async |volume| {
        let source = follow(volume, &typed).await?;
        if !snapshots::exists(volume, &source.path).await? {
            return Err(Failure::input(format!(
                "there is no {source}: see `weft image list {0}` and `weft snapshot list {0}`",
                source.volume
            )));
        }
        if let Some(clone) = arguments.clones.iter().find(|clone| clone.as_bytes().ends_with(b"/"))
            && volume.metadata(&source.path).await.is_ok_and(|found| found.kind == FileKind::Regular)
        {
            return Err(Failure::input(format!("`{}` ends with `/`: add the name of the clone", clone.display())));
        }
        let mut warnings = Vec::new();
        let references = match References::below(volume, &source.path).await {
            Ok(references) => references,
            Err(error) if arguments.allow_outside => {
                warnings.push(format!("links and backing files were not checked: {error}"));
                References::default()
            }
            Err(error) => return Err(Failure::failed(format!("{error}; --allow-outside clones without this check"))),
        };
        for clone in &mut clones {
            clone.path = links::resolve_parent(volume, &clone.path).await?;
            check_place_of_clone(&source, clone)?;
            warnings.extend(check_references(&references, clone, arguments.allow_outside)?);
        }
        for (made, clone) in clones.iter().enumerate() {
            make_clone(volume, &source, clone).await.map_err(|failure| match made {
                0 => failure,
                _ => Failure::failed(format!("{failure}; the clones that are named before {clone} were made")),
            })?;
        }
        tell_if_followed(&typed, &source);
        warn(warnings.iter());
        let made = |clone: &Place| json!({ "source": source.to_string(), "clone": clone.to_string() });
        let all = if let [one] = &clones[..] { made(one) } else { clones.iter().map(made).collect() };
        context.audience.show(&all, |_| {
            clones.iter().map(|clone| format!("cloned {source} to {clone}")).collect::<Vec<_>>().join("\n")
        })
    })
}

pub(super) fn place_of_clone(source: &Place, typed: &OsStr) -> Outcome<Place> {
    let clone = Place::parse(typed)?;
    if source.volume != clone.volume {
        return Err(Failure::input(
            "a clone stays in the volume of its source: use `weft snapshot export` and `import` to reach another",
        ));
    }
    check_place_of_clone(source, &clone).map(|()| clone)
}

pub(super) fn check_place_of_clone(source: &Place, clone: &Place) -> Outcome {
    if clone.path.is_root() || clone.path.is_reserved() || clone.path.is_within(&source.path) {
        return Err(Failure::input(format!(
            "a clone cannot be at {clone}: name a new path outside of its source and of snapshots"
        )));
    }
    Ok(())
}

/// Returns the warnings.
fn check_references(references: &References, clone: &Place, allow_outside: bool) -> Outcome<Vec<String>> {
    let mut warnings = Vec::new();
    for (reference, effect) in references.outside_clone(&clone.path) {
        let (consequence, remedy) = match effect {
            InClone::SharedBase => (format!("which {clone} shares with its source"), None),
            InClone::OtherBase => (
                format!("which is another path when seen from {clone}"),
                Some("put the clone beside its source, clone a directory that holds both files"),
            ),
            InClone::WritesOutside => (
                format!("so writes to {clone} would change data outside of the clone"),
                Some("clone a directory that holds the data and names them by a relative path within it"),
            ),
        };
        if let Some(remedy) = remedy.filter(|_| !allow_outside) {
            return Err(Failure::input(format!("{reference}, {consequence}: {remedy}, or add --allow-outside")));
        }
        warnings.push(format!("{reference}, {consequence}"));
    }
    Ok(warnings)
}

async fn make_clone(volume: &Volume, source: &Place, clone: &Place) -> Outcome {
    let directory = clone.path.parent().unwrap_or_default();
    let cloned = async {
        volume.create_directories(&directory).await?;
        volume.clone_path(&source.path, &clone.path).await
    };
    cloned.await.map_err(|cause| match cause {
        Error::Exists => Failure::input(format!("{clone} exists already: remove it or choose another name")),
        Error::NotDirectory => Failure::input(format!("a part of {directory} is not a directory: choose another path")),
        cause => weft_backup::Error::of(cause, format!("clone {source}")).into(),
    })
}

/// The earlier image becomes the later one when it is cut to `kept_bytes`, extended to `size_bytes`, and given the ranges.
#[derive(Serialize)]
struct Difference {
    size_bytes: u64,
    kept_bytes: u64,
    changed_bytes: u64,
    ranges: Vec<Changed>,
}

#[derive(Serialize)]
struct Changed {
    offset_bytes: u64,
    length_bytes: u64,
    zeros: bool,
}

/// # Errors
/// When a snapshot is missing or does not hold the image, or the earlier one is doubtful.
pub fn diff(context: Context<'_>, arguments: &DiffArguments) -> Outcome {
    let mut parts = arguments.image.as_bytes().rsplitn(2, |byte| *byte == b'@');
    let (Some(name), Some(place)) = (parts.next(), parts.next()) else {
        return Err(Failure::input("only snapshots are compared: name one, as in vms/disk.raw@tuesday --since monday"));
    };
    let (place, name) = (Place::parse(OsStr::from_bytes(place))?, &String::from_utf8_lossy(name));
    Sessions::new(context, PROGRAM)?.in_volume(&place.volume, async |volume| {
        let later = open_in(volume, &snapshots::find(volume, name).await?, &place.path).await?;
        let earlier = match &arguments.since {
            Some(name) => Some(open_in(volume, &snapshots::find_base(volume, name).await?, &place.path).await?),
            None => None,
        };
        let changes = later.changes_since(earlier.as_ref()).await.doing("find the changes")?;
        let size_bytes = later.metadata().await.doing("read the size")?.size_bytes;
        let (kept_bytes, ranges) = (changes.kept_bytes(), sorted(changes).await?);
        let changed_bytes = ranges.iter().map(|range| range.length_bytes).sum();
        context.audience.show(&Difference { size_bytes, kept_bytes, changed_bytes, ranges }, Difference::describe)
    })
}

async fn open_in(volume: &Volume, snapshot: &Snapshot, path: &TreePath) -> Outcome<File> {
    let path = &links::resolve_in(volume, snapshot, path).await?;
    let doing = format!("open {path} in snapshot `{}`", snapshot.name);
    if volume.metadata(path.in_snapshot(snapshot)).await.doing(&doing)?.kind != FileKind::Regular {
        return Err(Failure::input(format!(
            "{path} is not a regular file in snapshot `{}`: name an image",
            snapshot.name
        )));
    }
    volume.open(path.in_snapshot(snapshot), Access::Read).await.doing(&doing)
}

async fn sorted(mut changes: Changes) -> Outcome<Vec<Changed>> {
    let mut ranges = Vec::new();
    while let Some(change) = changes.next().await.doing("find the changes")? {
        if ranges.len() == MAX_RANGES {
            return Err(Failure::failed(format!(
                "more than {MAX_RANGES} ranges differ: compare closer snapshots, or use `weft snapshot export`"
            )));
        }
        let (offset_bytes, zeros) = (change.bytes.start, change.kind == RunKind::Zeros);
        ranges.push(Changed { offset_bytes, length_bytes: change.bytes.end - offset_bytes, zeros });
    }
    ranges.sort_unstable_by_key(|range| range.offset_bytes);
    ranges.dedup_by(|next, last| {
        let goes_on = last.zeros == next.zeros && last.offset_bytes + last.length_bytes == next.offset_bytes;
        if goes_on {
            last.length_bytes += next.length_bytes;
        }
        goes_on
    });
    Ok(ranges)
}

impl Difference {
    fn describe(&self) -> String {
        let mut table = Listing::new(&[">offset", ">bytes", "now"], "no range was written");
        for range in self.ranges.iter().take(RANGES_SHOWN) {
            let now = if range.zeros { "zeros" } else { "data" };
            table.row([range.offset_bytes.to_string(), range.length_bytes.to_string(), now.to_owned()]);
        }
        let mut lines = vec![table.finish()];
        if self.ranges.len() > RANGES_SHOWN {
            lines.push(format!("--json lists all {} ranges", self.ranges.len()));
        }
        if self.kept_bytes < self.size_bytes {
            lines.push(format!("from offset {} on, all other bytes are zeros", self.kept_bytes));
        }
        lines.push(format!("{} of {} changed", units::bytes(self.changed_bytes), units::bytes(self.size_bytes)));
        lines.join("\n")
    }
}

async fn is_written(file: &File) -> Outcome<bool> {
    let found = weft_image::use_of(file).await.doing("check whether the image is in use")?;
    Ok(matches!(found, Some(Use::Written | Use::OpenForWriting(_))))
}

/// Opens an image for a copy. One that is being written is read from a snapshot.
///
/// # Errors
/// When that snapshot cannot be taken, unless `running` allows a copy without it.
pub async fn open_for_copy(volume: &Volume, image: &OsStr, running: Running) -> Outcome<(File, Metadata)> {
    let (path, image) = (Place::parse(image)?.path, image.display());
    let doing = format!("open {image}");
    let mut file = volume.open(&path, Access::Read).await.doing(&doing)?;
    let service = Served::read(volume).await?.writing(path.as_ref()).filter(|_| !path.is_reserved()).map(str::to_owned);
    if service.is_some() || is_written(&file).await? {
        let user = service.map_or_else(|| "a running VM".to_owned(), |name| format!("the gateway service {name}"));
        match (open_at_this_moment(volume, &path).await, running) {
            (Ok(still), _) => {
                eprintln!("weft: {image} is in use by {user}: a snapshot of it is copied");
                file = still;
            }
            (Err(why), Running::Copy) => {
                eprintln!("weft: warning: {image} is in use by {user}, and the copy is not of one moment: {why}");
            }
            (Err(why), Running::Refuse) => {
                return Err(Failure::failed(format!(
                    "{image} is in use by {user}, and needs a snapshot for a copy of one moment ({why}): export it from an existing \
                     snapshot, or add --even-if-running for a copy whose file system may be damaged"
                )));
            }
        }
    }
    let metadata = file.metadata().await.doing(&doing)?;
    Ok((file, metadata))
}

/// Whether a file that had no writer at its open has had none since. A writer's mount reports its time by its close.
///
/// # Errors
/// When the cluster does not answer.
pub async fn is_unchanged(file: &File, before: &Metadata) -> Outcome<bool> {
    let has_writer = is_written(file).await?;
    let now = file.metadata().await.doing("read the image's time")?;
    Ok(!has_writer && (now.modified, now.size_bytes) == (before.modified, before.size_bytes))
}

async fn open_at_this_moment(volume: &Volume, path: &TreePath) -> Outcome<File> {
    snapshots::check_room(volume).await?;
    let name = format!("export-{:032x}", snapshots::random_id()?.0);
    let opened = open_in(volume, &snapshots::take(volume, path, &name).await?, path).await;
    // An open file outlives its snapshot, so an export that is killed leaves none behind.
    if let Err(error) = volume.delete_snapshot(&name).await {
        eprintln!("weft: warning: snapshot {name} stays ({error}): remove it with `weft snapshot delete`");
    }
    opened
}
