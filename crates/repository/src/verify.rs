//! Finds missing and damaged objects and the backups that need them, and notes them in the repository for the next run.
//!
//! Guarantees: an object that could not be looked at is an error, and never counts as sound. Needs no cluster.

use crate::error::{Error, Result};
use crate::format::{
    BackupId, COMMITS, CONFIG, CONFIG_COPY, COPIES, MANIFESTS, Origin, PACKS, PackId, PackSize, Summary, VERIFIED,
};
use crate::mutants::{Mutant, planted};
use crate::repair::{Condition, State, note_name};
use crate::repository::{MANIFESTS_AT_ONCE, Repository};
use crate::upload::Progress;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use jiff::Timestamp;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::pin;
use std::sync::atomic::Ordering;

const PACKS_AT_ONCE: usize = 4;

#[derive(Default, Serialize, Debug)]
pub struct Verdict {
    pub backups: usize,
    pub packs: usize,
    pub packs_read: usize,
    pub read_bytes: u64,
    pub damage: Vec<Damage>,
    /// The short ids of the backups that lack data which the volume could not read.
    pub incomplete: Vec<String>,
}

#[derive(Serialize, Debug)]
pub struct Damage {
    pub object: String,
    pub missing: bool,
    /// Then a restore works all the same.
    pub repairable: bool,
    /// The short ids of those that need the object.
    pub backups: Vec<String>,
}

#[derive(Clone, Copy)]
pub enum Scope<'a> {
    All,
    Backup(BackupId),
    Origin(&'a Origin),
}

/// The packs that are read: `count` of `of` equal parts, from the part `first` on and round again.
#[derive(Clone, Copy, Debug)]
pub struct Share {
    pub first: u16,
    pub count: u16,
    pub of: u16,
}

impl Share {
    /// Day by day it moves on by its own width, so 5 % cover everything in 20 days.
    #[must_use]
    pub fn of_today(percent: u8) -> Self {
        let day = Timestamp::now().as_second().div_euclid(24 * 3600);
        Self { first: (day * i64::from(percent)).rem_euclid(100) as u16, count: percent.into(), of: 100 }
    }

    fn holds(self, pack: PackId) -> bool {
        let place = i64::from(crc32c::crc32c(&pack.random));
        (place - i64::from(self.first)).rem_euclid(self.of.into()) < i64::from(self.count)
    }
}

impl Repository {
    /// Checks that all packs of the backups exist, and decrypts a share of them.
    ///
    /// # Errors
    /// When the repository does not answer, disappears, or has packs and no backup. Damage is no error.
    pub async fn verify(&self, scope: Scope<'_>, share: Share, progress: &Progress) -> Result<Verdict> {
        let (began, mut verdict) = (Timestamp::now(), Verdict::default());
        let mut found = BTreeMap::<String, Condition>::new();
        let (ids, noted) = (self.ids_within(scope).await?, self.damage_notes().await?);
        let noted: BTreeSet<String> = noted.into_iter().map(|(_, note)| note.object).collect();
        let mut examined = async |name: String, condition: Condition| {
            match condition.state {
                State::Sound if noted.contains(&name) => self.bucket.tidy(&note_name(&name)).await?,
                State::Sound => {}
                // The next run writes it, and no backup depends on it.
                _ if condition.is_missing && name.starts_with(COPIES) => {}
                State::Repairable(_) => {
                    drop(found.insert(name, Condition { state: State::Repairable(Default::default()), ..condition }))
                }
                State::Lost => drop(found.insert(name, condition)),
            }
            Ok::<_, Error>(())
        };
        let of_backups = ids.iter().flat_map(|id| [COMMITS, MANIFESTS, COPIES].map(|prefix| id.name_in(prefix)));
        let examine = async |name: String| self.condition_of(&name).await.map(|condition| (name, condition));
        let indexes = stream::iter([CONFIG, CONFIG_COPY].map(str::to_owned).into_iter().chain(of_backups));
        let mut indexes = pin!(indexes.map(examine).buffered(MANIFESTS_AT_ONCE));
        while let Some((name, condition)) = indexes.try_next().await? {
            examined(name, condition).await?;
        }

        let mut needed = HashMap::<PackId, PackSize>::new();
        self.for_packs_of(&ids, |_, packs| needed.extend(packs)).await?;
        let absent = self.absent(needed.iter().map(|(pack, size)| (*pack, *size))).await?;
        (verdict.backups, verdict.packs) = (ids.len(), needed.len());
        needed.retain(|pack, _| {
            share.holds(*pack) || absent.contains(pack) || (!noted.is_empty() && noted.contains(&pack.name()))
        });
        verdict.packs_read = needed.len();
        verdict.read_bytes = needed.values().map(|size| u64::from(size.object_bytes)).sum();
        progress.total_bytes.store(verdict.read_bytes, Ordering::Relaxed);
        let check = async |(pack, size): (PackId, PackSize)| examine(pack.name()).await.map(|found| (found, size));
        let mut packs = pin!(stream::iter(BTreeMap::from_iter(needed)).map(check).buffered(PACKS_AT_ONCE));
        while let Some(((name, condition), size)) = packs.try_next().await? {
            examined(name, condition).await?;
            for counter in [&progress.done_bytes, &progress.transferred_bytes] {
                counter.fetch_add(size.object_bytes.into(), Ordering::Relaxed);
            }
        }

        verdict.damage = self.damage_of(found, scope).await?;
        let backups = self.list_where(|id| ids.contains(id)).await?.backups.into_iter();
        verdict.incomplete = backups.filter(|one| !one.facts.unreadable.is_empty()).map(|one| one.id.short()).collect();
        if !planted(Mutant::VerifyVanished) && self.has_vanished(&ids, scope).await? {
            return Err(Error::Vanished);
        }
        if matches!(scope, Scope::All)
            && share.count >= share.of
            && verdict.damage.iter().all(|damage| damage.repairable)
        {
            // It only tells the schedules, and keys that may only read still verify.
            let _ = self.write(&format!("{VERIFIED}/{:012}", began.as_second()), &()).await;
        }
        Ok(verdict)
    }

