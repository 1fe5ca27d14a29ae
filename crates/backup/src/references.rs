//! What the files below a path refer to by name, and which of those references a snapshot or a clone of the path does not cover.

mod dependents;

pub use dependents::{Change, Dependents};

use crate::REQUESTS_IN_FLIGHT;
use crate::error::{Error, Result, While};
use crate::image_header::{self, HEADER_BYTES, MAGIC_BYTES, Named};
use crate::links::{self, Walk};
use crate::path::TreePath;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use weft_types::limits::MAX_SNAPSHOT_NAMES;
use weft_types::{ErrorKind, FileKind};
use weft_volume::{Access, File, RECEIVING_DIRECTORY, Volume};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Link,
    Header(Named),
    BlockDevice,
}

/// A file whose data are, in whole or in part, somewhere else.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reference {
    file: TreePath,
    kind: Kind,
    /// As the file has it. Empty for a device.
    target: PathBuf,
}

impl Reference {
    #[must_use]
    pub fn file(&self) -> &TreePath {
        &self.file
    }

    /// Whether it has an absolute name for a file in `directory`, wherever the volume is mounted.
    #[must_use]
    pub fn is_absolute_into(&self, directory: &Path) -> bool {
        dependents::absolute_name(&self.target).is_some_and(|name| name.ancestors().any(|top| top.ends_with(directory)))
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, kind, target } = self;
        match kind {
            Kind::Link => write!(f, "{file} is a symbolic link to {target:?}"),
            Kind::Header(Named::BackingFile) => write!(f, "{file} has the backing file {target:?}"),
            Kind::Header(Named::DataFile) => write!(f, "{file} keeps its data in {target:?}"),
            Kind::BlockDevice => write!(f, "{file} is a block device"),
        }
    }
}

/// What a reference that leaves the source means for a clone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InClone {
    /// The clone reads the same backing file as its source.
    SharedBase,
    /// The clone's relative name for its backing file stands for another path.
    OtherBase,
    /// A write to the clone changes data that are not the clone's.
    WritesOutside,
}

/// All references at or below one path. Paths are those of the live volume, also when the files were read in a snapshot.
#[derive(Default)]
pub struct References {
    top: TreePath,
    all: Vec<Reference>,
}

impl References {
    /// Reads the links, and the header of each file. The path may be live or in a snapshot.
    ///
    /// # Errors
    /// When a directory or a file cannot be read.
    pub async fn below(volume: &Volume, path: &TreePath) -> Result<Self> {
        let (root, top) = path.split_at_snapshot();
        let root = &root;
        // No snapshot or clone has more names, so the cluster refuses a larger tree anyway.
        let files = stream::iter(files_below(volume, root, &top, MAX_SNAPSHOT_NAMES).await?);
        let read = files.map(|(file, kind)| async move { references_of(volume, root, file, kind).await });
        let all = read.buffered(REQUESTS_IN_FLIGHT).try_concat().await?;
        Ok(Self { top, all })
    }

    /// Those whose data a snapshot of the path does not hold.
    #[must_use]
    pub fn outside_snapshot(&self) -> Vec<&Reference> {
        let is_held = |reference| self.target(reference, Path::new("")).is_some_and(|at| at.starts_with(&self.top));
        self.all.iter().filter(|reference| !is_held(reference)).collect()
    }

    /// The backing and data files outside the path. Each comes with its image, and with its own path if it is a file of the volume.
    pub(crate) async fn outside_bases(&self, volume: &Volume) -> Result<Vec<(&TreePath, &Path, Option<TreePath>)>> {
        let (mut found, mut resolved) = (Vec::new(), BTreeMap::<&Path, Option<TreePath>>::new());
        for reference in self.outside_snapshot().into_iter().filter(|it| matches!(it.kind, Kind::Header(_))) {
            let base = match (dependents::absolute_name(&reference.target), self.target(reference, Path::new(""))) {
                (Some(name), _) if resolved.contains_key(name) => resolved[name].clone(),
                (Some(name), _) => {
                    let base = first_that_exists(volume, dependents::ends_of(name)).await?;
                    resolved.entry(name).or_insert(base).clone()
                }
                (None, relative) => first_that_exists(volume, relative.into_iter().collect()).await?,
            };
            if base.as_ref().is_none_or(|base| !base.is_within(&self.top)) {
                found.push((&reference.file, reference.target.as_path(), base));
            }
        }
        Ok(found)
    }

