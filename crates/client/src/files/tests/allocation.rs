//! A file with data never shows that it has no blocks (SEMANTICS S3.11).

use super::rig::{Files, play};
use super::{BLOCK, File, NEW, create, leave_file, open, write};
use crate::Access;
use crate::files::record_of;
use crate::mutants::{Mutant, without_and_with};
use weft_proto::namespace::{AttributeChange, Query, TimeChange};
use weft_types::{InodeNumber, Timestamp};

const SIZE_BLOCKS: u64 = 8;

async fn blocks(mount: &Files, inode: InodeNumber) -> u64 {
    let record = record_of(&**mount.session(), Query::Attributes { inode }).await.unwrap();
    mount.shown(record).await.attributes.allocated_bytes / BLOCK
}

async fn sparse_file(mount: &Files) -> File {
    let file = create(mount, 0).await;
    file.truncate(SIZE_BLOCKS * BLOCK).await.unwrap();
    file
}

#[test]
fn the_first_write_shows_at_once_on_every_host_that_saw_the_file_empty() {
    let shown = || {
        play(async |cluster| {
            let (writer, other) = (cluster.mount(), cluster.mount());
            let file = sparse_file(&writer).await;
            assert_eq!([blocks(&writer, file.inode()).await, blocks(&other, file.inode()).await], [0, 0]);
            write(&file, 3, NEW).await;
            [blocks(&writer, file.inode()).await, blocks(&other, file.inode()).await]
        })
    };
    assert_eq!(without_and_with(Mutant::RememberEmpty, shown), [[1, 1], [0, 0]]);
}

#[test]
fn a_file_that_was_empty_counts_as_full_while_its_groups_are_silent() {
    play(async |cluster| {
        let (writer, other) = (cluster.mount(), cluster.mount());
        let file = sparse_file(&writer).await;
        assert_eq!(blocks(&other, file.inode()).await, 0);
        write(&file, 3, NEW).await;
        cluster.are_counts_lost.set(true);
        assert_eq!(blocks(&other, file.inode()).await, SIZE_BLOCKS);
    });
}

#[test]
fn a_closed_file_is_counted_again_as_soon_as_it_was_modified() {
    play(async |cluster| {
        let (writer, other) = (cluster.mount(), cluster.mount());
        let file = sparse_file(&writer).await;
        let inode = file.inode();
        write(&file, 0, NEW).await;
        assert_eq!(blocks(&other, inode).await, 1);
        write(&file, 1, NEW).await;
        file.close().await.unwrap();
        // The rig's wall clock stands still.
        let modified = Some(TimeChange::To(Timestamp { seconds: 1, nanoseconds: 0 }));
        writer.change_attributes(inode, AttributeChange { modified, ..AttributeChange::default() }).await.unwrap();
        assert_eq!(blocks(&other, inode).await, 2);
    });
}

#[test]
fn what_a_file_grows_by_during_a_count_is_taken_for_data() {
    let shown = || {
        play(async |cluster| {
            let mount = cluster.mount();
            let file = open(&mount, leave_file(&mount, 1).await, Access::Write).await;
            cluster.are_counts_lost.set(true);
            let (record, ()) = tokio::join!(biased; mount.stat(file.inode()), write(&file, 1, NEW));
            let attributes = record.unwrap().attributes;
            (attributes.size_bytes / BLOCK, attributes.allocated_bytes / BLOCK)
        })
    };
    assert_eq!(without_and_with(Mutant::UncountedIsEmpty, shown), [(2, 2), (2, 1)]);
}

#[test]
fn the_entry_of_a_listing_counts_as_full() {
    let listed = || {
        play(async |cluster| {
            let mount = cluster.mount();
            let inode = leave_file(&mount, 2).await;
            let mut record = record_of(&**mount.session(), Query::Attributes { inode }).await.unwrap();
            mount.amend_uncounted(&mut record);
            record.attributes.allocated_bytes / BLOCK
        })
    };
    assert_eq!(without_and_with(Mutant::UncountedIsEmpty, listed), [2, 0]);
}
