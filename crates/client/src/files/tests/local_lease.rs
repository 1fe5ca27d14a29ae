//! A mount's lease for local reads has ended before another session's write is sent (design 15.1).

use super::rig::play;
use super::{NEW, leave_file, open, write};
use crate::Access;
use crate::files::cached_query;
use crate::mutants::{Mutant, without_and_with};
use crate::session::Session;
use weft_proto::namespace::Query;

#[test]
fn a_write_through_a_handle_for_reading_ends_the_local_reads_of_other_mounts() {
    let is_still_unshared = || {
        play(async |cluster| {
            let (here, there) = (cluster.mount(), cluster.mount());
            let (inode, session) = (leave_file(&here, 1).await, here.session());
            let (own, other) = (open(&here, inode, Access::Read).await, open(&there, inode, Access::Read).await);
            let is_unshared = || session.names().borrow().unshared(inode, own.life().unwrap(), session.now()).is_some();
            cached_query(&**session, Query::Attributes { inode }).await.unwrap();
            assert!(is_unshared());
            write(&other, 0, NEW).await;
            is_unshared()
        })
    };
    for bug in [Mutant::WriteAsReader, Mutant::UnsharedWithoutLease] {
        assert_eq!(without_and_with(bug, is_still_unshared), [false, true], "{bug:?}");
    }
}
