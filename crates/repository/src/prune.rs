//! Deletes backups, and sweeps the packs that no backup and no run needs (decision 0061).
//!
//! Guarantees: it takes no lock that a backup waits for, and may be killed or paused at any request. Any error stops it. The absence of
//! an object is no reason to delete another: that takes a tombstone. What Weft has not written it leaves alone.

use crate::error::{Error, Result};
use crate::format::{
    BackupId, COMMITS, COPIES, DAMAGED, INTENTS, MANIFESTS, Origin, PACKS, PROTECTED, PackId, SWEPT, Summary,
    TOMBSTONES, Tombstone,
};
use crate::mutants::{Mutant, planted};
use crate::repository::{MANIFESTS_AT_ONCE, REQUESTS_AT_ONCE, Repository};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use jiff::Timestamp;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use weft_backup::{LongRetention, TimeOfDay};

const DAY_SECONDS: i64 = 24 * 3600;
/// A run that has written nothing for so long is given up. It is safe to be wrong: the run then fails.
const GIVE_UP_AFTER_SECONDS: i64 = 7 * DAY_SECONDS;
/// A sweep reads all manifests. While they are this small, that is not worth putting off.
const CHEAP_SWEEP_BYTES: u64 = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sweep {
    Always,
    /// In a large repository, once a day.
    IfDue,
}

/// What becomes of packs that no backup names and no deletion accounts for. Their backup's index may still be on its way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Strays {
    Keep,
    Delete,
}

#[derive(Default, Serialize, Debug)]
pub struct Pruned {
    pub deleted_packs: usize,
    pub deleted_bytes: u64,
    /// Zero unless the bucket is known to keep no versions.
    pub freed_bytes: u64,
    /// Of the packs that [`Strays::Keep`] has left.
    pub stray_bytes: u64,
    /// `None`: the keys may not ask.
    pub keeps_versions: Option<bool>,
}

/// The backups that `keep` does not retain, of each origin by itself. Protected ones and those from after `now` neither go nor count.
/// The newest one that lacks no data stays: see [`Repository::find_last_whole`].
#[must_use]
pub fn expired<'s>(
    backups: impl IntoIterator<Item = &'s Summary>,
    (keep, at): (&LongRetention, Option<&TimeOfDay>),
    now: Timestamp,
) -> Vec<&'s Summary> {
    let mut series = BTreeMap::<&Origin, Vec<(Timestamp, &Summary)>>::new();
    for backup in backups.into_iter().filter(|backup| !backup.is_protected) {
        let taken = Timestamp::new(backup.taken.seconds, backup.taken.nanoseconds.cast_signed());
        series
            .entry(&backup.origin)
            .or_default()
            .extend(taken.ok().filter(|taken| *taken <= now).map(|taken| (taken, backup)));
    }
    let expired = series.into_values().flat_map(|backups| {
        let mut kept = keep.0.kept(&backups.iter().map(|(taken, _)| *taken).collect(), at);
        let complete = backups.iter().filter(|(_, backup)| backup.facts.unreadable.is_empty() && !backup.is_damaged);
        kept.extend(complete.map(|(taken, _)| *taken).max().filter(|_| !planted(Mutant::ExpireLastComplete)));
        backups.into_iter().filter(move |(taken, _)| !kept.contains(taken))
    });
    expired.map(|(_, backup)| backup).collect()
}

