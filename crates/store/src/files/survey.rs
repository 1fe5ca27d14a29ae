//! The directories of placement groups, held against what the inventory says of them.
//!
//! Guarantees: it only lists, so several groups can be surveyed at once, and the result is the same. Must not know: what is in a file, and
//! what follows from a survey.

use crate::chunk_entry::{ChunkBase, TrailerMark};
use crate::disk::Disk;
use crate::files::chunk_file::{NEW_SUFFIX, chunk_in, chunk_path, group_dir};
use crate::files::inventory::Note;
use crate::together::together;
use std::collections::BTreeMap;
use std::io;
use std::iter::from_fn;
use weft_types::{ChunkId, ChunkSize, PgId};

/// What the inventory says of one group.
pub(crate) struct NotedGroup {
    pub pg: PgId,
    pub size: ChunkSize,
    /// In the order of their chunks.
    pub notes: Vec<Note>,
    pub by_summaries: bool,
}

#[derive(Default)]
pub(crate) struct Survey {
    pub pg: PgId,
    /// Chunks with a file and a summary that counts.
    pub summed_up: BTreeMap<ChunkId, ChunkBase>,
    /// The other chunks with a file, directory by directory, each with the trailer that it had last.
    pub to_read: Vec<(ChunkId, TrailerMark)>,
    pub without_file: Vec<Note>,
    /// Paths of files that a checkpoint has begun.
    pub unfinished: Vec<String>,
    /// Paths of files that are not ours.
    pub unknown: Vec<String>,
}

/// Surveys all of them at the same time. The results have the order of `groups`.
pub(crate) fn survey_together<D: Disk>(disk: &D, groups: Vec<NotedGroup>) -> io::Result<Vec<Survey>> {
    together("weft-survey", groups, |group| survey(disk, group))?.into_iter().collect()
}

fn survey<D: Disk>(disk: &D, NotedGroup { pg, size, notes, by_summaries }: NotedGroup) -> io::Result<Survey> {
    let mut found = Survey { pg, ..Survey::default() };
    let files = list_chunks(disk, &mut found)?;
    let (mut notes, mut summed_up) = (notes.into_iter().peekable(), Vec::new());
    // Both are in order. A search for each file would take a quarter of an opening, for it misses the processor's caches.
    for chunk in files {
        found.without_file.extend(from_fn(|| notes.next_if(|note| note.chunk < chunk)));
        let note = notes.next_if(|note| note.chunk == chunk);
        let mark = note.map(|note| note.mark).unwrap_or_default();
        match note.and_then(|note| note.summary).filter(|summary| by_summaries && summary.fits(size)) {
            Some(summary) => summed_up.push((chunk, summary.base(mark))),
            None => found.to_read.push((chunk, mark)),
        }
    }
    found.without_file.extend(notes);
    found.summed_up = summed_up.into_iter().collect();
    found.to_read.sort_by_cached_key(|(chunk, _)| chunk_path(pg, *chunk));
    Ok(found)
}

/// The chunks that have a file, in order. All other files go into `found`.
pub(crate) fn list_chunks<D: Disk>(disk: &D, found: &mut Survey) -> io::Result<Vec<ChunkId>> {
    let (top, mut chunks) = (group_dir(found.pg), Vec::new());
    for fanout in disk.list(&top)? {
        let dir = format!("{top}/{}", fanout.name);
        for file in disk.list(&dir)? {
            match chunk_in(&fanout.name, &file.name) {
                Some(chunk) => chunks.push(chunk),
                None if file.name.ends_with(NEW_SUFFIX) => found.unfinished.push(format!("{dir}/{}", file.name)),
                None => found.unknown.push(format!("{dir}/{}", file.name)),
            }
        }
    }
    chunks.sort_unstable();
    Ok(chunks)
}
