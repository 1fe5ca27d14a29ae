//! Creates and opens a repository, and reads and writes the objects that are not packs.
//!
//! Guarantees: the key of an existing repository is never replaced; what is read was decrypted, so it is what was written.

use crate::bucket::{Access, Bucket, Location, Powers};
use crate::error::{Error, Result};
use crate::extension::{Extended, decode, decode_packs, encode};
use crate::format::{
    BackupId, COMMITS, CONFIG, CONFIG_COPY, COPIES, MAGIC, MANIFESTS, Manifest, PACKS, PackId, PackSize, VERSION,
};
use crate::keys::{Cost, RepositoryKey, WrappedKey};
use crate::parity;
use crate::upload::aside;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::Mutex;

/// Small objects that are read or deleted at a time.
pub(crate) const REQUESTS_AT_ONCE: usize = 16;
pub(crate) const MANIFESTS_AT_ONCE: usize = 4;

#[derive(Clone)]
pub struct Repository {
    pub(crate) bucket: Bucket,
    pub(crate) key: RepositoryKey,
    /// The body from which the key came.
    pub(crate) config: Bytes,
    /// The last damaged pack, as far as it could be repaired. One at a time is fetched whole.
    pub(crate) salvaged: Arc<Mutex<Option<(PackId, Bytes)>>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Opened {
    Created,
    Existing,
}

fn config_of(wrapped: &WrappedKey) -> Result<Bytes> {
    let wrapped = postcard::to_vec(wrapped).map_err(|why| Error::store("encode the key", why))?;
    Ok(parity::protect([&MAGIC[..], &VERSION.to_le_bytes(), &wrapped].concat()).into())
}

/// The key in one of the two objects that hold it, and the object's body.
async fn key_in(bucket: &Bucket, name: &str, passphrase: &str) -> Result<(RepositoryKey, Bytes)> {
    let damaged = || Error::Damaged(name.to_owned());
    let (body, is_intact) = parity::recover(bucket.get(name).await?.into()).ok_or_else(damaged)?;
    let (version, wrapped) = body.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk).ok_or_else(damaged)?;
    let key = match u32::from_le_bytes(*version) {
        VERSION => postcard::from_bytes::<WrappedKey>(wrapped).map_err(|_| damaged())?.unwrap_with(passphrase),
        other => Err(Error::UnknownVersion(other)),
    };
    Ok((key.map_err(|error| if is_intact { error } else { damaged() })?, body.into()))
}

impl Repository {
    /// Opens the repository that is there, or creates one.
    ///
    /// # Errors
    /// As [`Repository::open`].
    pub async fn init(location: &Location, passphrase: &str, access: Access) -> Result<(Self, Opened)> {
        Self::init_in(Bucket::open(location, access).await?, &location.to_string(), passphrase, Cost::USUAL).await
    }

    pub(crate) async fn init_in(bucket: Bucket, place: &str, passphrase: &str, cost: Cost) -> Result<(Self, Opened)> {
        match Self::open_in(bucket.clone(), place, passphrase).await {
            Err(Error::NoRepository(_)) => {}
            opened => return Ok((opened?, Opened::Existing)),
        }
        bucket.put_new(CONFIG, config_of(&WrappedKey::generate(passphrase, cost)?)?).await?;
        // Another machine may have been faster.
        let repository = Self::open_in(bucket, place, passphrase).await?;
        repository.bucket.put_new(CONFIG_COPY, parity::protect(repository.config.to_vec()).into()).await?;
        Ok((repository, Opened::Created))
    }

    /// # Errors
    /// When it cannot be reached, there is none, or the passphrase is wrong.
    pub async fn open(location: &Location, passphrase: &str, access: Access) -> Result<Self> {
        Self::open_in(Bucket::open(location, access).await?, &location.to_string(), passphrase).await
    }

