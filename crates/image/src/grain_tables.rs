//! Which ranges of a disk an ESXi snapshot has written or zeroed, from the grain tables of its delta file.
//!
//! `qemu-img map` takes a step for each grain of the whole disk, and these grains have 512 or 4,096 bytes. QEMU still reads the data.
//! Guarantees: the cost follows the tables that exist; a table or grain behind the file's end is an error.

use crate::kind::SECTOR_BYTES;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use weft_types::BLOCK_SIZE;

const ENTRIES_PER_TABLE: u64 = 4096;

#[derive(Clone, Copy)]
enum Kind {
    /// `vmfsSparse`. Its entries are sectors.
    Cowd,
    /// `seSparse`. Its entries have a state in their highest four bits, and an index that counts from these sectors.
    SpaceEfficient { tables: u64, grains: u64 },
}

impl Kind {
    const fn entry_bytes(self) -> u64 {
        if matches!(self, Self::Cowd) { 4 } else { 8 }
    }

    /// The sector of the table that an entry of the directory names.
    fn table(self, entry: u64) -> io::Result<u64> {
        match self {
            Self::Cowd => Ok(entry),
            Self::SpaceEfficient { tables, .. } if entry >> 32 == 0x1000_0000 => {
                Ok(tables.saturating_add((entry & 0xffff_ffff) * ENTRIES_PER_TABLE * 8 / SECTOR_BYTES))
            }
            Self::SpaceEfficient { .. } => Err(ErrorKind::InvalidData.into()),
        }
    }

    /// The sector of the grain that an entry of a table names. `None` for one that is unmapped or zeroed.
    fn grain(self, entry: u64) -> io::Result<Option<u64>> {
        let Self::SpaceEfficient { grains, .. } = self else { return Ok(Some(entry)) };
        let index = (entry >> 48 & 0xfff) | (entry & 0xffff_ffff_ffff) << 12;
        match entry >> 60 {
            1 | 2 => Ok(None),
            3 => Ok(Some(grains.saturating_add(index * 8))),
            _ => Err(ErrorKind::InvalidData.into()),
        }
    }
}

fn numbers(file: &File, sector: u64, count: u64, each_bytes: u64) -> io::Result<Vec<u64>> {
    let mut bytes = vec![0; (count * each_bytes) as usize];
    file.read_exact_at(&mut bytes, sector.saturating_mul(SECTOR_BYTES))?;
    let number = |entry: &[u8]| entry.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte));
    Ok(bytes.chunks(each_bytes as usize).map(number).collect())
}

/// Ascending, and widened to whole blocks. `None` if the file is no such delta. QEMU has checked its header.
pub(crate) fn changed(file: &File) -> io::Result<Option<Vec<Range<u64>>>> {
    let (words, longs) = (numbers(file, 0, 8, 4)?, numbers(file, 0, 26, 8)?);
    let (kind, disk_sectors, grain_sectors, directory, tables) = match words[0] {
        0x4457_4f43 => (Kind::Cowd, words[3], words[4], words[5], words[6]),
        0xcafe_babe => {
            let kind = Kind::SpaceEfficient { tables: longs[18], grains: longs[24] };
            (kind, longs[2], longs[3], longs[16], longs[17].saturating_mul(SECTOR_BYTES / 8))
        }
        _ => return Ok(None),
    };
    let (length_bytes, disk_bytes) = (file.metadata()?.len(), disk_sectors.saturating_mul(SECTOR_BYTES));
    let grain_bytes = grain_sectors.saturating_mul(SECTOR_BYTES);
    if grain_bytes == 0 || tables.saturating_mul(kind.entry_bytes()) > length_bytes {
        return Err(ErrorKind::InvalidData.into());
    }
    let (grains, mut ranges) = (disk_bytes.div_ceil(grain_bytes), Vec::<Range<u64>>::new());
    let directory = numbers(file, directory, tables.min(grains.div_ceil(ENTRIES_PER_TABLE)), kind.entry_bytes())?;
    for (table, entry) in (0..).zip(directory).filter(|(_, entry)| *entry != 0) {
        let entries = numbers(file, kind.table(entry)?, ENTRIES_PER_TABLE, kind.entry_bytes())?;
        for (grain, entry) in (table * ENTRIES_PER_TABLE..grains).zip(entries).filter(|(_, entry)| *entry != 0) {
            if kind.grain(entry)?.is_some_and(|at| at.saturating_add(grain_sectors) > length_bytes / SECTOR_BYTES) {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let (start, block) = (grain * grain_bytes, BLOCK_SIZE as u64);
            let end = disk_bytes.min(start.saturating_add(grain_bytes).saturating_add(block - 1) / block * block);
            match ranges.last_mut() {
                Some(last) if last.end >= start / block * block => last.end = end,
                _ => ranges.push(start / block * block..end),
            }
        }
    }
    Ok(Some(ranges))
}
