//! A write of the journal never makes the kernel read a page.

use super::any_disk::AnyDisk;
use super::model::{chunk, fresh, pg, write};
use crate::StoreConfig;
use crate::fault::{Names, Operation, RecordingDisk, SimDisk};
use crate::superblock::JOURNAL_DIR;
use std::collections::BTreeSet;
use weft_types::LogPosition;

const PAGE: u64 = 4096;

/// Writes into the journal that cover a part of a page which no earlier write has touched.
fn writes_that_read(page_bytes: u32) -> usize {
    let disk = RecordingDisk::new(SimDisk::new(64 << 20), Names::default(), 1);
    let mut store = fresh(&AnyDisk::new(disk.clone()), &StoreConfig { page_bytes, ..StoreConfig::small() });
    let is_segment = |operation| match operation {
        Operation::Create { path, inode } if path.starts_with(JOURNAL_DIR) => Some(inode),
        _ => None,
    };
    let segments: BTreeSet<_> = disk.take().into_iter().filter_map(is_segment).collect();
    let mut end = LogPosition::ZERO;
    for number in 0..30 {
        let entry = write(end, 1, chunk(1, 0), 0, 1 + number % 3, number.into());
        end = entry.header.position;
        store.append(pg(0), &[entry]).unwrap();
        store.sync_now().unwrap();
    }
    let (mut cached, mut reading) = (BTreeSet::new(), 0);
    for operation in disk.take() {
        let Operation::Write { inode, offset, bytes } = operation else { continue };
        let end = offset + bytes.len() as u64;
        // The page of the head is in the cache when the run begins.
        if cached.is_empty() && segments.contains(&inode) {
            cached.insert((inode, offset / PAGE));
        }
        for page in (offset / PAGE..end.div_ceil(PAGE)).filter(|_| segments.contains(&inode)) {
            let is_whole = offset <= page * PAGE && (page + 1) * PAGE <= end;
            reading += usize::from(cached.insert((inode, page)) && !is_whole);
        }
    }
    reading
}

#[test]
fn the_journal_fills_each_page_that_it_begins() {
    assert_eq!(writes_that_read(StoreConfig::default().page_bytes), 0);
    assert!(writes_that_read(1) > 20);
}
