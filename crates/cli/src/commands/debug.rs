//! `weft debug`: a look into a disk's directory, beside a running node or without one. Changes nothing.

use super::Context;
use crate::output::{Listing, pairs, say};
use clap::{Args, Subcommand};
use indicatif::ProgressBar;
use serde::Serialize;
use std::path::{Path, PathBuf};
use weft_command::{Failure, Outcome, While, units};
use weft_store::RealDisk;
use weft_store::inspect::{self, ChunkDescription, StoredChunks};
use weft_types::{ChunkId, ChunkIndex, ObjectId, PgId, VolumeId};

/// A running node changes chunks after the index was read, so those that look damaged are checked again.
const MOST_ROUNDS: u32 = 5;
/// A row of a table takes about 3 KB of memory.
const CHUNKS_PER_PAGE: usize = 2000;

#[derive(Subcommand)]
pub enum DebugCommand {
    /// Show which cluster and node a disk belongs to, and what it holds
    Disk {
        /// Directory of the disk, as `weft dev status` and node.toml name it
        directory: PathBuf,
    },
    /// Check the blocks of one chunk, or of all of them, against their hashes
    Chunk(ChunkArguments),
    /// List the records of the journal
    Journal(JournalArguments),
}

#[derive(Args)]
pub struct ChunkArguments {
    /// Directory of the disk, as `weft dev status` and node.toml name it
    directory: PathBuf,
    /// Placement group, as VOLUME.GROUP; all of them if left out
    #[arg(long, value_parser = parse_group, requires = "chunk")]
    group: Option<PgId>,
    /// Chunk, as OBJECT:INDEX; all of them if left out
    #[arg(long, value_parser = parse_chunk, requires = "group")]
    chunk: Option<ChunkId>,
}

#[derive(Args)]
pub struct JournalArguments {
    /// Directory of the disk, as `weft dev status` and node.toml name it
    directory: PathBuf,
    /// Only records of this placement group, as VOLUME.GROUP
    #[arg(long, value_parser = parse_group)]
    group: Option<PgId>,
    /// Maximum number of records to read from the start of the journal
    #[arg(long, default_value_t = 1_000_000)]
    max: usize,
    /// Show only the last so many of the records read
    #[arg(long, default_value_t = 50)]
    last: usize,
}

/// # Errors
/// When the directory is no disk, or does not read.
pub fn run(context: Context<'_>, command: &DebugCommand) -> Outcome {
    match command {
        DebugCommand::Disk { directory } => disk(context, directory),
        DebugCommand::Chunk(arguments) => chunk(context, arguments),
        DebugCommand::Journal(arguments) => journal(context, arguments),
    }
}

fn open(directory: &Path) -> Outcome<RealDisk> {
    RealDisk::new(directory).map_err(|e| {
        Failure::input(format!("could not open {}: {e}; name the directory of a disk", directory.display()))
    })
}

fn disk(context: Context<'_>, directory: &Path) -> Outcome {
    let view = inspect::describe_disk(&open(directory)?).doing(format!("inspect {}", directory.display()))?;
    context.audience.show(&view, |disk| {
        let head = pairs(&[
            ("disk", disk.identity.disk.to_string()),
            ("cluster", disk.identity.cluster.to_string()),
            ("formatted by node", disk.identity.node.to_string()),
            ("state", disk.failed.clone().map_or_else(|| "active".to_owned(), |why| format!("FAILED: {why}"))),
            ("format", disk.format_version.to_string()),
            ("file system", format!("{:?}", disk.filesystem)),
            ("size", units::bytes(disk.usage.total_bytes)),
            ("free", units::bytes(disk.usage.free_bytes)),
            ("journal", format!("{} segments of {}", disk.segments, units::bytes(disk.segment_bytes.into()))),
            ("journal begins", format!("at lap {}", disk.first_live_lap)),
            ("synced at least to", disk.synced_to.to_string()),
            ("opened", format!("{} times", disk.openings)),
        ]);
        let mut groups = Listing::new(
            &["group", "log end", "committed", "applied", "complete to", ">sessions"],
            "no placement groups",
        );
        for group in &disk.groups {
            groups.row([
                group.pg.to_string(),
                group.log_end.to_string(),
                group.committed.to_string(),
                group.applied.to_string(),
                group.complete_to.to_string(),
                group.sessions.to_string(),
            ]);
        }
        format!("{head}\n\nas of the last checkpoint:\n{}", groups.finish())
    })
}

