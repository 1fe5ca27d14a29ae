//! Reads the files of backups at any offset, for a mount. It keeps the last indexes, pages and blocks in memory.
//!
//! Guarantees: memory is bounded; lost data give an error, never zeros. Must not know: FUSE.

use crate::error::{Error, Result};
use crate::format::{BackupId, Blob, Manifest, PAGE_SPAN_BYTES, Page, SEGMENT_BYTES};
use crate::repository::Repository;
use crate::restore::Segments;
use crate::upload::Progress;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use tokio::sync::{OnceCell, Semaphore};
use weft_backup::record::{Contents, Entry};
use weft_backup::{Record, TreePath};

/// A miss fetches this much, for a round trip costs more than its bytes.
const BLOCK_BYTES: u64 = 1 << 20;
/// Behind a block whose predecessor was read.
const BLOCKS_AHEAD: u64 = 8;
const BLOCKS_KEPT: usize = 256;
const PAGES_KEPT: usize = 512;
const TREES_KEPT: usize = 4;
const REQUESTS_AT_ONCE: usize = 64;

/// The names of a backup. The root is number 0.
pub struct Tree {
    manifest: Manifest,
    /// A hard link has the number of the entry that it leads to.
    numbers: BTreeMap<TreePath, usize>,
    children: BTreeMap<usize, Vec<TreePath>>,
}

impl Tree {
    fn of(manifest: Manifest) -> Self {
        let (mut numbers, mut children) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for (number, name) in manifest.names.iter().enumerate() {
            let (path, number) = match &name.record {
                Record::Entry(entry) => (&entry.path, Some(number)),
                Record::HardLink { path, to } => (path, numbers.get(to).copied()),
                _ => continue,
            };
            numbers.extend(number.map(|number| (path.clone(), number)));
            if let Some(parent) = path.parent().and_then(|parent| numbers.get(&parent)) {
                children.entry(*parent).or_default().push(path.clone());
            }
        }
        Self { manifest, numbers, children }
    }

    #[must_use]
    pub fn entry(&self, number: usize) -> Option<&Entry> {
        if let Record::Entry(entry) = &self.manifest.names.get(number)?.record { Some(entry) } else { None }
    }

    #[must_use]
    pub fn number_of(&self, path: &TreePath) -> Option<usize> {
        self.numbers.get(path).copied()
    }

    /// Every name, with the entry that it leads to.
    pub fn all(&self) -> impl Iterator<Item = (&TreePath, &Entry)> {
        self.numbers.iter().filter_map(|(path, number)| Some((path, self.entry(*number)?)))
    }

    #[must_use]
    pub fn children(&self, directory: usize) -> &[TreePath] {
        self.children.get(&directory).map_or(&[], Vec::as_slice)
    }
}

/// Drops what was used longest ago. Readers of one key share one request, and an error is not kept.
struct Cache<K, V>(RefCell<VecDeque<(K, Slot<V>)>>);

type Slot<V> = Rc<OnceCell<Rc<V>>>;

impl<K: PartialEq, V> Cache<K, V> {
    const fn new() -> Self {
        Self(RefCell::new(VecDeque::new()))
    }

    fn has(&self, key: &K) -> bool {
        self.0.borrow().iter().any(|(other, _)| other == key)
    }

    async fn get(&self, key: K, kept: usize, load: impl Future<Output = Result<V>>) -> Result<Rc<V>> {
        let slot = {
            let mut all = self.0.borrow_mut();
            let found = all.iter().position(|(other, _)| *other == key).and_then(|at| all.remove(at));
            let slot = found.map(|(_, slot)| slot).unwrap_or_default();
            all.push_front((key, Rc::clone(&slot)));
            all.truncate(kept);
            slot
        };
        slot.get_or_try_init(async || load.await.map(Rc::new)).await.cloned()
    }
}

pub struct Browser {
    repository: Repository,
    trees: Cache<BackupId, Tree>,
    pages: Cache<Blob, Page>,
    /// By their page, and their index in the file.
    blocks: Cache<(Blob, u64), Segments>,
    requests: Semaphore,
}

impl Browser {
    #[must_use]
    pub fn new(repository: Repository) -> Rc<Self> {
        let requests = Semaphore::new(REQUESTS_AT_ONCE);
        Rc::new(Self { repository, trees: Cache::new(), pages: Cache::new(), blocks: Cache::new(), requests })
    }

    /// # Errors
    /// When the backup's index cannot be read.
    pub async fn tree(&self, backup: BackupId) -> Result<Rc<Tree>> {
        self.trees.get(backup, TREES_KEPT, async { self.repository.manifest(backup).await.map(Tree::of) }).await
    }

    /// The bytes of a file within a range. It reads ahead with tasks of the caller's `LocalSet`.
    ///
    /// # Errors
    /// When they are lost, or the repository does not answer.
    pub async fn read(self: &Rc<Self>, tree: &Tree, file: usize, range: Range<u64>) -> Result<Vec<u8>> {
        let Some(Entry { path, contents: Contents::File { size_bytes, .. }, .. }) = tree.entry(file) else {
            return Ok(Vec::new());
        };
        let (end, pages) = (range.end.min(*size_bytes), &tree.manifest.names[file].pages);
        let key_of = |block: u64| Some((pages.get(&(block * BLOCK_BYTES / PAGE_SPAN_BYTES))?.blob, block));
        let mut bytes = vec![0; end.saturating_sub(range.start) as usize];
        for key @ (_, block) in (range.start / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES)).filter_map(key_of) {
            if block.checked_sub(1).and_then(key_of).is_some_and(|before| self.blocks.has(&before)) {
                for ahead in (block + 1..=block + BLOCKS_AHEAD).filter_map(key_of).filter(|key| !self.blocks.has(key)) {
                    let browser = Rc::clone(self);
                    // The read that needs it reports its error.
                    tokio::task::spawn_local(async move { drop(browser.block(ahead).await) });
                }
            }
            for (index, segment) in self
                .block(key)
                .await?
                .range(range.start / SEGMENT_BYTES..end.div_ceil(SEGMENT_BYTES).max(range.start / SEGMENT_BYTES))
            {
                let offset = index * SEGMENT_BYTES;
                let segment =
                    segment.as_ref().map_err(|why| Error::store(format!("read {path} at byte {offset}"), why))?;
                let from = segment.get(range.start.saturating_sub(offset) as usize..).unwrap_or_default();
                let into = bytes.get_mut(offset.saturating_sub(range.start) as usize..).unwrap_or_default();
                let length = from.len().min(into.len());
                into[..length].copy_from_slice(&from[..length]);
            }
        }
        Ok(bytes)
    }

    async fn block(&self, (page, block): (Blob, u64)) -> Result<Rc<Segments>> {
        let load = async {
            let page = self.pages.get(page, PAGES_KEPT, self.repository.read_page(page)).await?;
            let within = page.range(block * BLOCK_BYTES / SEGMENT_BYTES..(block + 1) * BLOCK_BYTES / SEGMENT_BYTES);
            let within: Page = within.map(|(index, segment)| (*index, *segment)).collect();
            self.repository.fetch(&within, &self.requests, &Progress::default()).await
        };
        self.blocks.get((page, block), BLOCKS_KEPT, load).await
    }
}
