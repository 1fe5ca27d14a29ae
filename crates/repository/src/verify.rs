//! Finds missing and damaged objects, notes them in the repository, and repairs at the next run those that their parity can.
//!
//! Guarantees: a repair writes only bytes that decrypt, so an object gets the contents that it had. Needs no cluster.

use crate::error::{Error, Result};
use crate::format::{BackupId, COMMITS, CONFIG, DAMAGED, DamageNote, MANIFESTS, PACKS, PackId, PackSize};
use crate::repository::Repository;
use crate::upload::{Progress, aside};
use crate::{packs, parity};
use futures_util::stream::{self, StreamExt};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

const PACKS_AT_ONCE: usize = 3;

#[derive(Default, Serialize, Debug)]
pub struct Verdict {
    pub backups: usize,
    pub packs: usize,
    pub packs_read: usize,
    pub read_bytes: u64,
    pub damage: Vec<Damage>,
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

enum State {
    Sound,
    /// With the body that it had.
    Repairable(Vec<u8>),
    Lost,
    Missing,
}

fn note_name(object: &str) -> String {
    format!("{DAMAGED}/{}", &blake3::hash(object.as_bytes()).to_hex()[..32])
}

/// Day by day the window moves on by its own width, so 5 % cover everything in 20 days.
fn is_read_today(pack: PackId, percent: u8) -> bool {
    let day = jiff::Timestamp::now().as_second().div_euclid(24 * 3600);
    let place = i64::from(u16::from_le_bytes([pack.random[0], pack.random[1]]));
    (place - day * i64::from(percent)).rem_euclid(100) < i64::from(percent)
}

impl Repository {
    /// Checks that all packs of the backups exist, and decrypts `percent` of them. `only`: of this backup.
    ///
    /// # Errors
    /// When the repository does not answer. Damage is no error.
    pub async fn verify(&self, only: Option<BackupId>, percent: u8, progress: &Progress) -> Result<Verdict> {
        let mut verdict = Verdict::default();
        self.examine(CONFIG, &[], &mut verdict).await?;
        let mut needed = BTreeMap::<PackId, (PackSize, Vec<BackupId>)>::new();
        // A marker alone is a backup whose manifest is missing: an expired backup loses its marker first.
        for id in self.ids_in(COMMITS).await?.into_iter().filter(|id| only.is_none_or(|only| only == *id)) {
            verdict.backups += 1;
            for prefix in [COMMITS, MANIFESTS] {
                self.examine(&id.name_in(prefix), &[id], &mut verdict).await?;
            }
            match self.manifest(id).await {
                Err(error) if error.is_damage() => {}
                manifest => manifest?
                    .packs
                    .into_iter()
                    .for_each(|(pack, size)| needed.entry(pack).or_insert((size, Vec::new())).1.push(id)),
            }
        }
        let listed: BTreeMap<String, u64> =
            self.bucket.list(PACKS).await?.into_iter().map(|it| (it.name, it.bytes)).collect();
        verdict.packs = needed.len();
        needed.retain(|pack, (size, _)| {
            is_read_today(*pack, percent) || listed.get(&pack.name()) != Some(&size.object_bytes.into())
        });
        verdict.packs_read = needed.len();
        verdict.read_bytes = needed.values().map(|(size, _)| u64::from(size.object_bytes)).sum();
        progress.total_bytes.store(verdict.read_bytes, Ordering::Relaxed);
        let check = async |(pack, needs): (&PackId, _)| (pack.name(), self.state_of(&pack.name()).await, needs);
        let mut states = std::pin::pin!(
            stream::iter(needed.clone())
                .map(|(pack, needs)| async move { check((&pack, needs)).await })
                .buffered(PACKS_AT_ONCE)
        );
        while let Some((name, state, (size, backups))) = states.next().await {
            self.record(&name, &state?, &backups, &mut verdict).await?;
            for counter in [&progress.done_bytes, &progress.transferred_bytes] {
                counter.fetch_add(size.object_bytes.into(), Ordering::Relaxed);
            }
        }
        Ok(verdict)
    }

    async fn examine(&self, name: &str, backups: &[BackupId], verdict: &mut Verdict) -> Result {
        self.record(name, &self.state_of(name).await?, backups, verdict).await
    }

    async fn record(&self, name: &str, state: &State, backups: &[BackupId], verdict: &mut Verdict) -> Result {
        if matches!(state, State::Sound) {
            return Ok(());
        }
        // A prune may have run meanwhile.
        let left = self.ids_in(COMMITS).await?;
        let affected: Vec<String> = backups.iter().filter(|id| left.contains(id)).map(|id| id.short()).collect();
        if !affected.is_empty() || backups.is_empty() {
            let (missing, repairable) = (matches!(state, State::Missing), matches!(state, State::Repairable(_)));
            self.note_damage(name, repairable).await;
            verdict.damage.push(Damage { object: name.to_owned(), missing, repairable, backups: affected });
        }
        Ok(())
    }

    async fn state_of(&self, name: &str) -> Result<State> {
        let object = match self.bucket.get(name).await {
            Err(Error::Missing(_)) => return Ok(State::Missing),
            object => object?,
        };
        let (key, name) = (self.key.clone(), name.to_owned());
        aside(move || {
            let Some((body, is_intact)) = parity::recover(object.into()) else { return State::Lost };
            let decrypts = match PackId::of_object(&name) {
                Some(pack) => packs::is_sound(&key, pack, &body),
                // The repository was opened with it.
                None => name == CONFIG || key.open(&name, &body).is_some(),
            };
            match (decrypts, is_intact) {
                (true, true) => State::Sound,
                (true, false) => State::Repairable(body),
                (false, _) => State::Lost,
            }
        })
        .await
    }

    /// Keys that may only read cannot leave a note, and still verify and restore.
    pub(crate) async fn note_damage(&self, object: &str, is_repairable: bool) {
        if let Err(error) =
            self.write(&note_name(object), &DamageNote { object: object.to_owned(), is_repairable }).await
        {
            tracing::error!(%error, object, "the next backup will not hear of this damage");
        }
    }

    pub(crate) async fn damage_notes(&self) -> Result<Vec<(String, DamageNote)>> {
        let mut notes = Vec::new();
        for listed in self.bucket.list(DAMAGED).await? {
            match self.read(&listed.name).await {
                Err(error) if error.is_damage() => {}
                note => notes.push((listed.name, note?)),
            }
        }
        Ok(notes)
    }

    /// Rewrites the noted objects that can be repaired. Returns the packs that cannot, which no new backup may name.
    pub(crate) async fn repair_noted(&self) -> Result<BTreeSet<PackId>> {
        let mut lost = BTreeSet::new();
        for (name, DamageNote { object, is_repairable }) in self.damage_notes().await? {
            match if is_repairable { self.state_of(&object).await? } else { State::Lost } {
                State::Sound => {}
                State::Repairable(body) => self.bucket.put(&object, parity::protect(body).into()).await?,
                State::Lost | State::Missing => {
                    lost.extend(PackId::of_object(&object));
                    continue;
                }
            }
            self.bucket.delete(&name).await?;
        }
        Ok(lost)
    }
}
