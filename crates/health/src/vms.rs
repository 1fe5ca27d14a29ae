//! Each VM of a volume with its disks, space and jobs, as `weft vm list` and the page show them.
//!
//! Guarantees: no request is made for a VM that is idle; what could not be found out is unknown. Must not know: how a VM is shown.

use crate::activity::Busy;
pub use crate::vm_space::Space;
use crate::vm_space::shared_layers;
use futures_util::TryFutureExt as _;
use futures_util::future::try_join;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use weft_backup::pattern::is_disk;
use weft_backup::replication::Role;
use weft_backup::status::Stored;
use weft_backup::{TreePath, show_times};
use weft_command::{Failure, Outcome, While};
use weft_ha::overview::{State, VmState};
use weft_types::InodeNumber;
use weft_volume::{LayeredFile, Snapshot, Volume};

const SNAPSHOTS_AT_ONCE: usize = 8;
/// A descriptor has a few hundred bytes, and a sparse VMDK at least this.
const DESCRIPTOR_BYTES: u64 = 64 << 10;

#[derive(Clone, Serialize)]
pub struct Disk {
    pub name: String,
    pub size_bytes: u64,
    #[serde(skip)]
    pub inode: InodeNumber,
}

/// The age is `None` before the first copy.
#[derive(Clone, Serialize)]
pub struct Job {
    pub what: String,
    pub age_seconds: Option<u64>,
    pub trouble: Option<String>,
    /// Of a backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<String>,
}

/// A snapshot that has the VM.
#[derive(Clone, Serialize)]
pub struct RestorePoint {
    pub name: String,
    pub taken_seconds: i64,
}

#[derive(Clone, Serialize)]
pub struct Vm {
    /// `VOLUME/PATH`.
    pub vm: String,
    #[serde(skip)]
    pub volume: String,
    #[serde(skip)]
    pub path: TreePath,
    pub disks: Vec<Disk>,
    /// `None` when it is unknown.
    pub space: Option<Space>,
    pub snapshots: usize,
    pub snapshot_age_seconds: Option<u64>,
    /// The newest first.
    #[serde(skip)]
    pub restore_points: Vec<RestorePoint>,
    pub schedules: Vec<Job>,
    pub backups: Vec<Job>,
    pub replications: Vec<Job>,
}

#[derive(Serialize)]
pub struct Protection {
    pub name: String,
    pub state: State,
    pub standbys: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Default, Serialize, Deserialize, Debug)]
pub struct Io {
    pub reads_per_second: f64,
    pub writes_per_second: f64,
    pub read_bytes_per_second: u64,
    pub written_bytes_per_second: u64,
}

/// The I/O of each VM that has some, by [`Vm::vm`].
#[must_use]
pub fn io_by_vm(images: &[Busy]) -> BTreeMap<String, Io> {
    let mut all = BTreeMap::<String, Io>::new();
    for (image, directory) in images.iter().filter_map(|image| Some((image, directory_of(image.path.as_ref())?))) {
        let sum = all.entry(format!("{}{directory}", image.volume)).or_default();
        sum.reads_per_second += image.reads_per_second;
        sum.writes_per_second += image.writes_per_second;
        sum.read_bytes_per_second += image.read_bytes_per_second;
        sum.written_bytes_per_second += image.written_bytes_per_second;
    }
    all
}

/// The VM of which the file is a disk.
fn directory_of(file: &Path) -> Option<TreePath> {
    TreePath::from_path(file.parent()?).filter(|path| is_disk(file) && !path.is_root() && !path.is_reserved())
}

impl Vm {
    /// What `weft ha` knows of it.
    #[must_use]
    pub fn protection(&self, protected: &[VmState]) -> Option<Protection> {
        let is_here = |disk: &String| Path::new(disk).parent() == Some(self.path.as_ref());
        let vm = protected.iter().find(|vm| vm.volume == self.volume && vm.disks.iter().any(is_here))?;
        Some(Protection { name: vm.name.clone(), state: vm.state, standbys: vm.standbys.clone() })
    }
}

/// For each snapshot of a directory above a VM, by its own directory, the VMs that it has. A VM may have been moved there since.
async fn held_by_wider_snapshots(
    volume: &Volume,
    snapshots: &BTreeMap<TreePath, Vec<Snapshot>>,
    vms: impl Iterator<Item = &TreePath>,
) -> Outcome<BTreeMap<InodeNumber, BTreeSet<TreePath>>> {
    let above: BTreeSet<TreePath> = vms.flat_map(|vm| std::iter::successors(vm.parent(), TreePath::parent)).collect();
    let read = async |snapshot: &Snapshot| {
        let files =
            volume.file_names(vec![snapshot.directory], |_| true).await.doing("list the files of a snapshot")?;
        Ok((snapshot.directory, files.iter().filter_map(|(file, _)| directory_of(file)).collect()))
    };
    let wider = above.iter().filter_map(|path| snapshots.get(path)).flatten();
    stream::iter(wider).map(read).buffer_unordered(SNAPSHOTS_AT_ONCE).try_collect().await
}

