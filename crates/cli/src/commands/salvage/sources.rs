//! Opens the disks and the metadata that a salvage reads, and finds files by their names.
//!
//! Guarantees: all disks are of one cluster, and no node has or gets one of them while it is read.

use super::SourceArguments;
use indicatif::{ProgressBar, ProgressFinish};
use rustix::fs::{Access, FlockOperation, access, flock};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use weft_command::{Failure, Outcome, While};
use weft_meta::MemoryView;
use weft_node::disk_copies::{SavedMetadata, cluster_of_copies};
use weft_salvage::{SavedFile, Volume};
use weft_store::RealDisk;
use weft_store::salvage::{Hints, SalvagedDisk};
use weft_types::map::ClusterMap;

pub struct Sources {
    pub paths: Vec<PathBuf>,
    pub disks: Vec<SalvagedDisk<RealDisk>>,
    /// When each disk was last written to.
    pub written_seconds: Vec<Option<i64>>,
    pub metadata: SavedMetadata,
    _locks: Vec<File>,
}

/// The files of a volume that a name means.
pub struct Selection<'s> {
    pub volume: Volume<'s, RealDisk>,
    pub files: Vec<SavedFile>,
}

/// The store takes a file that it cannot open for a lost one, and an administrator might give up on an intact disk.
fn refuse_unreadable(path: &Path) -> Outcome {
    let Ok(found) = path.symlink_metadata() else { return Ok(()) };
    let wanted = if found.is_dir() { Access::READ_OK | Access::EXEC_OK } else { Access::READ_OK };
    if access(path, wanted) == Err(rustix::io::Errno::ACCESS) {
        return Err(Failure::input(format!("this user may not read {}: run it again with `sudo`", path.display())));
    }
    let entries = found.is_dir().then(|| std::fs::read_dir(path).ok()).flatten().into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name() != "lost+found").try_for_each(|entry| refuse_unreadable(&entry.path()))
}

/// For a disk on which no file names its cluster. Volumes, objects and log positions have the same numbers in every cluster, so the blocks
/// of another one would verify, and might count as the newest.
fn refuse_foreign(disk: &SalvagedDisk<RealDisk>, path: &Path, map: Option<&ClusterMap>, disks: usize) -> Outcome {
    let is_listed = map.and_then(|map| map.disks.iter().map(|record| disk.is_disk(record.id)).max().flatten());
    let (path, alone) = (path.display(), "salvage it by itself");
    match is_listed {
        Some(true) => Ok(()),
        Some(false) => Err(Failure::input(format!(
            "{path} has no superblock, and the metadata do not list the disk that wrote its journal, so it may be of another \
             cluster: leave it out, or {alone} without --metadata"
        ))),
        None if disks == 1 => Ok(()),
        None => Err(Failure::input(format!(
            "{path} has no superblock, and nothing else shows that it is of the same cluster as the other disks: leave it out, \
             or {alone}"
        ))),
    }
}

impl Sources {
    pub fn open(arguments: &SourceArguments) -> Outcome<Self> {
        let (mut paths, mut seen) = (arguments.disks.clone(), BTreeSet::new());
        paths.retain(|path| seen.insert(path.canonicalize().unwrap_or_else(|_| path.clone())));
        let open = |path: &PathBuf| {
            std::fs::read_dir(path).and_then(|_| RealDisk::new(path)).map_err(|error| {
                Failure::input(format!(
                    "could not open {}: {error}; name the directory of a disk, as root",
                    path.display()
                ))
            })
        };
        let directories = paths.iter().map(open).collect::<Outcome<Vec<_>>>()?;
        arguments.journals.iter().try_for_each(|path| open(path).map(drop))?;
        if !rustix::process::geteuid().is_root() {
            paths.iter().chain(&arguments.journals).try_for_each(|path| refuse_unreadable(path))?;
        }
        let locks = paths.iter().filter_map(|path| lock(path).transpose()).collect::<Outcome<_>>()?;
        let cluster_of = |(directory, path): (&RealDisk, &PathBuf)| {
            weft_store::identity_of(directory).map(|identity| identity.cluster).ok().or_else(|| cluster_of_copies(path))
        };
        let named: Vec<_> = directories.iter().zip(&paths).map(cluster_of).collect();
        let clusters = named.iter().zip(&paths).filter_map(|(cluster, path)| Some(((*cluster)?, path)));
        let first = clusters.clone().next();
        if let Some(((_, one), (_, other))) =
            first.and_then(|first| Some((first, clusters.clone().find(|it| it.0 != first.0)?)))
        {
            let (one, other) = (one.display(), other.display());
            return Err(Failure::input(format!(
                "{one} and {other} are disks of different clusters: name those of one"
            )));
        }
        let metadata = SavedMetadata::read(&paths, arguments.metadata.as_deref(), first.map(|(cluster, _)| cluster))
            .map_err(Failure::input)?;
        let hints = Hints {
            chunk_sizes: metadata.map.iter().flat_map(|map| &map.volumes).map(|it| (it.id, it.chunk_size)).collect(),
            journal_directories: arguments.journals.iter().map(|path| path.to_string_lossy().into_owned()).collect(),
            ..Hints::default()
        };
        let spinner = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
        spinner.enable_steady_tick(std::time::Duration::from_millis(200));
        let mut disks = Vec::new();
        for (directory, path) in directories.iter().zip(&paths) {
            spinner.set_message(format!("reading the journal and the index of {}", path.display()));
            disks.push(SalvagedDisk::open(directory, &hints).ok_or_else(|| no_disk(path))?);
        }
        drop(spinner);
        for ((disk, path), _) in disks.iter().zip(&paths).zip(&named).filter(|(_, cluster)| cluster.is_none()) {
            refuse_foreign(disk, path, metadata.map.as_ref(), disks.len())?;
        }
        for (disk, path) in disks.iter().zip(&paths) {
            disk.troubles.iter().for_each(|trouble| eprintln!("weft: warning: {}: {trouble}", path.display()));
        }
        metadata
            .troubles
            .iter()
            .for_each(|trouble| eprintln!("weft: warning: a copy of the metadata is passed over: {trouble}"));
        let written_seconds = paths.iter().map(|path| written_seconds(path)).collect();
        Ok(Self { paths, disks, written_seconds, metadata, _locks: locks })
    }

