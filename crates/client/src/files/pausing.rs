//! Standing still while somebody takes a snapshot of files that this session has open (design 8.2).
//!
//! Guarantees: between saying that it has paused and knowing the files' new objects, the session changes nothing of them and shows nothing that
//! it read; when it cannot pause in time it goes on, and says nothing. Must not know: what is made of the files.

use super::open_inode::OpenInode;
use super::requests::{layered_record, settle};
use super::snapshots::Snapshots;
use super::table::FileTable;
use crate::mutants::{Mutant, planted};
use crate::session::{Session, within};
use futures_util::future::try_join_all;
use std::rc::Rc;
use tokio::sync::RwLockWriteGuard;
use weft_proto::namespace::{Mutation, Room};
use weft_proto::snapshots::SnapshotChange;
use weft_types::limits::HOLD_LIMIT;
use weft_types::{ErrorKind, HoldId};

pub(super) async fn pause<S: Session>(files: &FileTable<S>, hold: HoldId) -> Result<(), ErrorKind> {
    let session = &**files.session();
    let Some(state) = Snapshots(session).hold(hold).await? else { return Ok(()) };
    // Also a file whose creation is not answered yet: it finds its gate closed, and then the new object.
    let held: Vec<_> = state.to_pause.iter().map(|inode| files.entry(*inode)).collect();
    if let Some(Ok(_gates)) = within(session, HOLD_LIMIT, come_to_rest(&held)).await {
        let began = session.now();
        // Whatever the answer is, it may have been heard.
        let _ = session.mutate_to_the_end(Mutation::Snapshots(SnapshotChange::Paused { hold })).await;
        while session.is_open()
            && session.check_fence().is_ok()
            && knows_outcome(session, &held, hold).await != Ok(true)
        {
            Snapshots(session).wait_a_little(began).await;
        }
    }
    held.iter().for_each(|file| files.forget_if_unused(file));
    Ok(())
}

async fn settle_and_commit<S: Session>(file: &Rc<OpenInode<S>>) -> Result<(), ErrorKind> {
    // A write that has timed out for its program may still land.
    if !planted(Mutant::PauseWithoutSettle) {
        settle(file.session(), Some(file.inode())).await?;
    }
    if planted(Mutant::PauseWithoutSize) { Ok(()) } else { file.commit(Room::Keep).await }
}

/// The gates close in the order of the inodes, as a copy takes two of them.
async fn come_to_rest<S: Session>(held: &[Rc<OpenInode<S>>]) -> Result<Vec<RwLockWriteGuard<'_, ()>>, ErrorKind> {
    let mut gates = Vec::new();
    for file in held.iter().filter(|_| !planted(Mutant::PauseWithOpenGates)) {
        gates.push(file.gate.write().await);
    }
    try_join_all(held.iter().map(|file| settle_and_commit(file))).await?;
    for file in held {
        gates.push(file.sealing.write().await);
    }
    Ok(gates)
}

/// Takes in what the files are, if the hold is over.
async fn knows_outcome<S: Session>(session: &S, held: &[Rc<OpenInode<S>>], hold: HoldId) -> Result<bool, ErrorKind> {
    if Snapshots(session).hold(hold).await?.is_some() {
        return Ok(false);
    }
    let learned = held.iter().map(|file| async {
        match layered_record(session, file.inode()).await {
            Ok((record, lineage)) => file.known.learned_layers(&record, lineage),
            // It was closed and deleted.
            Err(ErrorKind::NotFound) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    });
    try_join_all(learned).await.map(|_| true)
}

impl<S: Session> FileTable<S> {
    /// Waits until a hold is over for which another process of the session may have paused, and learns what became of the open files.
    pub(crate) async fn outlast(&self, hold: HoldId) -> Result<(), ErrorKind> {
        let (session, open) = (&**self.session(), self.all());
        let began = session.now();
        while !knows_outcome(session, &open, hold).await? {
            session.check_fence()?;
            Snapshots(session).wait_a_little(began).await;
        }
        Ok(())
    }
}