    /// The damage of a backup that is no longer listed is not reported, as a prune may have deleted it. But retention leaves the key
    /// and a backup.
    async fn has_vanished(&self, before: &BTreeSet<BackupId>, scope: Scope<'_>) -> Result<bool> {
        let has_key = self.bucket.exists(CONFIG).await? || self.bucket.exists(CONFIG_COPY).await?;
        Ok(!has_key || (!before.is_empty() && self.ids_within(scope).await?.is_empty()))
    }

    async fn ids_within(&self, scope: Scope<'_>) -> Result<BTreeSet<BackupId>> {
        let census = self.census().await?;
        let mut ids = census.backups();
        match scope {
            Scope::Backup(only) => ids.retain(|id| *id == only),
            Scope::Origin(origin) => {
                let tags = self.path_tags(origin);
                ids.retain(|id| tags.contains(&id.path_tag));
                for other in
                    self.list_where(|id| ids.contains(id)).await?.backups.iter().filter(|one| one.origin != *origin)
                {
                    ids.remove(&other.id);
                }
            }
            Scope::All if ids.is_empty() && census.intents.is_empty() && census.tombstones.is_empty() => {
                if self.bucket.list(PACKS).await?.iter().any(|listed| PackId::of_object(&listed.name).is_some()) {
                    let cause = "it has data and no index; finish copying `manifests` and `commits`, or put them back";
                    return Err(Error::store("verify the repository", cause));
                }
            }
            Scope::All => {}
        }
        Ok(ids)
    }

    /// Leaves out the backups whose index is lost.
    async fn for_packs_of(
        &self,
        ids: &BTreeSet<BackupId>,
        mut take: impl FnMut(BackupId, Vec<(PackId, PackSize)>),
    ) -> Result {
        let read = async |id: &BackupId| (*id, self.packs_of(*id).await);
        let mut manifests = pin!(stream::iter(ids).map(read).buffered(MANIFESTS_AT_ONCE));
        while let Some((id, packs)) = manifests.next().await {
            match packs {
                Err(error) if error.is_damage() => {}
                packs => take(id, packs?),
            }
        }
        Ok(())
    }

