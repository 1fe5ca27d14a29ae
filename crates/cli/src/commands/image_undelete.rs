//! `weft image list --deleted` and `weft image undelete`.
//!
//! Guarantees: no file is replaced; a directory that is made again has its former owner and mode.

mod removal;

use super::{Context, volume_trash};
use crate::output::Listing;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use weft_command::{Failure, Outcome, While, units};
use weft_image::ImagePath;
use weft_proto::namespace::{AttributeChange, NewInode};
use weft_proto::trash::{DeletedFile, FormerPlace, Trash};
use weft_types::InodeNumber;
use weft_volume::{Error, Volume};

#[derive(clap::Args)]
pub struct Arguments {
    /// Former path of the file or directory
    #[arg(value_name = "VOLUME/PATH")]
    image: OsString,
    /// Restore it under this path of the same volume
    #[arg(long, value_name = "VOLUME/PATH")]
    to: Option<OsString>,
    /// Which of several files with that path, from `weft image list --deleted` [default: the one that a guest uses, or else the latest]
    #[arg(long)]
    id: Option<u64>,
    /// Of a directory, also restore the files that were deleted at other times
    #[arg(long, conflicts_with = "id")]
    all: bool,
}

impl Arguments {
    /// # Errors
    /// When it is not of the form VOLUME/PATH.
    pub fn path(&self) -> Outcome<ImagePath> {
        ImagePath::parse(Path::new(&self.image).components().as_path())
    }
}

/// Each with its former path, the earliest first.
async fn read(volume: &Volume) -> Outcome<(Trash, Vec<(PathBuf, DeletedFile)>)> {
    let mut deleted = volume.deleted_files().await.doing("list the deleted files")?;
    let mut living = BTreeMap::new();
    if deleted.files.iter().any(|file| matches!(file.place, FormerPlace::ContentsOf(_))) {
        let names = volume.file_names(vec![InodeNumber::ROOT], |_| true).await.doing("list the files")?;
        living.extend(names.into_iter().map(|(path, inode)| (inode, path)));
    }
    let path_of = |file: &DeletedFile| match &file.place {
        FormerPlace::Path { directories, name } => {
            directories.iter().map(|it| &it.name).chain([name]).map(|name| OsStr::from_bytes(name)).collect()
        }
        FormerPlace::ContentsOf(inode) => living.get(inode).cloned().unwrap_or_else(|| format!("inode-{inode}").into()),
    };
    deleted.files.sort_by_key(|file| file.deleted);
    Ok((deleted.trash, deleted.files.into_iter().map(|file| (path_of(&file), file)).collect()))
}

#[derive(Serialize)]
struct Row {
    path: String,
    id: u64,
    size_bytes: u64,
    deleted_seconds: i64,
    /// Null for a file that exists only until its last close.
    kept_until_seconds: Option<i64>,
    /// By a guest.
    in_use: bool,
}

pub async fn list(context: Context<'_>, volume: &Volume) -> Outcome {
    let (trash, files) = read(volume).await?;
    let row = |(path, file): (PathBuf, DeletedFile)| Row {
        path: path.to_string_lossy().into_owned(),
        id: file.inode.0,
        size_bytes: file.size_bytes,
        deleted_seconds: file.deleted.seconds,
        kept_until_seconds: file.is_in_trash.then(|| file.deleted.seconds.saturating_add_unsigned(trash.keep_seconds)),
        in_use: file.guest.is_some(),
    };
    context.audience.show(&files.into_iter().map(row).collect::<Vec<_>>(), |rows| {
        let mut table =
            Listing::new(&["image", ">id", ">size", "deleted (UTC)", "kept until", "in use"], "no deleted files");
        for row in rows {
            let until = row.kept_until_seconds.map_or_else(|| "its last close".to_owned(), units::utc);
            let in_use = if row.in_use { "by a guest" } else { "" }.to_owned();
            table.row([
                row.path.clone(),
                row.id.to_string(),
                units::bytes(row.size_bytes),
                units::utc(row.deleted_seconds),
                until,
                in_use,
            ]);
        }
        format!("{}\ntrash: {}", table.finish(), volume_trash::describe(trash))
    })
}

async fn restore(volume: &Volume, file: &DeletedFile, to: &Path) -> Result<(), Error> {
    let former = if let FormerPlace::Path { directories, .. } = &file.place { &directories[..] } else { &[] };
    let on_path = to.ancestors().skip(1).take_while(|directory| !directory.as_os_str().is_empty());
    let mut former = former.iter().rev();
    let directories: Vec<_> = on_path.map(|directory| (directory, former.next())).collect();
    for (directory, was) in directories.into_iter().rev() {
        match volume.make(directory, NewInode::Directory, was.map_or(0o755, |was| was.mode)).await {
            Err(Error::Exists) => continue,
            made => made?,
        }
        let (uid, gid) = was.map(|was| (was.uid, was.gid)).unzip();
        volume.set_attributes(directory, AttributeChange { uid, gid, ..AttributeChange::default() }).await?;
    }
    volume.undelete(file.inode, to).await
}