/// Where a chunk lies, and what is in it.
#[derive(Serialize)]
struct ChunkShown {
    pg: PgId,
    chunk: ChunkId,
    #[serde(flatten)]
    file: ChunkDescription,
}

impl ChunkShown {
    fn bad_blocks(&self) -> usize {
        self.file.entry.as_ref().map_or(0, |entry| entry.bad_blocks.len())
    }
}

fn chunk(context: Context<'_>, arguments: &ChunkArguments) -> Outcome {
    let disk = open(&arguments.directory)?;
    let read_index = || StoredChunks::of(&disk).doing(format!("find the chunks in {}", arguments.directory.display()));
    let mut files = read_index()?;
    let all = match (arguments.group, arguments.chunk) {
        (Some(pg), Some(chunk)) => vec![(pg, chunk)],
        _ => files.chunks(),
    };
    let (progress, mut bad, mut lost) = (ProgressBar::new(all.len() as u64), 0, 0);
    let check = |page: &[(PgId, ChunkId)]| -> Outcome<Vec<ChunkShown>> {
        let (mut wanted, mut shown) = (page.to_vec(), Vec::new());
        for round in 1..=MOST_ROUNDS {
            for &(pg, chunk) in &wanted {
                progress.inc((round == 1).into());
                // One that is gone by now was deleted meanwhile.
                let found = files.describe(pg, chunk).doing(format!("inspect chunk {chunk} of group {pg}"))?;
                shown.extend(found.map(|file| ChunkShown { pg, chunk, file }));
            }
            let is_suspect = |chunk: &ChunkShown| chunk.file.newest_is_lost || chunk.bad_blocks() > 0;
            if round == MOST_ROUNDS || !shown.iter().any(is_suspect) || !files.is_outdated() {
                break;
            }
            wanted =
                shown.extract_if(.., |chunk| is_suspect(chunk)).map(|suspect| (suspect.pg, suspect.chunk)).collect();
            files = read_index()?;
        }
        shown.sort_by_key(|chunk| (chunk.pg, chunk.chunk));
        bad += shown.iter().map(ChunkShown::bad_blocks).sum::<usize>();
        lost += shown.iter().filter(|chunk| chunk.file.newest_is_lost).count();
        Ok(shown)
    };
    let pages = all.chunks(CHUNKS_PER_PAGE).map(check);
    context.audience.show_pages(pages, describe_chunks, |text| progress.suspend(|| say(text)))?;
    progress.finish_and_clear();
    if bad + lost == 0 {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "{bad} blocks do not match their hashes and {lost} chunks have lost their hashes: reading or scrubbing them \
         through the cluster repairs them from another replica"
    )))
}

fn version(file: &ChunkDescription) -> String {
    match &file.entry {
        None => "hashes lost".to_owned(),
        Some(entry) if file.newest_is_lost => format!("{}, hashes lost", entry.version),
        Some(entry) => entry.version.to_string(),
    }
}

fn describe_chunks(shown: &[ChunkShown]) -> String {
    let mut table =
        Listing::new(&["group", "chunk", "version", ">end", ">blocks", ">bad", "file", ">offset"], "no chunks");
    for chunk in shown {
        let entry = chunk.file.entry.as_ref();
        table.row([
            chunk.pg.to_string(),
            chunk.chunk.to_string(),
            version(&chunk.file),
            entry.map_or_else(String::new, |t| units::bytes(t.end_bytes.into())),
            entry.map_or_else(String::new, |t| t.present_blocks.to_string()),
            chunk.bad_blocks().to_string(),
            chunk.file.path.clone(),
            chunk.file.location.blocks.offset_bytes.to_string(),
        ]);
    }
    let mut text = table.finish();
    for chunk in shown.iter().filter(|chunk| chunk.bad_blocks() > 0) {
        let bad = chunk.file.entry.iter().flat_map(|t| &t.bad_blocks).map(ToString::to_string);
        text.push_str(&format!("\nbad blocks of chunk {}: {}", chunk.chunk, bad.collect::<Vec<_>>().join(", ")));
    }
    text
}

