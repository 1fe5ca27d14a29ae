//! The replies that describe a unit's blocks: mode pages, capacity, allocation, and the list of units.

use crate::{BLOCK_BYTES, BLOCKS_PER_PHYSICAL, Sense};
use std::ops::Range;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Medium {
    pub blocks: u64,
    pub is_read_only: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ModeQuery {
    is_long: bool,
    has_descriptor: bool,
    control: u8,
    page: u8,
    subpage: u8,
}

/// WCE is 0: every write is on the disks when it is answered.
const CACHING: [u8; 20] = [0x08, 18, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
/// Commands may be reordered, and one that another initiator aborts ends with TASK ABORTED.
const CONTROL: [u8; 12] = [0x0a, 10, 0x02, 0x10, 0, 0x40, 0, 0, 0xff, 0xff, 0, 0];
/// No failure is predicted.
const EXCEPTIONS: [u8; 12] = [0x1c, 10, 0x08, 0, 0, 0, 0, 0, 0, 0, 0, 0];

impl ModeQuery {
    pub(crate) const fn decode(cdb: &[u8; 16]) -> Self {
        Self {
            is_long: cdb[0] == 0x5a,
            has_descriptor: cdb[1] & 8 == 0,
            control: cdb[2] >> 6,
            page: cdb[2] & 0x3f,
            subpage: cdb[3],
        }
    }

    /// # Errors
    /// When there is no such page.
    pub fn answer(self, medium: Medium) -> Result<Vec<u8>, Sense> {
        const CHANGEABLE: u8 = 1;
        const SAVED: u8 = 3;
        const TAKES_DPO_AND_FUA: u8 = 0x10;
        if self.control == SAVED {
            return Err(Sense::SAVING_NOT_SUPPORTED);
        }
        let mut pages = Vec::new();
        for page in
            [&CACHING[..], &CONTROL, &EXCEPTIONS].into_iter().filter(|page| [page[0], 0x3f].contains(&self.page))
        {
            let end = pages.len() + page.len();
            pages.extend_from_slice(if self.control == CHANGEABLE { &page[..2] } else { page });
            pages.resize(end, 0);
        }
        if pages.is_empty() || ![0, 0xff].contains(&self.subpage) {
            return Err(Sense::INVALID_FIELD);
        }
        let descriptor = if self.has_descriptor { short_capacity(medium.blocks) } else { Vec::new() };
        let (flags, rest_bytes) =
            (u8::from(medium.is_read_only) << 7 | TAKES_DPO_AND_FUA, (descriptor.len() + pages.len()) as u8);
        let header = match descriptor.len() as u8 {
            descriptor_bytes if self.is_long => vec![0, rest_bytes + 6, 0, flags, 0, 0, 0, descriptor_bytes],
            descriptor_bytes => vec![rest_bytes + 3, 0, flags, descriptor_bytes],
        };
        Ok([header, descriptor, pages].concat())
    }
}

fn short_capacity(blocks: u64) -> Vec<u8> {
    [u32::try_from(blocks).unwrap_or(u32::MAX), BLOCK_BYTES as u32].map(u32::to_be_bytes).concat()
}

#[must_use]
pub fn capacity_10(medium: Medium) -> Vec<u8> {
    short_capacity(medium.blocks.saturating_sub(1))
}

#[must_use]
pub fn capacity_16(medium: Medium) -> Vec<u8> {
    const THIN_AND_READS_ZEROS: u8 = 0xc0;
    let mut data = [&medium.blocks.saturating_sub(1).to_be_bytes()[..], &(BLOCK_BYTES as u32).to_be_bytes()].concat();
    data.extend([0, BLOCKS_PER_PHYSICAL.ilog2() as u8, THIN_AND_READS_ZEROS]);
    data.resize(32, 0);
    data
}

#[must_use]
pub fn defects(header_bytes: usize, format: u8) -> Vec<u8> {
    let mut data = vec![0, format];
    data.resize(header_bytes, 0);
    data
}

#[must_use]
pub fn luns(numbers: impl Iterator<Item = u8>) -> Vec<u8> {
    let list: Vec<u8> = numbers.flat_map(|number| [0, number, 0, 0, 0, 0, 0, 0]).collect();
    [&(list.len() as u32).to_be_bytes(), &[0; 4], &list[..]].concat()
}

/// The reply to GET LBA STATUS for a range of bytes, of which these runs hold data.
#[must_use]
pub fn allocation(bytes: Range<u64>, runs: &[Range<u64>], most_bytes: usize) -> Vec<u8> {
    const MAPPED: u8 = 0;
    const DEALLOCATED: u8 = 1;
    const MAX_DESCRIPTORS: usize = 1024;
    let ends =
        runs.iter().flat_map(|run| [(run.start, DEALLOCATED), (run.end, MAPPED)]).chain([(bytes.end, DEALLOCATED)]);
    let mut reached = bytes.start / BLOCK_BYTES as u64;
    let extents = ends.filter_map(|(end_bytes, state)| {
        let first = std::mem::replace(&mut reached, end_bytes / BLOCK_BYTES as u64);
        let count = (reached - first) as u32;
        (count > 0).then(|| [&first.to_be_bytes()[..], &count.to_be_bytes(), &[state, 0, 0, 0]].concat())
    });
    let list: Vec<u8> = extents.take((most_bytes.saturating_sub(8) / 16).clamp(1, MAX_DESCRIPTORS)).flatten().collect();
    [&(list.len() as u32 + 4).to_be_bytes(), &[0; 4], &list[..]].concat()
}
