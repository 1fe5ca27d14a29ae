//! Reads of programs that go through a file in small pieces (design 9.5).
//!
//! Guarantees: bytes that were read ahead are shown only while nobody can have written to the file since (S3.1). Bounded: one window for an
//! open file, and few such files. Must not know: why a session is alone with a file.

use super::OpenFile;
use crate::core::{Life, SoleUse};
use crate::files::cached_query;
use crate::session::{Session, within};
use bytes::Bytes;
use std::rc::Rc;
use std::time::Duration;
use weft_proto::namespace::Query;
use weft_types::limits::MAX_IO_BYTES;
use weft_types::{BootTime, ErrorKind};

/// A window is so many times what the program has read in a row: one that stops early has wasted little.
const WINDOW_FACTOR: u64 = 4;
/// Open files of one session that read ahead at a time.
const MAX_WINDOWS: usize = 16;
/// A window stays while its program pauses, so it is not on the scheduler's account. A small budget gets fewer instead.
const BUDGET_BYTES_PER_WINDOW: usize = 10 * MAX_IO_BYTES;
/// Reads do not need the leader, so they wait for it no longer than this.
const LEASE_PATIENCE: Duration = Duration::from_millis(50);
/// After a try that has failed.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct ReadAhead {
    /// Where the last read ended, and how many bytes were read in a row up to there.
    next_offset: u64,
    run_bytes: u64,
    window: Option<Window>,
    paused_until: BootTime,
}

impl ReadAhead {
    /// Notes a read, and gives the size of a window that would begin with it.
    ///
    /// A run ends when its window has lapsed. Where a window takes longer than the lease, each small read would fetch a whole one otherwise.
    fn window_bytes_for(&mut self, offset: u64, length: u32, has_lapsed: bool) -> u64 {
        let run_bytes = if offset == self.next_offset && !has_lapsed { self.run_bytes } else { 0 };
        self.next_offset = offset.saturating_add(length.into());
        self.run_bytes = run_bytes.saturating_add(length.into());
        run_bytes.saturating_mul(WINDOW_FACTOR).min(MAX_IO_BYTES as u64)
    }
}

struct Window {
    sole_use: (SoleUse, Life),
    offset: u64,
    bytes: Bytes,
    _counted: Rc<()>,
}

impl Window {
    fn part(&self, offset: u64, length: u32) -> Option<Bytes> {
        let from = usize::try_from(offset.checked_sub(self.offset)?).ok()?;
        let to = from.checked_add(length as usize).filter(|to| *to <= self.bytes.len())?;
        Some(self.bytes.slice(from..to))
    }
}

impl<S: Session> OpenFile<S> {
    /// As `read`. It reads more than was asked for where that is likely to be wanted next.
    ///
    /// # Errors
    /// As `read`.
    pub async fn read_buffered(&self, offset: u64, length: u32) -> Result<Bytes, ErrorKind> {
        self.session().check_fence()?;
        let (window, window_bytes) = {
            let mut ahead = self.ahead.borrow_mut();
            let window = ahead.window.take();
            let has_lapsed = window.as_ref().is_some_and(|window| self.sole_use() != Some(window.sole_use));
            (window.filter(|_| !has_lapsed), ahead.window_bytes_for(offset, length, has_lapsed))
        };
        if let Some(window) = window
            && let Some(part) = window.part(offset, length)
        {
            self.file.used();
            self.ahead.borrow_mut().window = Some(window);
            return Ok(part);
        }
        // A read across the end asks how long the file is.
        let window_bytes = window_bytes.min(self.size_bytes().saturating_sub(offset));
        let windows = self.session().scheduler().borrow().account().budget_bytes() / BUDGET_BYTES_PER_WINDOW;
        let may_begin = Rc::strong_count(&self.files.reading_ahead) <= windows.clamp(1, MAX_WINDOWS)
            && self.ahead.borrow().paused_until <= self.session().now();
        if window_bytes >= 2 * u64::from(length) && may_begin && self.file.is_only_read() {
            let window = Box::pin(self.read_window(offset, window_bytes as u32)).await;
            let part = window.as_ref().and_then(|window| window.part(offset, length));
            let mut ahead = self.ahead.borrow_mut();
            ahead.window = window;
            match part {
                Some(part) => return Ok(part),
                None => ahead.paused_until = self.session().now() + PAUSE,
            }
        }
        self.read(offset, length).await
    }

    /// `None` also after an error: that may be of a block which the program never asks for.
    async fn read_window(&self, offset: u64, length: u32) -> Option<Window> {
        let counted = Rc::clone(&self.files.reading_ahead);
        if self.sole_use().is_none() {
            let renewal = cached_query(self.session(), Query::Attributes { inode: self.inode() });
            within(self.session(), LEASE_PATIENCE, renewal).await?.ok()?;
        }
        // Before the read, so that whoever writes after it ends the sole use.
        let sole_use = self.sole_use()?;
        Some(Window { sole_use, offset, bytes: self.read(offset, length).await.ok()?, _counted: counted })
    }

    /// A truncation by another host needs no open, and its cut comes after the inode has changed. So the life of the contents counts too.
    fn sole_use(&self) -> Option<(SoleUse, Life)> {
        let session = self.session();
        session
            .names()
            .borrow()
            .sole_use(self.inode(), session.now())
            .filter(|_| self.file.is_only_read())
            .zip(self.life().ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_grows_with_the_run_and_begins_anew_after_it_has_lapsed() {
        let mut ahead = ReadAhead::default();
        let mut window_kib = |block: u64, has_lapsed| ahead.window_bytes_for(block * 4096, 4096, has_lapsed) >> 10;
        let grown = (0..1000).map(|block| window_kib(block, false)).max();
        assert_eq!(grown, Some(MAX_IO_BYTES as u64 >> 10));
        assert_eq!([window_kib(1000, true), window_kib(1001, false), window_kib(1002, false)], [0, 16, 32]);
    }
}
