//! The images of a volume that would no longer open without a file: overlays on it, and images that keep their data in it.
//!
//! Nothing records them, because any program on a mount can make an overlay, so the header of every image is read.

use super::{Kind, Reference, References, files_below, references_of};
use crate::REQUESTS_IN_FLIGHT;
use crate::error::Result;
use crate::mutants::{Mutant, planted};
use crate::path::TreePath;
use futures_util::stream::{self, StreamExt as _};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use weft_volume::{Snapshot, Volume};

/// A header in a placement group that is down must not keep an administrator from freeing space.
const HEADER_PATIENCE: Duration = Duration::from_secs(10);
const MOST_NAMES: usize = 100_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    Contents,
    /// Of a file, a link or a directory.
    Name,
}

#[derive(Default, Debug)]
pub struct Dependents {
    pub references: Vec<Reference>,
    /// Why there may be more.
    pub doubt: Option<String>,
}

impl Dependents {
    /// The images outside `path` whose base a rollback of it would change or remove.
    ///
    /// # Errors
    /// When a directory cannot be listed.
    pub async fn of_roll_back(volume: &Volume, snapshot: &Snapshot, path: &TreePath) -> Result<Self> {
        if path.is_root() {
            return Ok(Self::default());
        }
        let (all, names, doubt) = Self::read_all(volume).await?;
        let mut references = Vec::new();
        for reference in
            all.needing(path.as_ref(), Change::Name, &names).into_iter().filter(|it| !it.file.is_within(path))
        {
            let base = all.way_of(&reference, &names).pop().and_then(|base| TreePath::from_path(&base));
            let state = async |at: PathBuf| volume.attributes(at).await.ok().map(|it| (it.modified, it.size_bytes));
            let is_harmless = match base.filter(|base| base.is_within(path)) {
                // An overlay whose base is missing has nothing to lose, as when it was promoted before its template.
                Some(base) if !crate::snapshots::exists(volume, &base).await? => true,
                Some(base) => state(base.as_ref().to_owned()).await == state(base.in_snapshot(snapshot)).await,
                None => false,
            };
            references.extend((!is_harmless).then_some(reference));
        }
        Ok(Self { references, doubt })
    }

    /// Those in snapshots and in other volumes are not found.
    ///
    /// # Errors
    /// When a directory cannot be read.
    pub async fn of(volume: &Volume, path: &Path, change: Change) -> Result<Self> {
        let (all, names, doubt) = Self::read_all(volume).await?;
        Ok(Self { references: all.needing(path, change, &names), doubt })
    }

    /// All references of the volume, the paths of its files, and why there may be more.
    async fn read_all(volume: &Volume) -> Result<(References, BTreeSet<PathBuf>, Option<String>)> {
        let (root, top) = (Path::new(""), TreePath::default());
        let files = files_below(volume, root, &top, MOST_NAMES).await?;
        let mut doubt =
            (files.len() >= MOST_NAMES / 2).then(|| "the volume has too many files to read them all".to_owned());
        let names: BTreeSet<PathBuf> = files.iter().map(|(file, _)| file.as_ref().to_owned()).collect();
        let read = |(file, kind): (TreePath, _)| async move {
            let read = tokio::time::timeout(HEADER_PATIENCE, references_of(volume, root, file.clone(), kind)).await;
            read.map_err(|_| format!("the header of {file} was not read in time"))?.map_err(|why| why.to_string())
        };
        let (mut all, mut reading) = (Vec::new(), stream::iter(files).map(read).buffered(REQUESTS_IN_FLIGHT));
        while let Some(found) = reading.next().await {
            match found {
                Ok(references) => all.extend(references),
                Err(why) => doubt = Some(why),
            }
        }
        Ok((References { top, all }, names, doubt))
    }
}

impl References {
    fn needing(&self, path: &Path, change: Change, names: &BTreeSet<PathBuf>) -> Vec<Reference> {
        let needs = |reference: &&Reference| {
            // A relative name that stays within a directory is still right when that is renamed.
            let moves_along = reference.file.as_ref().starts_with(path) && self.target(reference, path).is_some();
            let way = self.way_of(reference, names);
            let is_hit = match change {
                Change::Contents => way.last().is_some_and(|last| last == path),
                Change::Name => way.iter().any(|step| step.starts_with(path)),
            };
            // A link on its host may lead into the volume.
            let may_be_it = way.is_empty()
                && absolute_name(&reference.target).is_some_and(|name| name.file_name() == path.file_name());
            (is_hit || may_be_it) && reference.file.as_ref() != path && !moves_along
        };
        self.all.iter().filter(|reference| matches!(reference.kind, Kind::Header(_))).filter(needs).cloned().collect()
    }

