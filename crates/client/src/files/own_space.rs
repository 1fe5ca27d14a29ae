//! How much space only one file of a snapshot holds: what its deletion would free on each replica.
//!
//! Guarantees: no data are read, and only the hashes of chunks that changed after the snapshot. Must not know: which snapshot it is.

use super::object_space::{GROUP_PATIENCE, Held, ObjectSpace};
use super::requests::unexpected;
use crate::core::retry::timed_out;
use crate::core::{Operation, Outcome, Placement};
use crate::session::Session;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use weft_proto::data::Survey;
use weft_proto::namespace::{NamespaceReply, Query};
use weft_proto::snapshots::OwnLayers;
use weft_types::{BLOCK_SIZE, Below, BlockRange, ChunkId, ChunkIndex, ErrorKind, InodeNumber, Lineage, PgId, RunKind};

/// Each of them has a node read hashes on the thread that serves guests.
const GROUPS_AT_ONCE: usize = 4;

/// # Errors
/// `TimedOut`.
pub async fn own_bytes(session: &impl Session, inode: InodeNumber) -> Result<u64, ErrorKind> {
    own_bytes_in(session, &own_layers(session, inode).await?, &ObjectSpace::default()).await
}

pub(super) async fn own_layers(session: &impl Session, inode: InodeNumber) -> Result<OwnLayers, ErrorKind> {
    match session.query(Query::OwnLayers { inode }).await? {
        NamespaceReply::OwnLayers(layers) => Ok(layers),
        other => Err(unexpected(&other)),
    }
}

/// For files that are deleted together, `above` and `reach` lead to the next file that stays.
pub(super) fn deleted_together(mut files: Vec<OwnLayers>) -> Vec<OwnLayers> {
    let object = |file: &OwnLayers, layer: Option<&Below>| layer.map(|layer| file.family.in_layer(layer.layer));
    // A layer has a higher number than those below it, so each file finds the next one complete.
    files.sort_by_key(|file| std::cmp::Reverse(object(file, file.own.0.first())));
    let mut by_top = BTreeMap::<_, OwnLayers>::new();
    for mut file in files {
        if let Some(next) = object(&file, file.above.0.last()).and_then(|top| by_top.get(&top)) {
            file.above.0.extend(&next.above.0);
            file.reach = file.reach.min(next.reach);
        }
        by_top.extend(object(&file, file.own.0.first()).map(|top| (top, file)));
    }
    by_top.into_values().collect()
}

/// Asks only the groups in which `space` leaves open that the file holds something alone.
pub(super) async fn own_bytes_in(
    session: &impl Session,
    layers: &OwnLayers,
    space: &ObjectSpace,
) -> Result<u64, ErrorKind> {
    if layers.own.0.is_empty() || layers.size_bytes == 0 {
        return Ok(0);
    }
    let chunks = layers.size_bytes.div_ceil(session.volume().chunk_size.bytes().into());
    let is_cut = layers.reach.of(u64::MAX) < u64::MAX;
    let mut groups = Vec::new();
    for pg in Placement::of(session.volume()).groups_of_object(layers.family, chunks) {
        match [&layers.own, &layers.above].map(|some| space.held(pg, layers.family, some)) {
            [Held::NoAnswer, _] => {
                let why = format!("placement group {pg} does not answer: see `weft cluster health`");
                return Err(timed_out(GROUP_PATIENCE, &why));
            }
            [Held::NoChunk, _] => {}
            [_, Held::NoChunk] if !is_cut => {}
            _ => groups.push(pg),
        }
    }
    let counts = stream::iter(groups).map(|pg| own_blocks(session, layers, pg)).buffer_unordered(GROUPS_AT_ONCE);
    counts.try_fold(0, async |sum, blocks| Ok(sum + blocks * BLOCK_SIZE as u64)).await
}

async fn own_blocks(session: &impl Session, layers: &OwnLayers, pg: PgId) -> Result<u64, ErrorKind> {
    let size = session.volume().chunk_size;
    let first_cut = u32::try_from(layers.reach.of(u64::MAX) / u64::from(size.bytes())).ok().map(ChunkIndex);
    let mut own = Cursor::new(session, layers, pg, &layers.own);
    let mut above = Cursor::new(session, layers, pg, &layers.above);
    let (mut from, mut blocks) = (ChunkIndex(0), 0);
    loop {
        // Only where the next file has something, or sees nothing, can this one be alone.
        let changed = above.next_from(from).await?.into_iter().chain(first_cut.map(|first| first.max(from))).min();
        let Some(changed) = changed else { return Ok(blocks) };
        let Some(index) = own.next_from(changed).await? else { return Ok(blocks) };
        above.next_from(index).await?;
        let reached = BlockRange::covering(&(0..layers.reach.in_chunk(ChunkId { object: layers.family, index }, size)));
        let mut is_covered = vec![false; size.blocks().into()];
        for block in above.runs_of(index).flat_map(|(run, _)| run.blocks()) {
            is_covered.get_mut(usize::from(block.0)).into_iter().for_each(|is_covered| *is_covered = true);
        }
        let held = own.runs_of(index).filter(|(_, kind)| *kind == RunKind::Data).flat_map(|(run, _)| run.blocks());
        let is_hidden = |block: &weft_types::BlockIndex| {
            is_covered.get(usize::from(block.0)) == Some(&true) || !reached.contains(*block)
        };
        blocks += held.filter(is_hidden).count() as u64;
        let Some(next) = index.0.checked_add(1) else { return Ok(blocks) };
        from = ChunkIndex(next);
    }
}

/// Walks forward through what some layers have in one group.
struct Cursor<'a, S> {
    session: &'a S,
    of: &'a OwnLayers,
    pg: PgId,
    layers: &'a Lineage,
    page: Survey,
}

impl<'a, S: Session> Cursor<'a, S> {
    fn new(session: &'a S, of: &'a OwnLayers, pg: PgId, layers: &'a Lineage) -> Self {
        let page = Survey { runs: Vec::new(), next: (!layers.0.is_empty()).then_some(ChunkIndex(0)) };
        Self { session, of, pg, layers, page }
    }

    /// The first chunk at or behind `from` in which they have something.
    async fn next_from(&mut self, from: ChunkIndex) -> Result<Option<ChunkIndex>, ErrorKind> {
        loop {
            self.page.runs.retain(|(index, ..)| *index >= from);
            let (None, Some(next)) = (self.page.runs.first(), self.page.next) else {
                return Ok(self.page.runs.first().map(|(index, ..)| *index));
            };
            let from = ChunkId { object: self.of.family, index: next.max(from) };
            let survey = Operation::Survey { pg: self.pg, from, layers: self.layers.clone() };
            let Outcome::Surveyed(page) = self.session.submit(None, survey).await? else {
                return Err(ErrorKind::Io("a survey was answered with something else".into()));
            };
            self.page = page;
        }
    }

    fn runs_of(&self, chunk: ChunkIndex) -> impl Iterator<Item = (BlockRange, RunKind)> {
        self.page.runs.iter().take_while(move |(index, ..)| *index == chunk).map(|(_, run, kind)| (*run, *kind))
    }
}
