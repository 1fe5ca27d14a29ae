//! What an open for writing leaves to the first read, write or lock through it: evicting a silent writer, and removing capabilities.
//!
//! Guarantees: an open that is never used evicts no host (design 4.4); later requests pay for two flags. Must not know: who the other writer is.

use super::OpenFile;
use crate::options::Access;
use crate::session::Session;
use std::cell::Cell;
use weft_proto::namespace::{Mutation, Query};
use weft_types::{ErrorKind, LockKind, LockOwner, LockRange};

const CAPABILITIES: &[u8] = b"security.capability";

#[derive(Default)]
pub(super) struct FirstUse {
    /// The lock whose holders on other hosts have to be alive or fenced first.
    lock_test: Cell<Option<(LockOwner, LockRange)>>,
    lacks_capabilities: Cell<bool>,
}

impl FirstUse {
    pub(super) fn note_creation(&self) {
        self.lacks_capabilities.set(true);
    }
}

impl<S: Session> OpenFile<S> {
    /// The first use of this handle waits until each other holder of a lock in the range is alive or fenced.
    pub fn test_lock_at_first_use(&self, owner: LockOwner, range: LockRange) {
        self.first_use.lock_test.set(Some((owner, range)));
    }

    /// Before a read or a lock. It does nothing for a handle that cannot write.
    ///
    /// # Errors
    /// `Busy` when a silent host has not been fenced in time, and as an open.
    pub async fn before_use(&self) -> Result<(), ErrorKind> {
        if self.access == Access::Read {
            return Ok(());
        }
        self.file.end_idleness().await?;
        self.await_lock_holders().await
    }

    pub(super) async fn before_write(&self) -> Result<(), ErrorKind> {
        self.file.register_as_writer().await?;
        self.await_lock_holders().await
    }

    async fn await_lock_holders(&self) -> Result<(), ErrorKind> {
        let Some((owner, range)) = self.first_use.lock_test.get() else { return Ok(()) };
        Box::pin(async {
            match self.lock_conflict(owner, range, LockKind::Exclusive).await {
                Err(ErrorKind::WouldBlock) => Err(ErrorKind::Busy("a silent host has not been fenced yet".to_owned())),
                tested => tested.map(drop),
            }?;
            self.freshen_size().await;
            self.first_use.lock_test.set(None);
            Ok(())
        })
        .await
    }

    /// The file's capabilities must not pass to contents that another user has written.
    pub(super) async fn drop_capabilities(&self) -> Result<(), ErrorKind> {
        if self.first_use.lacks_capabilities.get() {
            return Ok(());
        }
        let (inode, name) = (self.inode(), CAPABILITIES.to_vec());
        // A query costs less than a commit, and hardly any file has capabilities.
        let removal = async {
            self.session().query(Query::GetXattr { inode, name: name.clone() }).await?;
            self.session().mutate(Mutation::RemoveXattr { inode, name }).await
        };
        match Box::pin(removal).await {
            Ok(_) | Err(ErrorKind::NoAttribute) => self.first_use.lacks_capabilities.set(true),
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
