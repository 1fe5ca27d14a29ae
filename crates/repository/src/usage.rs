//! Counts the bytes that a new index uses in each pack, from its parent's counts and the pages in which the two differ.
//!
//! Guarantees: a pack that any page of the index leads to has a count above zero. The manifest names exactly those packs.

use crate::error::{Error, Result};
use crate::format::{Blob, Manifest, Name, PackId, Page};
use crate::mutants::{Mutant, planted};
use crate::repository::{REQUESTS_AT_ONCE, Repository};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct Usage {
    bytes: BTreeMap<PackId, i64>,
    /// How many times each page is counted in `bytes`.
    counted: BTreeMap<Blob, i64>,
}

impl Usage {
    pub fn of(parent: &Manifest) -> Self {
        let bytes = parent.packs.iter().map(|(pack, size)| (*pack, size.used_bytes.cast_signed())).collect();
        let mut counted = BTreeMap::new();
        parent.pages().for_each(|(_, page)| *counted.entry(page.blob).or_default() += 1);
        Self { bytes, counted }
    }

    /// The index has this page so many times more, or fewer.
    pub fn count(&mut self, blob: Blob, page: &Page, times: i64) {
        *self.counted.entry(blob).or_default() += times;
        for used in page.values().map(|segment| segment.blob).chain([blob]) {
            *self.bytes.entry(used.pack).or_default() += times * i64::from(used.bytes);
        }
    }

    /// Reads the pages that are not counted as often as the index has them. They have to be in the repository.
    pub async fn settle(self, repository: &Repository, names: &[Name]) -> Result<BTreeMap<PackId, u64>> {
        match self.correct(repository, names).await {
            // What a lost page of the parent used is unknown.
            Err(error) if error.is_damage() => Self::default().correct(repository, names).await,
            settled => settled,
        }
    }

    async fn correct(mut self, repository: &Repository, names: &[Name]) -> Result<BTreeMap<PackId, u64>> {
        let mut missing: BTreeMap<Blob, i64> = self.counted.iter().map(|(blob, times)| (*blob, -times)).collect();
        names.iter().flat_map(|name| name.pages.values()).for_each(|page| *missing.entry(page.blob).or_default() += 1);
        missing.retain(|_, times| *times < 0 || (*times > 0 && !planted(Mutant::CountPagesOnce)));
        let read = async |(blob, times)| Ok::<_, Error>((blob, repository.read_page(blob).await?, times));
        let mut pages = std::pin::pin!(stream::iter(missing).map(read).buffer_unordered(REQUESTS_AT_ONCE));
        while let Some((blob, page, times)) = pages.try_next().await? {
            self.count(blob, &page, times);
        }
        self.bytes.remove(&PackId::UNREADABLE);
        Ok(self
            .bytes
            .into_iter()
            .filter(|(_, bytes)| *bytes > 0)
            .map(|(pack, bytes)| (pack, bytes.unsigned_abs()))
            .collect())
    }
}