impl Repository {
    /// Deletes these backups, and then the packs that nothing needs.
    ///
    /// # Errors
    /// When one is protected, a request fails or a manifest cannot be read. No pack is deleted on a guess.
    pub async fn prune(&self, backups: &[BackupId], sweep: Sweep, strays: Strays, now: Timestamp) -> Result<Pruned> {
        self.bucket.check_can_destroy()?;
        let _alone = self.bucket.exclude_other_prunes()?;
        if !backups.is_empty()
            && let Some(id) = self.ids_in(PROTECTED).await?.into_iter().find(|id| backups.contains(id))
        {
            return Err(Error::Protected(id.short()));
        }
        let mut released = BTreeSet::new();
        for id in backups {
            released.extend(self.erase(*id).await?);
        }
        if sweep == Sweep::IfDue && !self.is_sweep_due(now).await? {
            return Ok(Pruned::default());
        }
        let tombstones = self.erase_given_up(now, &mut released).await?;
        let mut pruned = self.sweep(&released, strays).await?;
        for id in tombstones {
            self.bucket.delete(&id.name_in(TOMBSTONES)).await?;
        }
        [INTENTS, PACKS, MANIFESTS, COPIES, COMMITS, TOMBSTONES, DAMAGED]
            .into_iter()
            .for_each(|prefix| self.bucket.remove_left_overs(prefix));
        pruned.keeps_versions = self.bucket.keeps_versions().await?;
        pruned.freed_bytes = if pruned.keeps_versions == Some(false) { pruned.deleted_bytes } else { 0 };
        unless_full(self.write(&format!("{SWEPT}/last"), &()).await).map(|()| pruned)
    }

    /// Deletes the index of a backup. Returns the runs whose packs it named.
    async fn erase(&self, id: BackupId) -> Result<BTreeSet<BackupId>> {
        let mut runs: BTreeSet<BackupId> = match self.packs_of(id).await {
            Err(error) if error.is_damage() => self.released_by(id).await?,
            packs => packs?.into_iter().map(|(pack, _)| pack.run).collect(),
        };
        runs.insert(id);
        let tombstone = Tombstone { runs };
        unless_full(self.write(&id.name_in(TOMBSTONES), &tombstone).await)?;
        for prefix in [INTENTS, COMMITS, COPIES, MANIFESTS] {
            self.bucket.delete(&id.name_in(prefix)).await?;
        }
        Ok(tombstone.runs)
    }

    async fn released_by(&self, id: BackupId) -> Result<BTreeSet<BackupId>> {
        match self.read::<Tombstone>(&id.name_in(TOMBSTONES)).await {
            Err(error) if error.is_damage() => Ok(BTreeSet::new()),
            tombstone => tombstone.map(|tombstone| tombstone.runs),
        }
    }

    async fn is_sweep_due(&self, now: Timestamp) -> Result<bool> {
        let manifest_bytes: u64 = self.bucket.list(MANIFESTS).await?.iter().map(|manifest| manifest.bytes).sum();
        let is_recent = |seconds: i64| (now.as_second() - seconds).abs() < DAY_SECONDS;
        Ok(manifest_bytes <= CHEAP_SWEEP_BYTES
            || !self.bucket.list(SWEPT).await?.iter().any(|last| is_recent(last.modified_seconds)))
    }

