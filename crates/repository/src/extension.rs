//! How an index is encoded: its type in *postcard*, and behind that an extension with the fields that serde skips.
//!
//! Guarantees: the first release of format 1, which stops reading before the extension, still restores, verifies and sweeps what
//! has one; what has none is read with the fields that can be derived.

use crate::error::{Error, Result};
use crate::format::{
    Author, DamageNote, Digest, Facts, Intent, MAX_INDEX_BYTES, Manifest, PackId, PackSize, Page, Sketch, Summary,
    TableOfContents, Tombstone,
};
use crate::keys;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use weft_backup::freeze::GuestState;

/// The last field of an extension, which those of an earlier release lack.
#[derive(Serialize)]
pub(crate) struct Trailing<T>(Option<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Trailing<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        Ok(Self(Option::deserialize(deserializer).unwrap_or(None)))
    }
}

pub(crate) trait Extended: Serialize + DeserializeOwned {
    type Extension: Serialize + DeserializeOwned;

    fn extension(&self) -> Self::Extension;

    /// Returns `None` if the extension does not fit.
    fn extended(self, extension: Option<Self::Extension>) -> Option<Self>;
}

pub(crate) fn encode(value: &impl Extended) -> Result<Vec<u8>> {
    let bytes = postcard::to_vec(&(value, value.extension())).map_err(|why| Error::store("encode an index", why))?;
    if bytes.len() > MAX_INDEX_BYTES { Err(Error::TooLarge) } else { keys::compress(&bytes) }
}

pub(crate) fn decode<T: Extended>(frame: &[u8]) -> Option<T> {
    let bytes = keys::expand(frame, MAX_INDEX_BYTES)?;
    let (value, rest) = postcard::take_from_bytes::<T>(&bytes).ok()?;
    value.extended((!rest.is_empty()).then(|| postcard::from_bytes(rest)).transpose().ok()?)
}

/// Only the packs of a manifest, which is several times faster.
///
/// serde would grow the list by doubling. Over the manifests of a prune, the allocator keeps hundreds of megabytes of those steps.
pub(crate) fn decode_packs(frame: &[u8]) -> Option<Vec<(PackId, PackSize)>> {
    let bytes = keys::expand(frame, MAX_INDEX_BYTES)?;
    let ((_, count), rest) = postcard::take_from_bytes::<(Summary, usize)>(&bytes).ok()?;
    let mut packs = Vec::with_capacity(count.min(rest.len() / size_of_val(&PackId::UNREADABLE.random)));
    let mut rest = postcard::Deserializer::from_bytes(rest);
    for _ in 0..count {
        packs.push(Deserialize::deserialize(&mut rest).ok()?);
    }
    Some(packs)
}

macro_rules! without_extension {
    ($($type:ty),*) => {$(
        impl Extended for $type {
            type Extension = ();

            fn extension(&self) {}

            fn extended(self, _: Option<()>) -> Option<Self> {
                Some(self)
            }
        }
    )*};
}

without_extension!((), DamageNote, Tombstone);

impl Extended for Summary {
    type Extension = (Facts, Trailing<GuestState>);

    fn extension(&self) -> Self::Extension {
        (self.facts.clone(), Trailing(self.facts.guests))
    }

    fn extended(self, extension: Option<Self::Extension>) -> Option<Self> {
        let facts = extension.map(|(facts, Trailing(guests))| Facts { guests, ..facts });
        Some(Self { facts: facts.unwrap_or_default(), ..self })
    }
}

impl Extended for Intent {
    type Extension = Option<Author>;

    fn extension(&self) -> Option<Author> {
        self.author
    }

    fn extended(self, author: Option<Option<Author>>) -> Option<Self> {
        Some(Self { author: author.flatten(), ..self })
    }
}

impl Extended for Page {
    type Extension = Vec<Option<Digest>>;

    fn extension(&self) -> Self::Extension {
        self.values().map(|segment| segment.digest).collect()
    }

    fn extended(mut self, digests: Option<Self::Extension>) -> Option<Self> {
        self.values_mut().zip(digests.unwrap_or_default()).for_each(|(segment, digest)| segment.digest = digest);
        Some(self)
    }
}

impl Extended for TableOfContents {
    type Extension = Vec<Option<Digest>>;

    fn extension(&self) -> Self::Extension {
        self.iter().map(|packed| packed.digest).collect()
    }

    fn extended(mut self, digests: Option<Self::Extension>) -> Option<Self> {
        self.iter_mut().zip(digests.unwrap_or_default()).for_each(|(packed, digest)| packed.digest = digest);
        Some(self)
    }
}

impl Extended for Manifest {
    /// With the used bytes of each pack, and the sketch of each page.
    type Extension = (Facts, Vec<u64>, Vec<Option<Sketch>>, Trailing<GuestState>);

    fn extension(&self) -> Self::Extension {
        let used_bytes = self.packs.values().map(|size| size.used_bytes).collect();
        (
            self.summary.facts.clone(),
            used_bytes,
            self.pages().map(|(_, page)| page.sketch).collect(),
            Trailing(self.summary.facts.guests),
        )
    }

    fn extended(mut self, extension: Option<Self::Extension>) -> Option<Self> {
        let pages = self.names.iter_mut().flat_map(|name| name.pages.values_mut());
        let Some((facts, used_bytes, sketches, Trailing(guests))) = extension else {
            for (pack, bytes) in pages.flat_map(|page| std::mem::take(&mut page.uses)) {
                self.packs.get_mut(&pack)?.used_bytes += u64::from(bytes);
            }
            return Some(self);
        };
        pages.zip(sketches).for_each(|(page, sketch)| page.sketch = sketch);
        self.summary.facts = Facts { guests, ..facts };
        self.packs.values_mut().zip(&used_bytes).for_each(|(size, bytes)| size.used_bytes = *bytes);
        (used_bytes.len() == self.packs.len()).then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extension_is_read_with_or_without_its_last_field() {
        let read = |bytes: &[u8]| postcard::from_bytes::<(Facts, Trailing<GuestState>)>(bytes).unwrap().1.0;
        let with = postcard::to_vec(&(Facts::default(), Trailing(Some(GuestState::Frozen)))).unwrap();
        assert_eq!(
            (read(&with), read(&postcard::to_vec(&Facts::default()).unwrap())),
            (Some(GuestState::Frozen), None)
        );
        assert!(postcard::from_bytes::<Facts>(&with).is_ok(), "an earlier release stops before it");
    }
}
