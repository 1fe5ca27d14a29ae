//! What differs between two files of snapshots, a page at a time. No data are read for it.

use crate::file::File;
use std::collections::VecDeque;
use weft_client::{Change, Difference};
use weft_types::ErrorKind;

/// Of [`File::changes_since`]. The earlier file becomes the later one in three steps: cut it to [`Changes::kept_bytes`], give it the later
/// one's size, and carry out each change. Changes do not overlap, and come in no particular order.
pub struct Changes {
    file: File,
    /// While it is open its layers stay what they are.
    _earlier: Option<File>,
    difference: Difference,
    found: VecDeque<Change>,
}

impl File {
    /// What this file of a snapshot has otherwise than `earlier`, a file of another snapshot in the same session. Without one, or when
    /// the two share nothing, that is all its data. The cost is in proportion to what changed. Of a file that can be written the
    /// answer means nothing.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn changes_since(&self, earlier: Option<&Self>) -> Result<Changes, ErrorKind> {
        let inode = earlier.map(Self::inode);
        let difference = self.ask(0, move |file| async move { file.difference_from(inode).await }).await?;
        Ok(Changes { file: self.clone(), _earlier: earlier.cloned(), difference, found: VecDeque::new() })
    }
}

impl Changes {
    /// So much of the earlier file counts. It is no more than the size of either.
    #[must_use]
    pub const fn kept_bytes(&self) -> u64 {
        self.difference.kept_bytes
    }

    /// # Errors
    /// `TimedOut`.
    pub async fn next(&mut self) -> Result<Option<Change>, ErrorKind> {
        while self.found.is_empty() && !self.difference.is_done() {
            let mut rest = self.difference.clone();
            let page =
                self.file.ask(0, move |file| async move { Ok((file.next_changes(&mut rest).await?.into(), rest)) });
            (self.found, self.difference) = page.await?;
        }
        Ok(self.found.pop_front())
    }
}