    /// Keys that cannot delete leave every intent behind.
    async fn end_old_runs(&self, now: Timestamp) -> Result {
        let intents = self.bucket.list(INTENTS).await?;
        if intents.is_empty() {
            return Ok(());
        }
        let (census, age) = (self.census().await?, |seconds: i64| now.as_second() - seconds);
        for intent in intents {
            let Some(id) = BackupId::of_object(&intent.name) else { continue };
            let is_old = |seconds: i64| age(seconds) > GIVE_UP_AFTER_SECONDS;
            match census.markers.get(&id) {
                // Right after its marker, a run looks for its intent once more.
                Some(committed) if age(*committed) <= DAY_SECONDS => {}
                Some(_) => self.bucket.delete(&intent.name).await?,
                None if census.tombstones.contains(&id) => self.bucket.delete(&intent.name).await?,
                None if is_old(intent.modified_seconds)
                    && self.bucket.list(&id.name_in(PACKS)).await?.iter().all(|pack| is_old(pack.modified_seconds)) =>
                {
                    unless_full(self.give_up(id).await)?;
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Finishes what tombstones have begun, and returns those that the sweep makes needless. A tombstone deletes no backup that has its
    /// marker: keys that only add objects can write one too.
    async fn erase_given_up(&self, now: Timestamp, released: &mut BTreeSet<BackupId>) -> Result<BTreeSet<BackupId>> {
        self.end_old_runs(now).await?;
        let census = self.census().await?;
        let is_over = |id: &BackupId| {
            !census.intents.contains(id) && (!census.markers.contains_key(id) || planted(Mutant::TombstoneBeatsMarker))
        };
        let unmarked = census.unmarked().filter(|_| planted(Mutant::EraseWithoutTombstone));
        let over: BTreeSet<BackupId> = census.tombstones.iter().copied().filter(is_over).chain(unmarked).collect();
        for id in &over {
            released.extend(if census.manifests.contains(id) {
                self.erase(*id).await?
            } else {
                self.released_by(*id).await?
            });
            released.insert(*id);
        }
        Ok(over)
    }

    /// The order of the first three listings is the safety rule. A listed pack had its intent then, and a run that has no intent later has
    /// its manifest. A manifest that the listing misses was written while its parent and its lenders, which sort before it, were still there.
    async fn sweep(&self, released: &BTreeSet<BackupId>, strays: Strays) -> Result<Pruned> {
        let mut packs = self.bucket.list(PACKS).await?;
        let mut owners = self.ids_in(INTENTS).await?;
        let (indexed, named) = self.backups_and_their_packs().await?;
        owners.extend(&indexed);
        if planted(Mutant::ListPacksLast) {
            packs = self.bucket.list(PACKS).await?;
        }
        let is_needed = |pack: PackId| owners.contains(&pack.run) || named.contains(&pack);
        let may_go =
            |run: BackupId| strays == Strays::Delete || released.contains(&run) || planted(Mutant::SweepStrays);
        let unneeded = packs.iter().filter_map(|listed| Some((PackId::of_object(&listed.name)?, listed)));
        let (doomed, kept): (Vec<_>, Vec<_>) =
            unneeded.filter(|(pack, _)| !is_needed(*pack)).partition(|(pack, _)| may_go(pack.run));
        let deletions = stream::iter(&doomed).map(|(_, listed)| self.bucket.delete(&listed.name));
        deletions.buffer_unordered(REQUESTS_AT_ONCE).try_collect::<()>().await?;
        for id in self.ids_in(COPIES).await?.into_iter().filter(|id| !owners.contains(id) && may_go(*id)) {
            // It may be that of a run that has begun since the listings.
            if !self.bucket.exists(&id.name_in(MANIFESTS)).await? {
                self.bucket.delete(&id.name_in(COPIES)).await?;
            }
        }
        for (name, note) in self.damage_notes().await? {
            let is_gone = match PackId::of_object(&note.object) {
                Some(pack) => !is_needed(pack),
                None => BackupId::of_object(&note.object).is_some_and(|id| !owners.contains(&id)),
            };
            if is_gone {
                self.bucket.delete(&name).await?;
            }
        }
        let [deleted_bytes, stray_bytes] =
            [&doomed, &kept].map(|packs| packs.iter().map(|(_, listed)| listed.bytes).sum());
        Ok(Pruned { deleted_packs: doomed.len(), deleted_bytes, stray_bytes, ..Pruned::default() })
    }

    /// The backups that have a manifest or a commit marker, and the packs that they name.
    async fn backups_and_their_packs(&self) -> Result<(BTreeSet<BackupId>, HashSet<PackId>)> {
        let mut indexed = self.ids_in(MANIFESTS).await?;
        let markers = self.ids_in(COMMITS).await?;
        indexed.extend(markers.iter().filter(|_| !planted(Mutant::SweepManifestsOnly)));
        let read = async |id: BackupId| match self.packs_of(id).await {
            Err(_) if planted(Mutant::SweepPastError) => Ok(Vec::new()),
            Err(Error::Missing(_)) if !self.bucket.exists(&id.name_in(COMMITS)).await? => Err(Error::PruneRunning),
            Err(error) if error.is_damage() => Err(Error::IndexLost(id.short())),
            packs => packs,
        };
        let (mut named, mut manifests) =
            (HashSet::new(), std::pin::pin!(stream::iter(indexed.clone()).map(read).buffered(MANIFESTS_AT_ONCE)));
        while let Some(manifest) = manifests.try_next().await? {
            named.extend(manifest.into_iter().map(|(pack, _)| pack));
        }
        Ok((indexed, named))
    }
}

/// A prune has to work in a repository that takes no further byte.
fn unless_full(written: Result) -> Result {
    if matches!(written, Err(Error::Full)) { Ok(()) } else { written }
}
