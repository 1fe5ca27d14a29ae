//! What is in a directory, a page at a time: memory is bounded however long it is.

use crate::metadata::Metadata;
use crate::volume::Volume;
use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt;
use weft_client::DirectoryPage;
use weft_types::limits::MAX_DIRECTORY_PAGE_ENTRIES;
use weft_types::{ErrorKind, FileKind, InodeNumber};

/// Of [`Volume::list`]. What is made or removed meanwhile may be missing or not; everything else comes once.
pub struct Entries {
    volume: Volume,
    directory: InodeNumber,
    page: VecDeque<Entry>,
    /// Where the next page begins; `None`: there is none.
    after: Option<u64>,
}

/// A name in a directory.
pub struct Entry {
    volume: Volume,
    inode: InodeNumber,
    name: OsString,
    kind: FileKind,
}

impl Entries {
    pub(crate) async fn of(volume: &Volume, directory: InodeNumber) -> Result<Self, ErrorKind> {
        let mut entries = Self { volume: volume.clone(), directory, page: VecDeque::new(), after: Some(0) };
        // Now, so that whoever lists a file is told at once.
        entries.next_page().await?;
        Ok(entries)
    }

    /// # Errors
    /// `TimedOut`, or `Stale` when the directory is gone.
    pub async fn next(&mut self) -> Result<Option<Entry>, ErrorKind> {
        while self.page.is_empty() && self.after.is_some() {
            self.next_page().await?;
        }
        Ok(self.page.pop_front())
    }

    async fn next_page(&mut self) -> Result<(), ErrorKind> {
        let (directory, after) = (self.directory, self.after.unwrap_or(0));
        let asked = self.volume.session.ask(0, move |session| async move {
            session.client.read_directory(directory, after, MAX_DIRECTORY_PAGE_ENTRIES).await
        });
        let DirectoryPage { entries, complete, .. } = asked.await?;
        self.after = entries.last().map(|entry| entry.cookie).filter(|_| !complete);
        self.page.extend(entries.into_iter().map(|entry| Entry {
            volume: self.volume.clone(),
            inode: entry.record.attributes.inode,
            name: OsString::from_vec(entry.name),
            kind: entry.record.attributes.kind,
        }));
        Ok(())
    }
}

impl Entry {
    #[must_use]
    pub fn name(&self) -> &OsStr {
        &self.name
    }

    #[must_use]
    pub fn inode(&self) -> InodeNumber {
        self.inode
    }

    #[must_use]
    pub fn kind(&self) -> FileKind {
        self.kind
    }

    /// # Errors
    /// `NotFound` or `Stale` when it is gone meanwhile.
    pub async fn metadata(&self) -> Result<Metadata, ErrorKind> {
        self.volume.metadata_of(self.inode).await
    }
}
