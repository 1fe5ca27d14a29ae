//! The directory of a VM: reading an existing one, and making a new one that appears whole or not at all.

use crate::place::Place;
use std::path::{Path, PathBuf};
use weft_backup::pattern::is_disk;
use weft_backup::{Staging, Tree, TreePath, snapshots};
use weft_command::{Failure, Outcome, While, check_name};
use weft_volume::{Access, Error, FileKind, Volume};

/// libvirt's definitions have a few KiB.
const DEFINITION_READ_BYTES: usize = 1 << 20;

pub struct Directory {
    pub place: Place,
    pub tree: Tree,
}

/// Proxmox names a disk `vm-100-disk-0.raw`, in the directory `100`.
fn is_of_proxmox(file: &Path) -> bool {
    let [name, id] =
        [Some(file), file.parent()].map(|path| path.and_then(Path::file_name).unwrap_or_default().to_string_lossy());
    id.parse::<u32>().is_ok() && ["vm", "base"].iter().any(|kind| name.starts_with(&format!("{kind}-{id}-")))
}

impl Directory {
    /// `None` if the place is a file. `instead` is the command of Proxmox that does the job.
    pub async fn read(volume: &Volume, place: &Place, instead: &str) -> Outcome<Option<Self>> {
        match volume.metadata(&place.path).await {
            Ok(found) if found.kind != FileKind::Directory => return Ok(None),
            Err(Error::NotFound | Error::NotDirectory) => {
                return Err(Failure::input(format!("there is no {place}: see `weft vm list`")));
            }
            found => found.doing(format!("find {place}"))?,
        };
        let tree = Tree::read(volume, place.path.as_ref()).await.doing(format!("list {place}"))?;
        if tree.files.iter().any(|(file, _)| is_of_proxmox(file)) {
            return Err(Failure::input(format!(
                "{place} belongs to Proxmox VE, which keeps the definitions of its VMs: use `{instead}`"
            )));
        }
        Ok(Some(Self { place: place.clone(), tree }))
    }

    /// As [`Self::read`], and refuses what is not exactly one VM.
    pub async fn of_vm(volume: &Volume, place: &Place, instead: &str) -> Outcome<Self> {
        let refuse = |why: String| Failure::input(format!("{place} {why}: name a directory that `weft vm list` shows"));
        if place.path.is_root() {
            return Err(refuse("is a whole volume".to_owned()));
        }
        let directory =
            Self::read(volume, place, instead).await?.ok_or_else(|| refuse("is no directory".to_owned()))?;
        let disks: Vec<PathBuf> = directory.files().into_iter().filter(|file| is_disk(file)).collect();
        match disks.iter().find(|disk| disk.iter().count() > 1) {
            Some(disk) => Err(refuse(format!("holds another VM, with the disk {disk:?}"))),
            None if disks.is_empty() => Err(refuse("has no disk".to_owned())),
            None => Ok(directory),
        }
    }

    /// The paths begin below the directory.
    pub fn files(&self) -> Vec<PathBuf> {
        let below = |(file, _): &(PathBuf, _)| file.strip_prefix(&self.place.path).ok().map(Path::to_owned);
        self.tree.files.iter().filter_map(below).collect()
    }

    /// The files directly in it that define a libvirt domain, each with its text.
    pub async fn definitions(&self, volume: &Volume) -> Outcome<Vec<(PathBuf, String)>> {
        let (top, mut found) = (self.place.path.as_ref(), Vec::new());
        for (path, kind) in &self.tree.files {
            let is_xml = path.extension().is_some_and(|ending| ending.eq_ignore_ascii_case("xml"));
            if !is_xml || *kind != FileKind::Regular || path.parent() != Some(top) {
                continue;
            }
            let doing = format!("read {path:?}");
            let file = volume.open(path, Access::Read).await.doing(&doing)?;
            let bytes = file.read(0, DEFINITION_READ_BYTES).await.doing(&doing)?;
            file.close().await.doing(&doing)?;
            let text = String::from_utf8_lossy(&bytes).into_owned();
            found
                .extend(weft_ha::cloned::is_domain(&text).then(|| (path.file_name().unwrap_or_default().into(), text)));
        }
        Ok(found)
    }
}

/// The name of the domain of a new VM, which is that of its directory.
pub fn domain_name(place: &Place) -> Outcome<&str> {
    let name = place.path.as_ref().file_name().and_then(|name| name.to_str()).filter(|_| !place.path.is_reserved());
    let name = name.ok_or_else(|| {
        Failure::input(format!("a VM cannot be at {place}: name a new directory, such as {}/web", place.volume))
    })?;
    check_name("VM", name).map(|()| name)
}

fn exists(place: &Place) -> Failure {
    Failure::input(format!("{place} exists already: choose another name"))
}

pub async fn check_free(volume: &Volume, place: &Place) -> Outcome {
    if snapshots::exists(volume, &place.path).await? { Err(exists(place)) } else { Ok(()) }
}

/// `fill` creates the VM at the path that it gets, where no pattern and no hypervisor sees it yet.
pub async fn create<T>(volume: &Volume, place: &Place, fill: impl AsyncFnOnce(&Path) -> Outcome<T>) -> Outcome<T> {
    if snapshots::list(volume).await?.iter().any(|snapshot| TreePath::of(snapshot) == place.path) {
        eprintln!(
            "weft: warning: {place} takes over the snapshots of an earlier VM of that name, and its schedule will prune them: \
             to keep one, use `weft snapshot protect`"
        );
    }
    let (staging, doing) = (Staging::new(volume).await?, format!("create {place}"));
    let created = async {
        volume.create_directories(staging.directory()).await.doing(&doing)?;
        volume.create_directories(place.path.parent().unwrap_or_default()).await.doing(&doing)?;
        let draft = staging.directory().join("vm");
        let filled = fill(&draft).await?;
        match volume.rename_to_free(&draft, &place.path).await {
            Err(Error::Exists) => Err(exists(place)),
            renamed => renamed.doing(&doing).map(|()| filled),
        }
    }
    .await;
    staging.remove().await;
    created
}

pub async fn write_definition(volume: &Volume, directory: &Path, name: &str, xml: String) -> Outcome {
    let write = async {
        let file = volume.create_new(directory.join(format!("{name}.xml"))).await?;
        file.write(0, xml).await?;
        file.flush().await?;
        file.close().await
    };
    write.await.doing("write the VM's definition")
}
