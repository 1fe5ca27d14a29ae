//! Recognises the VHDX files that QEMU cannot read and refuses with a bare errno. The offsets and ids are those of [MS-VHDX].

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use weft_command::{Failure, Outcome};

const REGION_TABLE_AT: u64 = 192 << 10;
const TABLE_BYTES: usize = 64 << 10;
const ENTRY_BYTES: usize = 32;
/// The first field of a GUID is enough to tell the few known ones apart.
const METADATA_REGION: u32 = 0x8b7c_a206;
const FILE_PARAMETERS: u32 = 0xcaa1_6737;
const LOGICAL_SECTOR_SIZE: u32 = 0x8141_bf1d;
const HAS_PARENT: u32 = 2;

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// The flags of the file, and the size of its sectors. `None` if its tables cannot be read.
fn parameters(file: &File, start: u64) -> Option<(u32, u32)> {
    let read = |at: u64, length: usize| {
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, start.checked_add(at)?).ok().map(|()| bytes)
    };
    let regions = read(REGION_TABLE_AT, TABLE_BYTES)?;
    let region =
        regions[16..].as_chunks::<ENTRY_BYTES>().0.iter().find(|entry| word(*entry, 0) == Some(METADATA_REGION))?;
    let metadata_at = u64::from_le_bytes(*region[16..].first_chunk()?);
    let items = read(metadata_at, TABLE_BYTES)?;
    let item = |id: u32, at: u64| {
        let entry = items[32..].as_chunks::<ENTRY_BYTES>().0.iter().find(|entry| word(*entry, 0) == Some(id))?;
        word(&read(metadata_at.checked_add(u64::from(word(entry, 16)?) + at)?, 4)?, 0)
    };
    item(FILE_PARAMETERS, 4).zip(item(LOGICAL_SECTOR_SIZE, 0))
}

pub(crate) fn refuse_unsupported(file: &File, part: &Range<u64>, path: &Path) -> Outcome {
    let why = match parameters(file, part.start) {
        Some((flags, _)) if flags & HAS_PARENT != 0 => {
            "builds on another image, which is not in it: merge it into that one first, with Hyper-V's Merge-VHD"
        }
        Some((_, 4096)) => {
            "has sectors of 4096 bytes, which QEMU cannot read from a vhdx: attach it to a VM in Hyper-V, and copy the disk out as a \
             raw file there"
        }
        _ => return Ok(()),
    };
    Err(Failure::input(format!("{} {why}", path.display())))
}
