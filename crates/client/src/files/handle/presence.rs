//! Which parts of a file hold data: SEEK_HOLE, SEEK_DATA, and export that keeps holes.

use super::{OpenFile, PARTS_AT_A_TIME};
use crate::core::{Life, Operation, Outcome, Placement};
use crate::files::requests::group_extents;
use crate::session::Session;
use std::ops::Range;
use weft_types::{BLOCK_SIZE, ErrorKind};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Seek {
    Data,
    Hole,
}

/// From this many chunks on it pays to ask each placement group first whether it holds anything of the object.
const ASK_GROUPS_FROM_CHUNKS: u64 = 32;

impl<S: Session> OpenFile<S> {
    /// Runs of a range that hold data, in order, in whole blocks, cut to the range.
    ///
    /// # Errors
    /// As `read`.
    pub async fn presence(&self, range: Range<u64>) -> Result<Vec<Range<u64>>, ErrorKind> {
        self.session().check_fence()?;
        let end = range.end.min(self.size_bytes());
        let mut runs = Vec::new();
        self.for_each_run(range.start.min(end)..end, |run| {
            push_run(&mut runs, run);
            Scan::Continue
        })
        .await?;
        Ok(runs)
    }

    /// lseek(2) with SEEK_DATA or SEEK_HOLE; the end of the file is a hole.
    ///
    /// # Errors
    /// As `read`. `None` is no error: there is no such place (ENXIO).
    pub async fn seek(&self, offset: u64, seek: Seek) -> Result<Option<u64>, ErrorKind> {
        self.file.refresh().await?;
        let size = self.size_bytes();
        if offset >= size {
            return Ok(None);
        }
        let mut found = None;
        let mut reached = offset;
        self.for_each_run(offset..size, |run| match seek {
            Seek::Data => {
                found = Some(run.start);
                Scan::Stop
            }
            Seek::Hole if run.start > reached => Scan::Stop,
            Seek::Hole => {
                reached = run.end;
                Scan::Continue
            }
        })
        .await?;
        Ok(match seek {
            Seek::Data => found,
            Seek::Hole => Some(reached.min(size)),
        })
    }

    async fn for_each_run(
        &self,
        mut range: Range<u64>,
        mut visit: impl FnMut(Range<u64>) -> Scan,
    ) -> Result<(), ErrorKind> {
        loop {
            let life = self.life()?;
            match self.scan(life, &mut range, &mut visit).await {
                Err(ErrorKind::Stale) => self.file.known.refresh_past(life).await?,
                result => return result,
            }
        }
    }

    /// Takes from the front of the range what it has visited.
    async fn scan(
        &self,
        life: Life,
        range: &mut Range<u64>,
        visit: &mut impl FnMut(Range<u64>) -> Scan,
    ) -> Result<(), ErrorKind> {
        let (session, placement) = (self.session(), Placement::of(self.session().volume()));
        let chunk_bytes = u64::from(session.volume().chunk_size.bytes());
        let (object, lineage) = (life.object, self.file.known.lineage(life).await?);
        let chunks = (range.end - range.start).div_ceil(chunk_bytes);
        let extents = if chunks >= ASK_GROUPS_FROM_CHUNKS {
            Some(group_extents(session, object, &lineage, placement.groups().collect()).await?)
        } else {
            None
        };
        self.file.confirm(life).await?;
        let mut at = range.start;
        // A window of parts at a time: a terabyte is not listed at once.
        while at < range.end {
            let window_end = (at / chunk_bytes * chunk_bytes + chunk_bytes * PARTS_AT_A_TIME as u64).min(range.end);
            let mut asked = Vec::new();
            for part in session.volume().chunk_size.split(object, at..window_end) {
                let pg = placement.group_of(part.chunk);
                let start = part.file_offset - u64::from(part.bytes.start);
                let empty = extents.as_ref().and_then(|extents| extents.get(&pg)).is_some_and(|extent| {
                    extent.allocated_bytes == 0 || (extent.end_bytes <= start && !object.is_upper())
                });
                if !empty {
                    let operation = Operation::Presence { chunk: part.chunk }.on(&lineage);
                    asked.push((start, session.submit(None, operation)));
                }
            }
            for (start, answer) in asked {
                let Outcome::Presence(runs) = answer.await? else {
                    return Err(ErrorKind::Io("presence was answered with something else".into()));
                };
                self.file.confirm(life).await?;
                for (first, count) in runs {
                    let from = start + u64::from(first.0) * BLOCK_SIZE as u64;
                    let run = from.max(range.start)..(from + u64::from(count) * BLOCK_SIZE as u64).min(range.end);
                    range.start = range.start.max(run.end);
                    if run.start < run.end && visit(run) == Scan::Stop {
                        return Ok(());
                    }
                }
            }
            at = window_end;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scan {
    Continue,
    Stop,
}

fn push_run(runs: &mut Vec<Range<u64>>, run: Range<u64>) {
    match runs.last_mut() {
        Some(last) if last.end == run.start => last.end = run.end,
        _ => runs.push(run),
    }
}
