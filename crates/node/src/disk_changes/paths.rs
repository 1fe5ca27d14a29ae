//! Which disk was last opened in which directory: `disk-paths.json` in the node's directory.
//!
//! A dead disk cannot say who it is. This record lets health name its path, and `weft disk replace` take that path out of the
//! configuration. Guarantees: no data depend on it; a file that is lost or damaged counts as empty. Must not know: what is on a disk.

use crate::layout::NodeLayout;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use weft_local::files::Readers;
use weft_types::DiskId;

const FILE: &str = "disk-paths.json";

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    /// Relative where it is below the node's directory, which may be moved.
    path: PathBuf,
    disk: DiskId,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    encrypted: bool,
}

fn load(layout: &NodeLayout) -> Vec<Entry> {
    let bytes = std::fs::read(layout.directory().join(FILE)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

pub(crate) fn disk_at(layout: &NodeLayout, path: &Path) -> Option<DiskId> {
    load(layout).iter().find(|entry| layout.disk(&entry.path) == path).map(|entry| entry.disk)
}

/// Whether the disk that was last opened at this path was on dm-crypt.
pub(crate) fn was_encrypted(layout: &NodeLayout, path: &Path) -> bool {
    load(layout).iter().any(|entry| entry.encrypted && layout.disk(&entry.path) == path)
}

/// Records that these disks are at these paths now. Blocks.
pub(crate) fn record<'p>(layout: &NodeLayout, disks: impl IntoIterator<Item = (&'p Path, DiskId)>) -> io::Result<()> {
    let before = load(layout);
    let mut entries = before.clone();
    for (path, disk) in disks {
        let encrypted = crate::devices::is_encrypted(path);
        let new = Entry { path: path.strip_prefix(layout.directory()).unwrap_or(path).to_owned(), disk, encrypted };
        if !entries.contains(&new) {
            entries.retain(|entry| entry.disk != disk && entry.path != new.path);
            entries.push(new);
        }
    }
    if entries == before {
        return Ok(());
    }
    weft_local::files::replace(
        &layout.directory().join(FILE),
        &serde_json::to_vec_pretty(&entries)?,
        Readers::OwnerOnly,
    )
}