    /// The links by which a header's name leads to a file, and that file.
    fn way_of(&self, reference: &Reference, names: &BTreeSet<PathBuf>) -> Vec<PathBuf> {
        let (mut way, mut reference) = (Vec::new(), reference);
        loop {
            let without_links = References { top: self.top.clone(), all: Vec::new() };
            let Some(next) =
                in_volume(&reference.target, names).or_else(|| without_links.target(reference, Path::new("")))
            else {
                return way;
            };
            let link = self.all.iter().find(|link| link.kind == Kind::Link && link.file.as_ref() == next);
            if way.contains(&next) {
                return way;
            }
            way.push(next);
            match link.filter(|_| !planted(Mutant::OverlookLinkedBase)) {
                Some(link) => reference = link,
                None => {
                    // A directory on the way may be a link too.
                    way.extend(self.target(reference, Path::new("")));
                    return way;
                }
            }
        }
    }
}

/// Also behind QEMU's `file:` and in its `json:`.
pub(super) fn absolute_name(name: &Path) -> Option<&Path> {
    let text = name.to_str().unwrap_or_default();
    let in_json = || text.strip_prefix("json:")?.split_once("\"filename\"")?.1.split('"').nth(1);
    Some(text.strip_prefix("file:").or_else(in_json).map_or(name, Path::new)).filter(|name| name.is_absolute())
}

/// Hosts mount a volume wherever they like. So an absolute name is taken for the longest end of it that is a file of the volume.
fn in_volume(name: &Path, names: &BTreeSet<PathBuf>) -> Option<PathBuf> {
    ends_of(absolute_name(name)?).into_iter().find(|end| names.contains(end))
}

/// The longest first.
pub(super) fn ends_of(absolute: &Path) -> Vec<PathBuf> {
    let steps: Vec<_> = absolute.iter().skip(1).collect();
    (1..steps.len()).map(|from| steps[from..].iter().collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image_header::Named;

    #[test]
    fn an_overlay_is_found_however_it_names_its_base() {
        let needing = |path: &str, change, base: &str| {
            let reference = |file: &str, kind, target: &str| Reference {
                file: TreePath::from_path(Path::new(file)).unwrap(),
                kind,
                target: target.into(),
            };
            let all = vec![
                reference("vm/disk", Kind::Header(Named::BackingFile), base),
                reference("latest", Kind::Link, "t/base"),
                reference("d", Kind::Link, "t"),
            ];
            let names = ["vm/disk", "vm/own", "t/base", "base", "latest", "d"].map(PathBuf::from).into();
            !References { top: TreePath::default(), all }.needing(Path::new(path), change, &names).is_empty()
        };
        for base in ["../t/base", "/mnt/vms/t/base", "../latest", "/mnt/vms/latest", "../d/base"] {
            assert!(needing("t/base", Change::Contents, base) && needing("t", Change::Name, base), "{base}");
            assert!(!needing("base", Change::Name, base) && !needing("vm/disk", Change::Name, base), "{base}");
        }
        for base in ["file:/mnt/vms/t/base", r#"json:{"file":{"driver":"file","filename":"/mnt/vms/t/base"}}"#] {
            assert!(needing("t/base", Change::Name, base) && !needing("base", Change::Name, base), "{base}");
        }
        assert!(needing("vm/own", Change::Name, "/srv/link/own"));
        assert!(needing("latest", Change::Name, "../latest"));
        assert!(!needing("vm", Change::Name, "own") && needing("vm", Change::Name, "/mnt/vms/vm/own"));
        assert!(!needing("t/base", Change::Name, "nbd://host/t/base"));

        crate::mutants::plant(Some(Mutant::OverlookLinkedBase));
        assert!(!needing("t/base", Change::Contents, "/mnt/vms/latest"));
    }
}
