//! Which parts of a file hold data: SEEK_HOLE, SEEK_DATA, and export that keeps holes.

use super::{OpenFile, PARTS_AT_A_TIME};
use crate::core::{Life, Operation, Outcome};
use crate::files::chunk_walk::{ChunkWalk, Purpose};
use crate::session::Session;
use std::ops::Range;
use weft_types::{BLOCK_SIZE, BlockIndex, ErrorKind};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Seek {
    Data,
    Hole,
}

impl<S: Session> OpenFile<S> {
    /// Runs of a range that hold data, in order, in whole blocks, cut to the range.
    ///
    /// # Errors
    /// As `read`.
    pub async fn presence(&self, range: Range<u64>) -> Result<Vec<Range<u64>>, ErrorKind> {
        self.session().check_fence()?;
        let end = range.end.min(self.file.known.readable_bytes());
        let mut runs = Vec::new();
        self.for_each_run(range.start.min(end)..end, Purpose::Map, |run| {
            if !run.is_empty() {
                push_run(&mut runs, run);
            }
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
        let size = self.file.known.readable_bytes();
        if offset >= size {
            return Ok(None);
        }
        let mut found = None;
        let mut reached = offset;
        self.for_each_run(offset..size, Purpose::Seek, |run| match seek {
            Seek::Data if run.is_empty() => Scan::Continue,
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

    /// An empty run tells how far the search has come.
    async fn for_each_run(
        &self,
        mut range: Range<u64>,
        purpose: Purpose,
        mut visit: impl FnMut(Range<u64>) -> Scan,
    ) -> Result<(), ErrorKind> {
        loop {
            let life = self.life()?;
            match self.scan(life, &mut range, purpose, &mut visit).await {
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
        purpose: Purpose,
        visit: &mut impl FnMut(Range<u64>) -> Scan,
    ) -> Result<(), ErrorKind> {
        let (session, lineage) = (self.session(), self.file.known.lineage(life).await?);
        let mut walk = ChunkWalk::new(session, life.object, &lineage, range, purpose);
        let mut at_a_time = if purpose == Purpose::Seek { 1 } else { PARTS_AT_A_TIME };
        loop {
            let chunks = walk.next(at_a_time).await?;
            self.file.confirm(life).await?;
            if chunks.is_empty() {
                return Ok(());
            }
            let ask = |chunk| session.submit(None, Operation::Presence { chunk }.on(&lineage));
            let asked: Vec<_> = chunks.into_iter().map(|it| (it.chunk, (!it.is_full).then(|| ask(it.chunk)))).collect();
            for (chunk, answer) in asked {
                let runs = match answer {
                    None => vec![(BlockIndex(0), session.volume().chunk_size.blocks())],
                    Some(answer) => match answer.await? {
                        Outcome::Presence(runs) => runs,
                        _ => return Err(ErrorKind::Io("presence was answered with something else".into())),
                    },
                };
                self.file.confirm(life).await?;
                let (start, wanted) = (walk.bytes_of(chunk, &(0..u64::MAX)).start, walk.bytes_of(chunk, range));
                let at = |block: u16| (start + u64::from(block) * BLOCK_SIZE as u64).clamp(wanted.start, wanted.end);
                for run in runs
                    .into_iter()
                    .map(|(first, count)| at(first.0)..at(first.0 + count))
                    .chain(std::iter::once(wanted.end..wanted.end))
                {
                    if visit(run) == Scan::Stop {
                        return Ok(());
                    }
                }
                range.start = wanted.end;
            }
            at_a_time = PARTS_AT_A_TIME.min(2 * at_a_time);
        }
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
