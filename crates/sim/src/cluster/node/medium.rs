//! Damages the files of a simulated disk, and remembers each damaged page until the store has written it again.
//!
//! Guarantees: a page counts as damaged only while it still reads as the fault left it. Must not know: which faults are planned.

use super::chunks::INDEX_COPY;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use weft_history::pairs::Fault;
use weft_store::disk::OpenMode;
use weft_store::fault::SimDisk;
use weft_store::{ChunkLocation, Disk as _, DiskFile as _, FileRange};
use weft_types::BLOCK_SIZE;

pub const PAGE_BYTES: u64 = BLOCK_SIZE as u64;

/// Clones are the same one.
#[derive(Clone)]
pub struct Medium {
    disk: SimDisk,
    /// By file, and by the offset of the page.
    scars: Rc<RefCell<BTreeMap<String, BTreeMap<u64, Scar>>>>,
}

/// What a fault has left of a page.
enum Scar {
    Flipped(Vec<u8>),
    Overwritten(Vec<u8>),
    Unreadable,
    Removed,
}

impl Medium {
    pub fn of(disk: &SimDisk) -> Self {
        Self { disk: disk.clone(), scars: Rc::default() }
    }

    pub const fn disk(&self) -> &SimDisk {
        &self.disk
    }

    pub fn is_unharmed(&self) -> bool {
        self.scars.borrow().values().all(BTreeMap::is_empty)
    }

    /// The page that holds this byte. `None` when it cannot be read.
    pub fn page(&self, path: &str, offset: u64) -> Option<Vec<u8>> {
        let mut page = vec![0; BLOCK_SIZE];
        self.disk.open(path, OpenMode::ReadOnly).ok()?.read_at(&mut page, offset - offset % PAGE_BYTES).ok()?;
        Some(page)
    }

    /// A page of zeros is taken as unused.
    pub fn has_contents(&self, path: &str, offset: u64) -> bool {
        self.disk.takes_room(path, offset)
            && self.page(path, offset).is_some_and(|page| page.iter().any(|byte| *byte != 0))
    }

    /// False when there is no such byte.
    pub fn flip(&self, path: &str, offset: u64, mask: u8) -> bool {
        let scar = || self.page(path, offset).map(Scar::Flipped);
        self.harm(path, offset, || self.disk.flip(path, offset, mask), scar)
    }

    pub fn flip_in(&self, range: &FileRange, offset: u64, mask: u8) -> bool {
        self.flip(&range.path, range.offset_bytes + offset, mask)
    }

    pub fn make_unreadable(&self, path: &str, offset: u64) -> bool {
        self.harm(path, offset, || self.disk.make_unreadable(path, offset), || Some(Scar::Unreadable))
    }

    /// False when the page has these contents already.
    pub fn overwrite(&self, path: &str, offset: u64, page: &[u8]) -> bool {
        let write = || self.disk.open(path, OpenMode::Existing).and_then(|file| file.write_at(page, offset)).is_ok();
        self.page(path, offset).is_some_and(|before| before != page)
            && self.harm(path, offset, write, || Some(Scar::Overwritten(page.to_vec())))
    }

    pub fn remove(&self, path: &str) -> bool {
        let length = self.disk.open(path, OpenMode::ReadOnly).and_then(|file| file.len()).unwrap_or(0);
        let pages = (0..length).step_by(BLOCK_SIZE).filter(|offset| self.has_contents(path, *offset));
        let lost: Vec<_> = pages.map(|offset| (offset, Scar::Removed)).collect();
        self.scars.borrow_mut().entry(path.to_owned()).or_default().extend(lost);
        self.disk.remove(path).is_ok()
    }

    fn harm(&self, path: &str, offset: u64, act: impl FnOnce() -> bool, scar: impl FnOnce() -> Option<Scar>) -> bool {
        let (was_used, is_done) = (self.has_contents(path, offset), act());
        if was_used
            && is_done
            && let Some(scar) = scar()
        {
            self.scars.borrow_mut().entry(path.to_owned()).or_default().insert(offset - offset % PAGE_BYTES, scar);
        }
        is_done
    }

    /// The kinds of damage that a stored chunk has now.
    pub fn damage_of(&self, chunk: &ChunkLocation) -> Vec<Fault> {
        let bytes = |range: &FileRange| range.offset_bytes..range.offset_bytes + range.length_bytes;
        let mut found = self.damage_in(&chunk.blocks.path, bytes(&chunk.blocks), |scar| match scar {
            Scar::Flipped(_) => Fault::BadBlock,
            Scar::Overwritten(_) => Fault::StrayWrite,
            Scar::Unreadable => Fault::UnreadableBlock,
            Scar::Removed => Fault::LostFile,
        });
        for page in &chunk.hashes {
            let kind =
                |scar: &Scar| if matches!(scar, Scar::Overwritten(_)) { Fault::StrayWrite } else { Fault::BadHashes };
            found.extend(self.damage_in(&page.path, bytes(page), kind));
        }
        found.extend(self.damage_in(INDEX_COPY, 0..u64::MAX, |_| Fault::BadIndex));
        found
    }

    /// Forgets the pages of this range that have been written since.
    fn damage_in(&self, path: &str, bytes: Range<u64>, kind: impl Fn(&Scar) -> Fault) -> Vec<Fault> {
        let mut all = self.scars.borrow_mut();
        let Some(scars) = all.get_mut(path) else { return Vec::new() };
        scars.retain(|offset, scar| !bytes.contains(offset) || self.still_has(path, *offset, scar));
        scars.range(bytes).map(|(_, scar)| kind(scar)).collect()
    }

    fn still_has(&self, path: &str, offset: u64, scar: &Scar) -> bool {
        match scar {
            Scar::Flipped(left) | Scar::Overwritten(left) => self.page(path, offset).is_some_and(|page| page == *left),
            Scar::Unreadable => self.disk.takes_room(path, offset) && self.page(path, offset).is_none(),
            Scar::Removed => !self.has_contents(path, offset),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_counts_only_for_its_chunk_and_only_until_it_is_overwritten() {
        let medium = Medium::of(&SimDisk::new(1 << 20));
        let write_all = || {
            for path in ["data", "hashes"] {
                medium.disk.open(path, OpenMode::Create).unwrap().write_at(&[7; 2 * BLOCK_SIZE], 0).unwrap();
            }
        };
        let chunk = |number: u64| {
            let range = |path: &str| FileRange {
                path: path.to_owned(),
                offset_bytes: number * PAGE_BYTES,
                length_bytes: PAGE_BYTES,
            };
            ChunkLocation { blocks: range("data"), hashes: vec![range("hashes")] }
        };
        let harms: [(Fault, &dyn Fn() -> bool); 4] = [
            (Fault::BadBlock, &|| medium.flip("data", 5, 1)),
            (Fault::UnreadableBlock, &|| medium.make_unreadable("data", 5)),
            (Fault::StrayWrite, &|| medium.overwrite("data", 0, &[8; BLOCK_SIZE])),
            (Fault::BadHashes, &|| medium.flip("hashes", 5, 1)),
        ];
        write_all();
        for (fault, harm) in harms {
            assert!(harm());
            assert_eq!([medium.damage_of(&chunk(0)), medium.damage_of(&chunk(1))], [vec![fault], vec![]]);
            write_all();
            assert_eq!(medium.damage_of(&chunk(0)), []);
        }
        assert!(medium.remove("data"));
        assert_eq!(medium.damage_of(&chunk(1)), [Fault::LostFile]);
        write_all();
        assert_eq!(medium.damage_of(&chunk(1)), []);
    }
}