    /// Without a name, all volumes.
    pub fn select(&self, name: Option<&Path>) -> Outcome<Vec<Selection<'_>>> {
        let mut parts = name.iter().flat_map(|name| name.components()).filter(|it| matches!(it, Component::Normal(_)));
        let (wanted, below): (_, PathBuf) = (parts.next().map(Component::as_os_str), parts.collect());
        let mut selections = Vec::new();
        for volume in Volume::all(&self.disks, self.metadata.map.as_ref()) {
            if wanted.is_some_and(|wanted| wanted != OsStr::new(&name_of(&volume))) {
                continue;
            }
            let mut files = volume.files(&self.metadata.view).or_else(|error| {
                eprintln!("weft: warning: the files of volume {} are listed by number: {error}", name_of(&volume));
                volume.files(&MemoryView::new()).doing("list the objects")
            })?;
            files.retain(|file| path_of(file).starts_with(&below));
            selections
                .extend((!files.is_empty() || below.as_os_str().is_empty()).then_some(Selection { volume, files }));
        }
        let Some(name) = name.filter(|_| selections.is_empty()) else { return Ok(selections) };
        let advice = match self.metadata.source {
            Some(_) => "the names of regular files, which begin with the volume's; the newest are in its lost+found",
            None => {
                "the files by number, for no metadata were found; if you have a backup of them, add --metadata FILE"
            }
        };
        let name = name.display();
        Err(Failure::input(format!(
            "these disks have no {name}: `weft salvage list` with the same disks shows {advice}"
        )))
    }

    /// The oldest of the disks that have the file. A write after that time would be on none of them.
    pub fn as_of_seconds(&self, disks: impl Iterator<Item = usize>) -> Option<i64> {
        let of_file = disks.filter_map(|disk| self.written_seconds[disk]).min();
        of_file.or_else(|| self.written_seconds.iter().flatten().min().copied())
    }
}

pub fn name_of(volume: &Volume<'_, RealDisk>) -> String {
    volume.name.clone().filter(|name| !name.contains('/')).unwrap_or_else(|| format!("volume-{}", volume.id))
}

pub fn path_of(file: &SavedFile) -> &Path {
    Path::new(OsStr::from_bytes(&file.path))
}

fn no_disk(path: &Path) -> Failure {
    let nearby = [path.join("disks/0"), path.join("data"), path.join("..")];
    let found = nearby.iter().find(|it| it.join("superblock").exists()).and_then(|it| it.canonicalize().ok());
    let advice = found.map_or_else(|| "is its file system mounted?".to_owned(), |it| format!("name {}", it.display()));
    Failure::input(format!("{} holds no data disk of Weft: {advice}", path.display()))
}

fn lock(disk: &Path) -> Outcome<Option<File>> {
    let Ok(file) = File::open(disk.join("lock")) else { return Ok(None) };
    match flock(&file, FlockOperation::NonBlockingLockShared) {
        Err(rustix::io::Errno::WOULDBLOCK) => Err(Failure::input(format!(
            "a node is using {}, which changes while it is read: stop it with `systemctl stop weft`",
            disk.display()
        ))),
        _ => Ok(Some(file)),
    }
}

fn written_seconds(disk: &Path) -> Option<i64> {
    let segments = std::fs::read_dir(disk.join("journal")).into_iter().flatten().flatten().map(|entry| entry.path());
    let others = ["state", "cluster-map", "metadata.backup"].map(|name| disk.join(name));
    segments.chain(others).filter_map(|path| Some(path.metadata().ok()?.mtime())).max()
}
