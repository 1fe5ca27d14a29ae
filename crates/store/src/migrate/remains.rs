//! Deletes the files of the earlier formats that a disk with format 5 no longer needs.
//!
//! Guarantees: files that Weft did not make are kept. A file that cannot be deleted stops nothing.

use super::chunk_file::{CHUNKS_DIR, chunk_at};
use super::incoming_files::INCOMING_DIR;
use super::inventory::INVENTORY_FILE;
use super::{OldChunks, needs_migration};
use crate::disk::{DirEntryKind, Disk, NEW_SUFFIX, unless_gone};
use crate::error::{IoContext, Result};
use std::io;

/// Removed chunk files waited here to be unlinked.
const TRASH_DIR: &str = "trash";
/// The last name of `chunks`, if files are left in it. The package takes a disk with `chunks` for an unmigrated one.
const LEFTOVERS_DIR: &str = "chunks.leftovers";

/// The journal must have been patched, because the incoming files go.
pub(super) fn remove_all_but<D: Disk>(disk: &D, needed: &OldChunks) -> Result<()> {
    for entry in disk.list("").during("listing the directory")? {
        let name = entry.name.as_str();
        if [CHUNKS_DIR, INCOMING_DIR, TRASH_DIR].contains(&name)
            && let Err(error) = empty(disk, name, needed)
        {
            tracing::warn!(%error, disk = disk.describe(), "the unused `{name}` stays");
        } else if name.trim_end_matches(NEW_SUFFIX) == INVENTORY_FILE && needed.is_empty() {
            unlink(disk, name);
        }
    }
    if needed.is_empty() && needs_migration(disk) {
        let renamed = disk.rename(CHUNKS_DIR, LEFTOVERS_DIR);
        let disk = disk.describe();
        match renamed {
            Ok(()) => tracing::warn!(disk, "`{LEFTOVERS_DIR}` has files that the node does not use; you can delete it"),
            Err(error) => tracing::warn!(%error, disk, "the migration has ended; delete the unused `{CHUNKS_DIR}`"),
        }
    }
    Ok(())
}

pub(super) fn unlink<D: Disk>(disk: &D, path: &str) {
    if let Err(error) = unless_gone(disk.remove(path)) {
        tracing::warn!(%error, disk = disk.describe(), "the unused `{path}` stays");
    }
}

fn empty<D: Disk>(disk: &D, dir: &str, needed: &OldChunks) -> io::Result<()> {
    let is_ours = |name: &str| {
        name.trim_end_matches(NEW_SUFFIX).bytes().all(|byte| byte.is_ascii_hexdigit() || b".-".contains(&byte))
    };
    for entry in disk.list(dir)?.into_iter().filter(|entry| is_ours(&entry.name)) {
        let path = format!("{dir}/{}", entry.name);
        match entry.kind {
            DirEntryKind::Directory => empty(disk, &path, needed)?,
            DirEntryKind::File if chunk_at(&path).is_some_and(|(pg, chunk)| needed.get(pg, chunk).is_some()) => {}
            DirEntryKind::File => unlink(disk, &path),
        }
    }
    if disk.list(dir)?.is_empty() { disk.remove_tree(dir) } else { Ok(()) }
}
