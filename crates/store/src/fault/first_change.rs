//! Tells oracles since when a store knows of a chunk, so that they can tell what a killed process may forget.

use crate::disk::Disk;
use crate::entry_ref::EffectKind;
use crate::store::Store;
use weft_types::{ChunkId, LogPosition, PgId};

/// The oldest of the reasons for which a resync is told of a chunk: its file, a removal, or an entry that brings it into being.
/// A log that reaches this position has a change of the chunk, whatever it has lost behind it. Reads nothing.
#[must_use]
pub fn first_change<D: Disk>(store: &Store<D>, pg: PgId, chunk: ChunkId) -> Option<LogPosition> {
    let group = store.group(pg).ok()?;
    let file = group.chunks.get(&chunk).map(|base| {
        let cuts = group.cuts.lists().get(&chunk.object).into_iter().flatten().map(|cut| cut.position);
        cuts.filter(|cut| *cut <= group.applied).fold(base.version, LogPosition::max)
    });
    let removals = group.removed.iter().filter(|run| run.contains(chunk)).map(|run| run.position);
    let made = group.entries.range(group.first_after(group.applied)..).find(|entry| {
        matches!(entry.kind, EffectKind::Write | EffectKind::Fill | EffectKind::Cover) && entry.chunk() == chunk
    });
    removals.chain(file).chain(made.map(|entry| entry.position)).min()
}
