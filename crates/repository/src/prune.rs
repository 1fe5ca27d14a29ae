//! Deletes backups, and sweeps the packs that no backup and no run needs (decision 0061).
//!
//! Guarantees: it takes no lock that a backup waits for, and may be killed or paused at any request. Any error stops it. What Weft has
//! not written it leaves alone.

use crate::error::{Error, Result};
use crate::format::{BackupId, COMMITS, DAMAGED, INTENTS, MANIFESTS, Origin, PACKS, PackId, SWEPT, Summary};
use crate::mutants::{Mutant, planted};
use crate::repository::{REQUESTS_AT_ONCE, Repository};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use jiff::Timestamp;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use weft_backup::Retention;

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

#[derive(Default, Serialize, Debug)]
pub struct Pruned {
    pub deleted_packs: usize,
    pub freed_bytes: u64,
}

/// The backups that `keep` does not retain, of each origin by itself. Those from after `now` neither go nor count.
#[must_use]
pub fn expired<'s>(
    backups: impl IntoIterator<Item = &'s Summary>,
    keep: &Retention,
    now: Timestamp,
) -> Vec<&'s Summary> {
    let mut series = BTreeMap::<&Origin, Vec<(Timestamp, &Summary)>>::new();
    for backup in backups {
        let taken = Timestamp::new(backup.taken.seconds, backup.taken.nanoseconds.cast_signed());
        series
            .entry(&backup.origin)
            .or_default()
            .extend(taken.ok().filter(|taken| *taken <= now).map(|taken| (taken, backup)));
    }
    let expired = series.into_values().flat_map(|backups| {
        let kept = keep.kept(&backups.iter().map(|(taken, _)| *taken).collect());
        backups.into_iter().filter(move |(taken, _)| !kept.contains(taken))
    });
    expired.map(|(_, backup)| backup).collect()
}

impl Repository {
    /// The backups of one origin, by the time of their snapshots.
    ///
    /// # Errors
    /// When the repository does not answer.
    pub async fn list_of(&self, origin: &Origin) -> Result<Vec<Summary>> {
        let listing = self.list_where(|id| id.path_tag == self.path_tag(origin)).await?;
        Ok(listing.backups.into_iter().filter(|backup| backup.origin == *origin).collect())
    }

    /// Deletes these backups, and then the packs that nothing needs.
    ///
    /// # Errors
    /// When a request fails or a manifest cannot be read. No pack is deleted on a guess.
    pub async fn prune(&self, backups: &[BackupId], sweep: Sweep, now: Timestamp) -> Result<Pruned> {
        let _alone = self.bucket.exclude_other_prunes()?;
        for id in backups {
            for prefix in [INTENTS, COMMITS, MANIFESTS] {
                self.bucket.delete(&id.name_in(prefix)).await?;
            }
        }
        if sweep == Sweep::IfDue && !self.is_sweep_due(now).await? {
            return Ok(Pruned::default());
        }
        self.give_up_old_runs(now).await?;
        self.delete_uncommitted().await?;
        let pruned = self.sweep().await?;
        [INTENTS, PACKS, MANIFESTS, COMMITS, DAMAGED]
            .into_iter()
            .for_each(|prefix| self.bucket.remove_left_overs(prefix));
        self.write(&format!("{SWEPT}/last"), &()).await.map(|()| pruned)
    }

    async fn is_sweep_due(&self, now: Timestamp) -> Result<bool> {
        let manifest_bytes: u64 = self.bucket.list(MANIFESTS).await?.iter().map(|manifest| manifest.bytes).sum();
        let is_recent = |seconds: i64| (now.as_second() - seconds).abs() < DAY_SECONDS;
        Ok(manifest_bytes <= CHEAP_SWEEP_BYTES
            || !self.bucket.list(SWEPT).await?.iter().any(|last| is_recent(last.modified_seconds)))
    }

    async fn give_up_old_runs(&self, now: Timestamp) -> Result {
        let is_old = |seconds: i64| now.as_second() - seconds > GIVE_UP_AFTER_SECONDS;
        for intent in self.bucket.list(INTENTS).await?.into_iter().filter(|intent| is_old(intent.modified_seconds)) {
            let Some(id) = BackupId::of_object(&intent.name) else { continue };
            if self.bucket.list(&id.name_in(PACKS)).await?.iter().all(|pack| is_old(pack.modified_seconds)) {
                self.bucket.delete(&intent.name).await?;
            }
        }
        Ok(())
    }

    /// A run writes its intent, its manifest and its marker in this order, and deletes the intent last. So a manifest that has neither
    /// in later listings will never count.
    async fn delete_uncommitted(&self) -> Result {
        let manifests = self.ids_in(MANIFESTS).await?;
        let intents = self.ids_in(INTENTS).await?;
        let markers = self.ids_in(COMMITS).await?;
        for id in manifests.iter().filter(|id| !intents.contains(id) && !markers.contains(id)) {
            self.bucket.delete(&id.name_in(MANIFESTS)).await?;
        }
        Ok(())
    }

    /// The order of the three listings is the safety rule. A listed pack had its intent then, and a run that has no intent later has its
    /// manifest. A manifest that the listing misses was written while its parent, which sorts before it, was still there.
    async fn sweep(&self) -> Result<Pruned> {
        let mut packs = self.bucket.list(PACKS).await?;
        let mut owners = self.ids_in(INTENTS).await?;
        let mut named = BTreeSet::new();
        for id in self.ids_in(MANIFESTS).await? {
            owners.insert(id);
            match self.manifest(id).await {
                Err(_) if planted(Mutant::SweepPastError) => {}
                Err(Error::Missing(_)) => return Err(Error::PruneRunning),
                manifest => named.extend(manifest?.packs.into_keys()),
            }
        }
        if planted(Mutant::ListPacksLast) {
            packs = self.bucket.list(PACKS).await?;
        }
        let is_needed = |pack: PackId| owners.contains(&pack.run) || named.contains(&pack);
        packs.retain(|listed| PackId::of_object(&listed.name).is_some_and(|pack| !is_needed(pack)));
        let deletions = stream::iter(&packs).map(|pack| self.bucket.delete(&pack.name));
        deletions.buffer_unordered(REQUESTS_AT_ONCE).try_collect::<()>().await?;
        for (name, note) in self.damage_notes().await? {
            let is_gone = match PackId::of_object(&note.object) {
                Some(pack) => !is_needed(pack),
                None => BackupId::of_object(&note.object).is_some_and(|id| !owners.contains(&id)),
            };
            if is_gone {
                self.bucket.delete(&name).await?;
            }
        }
        Ok(Pruned { deleted_packs: packs.len(), freed_bytes: packs.iter().map(|pack| pack.bytes).sum() })
    }
}
