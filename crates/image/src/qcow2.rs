//! What QEMU's tools do not tell about a qcow2: whether its tables and compressed clusters end within the file.
//!
//! QEMU reads zeros past the end of a file, and `qemu-img check` accepts up to a cluster of them. In a table they turn data into holes.
//! Source: QEMU, `docs/interop/qcow2.rst`.

use crate::kind::{self, SECTOR_BYTES};
use crate::shell::quoted;
use std::fs::File;
use std::ops::Range;
use std::path::Path;
use weft_command::{Failure, Outcome};

const HEADER_BYTES: u64 = 104;
const OFFSET_MASK: u64 = 0x00ff_ffff_ffff_fe00;
const COMPRESSED: u64 = 1 << 62;
/// Incompatible features.
const DATA_FILE: u64 = 1 << 2;
const EXTENDED_L2: u64 = 1 << 4;

fn big(bytes: &[u8], at: Range<usize>) -> u64 {
    bytes.get(at).unwrap_or_default().iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn has_feature(header: &[u8], feature: u64) -> bool {
    big(header, 4..8) >= 3 && big(header, 72..80) & feature != 0
}

/// Whether it has a backing file or a data file.
#[must_use]
pub fn names_other_files(header: &[u8]) -> bool {
    big(header, 8..16) != 0 || has_feature(header, DATA_FILE)
}

/// For an image that QEMU has opened, and so has found the sizes in its header within bounds.
///
/// # Errors
/// When it is truncated or cannot be read.
pub fn check_length(file: &File, part: &Range<u64>, path: &Path) -> Outcome {
    let length = part.end - part.start;
    let truncated = |or: &str| {
        Failure::input(format!(
            "{} is truncated: it refers to data past its end at {length} bytes; get a whole copy and import that{or}",
            path.display()
        ))
    };
    let read = |offset: u64, bytes: u64| match offset.checked_add(bytes) {
        Some(end) if end <= length => kind::first_bytes(file, &(part.start + offset..part.end), bytes, path),
        _ => Err(truncated("")),
    };
    let header = read(0, HEADER_BYTES)?;
    let cluster_bits = big(&header, 20..24).clamp(9, 21);
    let entry_bytes = if has_feature(&header, EXTENDED_L2) { 16 } else { 8 };
    let offset_bits = 62 - (cluster_bits - 8);
    let mut compressed_end = 0;
    let l1 = read(big(&header, 40..48), big(&header, 36..40) * 8)?;
    for table in l1.as_chunks::<8>().0.iter().map(|entry| big(entry, 0..8) & OFFSET_MASK).filter(|table| *table != 0) {
        let l2 = read(table, 1 << cluster_bits)?;
        for entry in l2.chunks_exact(entry_bytes).map(|entry| big(entry, 0..8)).filter(|entry| entry & COMPRESSED != 0)
        {
            let (offset, further_sectors) =
                (entry & ((1 << offset_bits) - 1), (entry & (COMPRESSED - 1)) >> offset_bits);
            compressed_end = compressed_end.max((offset / SECTOR_BYTES + further_sectors + 1) * SECTOR_BYTES);
        }
    }
    match compressed_end.saturating_sub(length) {
        0 => Ok(()),
        // `qemu-img convert` fills the last sector, a backup job does not, and the cluster has no checksum that would tell.
        1..SECTOR_BYTES => Err(truncated(&format!(
            " (or, if a backup job wrote it and it is whole, fill its last sector with `truncate -s %512 {}`)",
            quoted(path)
        ))),
        _ => Err(truncated("")),
    }
}
