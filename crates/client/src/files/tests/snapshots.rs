//! What a snapshot holds, and what a backup makes of the difference between two (design 8.2, 8.5).

use super::rig::{Files, play};
use super::{BLOCK, File, NAME, NEW, OLD, ROOT, contents, create, open, write};
use crate::Access;
use crate::files::{Snapshots, record_of};
use crate::mutants::{Mutant, without_and_with};
use weft_proto::namespace::Query;
use weft_proto::snapshots::NewSnapshot;
use weft_types::{RunKind, SnapshotId};

/// Takes a snapshot, and opens the file in it.
async fn take(mount: &Files, number: u8) -> File {
    let session = &**mount.session();
    let new = NewSnapshot { name: format!("s{number}"), id: SnapshotId(number.into()), taken: None };
    let snapshot = Snapshots(session).take(ROOT, &[NAME.into()], new).await.unwrap();
    let saved = record_of(session, Query::Lookup { parent: snapshot.directory, name: NAME.into() }).await.unwrap();
    open(mount, saved.attributes.inode, Access::Read).await
}

/// The writer has paused, and has yet to hear that its file is sealed.
#[test]
fn a_write_right_after_a_snapshot_does_not_get_into_it() {
    let saved = || {
        play(async |cluster| {
            let (writer, taker) = (cluster.mount(), cluster.mount());
            let live = create(&writer, 1).await;
            let saved = take(&taker, 1).await;
            write(&live, 0, NEW).await;
            assert_eq!(contents(&live).await, [NEW]);
            contents(&saved).await
        })
    };
    assert_eq!(without_and_with(Mutant::PauseWithOpenGates, saved), [[OLD], [NEW]]);
}

/// A copy of a file of three blocks, brought up to date by the difference that `change` makes.
fn copy_after(change: impl AsyncFnOnce(&File)) -> Vec<u8> {
    play(async |cluster| {
        let mount = cluster.mount();
        let live = create(&mount, 3).await;
        let earlier = take(&mount, 1).await;
        change(&live).await;
        let later = take(&mount, 2).await;

        let (mut copy, source) = (contents(&earlier).await, contents(&later).await);
        let mut difference = later.difference_from(Some(earlier.inode())).await.unwrap();
        copy.truncate((difference.kept_bytes / BLOCK) as usize);
        copy.resize(source.len(), 0);
        while !difference.is_done() {
            for change in later.next_changes(&mut difference).await.unwrap() {
                let blocks = (change.bytes.start / BLOCK) as usize..(change.bytes.end / BLOCK) as usize;
                match change.kind {
                    RunKind::Data => copy[blocks.clone()].copy_from_slice(&source[blocks]),
                    RunKind::Zeros => copy[blocks].fill(0),
                }
            }
        }
        copy
    })
}

#[test]
fn a_difference_clears_in_the_copy_what_the_guest_has_discarded() {
    let copy = || {
        copy_after(async |file| {
            file.discard(0..BLOCK).await.unwrap();
            write(file, 2, NEW).await;
        })
    };
    assert_eq!(without_and_with(Mutant::DiffForgetsHoles, copy), [[0, OLD, NEW], [OLD, OLD, NEW]]);
}

#[test]
fn a_difference_clears_in_the_copy_what_was_cut_off_before_the_file_grew_again() {
    let copy = || {
        copy_after(async |file| {
            file.truncate(BLOCK).await.unwrap();
            write(file, 2, NEW).await;
        })
    };
    assert_eq!(without_and_with(Mutant::DiffForgetsCuts, copy), [[OLD, 0, NEW], [OLD, OLD, NEW]]);
}
