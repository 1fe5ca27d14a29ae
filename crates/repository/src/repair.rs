//! Judges one object, and rewrites those that their parity or their twin can restore. Keeps the notes about damage.
//!
//! Guarantees: a repair writes only bytes that decrypt, so an object gets the contents that it had.

use crate::error::{Error, Result};
use crate::format::{BackupId, COMMITS, CONFIG, CONFIG_COPY, COPIES, DAMAGED, DamageNote, MAGIC, MANIFESTS, PackId};
use crate::packs::{self, Salvaged};
use crate::parity;
use crate::repository::Repository;
use crate::upload::aside;
use bytes::Bytes;
use std::collections::BTreeSet;

pub(crate) struct Condition {
    pub is_missing: bool,
    pub state: State,
}

pub(crate) enum State {
    Sound,
    /// With the object as it has to be.
    Repairable(Bytes),
    Lost,
}

pub(crate) fn note_name(object: &str) -> String {
    format!("{DAMAGED}/{}", &blake3::hash(object.as_bytes()).to_hex()[..32])
}

impl Repository {
    /// Its body, if that decrypts, and whether the object is intact.
    async fn body_of(&self, name: &str) -> Result<Option<(Vec<u8>, bool)>> {
        let object = match self.bucket.get(name).await {
            Err(Error::Damaged(_)) => return Ok(None),
            object => object?,
        };
        let (key, name) = (self.key.clone(), name.to_owned());
        aside(move || {
            if let Some(pack) = PackId::of_object(&name) {
                let Salvaged { body, is_sound, is_intact } = packs::salvage(&key, pack, object).ok()?;
                return is_sound.then_some((body, is_intact));
            }
            parity::recover(object.into()).filter(|(body, is_intact)| match &*name {
                CONFIG | CONFIG_COPY => *is_intact && body.starts_with(MAGIC),
                name => key.open(&name.replacen(COPIES, MANIFESTS, 1), body).is_some(),
            })
        })
        .await
    }

    /// An object that is lost by itself, made again from others.
    async fn rebuilt(&self, name: &str) -> Result<Option<Bytes>> {
        let protected = |body: Vec<u8>| Bytes::from(parity::protect(body));
        let (Some(id), Some((prefix, _))) = (BackupId::of_object(name), name.split_once('/')) else {
            return Ok([CONFIG, CONFIG_COPY].contains(&name).then(|| protected(self.config.to_vec())));
        };
        let found = match prefix {
            MANIFESTS => self.body_of(&id.name_in(COPIES)).await.map(|twin| twin.map(|(body, _)| protected(body))),
            COPIES => self.body_of(&id.name_in(MANIFESTS)).await.map(|twin| twin.map(|(body, _)| protected(body))),
            COMMITS => match self.manifest(id).await {
                // A run that was given up may have left it, and a sweep may have deleted its packs.
                Ok(manifest)
                    if !self.bucket.exists(name).await? && !self.absent(manifest.packs.clone()).await?.is_empty() =>
                {
                    Ok(None)
                }
                manifest => manifest.and_then(|manifest| self.sealed(name, &manifest.summary)).map(Some),
            },
            _ => Ok(None),
        };
        found.or_else(|error| if error.is_damage() { Ok(None) } else { Err(error) })
    }

    pub(crate) async fn condition_of(&self, name: &str) -> Result<Condition> {
        let body = self.body_of(name).await;
        let is_missing = matches!(body, Err(Error::Missing(_)));
        let state = match if is_missing { None } else { body? } {
            Some((_, true)) => State::Sound,
            Some((body, false)) => State::Repairable(parity::protect(body).into()),
            None => self.rebuilt(name).await?.map_or(State::Lost, State::Repairable),
        };
        Ok(Condition { is_missing, state })
    }

    /// Keys that may only read cannot leave a note, and still verify and restore.
    pub(crate) async fn note_damage(&self, object: &str, is_repairable: bool) {
        match self.write(&note_name(object), &DamageNote { object: object.to_owned(), is_repairable }).await {
            Ok(()) | Err(Error::InThePast) => {}
            Err(error) => tracing::error!(%error, object, "the next backup will not hear of this damage"),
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

    /// Returns whether the object is sound now.
    async fn repair(&self, name: &str) -> Result<bool> {
        let Condition { is_missing, state } = self.condition_of(name).await?;
        match state {
            State::Sound => Ok(true),
            State::Repairable(object) if is_missing || !self.bucket.access.is_append_only => {
                match self.bucket.put(name, object).await {
                    Err(Error::Denied { .. } | Error::Full) => Ok(false),
                    put => put.map(|()| true),
                }
            }
            _ => Ok(false),
        }
    }

    /// Rewrites the noted objects that can be repaired. Returns the packs that stay damaged, which no new backup may name.
    ///
    /// # Errors
    /// When the repository does not answer.
    pub(crate) async fn repair_noted(&self) -> Result<BTreeSet<PackId>> {
        let mut bad = BTreeSet::new();
        for (name, DamageNote { object, is_repairable }) in self.damage_notes().await? {
            // Which backups are whole is decided from the listings, for this one may have been deleted since the note.
            let is_of_backup = PackId::of_object(&object).is_none() && BackupId::of_object(&object).is_some();
            if is_of_backup && !self.bucket.exists(&object).await? {
                continue;
            }
            if is_repairable && !self.bucket.access.is_append_only && self.repair(&object).await? {
                self.bucket.tidy(&name).await?;
            } else {
                bad.extend(PackId::of_object(&object));
            }
        }
        Ok(bad)
    }

    /// Writes each copy and marker that is missing. That also gives the backups of earlier releases their copies.
    pub(crate) async fn complete(&self) -> Result {
        let (copies, census) = (self.ids_in(COPIES).await?, self.census().await?);
        let mut names: Vec<String> = census.unconfirmed().map(|id| id.name_in(COMMITS)).collect();
        for id in census.markers.keys().filter(|id| !census.tombstones.contains(id)) {
            let lacking = [(&census.manifests, MANIFESTS), (&copies, COPIES)]
                .into_iter()
                .filter(|(there, _)| !there.contains(id));
            names.extend(lacking.map(|(_, prefix)| id.name_in(prefix)));
        }
        for name in [CONFIG, CONFIG_COPY].map(str::to_owned).into_iter().chain(names) {
            self.repair(&name).await?;
        }
        Ok(())
    }

    /// Repairs all that is known to need it, as each backup does first.
    ///
    /// # Errors
    /// When the repository does not answer.
    pub async fn repair_all(&self) -> Result {
        self.complete().await?;
        self.repair_noted().await.map(drop)
    }
}
