//! Lists and undeletes deleted files, and pins those that must not be deleted (design 17).

use crate::client::Client;
use crate::files::unexpected;
use crate::session::Session as _;
use weft_proto::namespace::{Mutation, NamespaceReply, Query};
use weft_proto::pins::Pins;
use weft_proto::trash::{DeletedFiles, WantedFiles};
use weft_types::{ErrorKind, InodeNumber};

impl Client {
    async fn deleted_page(&self, wanted: WantedFiles) -> Result<DeletedFiles, ErrorKind> {
        match self.session.query(Query::Deleted(wanted)).await? {
            NamespaceReply::Deleted(page) => Ok(page),
            other => Err(unexpected(&other)),
        }
    }

    /// Has the leader purge the oldest files of the trash. Their space returns in the background.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn want_trash_purged(&self) -> Result<(), ErrorKind> {
        let (session, volume) = (self.session.id(), self.session.volume().id);
        self.session.ask(weft_proto::control::ControlRequest::TrashWanted { session, volume }).await.map(drop)
    }

    /// The sums without the files.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn trash(&self) -> Result<DeletedFiles, ErrorKind> {
        self.deleted_page(WantedFiles::None).await
    }

    /// # Errors
    /// `TimedOut`.
    pub async fn deleted_files(&self) -> Result<DeletedFiles, ErrorKind> {
        let (mut files, mut after) = (Vec::new(), InodeNumber(0));
        loop {
            let page = self.deleted_page(WantedFiles::After(after)).await?;
            let Some(last) = page.files.last() else { return Ok(DeletedFiles { files, ..page }) };
            after = last.inode;
            files.extend(page.files);
        }
    }

    /// # Errors
    /// `NotFound` when the file is gone for good; `Exists`; `NoSpace` in the quota.
    pub async fn undelete(&self, inode: InodeNumber, parent: InodeNumber, name: &[u8]) -> Result<(), ErrorKind> {
        self.session.mutate(Mutation::Undelete { inode, parent, name: name.to_vec() }).await.map(drop)
    }

    /// # Errors
    /// `NotFound` when the record is gone.
    pub async fn pin(&self, record: InodeNumber, pins: Pins) -> Result<(), ErrorKind> {
        self.session.mutate(Mutation::Pin { record, pins }).await.map(drop)
    }
}