    /// For each of these objects, the backups that need it. A prune may have run meanwhile, so they are listed again.
    async fn needing(
        &self,
        objects: impl Iterator<Item = &String>,
        scope: Scope<'_>,
    ) -> Result<BTreeMap<String, Vec<BackupId>>> {
        let mut needing: BTreeMap<String, Vec<BackupId>> = objects.map(|name| (name.clone(), Vec::new())).collect();
        if needing.is_empty() {
            return Ok(needing);
        }
        let (ids, mut packs) = (self.ids_within(scope).await?, HashMap::new());
        for (name, backups) in &mut needing {
            match PackId::of_object(name) {
                Some(pack) => drop(packs.insert(pack, backups)),
                None => backups.extend(BackupId::of_object(name).filter(|id| ids.contains(id))),
            }
        }
        if !packs.is_empty() {
            let note = |id, named: Vec<(PackId, PackSize)>| {
                for (pack, _) in named {
                    packs.get_mut(&pack).into_iter().for_each(|backups| backups.push(id));
                }
            };
            self.for_packs_of(&ids, note).await?;
        }
        Ok(needing)
    }

    async fn damage_of(&self, found: BTreeMap<String, Condition>, scope: Scope<'_>) -> Result<Vec<Damage>> {
        let (needing, mut damage) = (self.needing(found.keys(), scope).await?, Vec::new());
        for ((object, condition), backups) in found.into_iter().zip(needing.into_values()) {
            if !backups.is_empty() || BackupId::of_object(&object).is_none() {
                let repairable = matches!(condition.state, State::Repairable(_));
                // A listing shows which indexes are missing, and a run writes them again.
                if !(repairable && condition.is_missing) {
                    self.note_damage(&object, repairable).await;
                }
                let backups = backups.into_iter().map(BackupId::short).collect();
                damage.push(Damage { object, missing: condition.is_missing, repairable, backups });
            }
        }
        Ok(damage)
    }

    /// Marks the backups that need an object which is known to be lost.
    ///
    /// # Errors
    /// When the repository does not answer.
    pub async fn mark_damaged(&self, backups: &mut [Summary]) -> Result {
        let damaged = self.known_damaged(Scope::All).await?;
        backups.iter_mut().for_each(|backup| backup.is_damaged |= damaged.contains(&backup.id));
        Ok(())
    }

    /// Goes back from the newest backup of each origin to one whose packs all exist and are not known to be lost, and marks those that it
    /// passes. Before a prune, so that it keeps one that restores.
    ///
    /// # Errors
    /// When the repository does not answer.
    pub async fn find_last_whole(&self, backups: &mut [Summary]) -> Result {
        let notes = self.damage_notes().await?.into_iter().filter(|(_, note)| !note.is_repairable);
        let (lost, mut found): (BTreeSet<PackId>, _) =
            (notes.filter_map(|(_, note)| PackId::of_object(&note.object)).collect(), BTreeSet::new());
        for backup in
            backups.iter_mut().rev().filter(|backup| backup.facts.unreadable.is_empty() && !backup.is_protected)
        {
            if found.contains(&backup.origin) {
                continue;
            }
            backup.is_damaged = match self.packs_of(backup.id).await {
                Err(error) if error.is_damage() => true,
                Ok(packs) if packs.iter().any(|(pack, _)| lost.contains(pack)) => true,
                packs => !self.absent(packs?).await?.is_empty(),
            } && !planted(Mutant::ExpireOnTrust);
            found.extend((!backup.is_damaged).then(|| backup.origin.clone()));
        }
        Ok(())
    }

    async fn known_damaged(&self, scope: Scope<'_>) -> Result<BTreeSet<BackupId>> {
        let mut notes = self.damage_notes().await?;
        notes.retain(|(_, note)| !note.is_repairable);
        Ok(self.needing(notes.iter().map(|(_, note)| &note.object), scope).await?.into_values().flatten().collect())
    }

    /// The backups of an origin that need an object which is known to be lost.
    pub(crate) async fn damaged_of(&self, origin: &Origin) -> Result<BTreeSet<BackupId>> {
        let damaged = self.known_damaged(Scope::Origin(origin)).await?;
        let tags = self.path_tags(origin);
        let unreadable = self.list_where(|id| tags.contains(&id.path_tag)).await?.unreadable;
        Ok(damaged.into_iter().chain(unreadable).collect())
    }

    /// When the last verification of everything began that found nothing lost.
    pub(crate) async fn verified_seconds(&self, now: Timestamp) -> Result<Option<i64>> {
        let all = self.bucket.list(VERIFIED).await?;
        let times = all.iter().filter_map(|listed| listed.name.rsplit('/').next()?.parse::<i64>().ok());
        Ok(times.filter(|seconds| *seconds <= now.as_second()).max())
    }
}
