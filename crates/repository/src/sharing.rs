//! Finds the pages that have the same bytes at the same offsets as a new one, as those of clones do, so that segments are stored once.
//!
//! A sketch only suggests a page. A segment is shared if its digest is equal. Must not know: when a backup counts.

use crate::error::Result;
use crate::format::{BackupId, Blob, Digest, Manifest, PackId, PackSize, Page, Sketch, Summary};
use crate::repository::Repository;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::rc::Rc;
use weft_types::SnapshotId;

/// For fewer segments it is not worth a request.
const LEAST_SEGMENTS: usize = 16;
const MOST_DONORS: usize = 3;
/// A page of this run cannot be read from the repository until its pack has arrived.
const RECENT_PAGES: usize = 256;
/// Beyond so many pages of other backups, memory counts for more than sharing: 32 TiB.
const MOST_PAGES: usize = 1 << 19;

/// Each of its places has a part of the lowest digest among an eighth of all possible ones. Zero: there is none.
pub(crate) fn sketch_of(digests: impl IntoIterator<Item = Digest>) -> Option<Sketch> {
    let (mut lowest, mut count) = ([None::<Digest>; 8], 0);
    for digest in digests {
        let place = &mut lowest[usize::from(digest[15] % 8)];
        *place = Some(place.map_or(digest, |other| other.min(digest)));
        count += 1;
    }
    (count >= LEAST_SEGMENTS)
        .then(|| lowest.map(|digest| digest.map_or(0, |digest| u16::from_le_bytes([digest[12], digest[13]]))))
}

/// Which other backups may lend segments.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lenders {
    /// Those from which snapshots of the volume were restored. A restored file can be a clone of the one that it replaces, and so is not new.
    Restored,
    /// Also the newest of each origin, for which all summaries are read.
    Newest,
}

#[derive(Default)]
pub(crate) struct Donors {
    /// By the index of a page in its file, and a place in its sketch with its value.
    pages: HashMap<(u64, u8, u16), Blob>,
    page_count: usize,
    recent: VecDeque<(Blob, Rc<Page>)>,
    snapshots: BTreeSet<SnapshotId>,
    has_parent: bool,
    lenders: Option<Lenders>,
    /// The packs of other backups that exist, each with a backup that names it.
    pub borrowed: BTreeMap<PackId, (PackSize, BackupId)>,
    /// Those that do not.
    pub absent: BTreeSet<PackId>,
}

fn keys_of(index: u64, sketch: Sketch) -> impl Iterator<Item = (u64, u8, u16)> {
    (0..).zip(sketch).filter(|(_, value)| *value != 0).map(move |(place, value)| (index, place, value))
}

impl Donors {
    /// For a volume that has these snapshots.
    pub fn beside(snapshots: &[SnapshotId]) -> Self {
        Self { snapshots: snapshots.iter().copied().collect(), ..Self::default() }
    }

    /// A page of this run.
    pub fn add(&mut self, index: u64, blob: Blob, sketch: Sketch, page: Page) {
        self.pages.extend(keys_of(index, sketch).map(|key| (key, blob)));
        self.recent.push_front((blob, Rc::new(page)));
        self.recent.truncate(RECENT_PAGES);
    }

    fn add_all(&mut self, manifest: &Manifest) {
        for (index, page) in manifest.pages() {
            self.page_count += 1;
            for key in page.sketch.into_iter().flat_map(|sketch| keys_of(index, sketch)) {
                self.pages.entry(key).or_insert(page.blob);
            }
        }
    }

    pub fn add_parent(&mut self, parent: &Manifest) {
        if !std::mem::replace(&mut self.has_parent, true) {
            self.add_all(parent);
        }
    }

    fn is_restored(&self, backup: BackupId) -> bool {
        self.snapshots.range(backup.marked()).next().is_some()
    }

    /// Whether the pack's lender is a backup from which a snapshot of the volume was restored.
    pub fn is_of_restored(&self, pack: PackId) -> bool {
        self.borrowed.get(&pack).is_some_and(|(_, lender)| self.is_restored(*lender))
    }

    /// Adds those that a sweep lists before `run`.
    pub async fn add_lenders(
        &mut self,
        repository: &Repository,
        run: BackupId,
        parent: Option<&Manifest>,
        wanted: Lenders,
    ) -> Result {
        if self.lenders >= Some(wanted) {
            return Ok(());
        }
        let has_restored = self.lenders.replace(wanted).is_some();
        let is_restored = |id| self.is_restored(id);
        let is_wanted =
            |id: &BackupId| id.milliseconds < run.milliseconds && (wanted == Lenders::Newest || is_restored(*id));
        let backups = repository.list_where(is_wanted).await?.backups;
        let newest: BTreeMap<_, &Summary> = backups.iter().map(|backup| (&backup.origin, backup)).collect();
        let restored = backups.iter().rev().filter(|backup| !has_restored && is_restored(backup.id));
        let lenders: Vec<&Summary> =
            restored.chain(newest.into_values().filter(|backup| !is_restored(backup.id))).collect();
        for lender in lenders.into_iter().filter(|lender| parent.is_none_or(|parent| parent.summary.id != lender.id)) {
            if self.page_count >= MOST_PAGES {
                break;
            }
            let manifest = match repository.manifest(lender.id).await {
                Err(error) if error.is_damage() => continue,
                manifest => manifest?,
            };
            self.add_all(&manifest);
            self.borrowed.extend(manifest.packs.into_iter().map(|(pack, size)| (pack, (size, lender.id))));
        }
        self.absent = repository.absent(self.borrowed.iter().map(|(pack, (size, _))| (*pack, *size))).await?;
        Ok(())
    }

    /// The most alike first, without `known`.
    pub async fn like(
        &self,
        repository: &Repository,
        index: u64,
        sketch: Sketch,
        known: Option<Blob>,
    ) -> Result<Vec<Rc<Page>>> {
        let mut votes = BTreeMap::<Blob, usize>::new();
        let blobs = keys_of(index, sketch).filter_map(|key| self.pages.get(&key)).filter(|blob| Some(**blob) != known);
        blobs.for_each(|blob| *votes.entry(*blob).or_default() += 1);
        let mut ranked: Vec<_> = votes.into_iter().collect();
        ranked.sort_by_key(|(_, votes)| std::cmp::Reverse(*votes));
        let mut pages = Vec::new();
        for (blob, _) in ranked.into_iter().take(MOST_DONORS) {
            match self.recent.iter().find(|(recent, _)| *recent == blob) {
                Some((_, page)) => pages.push(Rc::clone(page)),
                None => match repository.read_page(blob).await {
                    Err(error) if error.is_damage() => {}
                    page => pages.push(Rc::new(page?)),
                },
            }
        }
        Ok(pages)
    }
}