fn journal(context: Context<'_>, arguments: &JournalArguments) -> Outcome {
    let disk = open(&arguments.directory)?;
    let mut shown = inspect::describe_journal(&disk, arguments.max)
        .doing(format!("read the journal in {}", arguments.directory.display()))?;
    shown.records.retain(|record| arguments.group.is_none_or(|pg| pg == record.pg));
    let all = shown.records.len();
    shown.records.drain(..all.saturating_sub(arguments.last));
    context.audience.show(&shown, |shown| {
        let mut table =
            Listing::new(&[">lap", ">offset", "kind", "group", "position", "effect", ">size", "synced"], "no records");
        for record in &shown.records {
            table.row([
                record.at.lap.to_string(),
                record.at.offset.to_string(),
                record.kind.clone(),
                record.pg.to_string(),
                record.entry.as_ref().map_or_else(String::new, |e| e.position.to_string()),
                record.entry.as_ref().map_or_else(String::new, |e| effect(&e.effect)),
                units::bytes(record.bytes),
                if record.synced { "yes" } else { "no" }.to_owned(),
            ]);
        }
        let end = if shown.truncated { "more follow".to_owned() } else { format!("the journal ends at {}", shown.end) };
        let corruption = shown.corruption.as_ref().map_or_else(String::new, |why| format!("\nCORRUPT: {why}"));
        format!("{}\n{all} records; {end}{corruption}", table.finish())
    })?;
    match shown.corruption {
        None => Ok(()),
        Some(why) => Err(Failure::failed(format!("{why}: the disk has to be replaced"))),
    }
}

fn effect(effect: &weft_types::Effect) -> String {
    use weft_types::Effect::{Cover, DeleteChunk, DeleteObject, Discard, Fill, Nothing, Truncate, Write};
    use weft_types::PresentBlocks;
    match effect {
        Nothing => "nothing".to_owned(),
        Write { chunk, range, .. } => format!("write {chunk} blocks {}+{}", range.first, range.count),
        Discard { chunk, range, .. } => format!("discard {chunk} blocks {}+{}", range.first, range.count),
        Cover { chunk, range, .. } => format!("holes in {chunk} blocks {}+{}", range.first, range.count),
        Truncate { object, size_bytes, .. } => format!("truncate object {object} to {size_bytes}"),
        DeleteObject { object } => format!("delete object {object}"),
        DeleteChunk { chunk } => format!("delete chunk {chunk}"),
        Fill { chunk, range, absent_blocks, present, .. } => {
            let what = match present {
                PresentBlocks::Keep => "fill",
                PresentBlocks::Zero => "zero all, fill",
            };
            format!("{what} {absent_blocks} of {chunk} blocks {}+{}", range.first, range.count)
        }
    }
}

fn parse_group(text: &str) -> Result<PgId, String> {
    let wrong = || format!("`{text}` is not a placement group: write VOLUME.GROUP, for example 1.7");
    let (volume, index) = text.split_once('.').ok_or_else(wrong)?;
    Ok(PgId { volume: VolumeId(volume.parse().map_err(|_| wrong())?), index: index.parse().map_err(|_| wrong())? })
}

fn parse_chunk(text: &str) -> Result<ChunkId, String> {
    let wrong = || format!("`{text}` is not a chunk: write OBJECT:INDEX, for example 12:0");
    let (object, index) = text.split_once(':').ok_or_else(wrong)?;
    let object = ObjectId(object.parse().map_err(|_| wrong())?);
    Ok(ChunkId { object, index: ChunkIndex(index.parse().map_err(|_| wrong())?) })
}
