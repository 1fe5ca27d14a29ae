//! An image with snapshots, and a repository that knows what each of its backups has to restore.

use super::{Verdict, require};
use crate::bucket::{Bucket, Gate};
use crate::error::{Error, Result};
use crate::format::{BackupId, Origin, Summary};
use crate::keys::Cost;
use crate::repository::Repository;
use crate::run::Run;
use crate::upload::{Progress, Source};
use futures_util::{FutureExt, StreamExt, stream};
use object_store::memory::InMemory;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::{Notify, mpsc};
use weft_backup::reader::FileData;
use weft_backup::record::{Contents, Earlier, Entry, Named, Properties};
use weft_backup::{Header, Record, TreePath};
use weft_types::{SnapshotId, Timestamp};
use weft_volume::{Change, RunKind};

pub const BLOCK: u64 = 4096;
pub const PASSPHRASE: &str = "correct horse";

pub fn path(text: &str) -> TreePath {
    TreePath::try_from(text.as_bytes().to_vec()).unwrap()
}

/// A snapshot of the image `disk`, which has a second name `link`.
#[derive(Clone, Default)]
pub struct Image {
    pub number: u32,
    pub size_bytes: u64,
    /// Those that are not all zeros.
    blocks: BTreeMap<u64, Vec<u8>>,
    /// Of the snapshot before.
    kept_bytes: u64,
}

impl Image {
    pub fn of(size_bytes: u64) -> Self {
        Self { number: 1, size_bytes, ..Self::default() }
    }

    pub fn next(&self) -> Self {
        Self { number: self.number + 1, kept_bytes: self.size_bytes, ..self.clone() }
    }

    /// With bytes that do not compress.
    pub fn write(mut self, blocks: impl IntoIterator<Item = u64>) -> Self {
        for block in blocks {
            let mut bytes = vec![0; BLOCK as usize];
            blake3::Hasher::new()
                .update(&self.number.to_le_bytes())
                .update(&block.to_le_bytes())
                .finalize_xof()
                .fill(&mut bytes);
            self.size_bytes = self.size_bytes.max((block + 1) * BLOCK);
            self.blocks.insert(block, bytes);
        }
        self
    }

    pub fn discard(mut self, blocks: Range<u64>) -> Self {
        self.blocks.retain(|block, _| !blocks.contains(block));
        self
    }

    pub fn resize(mut self, size_bytes: u64) -> Self {
        self.blocks.split_off(&size_bytes.div_ceil(BLOCK));
        self.blocks.entry(size_bytes / BLOCK).and_modify(|bytes| bytes[(size_bytes % BLOCK) as usize..].fill(0));
        Self { size_bytes, kept_bytes: self.kept_bytes.min(size_bytes), ..self }
    }

    fn read(&self, range: &Range<u64>) -> Vec<u8> {
        let zeros = vec![0; BLOCK as usize];
        let blocks = (range.start / BLOCK..range.end.div_ceil(BLOCK))
            .map(|block| &self.blocks.get(&block).unwrap_or(&zeros)[..]);
        blocks.collect::<Vec<_>>().concat()[..(range.end - range.start) as usize].to_vec()
    }

    /// Its names, for a backup that has `base`.
    fn names(&self, base: Option<&Self>) -> Names {
        let kept_bytes = base.map_or(0, |_| self.kept_bytes);
        let kept = base.cloned().unwrap_or_default().resize(kept_bytes).blocks;
        let mut changes: Vec<Change> = Vec::new();
        for block in kept.keys().chain(self.blocks.keys()).collect::<std::collections::BTreeSet<_>>() {
            let kind = if self.blocks.contains_key(block) { RunKind::Data } else { RunKind::Zeros };
            let bytes = block * BLOCK..self.size_bytes.min((block + 1) * BLOCK);
            match changes.last_mut() {
                _ if kept.get(block) == self.blocks.get(block) => {}
                Some(last) if last.kind == kind && last.bytes.end == bytes.start => last.bytes.end = bytes.end,
                _ => changes.push(Change { bytes, kind }),
            }
        }
        let image = self.clone();
        let read = Box::new(move |range| std::future::ready(Ok(image.read(&range).into())).boxed());
        let data = FileData { changes: stream::iter(changes).map(Ok).boxed(), read };
        let entry = |at, contents| {
            Record::Entry(Entry {
                path: path(at),
                contents,
                properties: Properties::default(),
                xattrs: BTreeMap::new(),
            })
        };
        let earlier = (kept_bytes > 0).then(|| Earlier { path: path("link"), kept_bytes });
        Names(vec![
            (Record::HardLink { path: path("link"), to: path("disk") }, None),
            (entry("disk", Contents::File { size_bytes: self.size_bytes, earlier }), Some(data)),
            (entry("", Contents::Directory), None),
        ])
    }
}

/// The last comes first.
struct Names(Vec<(Record, Option<FileData>)>);

impl Source for Names {
    async fn next_name(&mut self) -> weft_backup::Result<Option<(Record, Option<FileData>)>> {
        Ok(self.0.pop())
    }
}

#[derive(Clone)]
pub struct Shop {
    pub repository: Repository,
    /// By the ids of their snapshots.
    images: Rc<RefCell<BTreeMap<u128, Image>>>,
}

