//! What any member does with an entry of the log, whoever leads: it checks what arrived, and hands on what others may see.

use bytes::Bytes;
use weft_types::checksum::block_hashes;
use weft_types::{DiskId, Effect, Entry, VolumeId};

/// What an entry costs besides its data, so that a long run of empty ones is bounded too.
pub(crate) const ENTRY_COST_BYTES: usize = 128;

/// Every member checks the blocks before it appends them: a byte that flipped on the way is not stored.
pub(crate) fn verifies(volume: VolumeId, entry: &Entry) -> bool {
    let Effect::Write { chunk, range, hashes, .. } = &entry.header.effect else { return entry.data.is_empty() };
    entry.data.len() == range.byte_len()
        && hashes.len() == usize::from(range.count)
        && block_hashes(volume, *chunk, *range, &entry.data) == *hashes
}

/// A resync copy is `Nothing` to everybody but its target (design 5.7).
pub(crate) fn seen_by(mut entry: Entry, disk: DiskId) -> Entry {
    if entry.header.only_for.is_some_and(|only| only != disk) {
        entry.header.effect = Effect::Nothing;
        entry.data = Bytes::new();
    }
    entry
}
