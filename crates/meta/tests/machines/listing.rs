//! Pages of the entries of several directories.

use super::snapshot_steps::shop_with;
use super::snapshots::{ROOT, Shop};
use weft_proto::namespace::{DetailedEntry, DirectoryCursor, EntryDetail, NamespaceReply, Query, WantedDetail};
use weft_types::InodeNumber;

/// With the number of pages.
fn read(shop: &Shop, directories: &[InodeNumber], detail: &WantedDetail) -> (Vec<DetailedEntry>, usize) {
    let mut from: Vec<_> = directories.iter().copied().map(DirectoryCursor::start_of).collect();
    let (mut all, mut pages) = (Vec::new(), 0);
    while !from.is_empty() {
        let page = shop.w.query(Query::Directories { from, detail: detail.clone() });
        let Ok(NamespaceReply::Directories { entries, rest }) = page else { panic!("{page:?}") };
        all.extend(entries);
        (from, pages) = (rest, pages + 1);
    }
    (all, pages)
}

#[test]
fn every_entry_comes_once_however_the_pages_divide_the_directories() {
    let mut shop = shop_with(2100);
    shop.take("a").unwrap();
    let (directories, pages) = read(&shop, &[InodeNumber(u64::MAX), ROOT], &WantedDetail::Lineage);
    assert_eq!((directories.len(), pages), (2101, 2));
    let directories: Vec<_> = directories.iter().map(|entry| entry.inode).collect();
    let (files, pages) = read(&shop, &directories, &WantedDetail::Lineage);
    assert_eq!(pages, 3);
    assert_eq!(files.iter().map(|file| file.parent).collect::<Vec<_>>(), directories);
    for file in files {
        let Some(EntryDetail::Layered { record, lineage }) = file.detail else { panic!("{file:?}") };
        assert_eq!(shop.w.query(Query::Lineage { inode: file.inode }), Ok(NamespaceReply::Layered { record, lineage }));
    }
}
