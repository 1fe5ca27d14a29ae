//! The backing files that the images of a backup or replication need from outside its path, and whether another copy holds them.
//!
//! A run records what it needs. That is judged whenever the status is read, so a later backup of the base ends the trouble at once.

use crate::error::{Result, While};
use crate::mutants::{Mutant, planted};
use crate::path::TreePath;
use crate::references::References;
use crate::status::Stored;
use serde::{Deserialize, Serialize};
use weft_volume::{Snapshot, Volume};

/// They have to fit into one setting. A shop has a few templates.
const RECORDED_BASES: usize = 16;
const SHOWN_NAME_CHARS: usize = 200;

/// A file outside a copy, without which an image in it does not open.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Base {
    /// One of the images that need it.
    pub image: TreePath,
    /// As the image's header has it.
    pub name: String,
    /// `None` if it is no file of the volume.
    pub path: Option<TreePath>,
    pub modified_seconds: i64,
}

impl Base {
    /// Those of the files at or below `path` in the snapshot.
    ///
    /// # Errors
    /// When a header cannot be read.
    pub async fn all_of(volume: &Volume, snapshot: &Snapshot, path: &TreePath) -> Result<Vec<Self>> {
        let Some(path) = TreePath::from_path(&path.in_snapshot(snapshot)) else { return Ok(Vec::new()) };
        let (references, mut all) = (References::below(volume, &path).await?, Vec::<Self>::new());
        for (image, name, path) in references.outside_bases(volume).await? {
            let name: String = name.to_string_lossy().chars().take(SHOWN_NAME_CHARS).collect();
            if all.len() == RECORDED_BASES || all.iter().any(|known| known.path == path && known.name == name) {
                continue;
            }
            let modified_seconds = match &path {
                Some(path) => volume.attributes(path).await.doing(format!("read {path}"))?.modified.seconds,
                None => 0,
            };
            let modified_seconds = modified_seconds.min(snapshot.taken.seconds);
            all.push(Self { image: image.clone(), name, path, modified_seconds });
        }
        Ok(all)
    }
}

/// A sentence about the first base that is neither held nor waived. `holder` finds the copy of a path from after a time, and
/// returns what that copy needs in turn. `remedy` says how a base of the volume gets a copy.
pub(crate) fn lack(
    bases: &[Base],
    stored: &Stored,
    holder: impl Fn(&TreePath, i64) -> Option<Vec<Base>>,
    remedy: &str,
) -> Option<String> {
    let waivers = stored.waivers().unwrap_or_default();
    let is_waived = |path: &TreePath| waivers.iter().any(|waiver| path.is_within(&waiver.path));
    let (mut needed, mut checked) = (bases.to_vec(), 0);
    let Base { image, name, path, .. } = loop {
        let base = needed.get(checked)?.clone();
        checked += 1;
        if is_waived(&base.image) || base.path.as_ref().is_some_and(is_waived) {
            continue;
        }
        let since_seconds = if planted(Mutant::TrustOutdatedBase) { 0 } else { base.modified_seconds };
        let Some(mut further) = base.path.as_ref().and_then(|path| holder(path, since_seconds)) else {
            break base;
        };
        further.retain(|base| !needed.contains(base));
        needed.extend(further);
    };
    let sentence = match path {
        Some(path) if !path.is_reserved() => {
            format!("{image} does not open without {path}, of which there is no current copy: {remedy}")
        }
        _ => format!(
            "{image} does not open without {name:?}, which is no live file of the volume: make the image independent with \
             `virsh blockpull` or `qemu-img rebase -b ''`, or run `weft backup waive` for the image if that file has a copy elsewhere"
        ),
    };
    Some(sentence.replace(char::is_control, "?"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::Backup;
    use crate::waiver::Waiver;
    use std::path::Path;

    #[test]
    fn a_base_needs_a_backup_in_the_same_repository_from_after_its_last_change_or_a_waiver() {
        let path = |text: &str| TreePath::from_path(Path::new(text)).unwrap();
        let backup = |of: &str, repository: &str, last_seconds| Backup {
            path: path(of),
            repository: repository.to_owned(),
            last_seconds,
            ..Backup::default()
        };
        let base = Base {
            image: path("web/a.qcow2"),
            name: "x".to_owned(),
            path: Some(path("templates/a.raw")),
            modified_seconds: 50,
        };
        let web = Backup { bases: vec![base], ..backup("web", "far", Some(100)) };
        let lacks_beside = |kind: &str, setting: Vec<u8>| {
            let root = [(format!("trusted.weft.{kind}.1").into_bytes(), setting)].into();
            web.lack_of_base(&Stored { root, snapshots: Vec::new() }).is_some()
        };
        for (other, lacks) in [
            (backup("templates", "far", Some(50)), false),
            (backup("templates", "far", Some(49)), true),
            (backup("templates", "far", None), true),
            (backup("templates", "near", Some(60)), true),
            (backup("temp", "far", Some(60)), true),
        ] {
            assert_eq!(lacks_beside("backup", serde_json::to_vec(&other).unwrap()), lacks, "{other:?}");
        }
        let lower = Base { path: Some(path("gold/a.raw")), ..web.bases[0].clone() };
        let middle = Backup { bases: vec![lower], ..backup("templates", "far", Some(60)) };
        assert!(lacks_beside("backup", serde_json::to_vec(&middle).unwrap()), "the base of a base is not needed");
        for (waived, lacks) in [("templates", false), ("web", false), ("db", true)] {
            assert_eq!(
                lacks_beside("since.waiver", serde_json::to_vec(&Waiver { path: path(waived) }).unwrap()),
                lacks
            );
        }

        crate::mutants::plant(Some(Mutant::TrustOutdatedBase));
        assert!(!lacks_beside("backup", serde_json::to_vec(&backup("templates", "far", Some(49))).unwrap()));
    }
}