    /// Those that do not lead to the clone's own files once the path is cloned to `clone`.
    #[must_use]
    pub fn outside_clone(&self, clone: &TreePath) -> Vec<(&Reference, InClone)> {
        // A name that goes above the top and back in, as `../web/disk` does, still leads into the source.
        let is_own =
            |reference: &Reference| reference.file != self.top && self.target(reference, self.top.as_ref()).is_some();
        let effect = |reference: &Reference| match reference.kind {
            Kind::Header(Named::BackingFile) if self.has_same_target(reference, clone) => InClone::SharedBase,
            Kind::Header(Named::BackingFile) => InClone::OtherBase,
            _ => InClone::WritesOutside,
        };
        self.all.iter().filter(|reference| !is_own(reference)).map(|reference| (reference, effect(reference))).collect()
    }

    fn has_same_target(&self, reference: &Reference, clone: &TreePath) -> bool {
        let below = reference.file.as_ref().strip_prefix(&self.top).unwrap_or(Path::new(""));
        let from = |file: &Path| {
            let mut at = file.parent().unwrap_or(file).to_owned();
            for name in &reference.target {
                // `push` replaces the path with an absolute one, and keeps a `..` above the volume's root.
                if name == ".." && at.file_name().is_some() {
                    at.pop();
                } else if name != "." {
                    at.push(name);
                }
            }
            at
        };
        from(reference.file.as_ref()) == from(&clone.as_ref().join(below))
    }

    /// Where a reference ends, by way of the links below the top. `None` when it goes above `floor`, or has no path in the volume.
    fn target(&self, reference: &Reference, floor: &Path) -> Option<PathBuf> {
        // QEMU reads `nbd://host/disk` and `json:{...}` as protocols.
        let first = reference.target.iter().next()?;
        if reference.kind != Kind::Link && first.as_encoded_bytes().contains(&b':') {
            return None;
        }
        let mut walk = Walk::new(reference.file.as_ref().parent()?, &reference.target, floor).ok()?;
        while walk.step().ok()? {
            if let Some(link) = self.all.iter().find(|it| it.kind == Kind::Link && it.file.as_ref() == walk.at()) {
                walk.follow(&link.target).ok()?;
            }
        }
        Some(walk.at().to_owned())
    }
}

