//! What differs between two files of snapshots, a page at a time. No data are read for it.

use crate::file::File;
use std::collections::BTreeMap;
use weft_client::{Change, Difference};
use weft_types::ErrorKind;

/// Of [`File::changes_since`]. The earlier file becomes the later one in three steps: cut it to [`Changes::kept_bytes`], give it the later
/// one's size, and carry out each change. Changes do not overlap, and come in the order of their bytes.
pub struct Changes {
    file: File,
    /// While it is open its layers stay what they are.
    _earlier: Option<File>,
    difference: Difference,
    /// By their first bytes: at most a page of each group.
    found: BTreeMap<u64, Change>,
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
        Ok(Changes { file: self.clone(), _earlier: earlier.cloned(), difference, found: BTreeMap::new() })
    }
}

impl Changes {
    /// So much of the earlier file counts. It is no more than the size of either.
    #[must_use]
    pub const fn kept_bytes(&self) -> u64 {
        self.difference.kept_bytes
    }

    /// Also names the ranges that were discarded over a lower layer, behind [`Changes::kept_bytes`]. Call it before [`Changes::next`].
    pub fn include_holes(&mut self) {
        self.difference.include_holes();
    }

    /// Leaves out what lies before `offset`. Call it before [`Changes::next`].
    pub fn skip_to(&mut self, offset: u64) {
        self.difference.skip_to(offset);
    }

    /// # Errors
    /// `TimedOut`.
    pub async fn next(&mut self) -> Result<Option<Change>, ErrorKind> {
        while !self.difference.is_done()
            && self.found.first_key_value().is_none_or(|(start, _)| *start >= self.difference.complete_bytes())
        {
            let mut rest = self.difference.clone();
            let asked = self.file.ask(0, move |file| async move { Ok((file.next_changes(&mut rest).await?, rest)) });
            let (page, rest) = asked.await?;
            self.found.extend(page.into_iter().map(|change| (change.bytes.start, change)));
            self.difference = rest;
        }
        Ok(self.found.pop_first().map(|(_, change)| change))
    }
}
