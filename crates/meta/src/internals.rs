//! What the tests in `tests/machines` need beyond the crate's interface.

pub use crate::codec::{decode, encode, fetch, fetch_all};
pub use crate::events::events;
pub use crate::features::encode_map_version;
use crate::space::Space;
use crate::txn::Txn;
use crate::{Batch, CommandReply, View};
use weft_types::{Timestamp, VolumeId};

/// The changes with which an accepted loss marks the snapshots of a volume.
pub fn doubt_snapshots(view: &dyn View, volume: VolumeId) -> Option<Batch> {
    let mut txn = Txn::new(view, Timestamp::default());
    crate::namespace::snapshots::doubt_all(&mut Space::new(&mut txn, volume)).ok()?;
    Some(txn.finish(CommandReply::Done).ok()?.batch)
}

/// The key of the number of a volume's snapshots.
#[must_use]
pub fn snapshot_count(volume: VolumeId) -> Vec<u8> {
    crate::keys::snapshot_count(volume)
}
