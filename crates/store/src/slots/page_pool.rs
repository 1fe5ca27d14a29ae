//! Which pages of a copy-on-write file are free, and which have their space in the file system.
//!
//! Guarantees: a page that is handed out has its space, so that writing it works on a full disk. Nothing of this is stored but the length of
//! the allocated part. Must not know: what the pages hold.

use super::bit_set::BitSet;
use super::hash_pages::Page;
use crate::chunk_entry::PageNumber;
use crate::disk::DiskFile;
use crate::layout::{PAGE_BYTES, page_offset};
use crate::region::Region;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use weft_types::invariant;

pub(super) struct PagePool {
    used: BitSet,
    /// Only so many pages from the file's start are handed out. They have their space.
    allocated: u32,
    /// Of those.
    free: u32,
    next: u32,
    extent_pages: u32,
    /// The first pages of the extents behind those that may still have space.
    surplus: BTreeSet<u32>,
}

impl PagePool {
    /// With all pages free.
    pub(super) fn new(allocated: u32, file_bytes: u64, extent_pages: u32) -> Self {
        let file_pages = u32::try_from(file_bytes / PAGE_BYTES as u64).unwrap_or(u32::MAX);
        let allocated = allocated.min(file_pages) / extent_pages * extent_pages;
        let surplus = (allocated..file_pages).step_by(extent_pages as usize).collect();
        Self { used: BitSet::default(), allocated, free: allocated, next: 0, extent_pages, surplus }
    }

    pub(super) const fn allocated(&self) -> u32 {
        self.allocated
    }

    /// Whether it was free.
    pub(super) fn mark_used(&mut self, page: PageNumber) -> bool {
        let was_free = self.used.set(page.0, true);
        self.free -= u32::from(was_free && page.0 < self.allocated);
        was_free
    }

    pub(super) fn give_back(&mut self, page: PageNumber) {
        let was_used = self.used.set(page.0, false);
        invariant!(was_used, "page {} is freed twice", page.0);
        self.free += u32::from(was_used && page.0 < self.allocated);
    }

    /// Takes the space of at least so many pages in each of the files.
    pub(super) fn allocate<F: DiskFile>(&mut self, files: &[Region<F>], pages: u64) -> io::Result<()> {
        if pages <= self.allocated.into() {
            return Ok(());
        }
        let end =
            u32::try_from(pages.next_multiple_of(self.extent_pages.into())).map_err(|_| io::ErrorKind::StorageFull)?;
        let (offset, length) = bytes_of(self.allocated..end);
        files.iter().try_for_each(|file| file.file().allocate(offset, length))?;
        self.free += self.free_in(self.allocated..end);
        (self.allocated, self.surplus) = (end, self.surplus.split_off(&end));
        Ok(())
    }

    /// The next so many calls of [`Self::take`] will succeed.
    pub(super) fn make_free<F: DiskFile>(&mut self, files: &[Region<F>], pages: u32) -> io::Result<()> {
        while self.free < pages {
            self.allocate(files, u64::from(self.allocated) + 1)?;
        }
        Ok(())
    }

    pub(super) fn take<F: DiskFile>(&mut self, files: &[Region<F>]) -> io::Result<PageNumber> {
        self.make_free(files, 1)?;
        let found = self.used.next_fit(self.next, self.allocated, false);
        let page = PageNumber(found.ok_or_else(|| io::Error::other("the free pages are miscounted"))?);
        let was_free = self.mark_used(page);
        invariant!(was_free, "page {} is handed out while it is in use", page.0);
        self.next = page.0 + 1;
        Ok(page)
    }

    /// Does nothing for a small difference, so that space is not returned and taken in turn.
    pub(super) fn shrink_to(&mut self, pages: u64) {
        let end = pages.next_multiple_of(self.extent_pages.into());
        if end + end / 8 + u64::from(self.extent_pages) < self.allocated.into() {
            let rest = end as u32..self.allocated;
            self.free -= self.free_in(rest.clone());
            self.allocated = rest.start;
            self.surplus.extend(rest.step_by(self.extent_pages as usize));
        }
    }

    /// Offset and length of an extent whose space the caller is to return to the file system.
    pub(super) fn take_surplus(&mut self) -> Option<(u64, u64)> {
        let extent = |first: u32| first..first.saturating_add(self.extent_pages);
        let first = *self.surplus.iter().rfind(|first| self.used.first(extent(**first), true).is_none())?;
        self.surplus.remove(&first);
        Some(bytes_of(extent(first)))
    }

    fn free_in(&self, pages: Range<u32>) -> u32 {
        pages.filter(|page| !self.used.contains(*page)).count() as u32
    }
}

const fn bytes_of(pages: Range<u32>) -> (u64, u64) {
    (page_offset(PageNumber(pages.start)), (pages.end - pages.start) as u64 * PAGE_BYTES as u64)
}

/// Offset and length of each run of neighbouring pages.
pub(super) fn runs_of(mut pages: Vec<PageNumber>) -> Vec<(u64, u64)> {
    pages.sort_unstable();
    pages.chunk_by(|a, b| b.0 - a.0 == 1).map(|run| (page_offset(run[0]), (run.len() * PAGE_BYTES) as u64)).collect()
}

/// Pages that wait, so that neighbours go into one write.
#[derive(Default)]
pub(super) struct PageQueue(Vec<(PageNumber, Arc<Page>)>);

impl PageQueue {
    const MOST_PAGES: usize = 256;

    pub(super) fn push(&mut self, number: PageNumber, page: Arc<Page>) {
        self.0.push((number, page));
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) const fn is_full(&self) -> bool {
        self.0.len() >= Self::MOST_PAGES
    }

    /// Tells `wrote` the number of pages after each run of neighbours.
    pub(super) fn write<F: DiskFile>(
        &mut self,
        files: &[Region<F>],
        mut wrote: impl FnMut(usize) -> io::Result<()>,
    ) -> io::Result<()> {
        let pages = std::mem::take(&mut self.0);
        for run in pages.chunk_by(|(a, _), (b, _)| a.0 + 1 == b.0) {
            let bytes = run.iter().map(|(_, page)| &page[..]).collect::<Vec<_>>().concat();
            files.iter().try_for_each(|file| file.write_at(&bytes, page_offset(run[0].0)))?;
            wrote(run.len())?;
        }
        Ok(())
    }
}

#[cfg(test)]
impl PagePool {
    pub(super) fn used_pages(&self) -> Vec<PageNumber> {
        assert_eq!(self.free, self.free_in(0..self.allocated));
        let end = self.surplus.last().map_or(self.allocated, |first| first + self.extent_pages);
        (0..end).filter(|page| self.used.contains(*page)).map(PageNumber).collect()
    }
}