    pub(crate) async fn open_in(bucket: Bucket, place: &str, passphrase: &str) -> Result<Self> {
        let first = key_in(&bucket, CONFIG, passphrase).await;
        let is_missing = matches!(first, Err(Error::Missing(_)));
        let found = match first {
            Err(error) if error.is_damage() => key_in(&bucket, CONFIG_COPY, passphrase).await,
            found => found,
        };
        match found {
            Ok((key, config)) => Ok(Self { bucket: bucket.opened(), key, config, salvaged: Arc::default() }),
            Err(Error::Missing(_)) if is_missing => {
                for prefix in [MANIFESTS, COMMITS, PACKS] {
                    if bucket.list(prefix).await?.iter().any(|object| BackupId::of_object(&object.name).is_some()) {
                        return Err(Error::KeyMissing(place.to_owned()));
                    }
                }
                Err(match bucket.access.as_of {
                    Some(time) => {
                        Error::BadLocation(format!("{place} held no repository at {time}: give --as-of another time"))
                    }
                    None => Error::NoRepository(place.to_owned()),
                })
            }
            Err(error) if error.is_damage() => Err(Error::BadLocation(format!(
                "the object `config` of {place} is damaged or not Weft's: restore it, read a versioned bucket with --as-of, or \
                 choose an empty place"
            ))),
            Err(error) => Err(error),
        }
    }

    /// The same for a repository and its copies, wherever they are.
    #[must_use]
    pub fn identity(&self) -> String {
        self.key.identity()
    }

    /// # Errors
    /// When the keys cannot even add an object.
    pub async fn powers(&self) -> Result<Powers> {
        self.bucket.powers().await
    }

    /// For a new repository: whether its place keeps versions of the backups of a deleted one.
    pub async fn has_predecessor(&self) -> bool {
        self.bucket.has_versions_in(COMMITS).await
    }

    /// The key stays the same. Until the last request the old passphrase holds.
    ///
    /// # Errors
    /// When objects cannot be replaced.
    pub async fn change_passphrase(&self, passphrase: &str) -> Result {
        self.bucket.check_can_destroy()?;
        let config = config_of(&WrappedKey::of(&self.key, passphrase, Cost::USUAL)?)?;
        self.bucket.put(CONFIG_COPY, config.clone()).await?;
        self.bucket.put(CONFIG, config).await
    }

    pub(crate) fn sealed(&self, name: &str, value: &impl Extended) -> Result<Bytes> {
        Ok(parity::protect(self.key.seal(name, encode(value)?)?).into())
    }

    pub(crate) async fn write(&self, name: &str, value: &impl Extended) -> Result {
        self.bucket.put(name, self.sealed(name, value)?).await
    }

    pub(crate) async fn read<T: Extended + Send + 'static>(&self, name: &str) -> Result<T> {
        self.read_as(name, name, decode).await
    }

    /// `sealed_as` is the name from which the object's key follows.
    async fn read_as<T: Send + 'static>(
        &self,
        name: &str,
        sealed_as: &str,
        decode: fn(&[u8]) -> Option<T>,
    ) -> Result<T> {
        let (object, key, sealed_as) = (self.bucket.get(name).await?, self.key.clone(), sealed_as.to_owned());
        let open = move || decode(&key.open(&sealed_as, &parity::recover(object.into())?.0)?);
        aside(open).await?.ok_or_else(|| Error::Damaged(name.to_owned()))
    }

    /// From whichever of its two copies can be read. It is missing only if both are.
    async fn index<T: Send + 'static>(&self, id: BackupId, decode: fn(&[u8]) -> Option<T>) -> Result<T> {
        let name = id.name_in(MANIFESTS);
        match self.read_as(&name, &name, decode).await {
            Err(error) if error.is_damage() => match self.read_as(&id.name_in(COPIES), &name, decode).await {
                Err(Error::Missing(_)) => Err(error),
                copy => copy,
            },
            read => read,
        }
    }

    pub(crate) async fn manifest(&self, id: BackupId) -> Result<Manifest> {
        self.index(id, decode).await
    }

    /// In the order of their ids, and without their used bytes.
    pub(crate) async fn packs_of(&self, id: BackupId) -> Result<Vec<(PackId, PackSize)>> {
        self.index(id, decode_packs).await
    }

    pub(crate) async fn ids_in(&self, prefix: &str) -> Result<BTreeSet<BackupId>> {
        Ok(self.bucket.list(prefix).await?.iter().filter_map(|object| BackupId::of_object(&object.name)).collect())
    }
}