/// Without its symbolic links.
async fn first_that_exists(volume: &Volume, paths: Vec<PathBuf>) -> Result<Option<TreePath>> {
    for path in paths.iter().filter_map(|path| TreePath::from_path(path)) {
        let path = links::resolve(volume, &path).await.unwrap_or(path);
        if crate::snapshots::exists(volume, &path).await? {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Everything but directories, in order.
async fn files_below(
    volume: &Volume,
    root: &Path,
    top: &TreePath,
    most_names: usize,
) -> Result<Vec<(TreePath, FileKind)>> {
    let mut found = names_below(volume, root, top, most_names).await?;
    found.retain(|(_, kind)| *kind != FileKind::Directory);
    found.sort_by(|one, other| one.0.cmp(&other.0));
    Ok(found)
}

/// The list includes `top` itself. The walk ends once it has found more than `most_names`.
pub(crate) async fn names_below(
    volume: &Volume,
    root: &Path,
    top: &TreePath,
    most_names: usize,
) -> Result<Vec<(TreePath, FileKind)>> {
    let doing = format!("list {top}");
    let mut found = vec![(top.clone(), volume.metadata(root.join(top)).await.doing(&doing)?.kind)];
    let mut at = 0;
    while let Some((path, kind)) = found.get(at).cloned().filter(|_| found.len() <= most_names) {
        at += 1;
        if kind != FileKind::Directory || path.as_ref() == Path::new(RECEIVING_DIRECTORY) {
            continue;
        }
        let mut entries = match volume.list(root.join(&path)).await {
            Err(ErrorKind::NotFound | ErrorKind::Stale) => continue,
            entries => entries.doing(&doing)?,
        };
        while let Some(entry) = entries.next().await.doing(&doing)?.filter(|_| found.len() <= most_names) {
            found.push((path.child(entry.name()).ok_or_else(|| Error::PathTooLong(path.clone()))?, entry.kind()));
        }
    }
    Ok(found)
}

async fn references_of(volume: &Volume, root: &Path, file: TreePath, kind: FileKind) -> Result<Vec<Reference>> {
    let path = root.join(&file);
    let targets = match kind {
        FileKind::Symlink => links::target_of(volume, &path).await?.map(|to| (Kind::Link, to)).into_iter().collect(),
        FileKind::BlockDevice => vec![(Kind::BlockDevice, PathBuf::new())],
        // A guest can write the header of any format into its raw disk.
        FileKind::Regular if path.extension().is_none_or(|ending| ending != "raw") => {
            let head = match header_of(volume, &path).await {
                Err(ErrorKind::NotFound | ErrorKind::Stale) => Bytes::new(),
                head => head.doing(format!("read the header of {file}"))?,
            };
            image_header::named_files(&head).into_iter().map(|(named, to)| (Kind::Header(named), to)).collect()
        }
        _ => Vec::new(),
    };
    Ok(targets.into_iter().map(|(kind, target)| Reference { file: file.clone(), kind, target }).collect())
}

/// Empty for a file that is no image.
async fn header_of(volume: &Volume, path: &Path) -> std::result::Result<Bytes, ErrorKind> {
    let read = async |file: &File| {
        let is_image = image_header::is_image(&file.read(0, MAGIC_BYTES).await?);
        if is_image { file.read(0, HEADER_BYTES).await } else { Ok(Bytes::new()) }
    };
    let file = volume.open(path, Access::Read).await?;
    let head = read(&file).await;
    file.close().await.and(head)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: Kind = Kind::Header(Named::BackingFile);

    fn path(text: &str) -> TreePath {
        TreePath::from_path(Path::new(text)).unwrap()
    }

    /// Of the first reference: whether a snapshot of `top` lacks its data, and what it means for the clone.
    fn judge(top: &str, clone: &str, all: &[(&str, Kind, &str)]) -> (bool, Option<InClone>) {
        let all = all.iter().map(|&(file, kind, target)| Reference { file: path(file), kind, target: target.into() });
        let references = References { top: path(top), all: all.collect() };
        let first = &references.all[0];
        let in_clone = references.outside_clone(&path(clone)).into_iter().find(|(reference, _)| *reference == first);
        (references.outside_snapshot().contains(&first), in_clone.map(|(_, effect)| effect))
    }

    #[test]
    fn a_link_is_safe_in_a_clone_only_if_it_never_leaves_the_source() {
        let link = |target| judge("vm", "new", &[("vm/d/link", Kind::Link, target), ("vm/top", Kind::Link, ".")]);
        for own in ["disk", "../disk", "./x/../../disk", "../top/disk", "..", "a:b"] {
            assert_eq!(link(own), (false, None), "{own}");
        }
        for outside in ["../../disk", "/mnt/vms/vm/disk", "../top/../disk", "../../../vms/vm/disk", "../../vm2/disk"] {
            assert_eq!(link(outside), (true, Some(InClone::WritesOutside)), "{outside}");
        }
        assert_eq!(link("../../vm/disk"), (false, Some(InClone::WritesOutside)));
        assert!(link("link").0, "a loop ends");
    }

    #[test]
    fn a_clone_may_share_a_backing_file_but_not_lose_it() {
        let overlay = |top, clone, target| judge(top, clone, &[("vm/a", BASE, target)]);
        assert_eq!(overlay("vm", "x/new", "base"), (false, None));
        assert_eq!(overlay("vm", "new", "../base"), (true, Some(InClone::SharedBase)));
        assert_eq!(overlay("vm", "x/new", "../base"), (true, Some(InClone::OtherBase)));
        assert_eq!(overlay("vm", "x/new", "/mnt/base"), (true, Some(InClone::SharedBase)));
        assert_eq!(overlay("vm/a", "vm/b", "base"), (true, Some(InClone::SharedBase)));
        assert_eq!(overlay("vm/a", "new/a", "base"), (true, Some(InClone::OtherBase)));
        assert!(overlay("vm", "new", "nbd://host/base").0);
    }

    #[test]
    fn a_clone_of_an_image_without_its_data_file_writes_into_its_source() {
        let image = [("vm/a", Kind::Header(Named::DataFile), "data")];
        assert_eq!(judge("vm", "new", &image), (false, None));
        assert_eq!(judge("vm/a", "vm/b", &image), (true, Some(InClone::WritesOutside)));
        assert_eq!(judge("vm", "new", &[("vm/a", Kind::BlockDevice, "")]), (true, Some(InClone::WritesOutside)));
    }
}
