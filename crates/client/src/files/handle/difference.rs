//! What differs between two files of snapshots: the layers that only one of them has (design 8.5).
//!
//! Guarantees: it may name blocks that are equal, and leaves out none that differ, as long as both files are open. Must not know: what is done
//! with it.

use super::OpenFile;
use crate::core::{Operation, Outcome, Placement};
use crate::files::requests::layered_record;
use crate::mutants::{Mutant, planted};
use crate::session::Session;
use std::collections::BTreeSet;
use std::ops::Range;
use weft_types::{BLOCK_SIZE, ChunkId, ChunkIndex, ErrorKind, InodeNumber, Lineage, ObjectId, PgId, RunKind};

/// Bytes that have to be read from the later file, or that are zeros there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    pub bytes: Range<u64>,
    pub kind: RunKind,
}

/// What is left to ask the groups.
#[derive(Clone, Debug)]
pub struct Difference {
    /// The earlier file is cut to this before the changes are carried out.
    pub kept_bytes: u64,
    family: ObjectId,
    chunk_bytes: u64,
    /// In the order of their bytes.
    parts: Vec<Part>,
}

#[derive(Clone, Debug)]
struct Part {
    bytes: Range<u64>,
    layers: Lineage,
    /// What a hole in these layers means for the copy.
    hole: Option<RunKind>,
    /// Each behind the chunk at which it goes on. The one that is furthest behind is asked next.
    groups: BTreeSet<(ChunkIndex, PgId)>,
}

impl Difference {
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.parts.iter().all(|part| part.groups.is_empty())
    }

    /// All changes before this byte have been returned.
    #[must_use]
    pub fn complete_bytes(&self) -> u64 {
        let rest = |part: &Part| Some(part.bytes.start.max(u64::from(part.groups.first()?.0.0) * self.chunk_bytes));
        self.parts.iter().find_map(rest).unwrap_or(u64::MAX)
    }

    /// Also names the holes that a copy into an empty file could leave out. Call it before the first page.
    pub fn include_holes(&mut self) {
        for part in &mut self.parts {
            part.hole.get_or_insert(RunKind::Zeros);
        }
    }

    /// Leaves out what lies before this byte. Call it before the first page.
    pub fn skip_to(&mut self, offset: u64) {
        let first = ChunkIndex(u32::try_from(offset / self.chunk_bytes).unwrap_or(u32::MAX));
        for part in &mut self.parts {
            part.bytes.start = part.bytes.start.max(offset);
            let groups = part.groups.iter().filter(|_| !part.bytes.is_empty());
            part.groups = groups.map(|(next, pg)| (first.max(*next), *pg)).collect();
        }
    }
}

impl<S: Session> OpenFile<S> {
    /// Both files belong to snapshots, and the caller keeps the earlier one open.
    ///
    /// # Errors
    /// What the metadata group refuses.
    pub async fn difference_from(&self, earlier: Option<InodeNumber>) -> Result<Difference, ErrorKind> {
        let (record, below) = layered_record(self.session(), self.inode()).await?;
        let (family, size_bytes, ours) =
            (record.object.root(), record.attributes.size_bytes, below.with_top(record.object));
        let chunk_bytes = self.session().volume().chunk_size.bytes().into();
        let mut difference = Difference { kept_bytes: 0, family, chunk_bytes, parts: Vec::new() };
        if let Some(earlier) = earlier {
            let (record, below) = layered_record(self.session(), earlier).await?;
            let theirs = below.with_top(record.object).0;
            let shared = |(at, layer): (usize, &weft_types::Below)| {
                Some((at, theirs.iter().position(|their| their.layer == layer.layer)?))
            };
            if let Some((our, their)) =
                ours.0.iter().enumerate().find_map(shared).filter(|_| record.object.root() == family)
            {
                let both_bytes = size_bytes.min(record.attributes.size_bytes);
                let reach = ours.0[our].reach.min(theirs[their].reach);
                let kept_bytes = if planted(Mutant::DiffForgetsCuts) { both_bytes } else { reach.of(both_bytes) };
                // Behind a hole that only the earlier file has, the later one may have data.
                let hole = if their == 0 { RunKind::Zeros } else { RunKind::Data };
                let hole = (!planted(Mutant::DiffForgetsHoles)).then_some(hole);
                let layers = Lineage([&ours.0[..our], &theirs[..their]].concat());
                difference.kept_bytes = kept_bytes;
                difference.parts.push(self.part(family, 0..kept_bytes, layers, hole));
            }
        }
        difference.parts.push(self.part(family, difference.kept_bytes..size_bytes, ours, None));
        Ok(difference)
    }

    fn part(&self, family: ObjectId, bytes: Range<u64>, layers: Lineage, hole: Option<RunKind>) -> Part {
        let volume = self.session().volume();
        let chunk_bytes = u64::from(volume.chunk_size.bytes());
        let chunks = if bytes.is_empty() { 0 } else { bytes.end.div_ceil(chunk_bytes) };
        let first = ChunkIndex(u32::try_from(bytes.start / chunk_bytes).unwrap_or(u32::MAX));
        let groups = Placement::of(volume).groups_of_object(family, chunks).into_iter().map(|pg| (first, pg)).collect();
        Part { bytes, layers, hole, groups }
    }

    /// Asks one group for one page. There may be nothing in it.
    ///
    /// # Errors
    /// As `read`.
    pub async fn next_changes(&self, difference: &mut Difference) -> Result<Vec<Change>, ErrorKind> {
        let next = difference.parts.iter_mut().find_map(|part| Some((*part.groups.first()?, part)));
        let Some(((index, pg), part)) = next else { return Ok(Vec::new()) };
        let survey =
            Operation::Survey { pg, from: ChunkId { object: difference.family, index }, layers: part.layers.clone() };
        let Outcome::Surveyed(page) = self.session().submit(None, survey).await? else {
            return Err(ErrorKind::Io("a survey was answered with something else".into()));
        };
        let start_of = |chunk: ChunkIndex| u64::from(chunk.0) * u64::from(self.session().volume().chunk_size.bytes());
        part.groups.pop_first();
        part.groups.extend(page.next.filter(|next| start_of(*next) < part.bytes.end).map(|next| (next, pg)));
        let changes = page.runs.into_iter().filter_map(|(chunk, run, kind)| {
            let start = start_of(chunk) + u64::from(run.first.0) * BLOCK_SIZE as u64;
            let bytes = start.max(part.bytes.start)..(start + run.byte_len() as u64).min(part.bytes.end);
            let kind = if kind == RunKind::Zeros { part.hole? } else { kind };
            (!bytes.is_empty()).then_some(Change { bytes, kind })
        });
        Ok(changes.collect())
    }
}