/// A disk of VMware is several files, of which only the base counts.
fn is_part_of_vmdk(name: &str, size_bytes: u64) -> bool {
    let Some(stem) = name.strip_suffix(".vmdk") else { return false };
    size_bytes < DESCRIPTOR_BYTES || ["-delta", "-sesparse", "-ctk"].iter().any(|ending| stem.ends_with(ending))
}

/// `name` is that of the volume.
///
/// # Errors
/// When the cluster does not answer, or a setting does not parse.
pub async fn read(name: &str, volume: &Volume) -> Outcome<Vec<Vm>> {
    let is_live = |directory: &Path| TreePath::from_path(directory).is_some_and(|path| !path.is_reserved());
    let listing = async { volume.layered_files("", is_live).await.doing("list the files of the volume") };
    let (files, stored) = try_join(listing, Stored::read(volume).map_err(Failure::from)).await?;
    let shared = shared_layers(files.iter().map(|(path, file)| (path, &file.layers)));
    let mut vms = BTreeMap::<TreePath, BTreeMap<&PathBuf, &LayeredFile>>::new();
    for (path, file) in &files {
        if let Some(directory) = directory_of(path) {
            vms.entry(directory).or_default().insert(path, file);
        }
    }
    let (schedules, backups, replications) = (stored.schedules()?, stored.backups()?, stored.replications()?);
    let mut snapshots = BTreeMap::<TreePath, Vec<Snapshot>>::new();
    stored.snapshots.into_iter().for_each(|one| snapshots.entry(TreePath::of(&one)).or_default().push(one));
    let held = held_by_wider_snapshots(volume, &snapshots, vms.keys()).await?;
    let now = Timestamp::now();
    let age = |seconds: i64| (now.as_second() - seconds).max(0).unsigned_abs();
    // A job is judged by the snapshots of its own path, so that 500 VMs do not each search those of all others.
    let mut judged = Stored { root: stored.root, snapshots: Vec::new() };
    let vm = |(path, disks): (TreePath, BTreeMap<&PathBuf, &LayeredFile>)| {
        let above = std::iter::successors(Some(path.clone()), TreePath::parent);
        judged.snapshots = above.filter_map(|path| snapshots.get(&path)).flatten().cloned().collect();
        let stored = &judged;
        let is_in =
            |one: &&Snapshot| held.get(&one.directory).map_or(TreePath::of(one) == path, |vms| vms.contains(&path));
        let points: Vec<&Snapshot> = stored.snapshots.iter().filter(is_in).collect();
        // A job keeps the snapshot of its newest copy.
        let has_vm = |of: &TreePath, copy_age: u64| {
            *of == path || points.iter().any(|one| age(one.taken.seconds) == copy_age && TreePath::of(one) == *of)
        };
        let job = |of: &TreePath, what: String, age: Option<u64>, trouble| {
            let what = match of {
                of if *of == path => what,
                of if of.is_root() => format!("{what}, with all of {name}"),
                of => format!("{what}, with all of {name}{of}"),
            };
            Job { what, age_seconds: age.filter(|age| has_vm(of, *age)), trouble, repository: None }
        };
        let mut restore_points: Vec<_> = points
            .iter()
            .map(|one| RestorePoint { name: one.name.clone(), taken_seconds: one.taken.seconds })
            .collect();
        restore_points.sort_by_key(|point| std::cmp::Reverse(point.taken_seconds));
        let schedules = schedules.iter().filter(|it| path.is_within(&it.path)).map(|it| {
            let status = it.status_in(stored, now);
            let what = format!("every {}, keeps {}", show_times(it.every, it.at.as_ref()), it.keep);
            job(&it.path, what, status.snapshots.last().map(|newest| age(newest.taken.seconds)), status.trouble)
        });
        let backups = backups.iter().filter(|it| path.is_within(&it.path)).map(|it| {
            let when =
                it.every.map_or_else(|| "by hand".to_owned(), |every| format!("every {}", show_times(every, None)));
            let (status, what) = (it.status_in(stored, now), format!("to {} {when}", it.repository));
            Job { repository: Some(it.repository.clone()), ..job(&it.path, what, status.age_seconds, status.trouble) }
        });
        let replications =
            replications.iter().filter(|it| path.is_within(&it.path) && it.role != Role::Promoted).map(|it| {
                let verb = if it.role == Role::Receives { "received" } else { "sent" };
                let (status, what) =
                    (it.status_in(stored, now), format!("{verb} every {}", show_times(it.every, None)));
                job(&it.path, what, status.lag_seconds, status.trouble)
            });
        let describe = |(path, file): (&&PathBuf, &&LayeredFile)| Disk {
            name: path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            size_bytes: file.attributes.size_bytes,
            inode: file.attributes.inode,
        };
        Vm {
            vm: format!("{name}{path}"),
            volume: name.to_owned(),
            path: path.clone(),
            disks: disks.iter().map(describe).filter(|disk| !is_part_of_vmdk(&disk.name, disk.size_bytes)).collect(),
            space: Space::of(disks.values().map(|disk| &disk.layers), &shared),
            snapshots: restore_points.len(),
            snapshot_age_seconds: restore_points.first().map(|newest| age(newest.taken_seconds)),
            restore_points,
            schedules: schedules.collect(),
            backups: backups.collect(),
            replications: replications.collect(),
        }
    };
    Ok(vms.into_iter().map(vm).collect())
}
