//! Removing what the earlier formats have left on a disk with slots.
//!
//! Guarantees: files that Weft did not make stay, with their directories. Must not know: whether chunk files are still needed.

use crate::disk::{DirEntryKind, Disk, NEW_SUFFIX, unless_gone};
use crate::files::inventory::INVENTORY_FILE;
use crate::files::trim::TRASH_DIR;
use crate::superblock::{CHUNKS_DIR, INCOMING_DIR};
use std::io;

/// Removed from the last to the first.
pub(super) const REMAINS: [&str; 4] = [CHUNKS_DIR, TRASH_DIR, INCOMING_DIR, INVENTORY_FILE];

/// False when the time ran out first.
pub(super) fn remove<D: Disk>(disk: &D, path: &str, has_time: &mut dyn FnMut() -> bool) -> io::Result<bool> {
    if path == INVENTORY_FILE {
        return unless_gone(disk.remove(path)).map(|_| true);
    }
    let Some(entries) = unless_gone(disk.list(path))? else { return Ok(true) };
    let is_ours = |name: &str| {
        name.trim_end_matches(NEW_SUFFIX).bytes().all(|byte| byte.is_ascii_hexdigit() || b".-".contains(&byte))
    };
    for entry in entries.iter().filter(|entry| is_ours(&entry.name)) {
        let below = format!("{path}/{}", entry.name);
        let goes_on = match entry.kind {
            DirEntryKind::Directory => remove(disk, &below, has_time)?,
            DirEntryKind::File => unless_gone(disk.remove(&below)).map(|_| has_time())?,
        };
        if !goes_on {
            return Ok(false);
        }
    }
    if disk.list(path)?.is_empty() { disk.remove_tree(path).map(|()| has_time()) } else { Ok(true) }
}
