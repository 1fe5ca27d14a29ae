//! Creates and opens a repository, and reads and writes the objects that are not packs.
//!
//! Guarantees: the key of an existing repository is never replaced; what is read was decrypted, so it is what was written.

use crate::bucket::{Bucket, Location};
use crate::error::{Error, Result};
use crate::format::{BackupId, COMMITS, CONFIG, MAGIC, MANIFESTS, MAX_INDEX_BYTES, Manifest, Summary, VERSION};
use crate::keys::{self, Cost, RepositoryKey, WrappedKey};
use crate::mutants::{Mutant, planted};
use crate::parity;
use futures_util::stream::{self, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;

/// Small objects that are read or deleted at a time.
pub(crate) const REQUESTS_AT_ONCE: usize = 16;

#[derive(Clone)]
pub struct Repository {
    pub(crate) bucket: Bucket,
    pub(crate) key: RepositoryKey,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Opened {
    Created,
    Existing,
}

#[derive(Default)]
pub struct Listing {
    /// By the time of their snapshots.
    pub backups: Vec<Summary>,
    /// Backups whose summary is damaged beyond repair.
    pub unreadable: Vec<BackupId>,
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>> {
    keys::compress(&postcard::to_stdvec(value).map_err(|why| Error::store("encode an index", why))?)
}

pub(crate) fn decode<T: DeserializeOwned>(frame: &[u8]) -> Option<T> {
    postcard::from_bytes(&keys::expand(frame, MAX_INDEX_BYTES)?).ok()
}

impl Repository {
    /// Opens the repository that is there, or creates one.
    ///
    /// # Errors
    /// As [`Repository::open`].
    pub async fn init(location: &Location, passphrase: &str) -> Result<(Self, Opened)> {
        Self::init_in(Bucket::open(location)?, &location.to_string(), passphrase, Cost::USUAL).await
    }

    pub(crate) async fn init_in(bucket: Bucket, place: &str, passphrase: &str, cost: Cost) -> Result<(Self, Opened)> {
        match Self::open_in(bucket.clone(), place, passphrase).await {
            Err(Error::NoRepository(_)) => {}
            opened => return Ok((opened?, Opened::Existing)),
        }
        let wrapped = postcard::to_stdvec(&WrappedKey::generate(passphrase, cost)?);
        let wrapped = wrapped.map_err(|why| Error::store("encode the key", why))?;
        bucket.put_new(CONFIG, parity::protect([&MAGIC[..], &VERSION.to_le_bytes(), &wrapped].concat()).into()).await?;
        // Another machine may have been faster.
        Ok((Self::open_in(bucket, place, passphrase).await?, Opened::Created))
    }

    /// # Errors
    /// When it cannot be reached, there is none, or the passphrase is wrong.
    pub async fn open(location: &Location, passphrase: &str) -> Result<Self> {
        Self::open_in(Bucket::open(location)?, &location.to_string(), passphrase).await
    }

    pub(crate) async fn open_in(bucket: Bucket, place: &str, passphrase: &str) -> Result<Self> {
        let object = match bucket.get(CONFIG).await {
            Err(Error::Missing(_)) if bucket.list(MANIFESTS).await?.is_empty() => {
                return Err(Error::NoRepository(place.to_owned()));
            }
            Err(Error::Missing(_)) => return Err(Error::KeyMissing(place.to_owned())),
            object => object?,
        };
        let damaged = || {
            Error::BadLocation(format!(
                "the object `config` of {place} is damaged or not Weft's: restore it, or choose an empty place"
            ))
        };
        let (body, _) = parity::recover(object.into()).ok_or_else(damaged)?;
        let (version, wrapped) = body.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk).ok_or_else(damaged)?;
        if u32::from_le_bytes(*version) != VERSION {
            return Err(Error::UnknownVersion(u32::from_le_bytes(*version)));
        }
        let wrapped: WrappedKey = postcard::from_bytes(wrapped).map_err(|_| damaged())?;
        Ok(Self { bucket, key: wrapped.unwrap_with(passphrase)? })
    }

    pub(crate) async fn write(&self, name: &str, value: &impl Serialize) -> Result {
        self.bucket.put(name, parity::protect(self.key.seal(name, encode(value)?)?).into()).await
    }

    pub(crate) async fn read<T: DeserializeOwned>(&self, name: &str) -> Result<T> {
        let body = parity::recover(self.bucket.get(name).await?.into());
        body.and_then(|(body, _)| decode(&self.key.open(name, &body)?)).ok_or_else(|| Error::Damaged(name.to_owned()))
    }

    pub(crate) async fn manifest(&self, id: BackupId) -> Result<Manifest> {
        self.read(&id.name_in(MANIFESTS)).await
    }

    pub(crate) async fn ids_in(&self, prefix: &str) -> Result<BTreeSet<BackupId>> {
        Ok(self.bucket.list(prefix).await?.iter().filter_map(|object| BackupId::of_object(&object.name)).collect())
    }

    pub(crate) async fn committed(&self) -> Result<BTreeSet<BackupId>> {
        let (markers, manifests) = (self.ids_in(COMMITS).await?, self.ids_in(MANIFESTS).await?);
        Ok(if planted(Mutant::CountWithoutMarker) { manifests } else { &markers & &manifests })
    }

    /// # Errors
    /// When the repository does not answer.
    pub async fn list(&self) -> Result<Listing> {
        self.list_where(|_| true).await
    }

    /// The backup with this short id, also if it is damaged.
    ///
    /// # Errors
    /// When the repository does not answer.
    pub async fn find(&self, short: &str) -> Result<Option<BackupId>> {
        Ok(self.ids_in(COMMITS).await?.into_iter().rfind(|id| id.short().eq_ignore_ascii_case(short)))
    }

    pub(crate) async fn list_where(&self, is_wanted: impl Fn(&BackupId) -> bool) -> Result<Listing> {
        let read = async |id: BackupId| match self.read(&id.name_in(COMMITS)).await {
            // The manifest has the same summary.
            Err(error) if error.is_damage() => (id, self.manifest(id).await.map(|manifest| manifest.summary)),
            summary => (id, summary),
        };
        let ids = self.committed().await?.into_iter().filter(is_wanted);
        let mut listing = Listing::default();
        for (id, summary) in stream::iter(ids).map(read).buffered(REQUESTS_AT_ONCE).collect::<Vec<_>>().await {
            match summary {
                // It has expired since the listing.
                Err(Error::Missing(_)) => {}
                Err(Error::Damaged(_)) => listing.unreadable.push(id),
                summary => listing.backups.push(summary?),
            }
        }
        listing.backups.sort_by_key(|backup| (backup.taken.seconds, backup.taken.nanoseconds, backup.id));
        Ok(listing)
    }
}
