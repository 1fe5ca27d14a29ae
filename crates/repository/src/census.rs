//! Which backups a repository has, from the names of its objects and from their summaries.
//!
//! Guarantees: a backup of which only a part is left is reported, and is never passed over in silence.

use crate::error::{Error, Result};
use crate::format::{BackupId, COMMITS, COPIES, INTENTS, MANIFESTS, Origin, PROTECTED, Summary, TOMBSTONES};
use crate::mutants::{Mutant, planted};
use crate::repository::{REQUESTS_AT_ONCE, Repository};
use futures_util::stream::{self, StreamExt};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Listing {
    /// By the time of their snapshots.
    pub backups: Vec<Summary>,
    /// Backups whose index is missing, or whose summary is damaged beyond repair.
    pub unreadable: Vec<BackupId>,
    /// Backups that have lost their commit marker.
    pub unconfirmed: Vec<Summary>,
}

impl Listing {
    /// Leaves only the backups from before this time.
    pub fn keep_before(&mut self, end: jiff::Timestamp) {
        self.backups.retain(|backup| backup.taken.seconds < end.as_second());
        self.unconfirmed.retain(|backup| backup.taken.seconds < end.as_second());
        self.unreadable.retain(|id| id.milliseconds.cast_signed() < end.as_millisecond());
    }
}

pub(crate) struct Census {
    pub manifests: BTreeSet<BackupId>,
    pub intents: BTreeSet<BackupId>,
    /// With the times at which they were written.
    pub markers: BTreeMap<BackupId, i64>,
    pub tombstones: BTreeSet<BackupId>,
}

impl Census {
    /// A run writes its intent, its manifest and its marker in this order, and deletes the intent last. So a manifest that has neither
    /// in later listings is none of a run that will commit.
    pub fn unmarked(&self) -> impl Iterator<Item = BackupId> {
        self.manifests.iter().copied().filter(|id| !self.intents.contains(id) && !self.markers.contains_key(id))
    }

    /// No prune has deleted their markers, for it writes a tombstone first.
    pub fn unconfirmed(&self) -> impl Iterator<Item = BackupId> {
        self.unmarked().filter(|id| !self.tombstones.contains(id))
    }

    pub fn backups(&self) -> BTreeSet<BackupId> {
        self.markers.keys().copied().chain(self.unconfirmed()).collect()
    }
}

impl Repository {
    pub(crate) async fn census(&self) -> Result<Census> {
        let (manifests, intents) = (self.ids_in(MANIFESTS).await?, self.ids_in(INTENTS).await?);
        let markers = self.bucket.list(COMMITS).await?.into_iter();
        let markers = markers.filter_map(|marker| Some((BackupId::of_object(&marker.name)?, marker.modified_seconds)));
        Ok(Census { manifests, intents, markers: markers.collect(), tombstones: self.ids_in(TOMBSTONES).await? })
    }

    /// Of the ids of a path's backups: the one for new backups, and that of the first release. That release must not take a manifest with
    /// an extension for its parent, and finds none under its own tag.
    pub(crate) fn path_tags(&self, origin: &Origin) -> [u32; 2] {
        let path = origin.path.as_ref().as_os_str().as_encoded_bytes();
        [self.key.tag(&[b"/", path].concat()), self.key.tag(path)]
    }

    /// # Errors
    /// When the repository does not answer.
    pub async fn list(&self) -> Result<Listing> {
        self.list_where(|_| true).await
    }

    /// The backups of one origin, by the time of their snapshots.
    ///
    /// # Errors
    /// When the repository does not answer.
    pub async fn list_of(&self, origin: &Origin) -> Result<Vec<Summary>> {
        let tags = self.path_tags(origin);
        let listing = self.list_where(|id| tags.contains(&id.path_tag)).await?;
        Ok(listing.backups.into_iter().filter(|backup| backup.origin == *origin).collect())
    }

    /// The backup with this short id, also if it is damaged.
    ///
    /// # Errors
    /// When the repository does not answer, or two have that id.
    pub async fn find(&self, short: &str) -> Result<Option<BackupId>> {
        let long = |id: BackupId| id.name_in("")[1..].to_owned();
        let mut found = self.census().await?.backups();
        found.retain(|id| id.short().eq_ignore_ascii_case(short) || long(*id).eq_ignore_ascii_case(short));
        match (found.pop_first(), found.pop_last()) {
            (Some(a), Some(b)) => {
                Err(Error::NotClear(format!("two backups have that id: write {} or {}", long(a), long(b))))
            }
            (one, _) => Ok(one),
        }
    }

    /// Makes prunes leave a backup alone, or ends that.
    ///
    /// # Errors
    /// When the repository does not answer, or the keys cannot.
    pub async fn protect(&self, id: BackupId, is_protected: bool) -> Result {
        let name = id.name_in(PROTECTED);
        if is_protected { self.write(&name, &()).await } else { self.bucket.delete(&name).await }
    }

    async fn summary_of(&self, id: BackupId, census: &Census) -> Result<Option<Summary>> {
        let marker = id.name_in(COMMITS);
        if census.manifests.contains(&id) || self.bucket.exists(&id.name_in(COPIES)).await? {
            match self.read(&marker).await {
                // It has expired since the listing.
                Err(Error::Missing(_)) if census.markers.contains_key(&id) => return Ok(None),
                Err(error) if error.is_damage() => {}
                summary => return summary.map(Some),
            }
        }
        match self.manifest(id).await {
            Err(Error::Missing(_)) if !self.bucket.exists(&marker).await? => Ok(None),
            manifest => manifest.map(|manifest| Some(manifest.summary)),
        }
    }

    pub(crate) async fn list_where(&self, is_wanted: impl Fn(&BackupId) -> bool) -> Result<Listing> {
        let (census, protected) = (self.census().await?, self.ids_in(PROTECTED).await?);
        let read = async |id: BackupId| (id, self.summary_of(id, &census).await);
        let counts_all = planted(Mutant::CountWithoutMarker);
        let ids = if counts_all { census.manifests.clone() } else { census.backups() }.into_iter().filter(is_wanted);
        let mut listing = Listing::default();
        for (id, summary) in stream::iter(ids).map(read).buffered(REQUESTS_AT_ONCE).collect::<Vec<_>>().await {
            let stored_seconds = census.markers.get(&id).copied();
            let list =
                if stored_seconds.is_some() || counts_all { &mut listing.backups } else { &mut listing.unconfirmed };
            match summary {
                Err(error) if error.is_damage() => listing.unreadable.push(id),
                summary => list.extend(summary?.map(|summary| Summary {
                    is_protected: protected.contains(&id),
                    stored_seconds: stored_seconds.unwrap_or_default(),
                    ..summary
                })),
            }
        }
        listing.backups.sort_by_key(|backup| (backup.taken.seconds, backup.taken.nanoseconds, backup.id));
        Ok(listing)
    }
}
