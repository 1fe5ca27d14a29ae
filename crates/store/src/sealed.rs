//! Small files that are replaced whole: magic, version, length, CRC32C, postcard body.
//!
//! From version 5 on a file has all that twice, in different sectors.

use crate::disk::{Disk, DiskFile, NEW_SUFFIX, OpenMode, parent, read_file, replace_file, write_file};
use crate::error::{IoContext, Result, StoreError};
use crate::mutants::{Mutant, planted};
use crate::record::le32;
use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_types::{BLOCK_SIZE, codec};

/// The newest version of everything on the disk. 5: chunks are slots in large files.
pub const FORMAT_VERSION: u32 = 5;
const VERSION_WITH_COPIES: u32 = 5;
const HEADER_BYTES: usize = 24;

/// What a sealed file is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seal {
    pub path: &'static str,
    pub magic: [u8; 8],
    /// That is written.
    pub version: u32,
    /// That can be read still.
    pub oldest: u32,
}

/// A file that was read.
pub(crate) enum Unsealed<T> {
    Absent,
    OtherVersion(u32),
    Value(T),
}

pub(crate) fn write<D: Disk, T: Serialize>(disk: &D, seal: Seal, value: &T) -> Result<()> {
    let mut bytes = vec![0; HEADER_BYTES];
    bytes = postcard::serialize_with_flavor(value, bytes)
        .map_err(|error| StoreError::Corrupt { file: seal.path.to_owned(), what: error.to_string() })?;
    let length = (bytes.len() - HEADER_BYTES) as u32;
    bytes[0..8].copy_from_slice(&seal.magic);
    bytes[8..12].copy_from_slice(&seal.version.to_le_bytes());
    bytes[12..16].copy_from_slice(&length.to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..16]), &bytes[HEADER_BYTES..]);
    bytes[16..20].copy_from_slice(&crc.to_le_bytes());
    if seal.version >= VERSION_WITH_COPIES && !planted(Mutant::OneStateCopy) {
        bytes.resize(bytes.len().next_multiple_of(BLOCK_SIZE), 0);
        bytes.extend_from_within(..);
    }
    if planted(Mutant::RenameBeforeSync) {
        let temporary = format!("{}{NEW_SUFFIX}", seal.path);
        write_file(disk, &temporary, &bytes).during(seal.path)?;
        disk.rename(&temporary, seal.path).during(seal.path)?;
        return disk.sync_dir(parent(seal.path)).during(seal.path);
    }
    replace_file(disk, seal.path, &bytes).during(seal.path)
}

/// Of a file that [`read`] has accepted.
pub(crate) fn version<D: Disk>(disk: &D, seal: Seal) -> Result<u32> {
    Ok(read_body(disk, seal)?.map_or(0, |(version, _)| version))
}

/// Whether both copies can be read, and are equal.
pub(crate) fn has_both_copies<D: Disk>(disk: &D, seal: Seal) -> bool {
    read_file(disk, seal.path).ok().flatten().is_some_and(|bytes| bytes[..bytes.len() / 2] == bytes[bytes.len() / 2..])
}

pub(crate) fn read<D: Disk, T: DeserializeOwned>(disk: &D, seal: Seal) -> Result<Unsealed<T>> {
    read_with(disk, seal, |_, body| codec::decode(body))
}

/// `decode` gets the file's version and its body.
pub(crate) fn read_with<D: Disk, T, E: ToString>(
    disk: &D,
    seal: Seal,
    decode: impl FnOnce(u32, &[u8]) -> std::result::Result<T, E>,
) -> Result<Unsealed<T>> {
    let Some((version, body)) = read_body(disk, seal)? else { return Ok(Unsealed::Absent) };
    if !(seal.oldest..=FORMAT_VERSION).contains(&version) {
        return Ok(Unsealed::OtherVersion(version));
    }
    decode(version, &body).map(Unsealed::Value).map_err(|error| corrupt(seal, &error.to_string()))
}

fn read_body<D: Disk>(disk: &D, seal: Seal) -> Result<Option<(u32, Vec<u8>)>> {
    let whole = read_file(disk, seal.path).during(seal.path);
    whole.and_then(|bytes| bytes.map(|bytes| unseal(seal, &bytes)).transpose()).or_else(|error| {
        let Some(copy) = read_either_copy(disk, seal) else { return Err(error) };
        tracing::warn!(%error, disk = disk.describe(), "one of the two copies in `{}` is damaged", seal.path);
        Ok(Some(copy))
    })
}

fn read_either_copy<D: Disk>(disk: &D, seal: Seal) -> Option<(u32, Vec<u8>)> {
    let file = disk.open(seal.path, OpenMode::ReadOnly).ok()?;
    // Read-ahead may have put both copies into one folio, which fails as a whole.
    file.drop_cached_pages();
    file.expect_random_access().ok()?;
    let copy_bytes = file.len().ok()? / 2;
    [0, copy_bytes].into_iter().find_map(|offset| {
        let mut bytes = vec![0; copy_bytes as usize];
        file.read_exact_at(&mut bytes, offset).ok()?;
        unseal(seal, &bytes).ok()
    })
}

fn unseal(seal: Seal, bytes: &[u8]) -> Result<(u32, Vec<u8>)> {
    if bytes.len() < HEADER_BYTES || bytes[0..8] != seal.magic {
        return Err(corrupt(seal, "it does not begin as such a file does"));
    }
    let body =
        bytes.get(HEADER_BYTES..HEADER_BYTES + le32(bytes, 12) as usize).ok_or_else(|| corrupt(seal, "too short"))?;
    if le32(bytes, 16) != crc32c::crc32c_append(crc32c::crc32c(&bytes[..16]), body) {
        return Err(corrupt(seal, "checksum mismatch"));
    }
    Ok((le32(bytes, 8), body.to_vec()))
}

fn corrupt(seal: Seal, what: &str) -> StoreError {
    StoreError::Corrupt { file: seal.path.to_owned(), what: what.to_owned() }
}
