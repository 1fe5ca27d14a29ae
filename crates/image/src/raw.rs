//! Whether a file without any known signature can be believed to be a whole raw disk.
//!
//! Raw has no header and no checksum, so an image that lost its header and a download that broke off both look like one. What is left to
//! go by is the file's name and the disk's partition table.

use crate::kind::{self, SECTOR_BYTES};
use std::fs::File;
use std::ops::Range;
use std::path::Path;
use weft_command::Outcome;

/// Endings of files that have a signature.
const NOT_RAW: [&str; 15] =
    ["qcow2", "vmdk", "vdi", "vhd", "vhdx", "ova", "tar", "tgz", "gz", "xz", "zst", "bz2", "lz4", "lzo", "zip"];
const BOOT_SIGNATURE: Range<usize> = 510..512;
const LARGE_SECTOR_BYTES: u64 = 4096;
/// The header of a GPT is in the second sector.
pub const TABLE_BYTES: u64 = 2 * LARGE_SECTOR_BYTES;

fn gpt_header(head: &[u8], sector_bytes: u64) -> Option<&[u8]> {
    head.get(sector_bytes as usize..)?.get(..SECTOR_BYTES as usize).filter(|header| header.starts_with(b"EFI PART"))
}

/// Whether its only GPT is one for sectors of 4,096 bytes.
#[must_use]
pub fn has_large_sectors(head: &[u8]) -> bool {
    has_boot_sector(head) && gpt_header(head, SECTOR_BYTES).is_none() && gpt_header(head, LARGE_SECTOR_BYTES).is_some()
}

/// Whether its name says that the bytes of a file are those of a disk.
#[must_use]
pub fn is_named_raw(name: &Path) -> bool {
    let name = name.to_string_lossy().to_lowercase();
    name.ends_with(".raw") || name.ends_with("-flat.vmdk")
}

/// For a block device, or a file that is named like a raw disk. A guest can write any header there.
///
/// # Errors
/// When it begins like an image of another format, or like a compressed file.
pub fn refuse_other_format(file: &File, part: &Range<u64>, name: &Path) -> Outcome {
    let head = kind::first_bytes(file, part, SECTOR_BYTES, name)?;
    let (what, otherwise) = match (crate::packed::program_for(&head), kind::told_by(&head)) {
        (Some(program), _) => (format!("{program} data"), "unpack it first".to_owned()),
        (None, kind::Format::Raw) => return Ok(()),
        (None, format) => (format!("a {} image", format.name()), format!("`--format {}` to convert it", format.name())),
    };
    Err(weft_command::Failure::input(format!(
        "{} should be a raw disk, and begins like {what}, which its guest may have written there: add `--format raw` to import it as \
         it is, or else {otherwise}",
        name.display()
    )))
}

/// Whether it begins with a boot sector or a partition table.
#[must_use]
pub fn has_boot_sector(head: &[u8]) -> bool {
    head.get(BOOT_SIGNATURE) == Some(&[0x55, 0xaa])
}

/// The reason to doubt it, which completes "FILE ...".
///
/// # Errors
/// When it cannot be read.
pub fn doubt(file: &File, part: &Range<u64>, name: &Path) -> Outcome<Option<String>> {
    let head = kind::first_bytes(file, part, TABLE_BYTES, name)?;
    let length = part.end - part.start;
    if let Some(ending) = promised_by(name)
        // A fixed VHD begins like its disk, so there a boot sector proves nothing.
        && (ending == "vhd" || !has_boot_sector(&head))
    {
        return Ok(Some(format!(
            "is named like a .{ending} file but lacks the signature of one, so it may be damaged or truncated"
        )));
    }
    Ok(partitioned_bytes(&head).filter(|needed| *needed > length).map(|needed| {
        format!("has {length} bytes, but its partition table describes {needed}, so it may be truncated")
    }))
}

/// Whether a file of this name would have a signature.
#[must_use]
pub fn is_misnamed(name: &Path) -> bool {
    promised_by(name).is_some()
}

fn promised_by(name: &Path) -> Option<&'static str> {
    let name = name.file_name()?.to_string_lossy().to_lowercase();
    let (stem, ending) = name.rsplit_once('.')?;
    // VMware keeps a raw disk as NAME-flat.vmdk.
    NOT_RAW.into_iter().find(|known| *known == ending && !stem.ends_with("-flat"))
}

/// How long the disk is at least, according to its GPT or MBR.
fn partitioned_bytes(head: &[u8]) -> Option<u64> {
    const GPT_PROTECTIVE: u8 = 0xee;
    if !has_boot_sector(head) {
        return None;
    }
    let entries = head[446..BOOT_SIGNATURE.start].as_chunks::<16>().0.iter();
    // The boot sector of a file system has code or text in this place.
    if entries.clone().any(|entry| entry[0] & 0x7f != 0) {
        return None;
    }
    let little = |bytes: &[u8]| bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
    let sector_bytes = if has_large_sectors(head) { LARGE_SECTOR_BYTES } else { SECTOR_BYTES };
    let sectors = if entries.clone().any(|entry| entry[4] == GPT_PROTECTIVE) {
        // The place of the backup header.
        little(&gpt_header(head, sector_bytes)?[32..40]).saturating_add(1)
    } else {
        entries.filter(|entry| entry[4] != 0).map(|entry| little(&entry[8..12]) + little(&entry[12..16])).max()?
    };
    Some(sectors.saturating_mul(sector_bytes))
}
