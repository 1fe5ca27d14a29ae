//! What a mount spares itself because it has leases, and where that has to end (design 9).

use super::rig::{CHUNK_BYTES, Files, play};
use super::{BLOCK, NAME, NEW, OLD, ROOT, contents, create, leave_file, open, write};
use crate::files::cached_query;
use crate::mutants::{Mutant, without_and_with};
use crate::session::Session;
use crate::{Access, FlushScope, SizeEffect};
use weft_proto::namespace::{Mutation, Query};
use weft_types::limits::NAME_LEASE;
use weft_types::{ErrorKind, InodeNumber};

/// It brings a lease that says whether the mount is alone with the file.
async fn stat(mount: &Files, inode: InodeNumber) {
    cached_query(&**mount.session(), Query::Attributes { inode }).await.unwrap();
}

async fn unlink(mount: &Files) {
    mount.session().mutate(Mutation::Unlink { parent: ROOT, name: NAME.into() }).await.unwrap();
}

#[test]
fn what_was_read_ahead_is_not_shown_after_another_host_has_opened_the_file() {
    let third_block = || {
        play(async |cluster| {
            let (writer, reader) = (cluster.mount(), cluster.mount());
            let inode = leave_file(&writer, 8).await;
            let file = open(&reader, inode, Access::Read).await;
            let read = async |block| file.read_buffered(block * BLOCK, BLOCK as u32).await.unwrap()[0];
            assert_eq!([read(0).await, read(1).await], [OLD; 2]);
            let written = open(&writer, inode, Access::Write).await;
            write(&written, 2, NEW).await;
            stat(&reader, inode).await;
            read(2).await
        })
    };
    assert_eq!(without_and_with(Mutant::AloneForEver, third_block), [NEW, OLD]);
}

#[test]
fn the_first_flush_of_a_mount_that_is_alone_saves_what_another_host_has_left() {
    let after_power_loss = || {
        play(async |cluster| {
            let (before, alone) = (cluster.mount(), cluster.mount());
            let file = open(&alone, leave_file(&before, 2).await, Access::Write).await;
            write(&file, 1, NEW).await;
            stat(&alone, file.inode()).await;
            file.flush(FlushScope::DataAndTimes).await.unwrap();
            cluster.groups.borrow_mut().lose_power();
            contents(&file).await
        })
    };
    assert_eq!(without_and_with(Mutant::FlushOwnAtOnce, after_power_loss), [[OLD, NEW], [0, NEW]]);
}

#[test]
fn deleting_an_empty_file_frees_what_was_reserved_behind_its_first_chunk() {
    let leaks = || {
        play(async |cluster| {
            let mount = cluster.mount();
            let file = create(&mount, 0).await;
            file.reserve(0..16 * u64::from(CHUNK_BYTES), SizeEffect::Keep).await.unwrap();
            file.close().await.unwrap();
            unlink(&mount).await;
            cluster.reclaim();
            cluster.groups.borrow().block_count() > 0
        })
    };
    assert_eq!(without_and_with(Mutant::ReserveWithoutRoom, leaks), [false, true]);
}

#[test]
fn a_host_that_slept_through_its_lease_does_not_find_a_file_that_was_deleted_meanwhile() {
    let found = || {
        play(async |cluster| {
            let (other, sleeper) = (cluster.mount(), cluster.mount());
            leave_file(&other, 0).await;
            let look_up = || cached_query(&**sleeper.session(), Query::Lookup { parent: ROOT, name: NAME.into() });
            look_up().await.unwrap();
            sleeper.session().suspend(2 * NAME_LEASE, unlink(&other)).await;
            look_up().await.map(drop)
        })
    };
    assert_eq!(without_and_with(Mutant::ClockStopsInSleep, found), [Err(ErrorKind::NotFound), Ok(())]);
}
