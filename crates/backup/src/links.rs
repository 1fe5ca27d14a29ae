//! Symbolic links in the paths that people type. Snapshots and clones copy a link as a link, so commands resolve the path first.
//!
//! A link with an absolute target is not followed: what it points to depends on the mounts of each host.

use crate::error::{Error, Result, While};
use crate::path::TreePath;
use crate::snapshots;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use weft_types::{ErrorKind, FileKind};
use weft_volume::{Snapshot, Volume};

/// As in Linux.
const MAX_LINKS_FOLLOWED: usize = 40;

/// Why a path cannot be resolved within a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stray {
    Absolute,
    Above,
    Loop,
}

/// A path that is resolved name by name, as the kernel does it. The caller looks the links up.
pub(crate) struct Walk {
    at: PathBuf,
    /// The next name comes last.
    ahead: Vec<PathBuf>,
    floor: PathBuf,
    links_followed: usize,
}

impl Walk {
    /// Resolves `path` from the directory `from`, and never goes above `floor`.
    pub fn new(from: &Path, path: &Path, floor: &Path) -> std::result::Result<Self, Stray> {
        let mut walk = Self { at: from.to_owned(), ahead: Vec::new(), floor: floor.to_owned(), links_followed: 0 };
        walk.insert(path)?;
        Ok(walk)
    }

    fn insert(&mut self, path: &Path) -> std::result::Result<(), Stray> {
        if path.is_absolute() {
            return Err(Stray::Absolute);
        }
        let names = path.components().rev().filter(|name| *name != Component::CurDir);
        self.ahead.extend(names.map(|name| PathBuf::from(name.as_os_str())));
        Ok(())
    }

    /// Goes to the next name. `false`: the walk has ended.
    pub fn step(&mut self) -> std::result::Result<bool, Stray> {
        while let Some(name) = self.ahead.pop() {
            if name != Path::new("..") {
                self.at.push(name);
                return Ok(true);
            }
            if !self.at.pop() || !self.at.starts_with(&self.floor) {
                return Err(Stray::Above);
            }
        }
        Ok(false)
    }

    /// The current name is a link to `target`.
    pub fn follow(&mut self, target: &Path) -> std::result::Result<(), Stray> {
        self.links_followed += 1;
        if self.links_followed > MAX_LINKS_FOLLOWED {
            return Err(Stray::Loop);
        }
        self.at.pop();
        self.insert(target)
    }

    pub fn at(&self) -> &Path {
        &self.at
    }
}

/// The target of the link at this path. `None` for anything else, and for a missing path.
///
/// # Errors
/// When the cluster does not answer.
pub async fn target_of(volume: &Volume, path: impl AsRef<Path>) -> Result<Option<PathBuf>> {
    let doing = format!("look for {:?}", path.as_ref());
    match volume.metadata(&path).await {
        Ok(found) if found.kind == FileKind::Symlink => {
            Ok(Some(OsStr::from_bytes(&volume.read_link(&path).await.doing(doing)?).into()))
        }
        Ok(_) | Err(ErrorKind::NotFound | ErrorKind::NotDirectory) => Ok(None),
        Err(cause) => Err(Error::of(cause, doing)),
    }
}

/// The same path without links. It need not exist. A path in a snapshot stays in that snapshot.
///
/// # Errors
/// When a link is absolute, leads out of the volume, or is part of a loop.
pub async fn resolve(volume: &Volume, path: &TreePath) -> Result<TreePath> {
    let (root, below) = path.split_at_snapshot();
    let resolved = resolve_below(volume, &root, &below).await?;
    TreePath::from_path(&root.join(&resolved)).ok_or(Error::PathTooLong(resolved))
}

/// As [`resolve`], for a name that is to be created: a link of that name is not followed.
///
/// # Errors
/// As [`resolve`].
pub async fn resolve_parent(volume: &Volume, path: &TreePath) -> Result<TreePath> {
    let (Some(parent), Some(name)) = (path.parent(), path.as_ref().file_name()) else { return Ok(path.clone()) };
    resolve(volume, &parent).await?.child(name).ok_or(Error::PathTooLong(parent))
}

/// As [`resolve`], for a path that is to be read.
///
/// # Errors
/// Also when a link leads to nothing.
pub async fn resolve_source(volume: &Volume, path: &TreePath) -> Result<TreePath> {
    let resolved = resolve(volume, path).await?;
    if resolved != *path && !snapshots::exists(volume, &resolved).await? {
        return Err(Error::DanglingLink { path: path.clone(), target: resolved });
    }
    Ok(resolved)
}

/// What a snapshot holds for a path: by the snapshot's own links, or else by the live ones, which a snapshot of their target lacks.
///
/// # Errors
/// When the snapshot holds neither, and as [`resolve`].
pub async fn resolve_in(volume: &Volume, snapshot: &Snapshot, path: &TreePath) -> Result<TreePath> {
    let own = resolve_below(volume, &TreePath::default().in_snapshot(snapshot), path).await?;
    match snapshots::check_holds(volume, snapshot, &own).await {
        Err(Error::NotInSnapshot { .. }) if own == *path => {
            let live = resolve(volume, path).await?;
            snapshots::check_holds(volume, snapshot, &live).await.map(|()| live)
        }
        held => held.map(|()| own),
    }
}

async fn resolve_below(volume: &Volume, root: &Path, path: &TreePath) -> Result<TreePath> {
    let unresolved = |stray| {
        let why = match stray {
            Stray::Absolute => "has an absolute target, which depends on the mounts of each host",
            Stray::Above => "leads out of the volume",
            Stray::Loop => "is part of a loop",
        };
        Error::UnresolvedLink { path: path.clone(), why }
    };
    let mut walk = Walk::new(Path::new(""), path.as_ref(), Path::new("")).map_err(unresolved)?;
    while walk.step().map_err(unresolved)? {
        if let Some(target) = target_of(volume, root.join(walk.at())).await? {
            walk.follow(&target).map_err(unresolved)?;
        }
    }
    TreePath::from_path(walk.at()).ok_or_else(|| Error::PathTooLong(path.clone()))
}