impl Shop {
    pub async fn new() -> Self {
        let (bucket, cost) = (Bucket::of(Arc::new(InMemory::new())), Cost { memory_kib: 8, passes: 1 });
        Self::of(Repository::init_in(bucket, "memory", PASSPHRASE, cost).await.unwrap().0)
    }

    pub fn of(repository: Repository) -> Self {
        Self { repository, images: Rc::default() }
    }

    fn through(&self, gate: Gate) -> Self {
        let mut shop = self.clone();
        shop.repository.bucket.gate = Some(gate);
        shop
    }

    /// A process that makes so many requests and no more.
    pub fn killed_after(&self, requests: usize) -> Self {
        let left = Cell::new(requests);
        self.through(Rc::new(move || {
            let is_alive = left.replace(left.get().saturating_sub(1)) > 0;
            std::future::ready(if is_alive { Ok(()) } else { Err(Error::store("go on", "killed")) }).boxed_local()
        }))
    }

    /// A process that stands still after so many requests, until it is told to go on.
    pub fn paused_after(&self, requests: usize) -> (Self, Rc<Pause>) {
        let (left, pause) = (Cell::new(requests), Rc::<Pause>::default());
        let its = Rc::clone(&pause);
        let gate = move || {
            let (waits, pause) = (left.replace(left.get().saturating_sub(1)) == 0, Rc::clone(&its));
            async move {
                while waits && !pause.is_over.get() {
                    pause.reached.notify_one();
                    pause.over.notified().await;
                }
                Ok(())
            }
            .boxed_local()
        };
        (self.through(Rc::new(gate)), pause)
    }

    pub fn expect(&self, image: &Image) {
        self.images.borrow_mut().insert(image.number.into(), image.clone());
    }

    pub async fn back_up(&self, image: &Image, parent: Option<&Summary>) -> Result<Summary> {
        self.back_up_with(image, parent, &Progress::default()).await
    }

    pub async fn back_up_with(&self, image: &Image, parent: Option<&Summary>, progress: &Progress) -> Result<Summary> {
        self.expect(image);
        let base = parent.map(|parent| self.images.borrow()[&parent.snapshot.id.0].clone());
        let bad_packs = &self.repository.repair_noted().await?;
        let manifest = match parent {
            Some(parent) => Some(self.repository.manifest(parent.id).await?),
            None => None,
        };
        let snapshot = Named { name: image.number.to_string(), id: SnapshotId(image.number.into()) };
        let taken = Timestamp { seconds: image.number.into(), nanoseconds: 0 };
        let run = Run {
            repository: &self.repository,
            origin: &Origin { site: "site".to_owned(), volume: "vms".to_owned(), path: path("") },
            header: &Header { snapshot, taken, path: path(""), base: None },
            parent: manifest.as_ref(),
            bad_packs,
            limit_bytes_per_second: None,
            pack_bytes: 100 << 10,
            progress,
        };
        run.carry_out(&mut image.names(base.as_ref())).await
    }

    /// By its second name, which a restore of one path has to follow.
    pub async fn check(&self, backup: &Summary) -> Verdict {
        let ((to, mut from), link, progress) = (mpsc::channel(4), path("link"), Progress::default());
        let (mut size, mut blocks) = (0, BTreeMap::new());
        let taking = async {
            while let Some(record) = from.recv().await {
                match record {
                    Record::Entry(Entry { contents: Contents::File { size_bytes, .. }, .. }) => size = size_bytes,
                    Record::Data { offset, bytes } => {
                        let padded = bytes
                            .chunks(BLOCK as usize)
                            .map(|bytes| [bytes, &vec![0; BLOCK as usize - bytes.len()]].concat());
                        blocks.extend(
                            (offset / BLOCK..).zip(padded).filter(|(_, bytes)| bytes[..] != [0; BLOCK as usize]),
                        );
                    }
                    _ => {}
                }
            }
        };
        let (sent, ()) =
            tokio::join!(self.repository.restore(backup.id, &link, backup.snapshot.clone(), &progress, to), taking);
        sent.map_err(|error| format!("backup {}: {error}", backup.snapshot.name))?;
        let image = &self.images.borrow()[&backup.snapshot.id.0];
        require(
            size == image.size_bytes && blocks == image.blocks,
            format!("backup {} has other bytes", backup.snapshot.name),
        )
    }

    /// Every backup that is listed restores. Returns them.
    pub async fn check_all(&self) -> Verdict<Vec<BackupId>> {
        let backups = self.repository.list().await.unwrap().backups;
        for backup in &backups {
            self.check(backup).await?;
        }
        Ok(backups.iter().map(|backup| backup.id).collect())
    }

    pub async fn pack_bytes(&self) -> u64 {
        self.repository.bucket.list("packs").await.unwrap().iter().map(|pack| pack.bytes).sum()
    }
}

#[derive(Default)]
pub struct Pause {
    reached: Notify,
    over: Notify,
    is_over: Cell<bool>,
}

impl Pause {
    /// Runs the work until it ends or stands still.
    pub async fn until_reached<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.reached.notified() => None,
        }
    }

    pub fn end(&self) {
        self.is_over.set(true);
        self.over.notify_waiters();
    }
}