/// # Errors
/// When there is no such file, or its name is taken.
pub async fn undelete(context: Context<'_>, volume: &Volume, path: &ImagePath, arguments: &Arguments) -> Outcome {
    let (name, from) = (&path.volume, path.within_volume());
    let (trash, mut files) = read(volume).await?;
    files.retain(|(former, file)| former.starts_with(&from) && arguments.id.is_none_or(|id| id == file.inode.0));
    let is_directory = files.iter().any(|(former, _)| *former != from);
    let mut removal = None;
    let paths_before = files.iter().map(|(former, _)| former.clone()).collect::<BTreeSet<_>>();
    if is_directory && !arguments.all && arguments.id.is_none() {
        removal = removal::latest(volume, &files).await?;
        files.retain(|(_, file)| file.guest.is_some() || removal.as_ref().is_some_and(|it| it.has(file.deleted)));
    }
    files.sort_by_key(|(_, file)| file.guest.is_some());
    let (versions, mut chosen) = (files.len(), BTreeMap::new());
    chosen.extend(files);
    if chosen.is_empty() {
        let advice = match trash.keep_seconds {
            0 => format!("volume {name} has no trash, so look in `weft snapshot list {name}` and in your backups"),
            _ => format!("see `weft image list {name} --deleted`"),
        };
        let with_id = arguments.id.map(|id| format!(" with the id {id}")).unwrap_or_default();
        return Err(Failure::input(format!("there is no deleted file {path}{with_id}: {advice}")));
    }
    let to = match &arguments.to {
        None => path.clone(),
        Some(to) if to.as_bytes().ends_with(b"/") && chosen.contains_key(&from) => {
            ImagePath::parse(Path::new(to).join(&path.name))?
        }
        Some(to) => ImagePath::parse(Path::new(to).components().as_path())?,
    };
    if to.volume != *name {
        return Err(Failure::input(format!("a file is undeleted in its own volume: write --to {name}/PATH")));
    }
    let is_reserved = weft_backup::TreePath::from_path(&to.within_volume()).is_some_and(|to| to.is_reserved());
    if is_reserved && arguments.to.is_some() {
        return Err(Failure::input(format!("{to} is in a directory of Weft's own: give another path with --to")));
    }
    let mut missing = match &removal {
        Some(removal) => removal.missing(volume, &from, &chosen).await?,
        None => BTreeSet::new(),
    };
    let (mut restored, mut troubles) = (Vec::new(), Vec::new());
    for (former, file) in &chosen {
        let new: PathBuf = to.within_volume().iter().chain(former.iter().skip(from.iter().count())).collect();
        let shown = format!("{name}/{}", new.display());
        match restore(volume, file, &new).await {
            Ok(()) => restored.push(shown),
            Err(Error::Exists) => {
                troubles.push(format!("{shown} exists: rename it first, or give another name with --to {name}/PATH"))
            }
            Err(Error::NoSpace) => troubles
                .push(format!("{shown} would exceed the quota: raise that with `weft volume set {name} --quota`")),
            Err(Error::NotFound) if is_directory => drop(missing.insert(former.clone())),
            Err(error) => return Err(error).doing(format!("undelete {shown}")),
        }
    }
    if !restored.is_empty() {
        let line = |image: &String| format!("undeleted {}", image.replace(char::is_control, "?"));
        context.audience.show(&restored, |all| all.iter().map(line).collect::<Vec<_>>().join("\n"))?;
        if versions > chosen.len() {
            eprintln!(
                "weft: note: there are other versions: see `weft image list {name} --deleted`, and choose one with --id"
            );
        }
    }
    if paths_before.len() > chosen.len() {
        let others = paths_before.len() - chosen.len();
        eprintln!(
            "weft: note: {others} of the files below {path} were deleted at other times, and stay in the trash: --all restores them too"
        );
    }
    if !missing.is_empty() {
        let shown = missing.iter().map(|file| format!("{name}/{}", file.display()).replace(char::is_control, "?"));
        troubles.push(format!(
            "at least these files were removed with the others, and have left the trash (see `weft events`), so take them from \
             a snapshot or backup: {}",
            shown.collect::<Vec<_>>().join(", ")
        ));
    }
    crate::sessions::fail_with(&troubles)
}
