//! Compression and encryption: the repository's key under its passphrase, and one key for each object.
//!
//! Guarantees: an object's key follows from its name and from random bytes that no other object has, so no key and nonce are used twice
//! and no object passes for another. Must not know: which objects there are.

use crate::error::{Error, Result};
use crate::format::Digest;
use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use std::io::Read;

const ZSTD_LEVEL: i32 = 3;
pub(crate) const TAG_BYTES: usize = 16;
const SALT_BYTES: usize = 32;
/// No setting in a bucket makes a machine give more than this to Argon2.
const MAX_COST: Cost = Cost { memory_kib: 1 << 20, passes: 16 };

pub(crate) fn random<const BYTES: usize>() -> Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|why| Error::store("get random bytes", why))?;
    Ok(bytes)
}

/// A zstd frame. Data that do not compress grow by a dozen bytes.
pub(crate) fn compress(bytes: &[u8]) -> Result<Vec<u8>> {
    thread_local! {
        static CONTEXT: std::cell::RefCell<zstd::bulk::Compressor<'static>> = std::cell::RefCell::default();
    }
    CONTEXT
        .with_borrow_mut(|context| context.set_compression_level(ZSTD_LEVEL).and_then(|()| context.compress(bytes)))
        .map_err(|why| Error::store("compress", why))
}

pub(crate) fn expand(frame: &[u8], max_bytes: usize) -> Option<Vec<u8>> {
    let announced_bytes = zstd::zstd_safe::get_frame_content_size(frame).ok().flatten().unwrap_or(0);
    let mut bytes = Vec::with_capacity(announced_bytes.min(max_bytes as u64) as usize);
    zstd::Decoder::with_buffer(frame).ok()?.take(max_bytes as u64 + 1).read_to_end(&mut bytes).ok()?;
    (bytes.len() <= max_bytes).then_some(bytes)
}

/// Of one object. Each of its blobs has its offset as its nonce.
pub(crate) struct ObjectKey(LessSafeKey);

impl ObjectKey {
    fn new(bytes: &[u8; 32]) -> Result<Self> {
        let key = UnboundKey::new(&AES_256_GCM, bytes).map_err(|why| Error::store("make a key", why))?;
        Ok(Self(LessSafeKey::new(key)))
    }

    fn nonce(offset: u32) -> Nonce {
        let mut nonce = [0; 12];
        nonce[..4].copy_from_slice(&offset.to_le_bytes());
        Nonce::assume_unique_for_key(nonce)
    }

    pub fn seal(&self, offset: u32, mut bytes: Vec<u8>) -> Result<Vec<u8>> {
        let sealed = self.0.seal_in_place_append_tag(Self::nonce(offset), Aad::empty(), &mut bytes);
        sealed.map(|()| bytes).map_err(|why| Error::store("encrypt", why))
    }

    pub fn open(&self, offset: u32, sealed: &[u8]) -> Option<Vec<u8>> {
        let mut bytes = sealed.to_vec();
        let length = self.0.open_in_place(Self::nonce(offset), Aad::empty(), &mut bytes).ok()?.len();
        bytes.truncate(length);
        Some(bytes)
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Cost {
    pub memory_kib: u32,
    pub passes: u32,
}

impl Cost {
    /// The second recommendation of RFC 9106.
    pub const USUAL: Self = Self { memory_kib: 64 << 10, passes: 3 };
}

/// The repository's key as the bucket holds it.
#[derive(Serialize, Deserialize)]
pub(crate) struct WrappedKey {
    cost: Cost,
    salt: [u8; SALT_BYTES],
    sealed: Vec<u8>,
}

impl WrappedKey {
    pub fn generate(passphrase: &str, cost: Cost) -> Result<Self> {
        Self::of(&RepositoryKey(random()?), passphrase, cost)
    }

    pub fn of(key: &RepositoryKey, passphrase: &str, cost: Cost) -> Result<Self> {
        let mut wrapped = Self { cost, salt: random()?, sealed: Vec::new() };
        wrapped.sealed = wrapped.key_of(passphrase)?.seal(0, key.0.into())?;
        Ok(wrapped)
    }

    pub fn unwrap_with(&self, passphrase: &str) -> Result<RepositoryKey> {
        let key = self.key_of(passphrase)?.open(0, &self.sealed).and_then(|key| key.try_into().ok());
        key.map(RepositoryKey).ok_or(Error::WrongPassphrase)
    }

    fn key_of(&self, passphrase: &str) -> Result<ObjectKey> {
        let (Cost { memory_kib, passes }, mut key) = (self.cost, [0; 32]);
        Params::new(memory_kib.min(MAX_COST.memory_kib), passes.min(MAX_COST.passes), 1, None)
            .map(|params| Argon2::new(Algorithm::Argon2id, Version::V0x13, params))
            .and_then(|argon2| argon2.hash_password_into(passphrase.as_bytes(), &self.salt, &mut key))
            .map_err(|why| Error::store("derive the key from the passphrase", why))?;
        ObjectKey::new(&key)
    }
}

#[derive(Clone)]
pub(crate) struct RepositoryKey([u8; 32]);

impl RepositoryKey {
    fn derive(&self, purpose: u8, salt: &[u8], name: &[u8]) -> [u8; 32] {
        blake3::Hasher::new_keyed(&self.0).update(&[purpose]).update(salt).update(name).finalize().into()
    }

    /// The name of a pack has its random bytes in it.
    pub fn of_pack(&self, name: &str) -> Result<ObjectKey> {
        ObjectKey::new(&self.derive(1, &[], name.as_bytes()))
    }

    /// The body of an object that is read whole.
    pub fn seal(&self, name: &str, bytes: Vec<u8>) -> Result<Vec<u8>> {
        let salt: [u8; SALT_BYTES] = random()?;
        Ok([&salt[..], &ObjectKey::new(&self.derive(2, &salt, name.as_bytes()))?.seal(0, bytes)?].concat())
    }

    pub fn open(&self, name: &str, body: &[u8]) -> Option<Vec<u8>> {
        let (salt, sealed) = body.split_at_checked(SALT_BYTES)?;
        ObjectKey::new(&self.derive(2, salt, name.as_bytes())).ok()?.open(0, sealed)
    }

    /// Equal for equal bytes, and of no use without the key.
    pub fn digest(&self, bytes: &[u8]) -> Digest {
        let mut digest = Digest::default();
        blake3::Hasher::new_keyed(&self.derive(4, &[], &[])).update(bytes).finalize_xof().fill(&mut digest);
        digest
    }

    /// Tells this repository, and its copies, from all others.
    pub fn identity(&self) -> String {
        blake3::Hash::from(self.derive(5, &[], &[])).to_hex()[..16].to_owned()
    }

    /// Stands for something in the names of objects, and tells nothing of it.
    pub fn tag(&self, bytes: &[u8]) -> u32 {
        let [a, b, c, d, ..] = self.derive(3, &[], bytes);
        u32::from_le_bytes([a, b, c, d])
    }
}
