//! The files that are in the volume's trash, or deleted and still open.

use crate::path::Names;
use crate::volume::{Volume, find};
use std::path::Path;
use weft_proto::trash::{DeletedFiles, PurgedFile, Trash};
use weft_types::{ErrorKind, InodeNumber};

impl Volume {
    /// The setting and the size of the trash.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn trash(&self) -> Result<Trash, ErrorKind> {
        self.ask(|session| async move { Ok(session.client.trash().await?.trash) }).await
    }

    /// Has the oldest files leave the trash early. Their space returns in the background.
    ///
    /// # Errors
    /// As [`Volume::trash`].
    pub async fn want_trash_purged(&self) -> Result<(), ErrorKind> {
        self.ask(|session| async move { session.client.want_trash_purged().await }).await
    }

    /// What the purge of a file in the trash would free on each replica.
    ///
    /// # Errors
    /// `NotFound` when it has left the trash; `TimedOut`.
    pub async fn own_bytes_of_deleted(&self, file: InodeNumber) -> Result<u64, ErrorKind> {
        self.ask(move |session| async move { session.client.snapshots().own_bytes(file).await }).await
    }

    /// All files that [`Volume::undelete`] takes.
    ///
    /// # Errors
    /// As [`Volume::trash`].
    pub async fn deleted_files(&self) -> Result<DeletedFiles, ErrorKind> {
        self.ask(|session| async move { session.client.deleted_files().await }).await
    }

    /// For each directory from that of a deleted file upwards, the files that have left the trash last.
    ///
    /// # Errors
    /// As [`Volume::trash`].
    pub async fn purged_beside(&self, file: InodeNumber) -> Result<Vec<Vec<PurgedFile>>, ErrorKind> {
        self.ask(move |session| async move { session.client.purged_beside(file).await }).await
    }

    /// Gives a deleted file a name in an existing directory.
    ///
    /// # Errors
    /// `NotFound` when the file is gone for good; `Exists`; `NoSpace` in the quota.
    pub async fn undelete(&self, file: InodeNumber, path: impl AsRef<Path>) -> Result<(), ErrorKind> {
        let path = Names::of(path.as_ref())?;
        self.ask(move |session| async move {
            let (directory, name) = path.split()?;
            session.client.undelete(file, find(&session.client, directory).await?, name).await
        })
        .await
    }
}
