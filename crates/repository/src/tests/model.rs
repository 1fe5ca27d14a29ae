//! An image with snapshots, and a repository that knows what each of its backups has to restore.

use super::{Verdict, require};
use crate::bucket::{Bucket, Gate};
use crate::error::{Error, Result};
use crate::format::{Author, BackupId, Origin, Summary};
use crate::keys::Cost;
use crate::repository::Repository;
use crate::run::Run;
use crate::upload::{Progress, Source};
use crate::{Losses, Pruned, Restore, Scope, Share, Strays, Sweep};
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
use weft_types::{ErrorKind, SnapshotId, Timestamp};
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
    /// A further file `twin`. When it first appears, it is a clone of `disk` in the snapshot before.
    pub twin: Option<Box<Image>>,
    /// A block that gives an I/O error.
    pub unreadable: Option<u64>,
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

    pub fn has_bytes_of(&self, other: &Self) -> bool {
        self.size_bytes == other.size_bytes && self.blocks == other.blocks
    }

    pub fn read(&self, range: &Range<u64>) -> Vec<u8> {
        let zeros = vec![0; BLOCK as usize];
        let blocks = (range.start / BLOCK..range.end.div_ceil(BLOCK))
            .map(|block| &self.blocks.get(&block).unwrap_or(&zeros)[..]);
        blocks.collect::<Vec<_>>().concat()[..(range.end - range.start) as usize].to_vec()
    }

    /// As a file that was `base`, at the path `earlier`.
    fn file(&self, base: Option<&Self>, earlier: &str) -> (Contents, FileData) {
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
        let read = Box::new(move |range: Range<u64>| {
            let is_bad = image.unreadable.is_some_and(|block| range.contains(&(block * BLOCK)));
            let error = || weft_backup::Error::of(ErrorKind::Io("no good copy".to_owned()), "read");
            std::future::ready(if is_bad { Err(error()) } else { Ok(image.read(&range).into()) }).boxed()
        });
        let earlier = (kept_bytes > 0).then(|| Earlier { path: path(earlier), kept_bytes });
        (
            Contents::File { size_bytes: self.size_bytes, earlier },
            FileData { changes: stream::iter(changes).map(Ok).boxed(), read },
        )
    }

    /// Its names, for a backup that has `base`.
    fn names(&self, base: Option<&Self>) -> Names {
        let entry = |at, contents| {
            Record::Entry(Entry {
                path: path(at),
                contents,
                properties: Properties::default(),
                xattrs: BTreeMap::new(),
            })
        };
        let file = |at, (contents, data)| (entry(at, contents), Some(data));
        let twin = self.twin.as_ref().map(|twin| match base.and_then(|base| base.twin.as_deref()) {
            Some(earlier) => file("twin", twin.file(Some(earlier), "twin")),
            None => file("twin", twin.file(base, "disk")),
        });
        let others = [
            (Record::HardLink { path: path("link"), to: path("disk") }, None),
            file("disk", self.file(base, "link")),
            (entry("", Contents::Directory), None),
        ];
        Names(twin.into_iter().chain(others).collect())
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
    pub volume: &'static str,
    /// Further files, which each backup takes over from its parent.
    pub untouched: Vec<Record>,
    /// Makes the repairs before a run, where only the run's own requests are of interest.
    repairer: Option<Repository>,
}

impl Shop {
    pub async fn new() -> Self {
        let (bucket, cost) = (Bucket::of(Arc::new(InMemory::new())), Cost { memory_kib: 8, passes: 1 });
        Self::of(Repository::init_in(bucket, "memory", PASSPHRASE, cost).await.unwrap().0)
    }

    pub fn of(repository: Repository) -> Self {
        Self { repository, images: Rc::default(), volume: "vms", untouched: Vec::new(), repairer: None }
    }

    /// Another bucket with the same objects, and no key yet.
    pub async fn copy_of_bucket(&self) -> Bucket {
        let (from, to) = (&self.repository.bucket, Bucket::of(Arc::new(InMemory::new())));
        for object in from.list("").await.unwrap() {
            to.put(&object.name, from.get(&object.name).await.unwrap()).await.unwrap();
        }
        to
    }

    /// A new process that expects the same backups in this bucket.
    pub async fn reopened(&self, bucket: Bucket) -> Verdict<Self> {
        let repository = Repository::open_in(bucket, "memory", PASSPHRASE).await.map_err(|error| error.to_string())?;
        Ok(Self { repository, ..self.clone() })
    }

    /// A process of which this request alone fails. The cell counts its requests.
    pub fn failing_at(&self, request: usize) -> (Self, Rc<Cell<usize>>) {
        let made = Rc::new(Cell::new(0));
        let counted = Rc::clone(&made);
        let gate = move || {
            let fails = counted.replace(counted.get() + 1) == request;
            std::future::ready(if fails { Err(Error::store("go on", "refused")) } else { Ok(()) }).boxed_local()
        };
        (self.through(Rc::new(gate)), made)
    }

    pub async fn prune(&self, backups: &[BackupId]) -> Result<Pruned> {
        self.repository.prune(backups, Sweep::Always, Strays::Keep, jiff::Timestamp::now()).await
    }

    pub async fn verify(&self, percent: u8) -> Result<crate::Verdict> {
        self.repository.verify(Scope::All, Share::of_today(percent), &Progress::default()).await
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
        (Self { repairer: Some(self.repository.clone()), ..self.through(Rc::new(gate)) }, pause)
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
        let repairer = self.repairer.as_ref().unwrap_or(&self.repository);
        repairer.complete().await?;
        let bad_packs = &repairer.repair_noted().await?;
        let manifest = match parent {
            Some(parent) => Some(self.repository.manifest(parent.id).await?),
            None => None,
        };
        let snapshot = Named { name: image.number.to_string(), id: SnapshotId(image.number.into()) };
        let taken = Timestamp { seconds: image.number.into(), nanoseconds: 0 };
        let run = Run {
            guests: None,
            repository: &self.repository,
            origin: &Origin { site: "site".to_owned(), volume: self.volume.to_owned(), path: path("") },
            author: Author::Schedule,
            header: &Header { snapshot, taken, path: path(""), base: None },
            parent: manifest.as_ref(),
            bad_packs,
            snapshots: &[],
            limit_bytes_per_second: None,
            pack_bytes: 100 << 10,
            progress,
        };
        let Names(names) = image.names(base.as_ref());
        let untouched = self.untouched.iter().rev().cloned().map(|mut record| {
            if let Record::Entry(Entry { path, contents: Contents::File { size_bytes, earlier }, .. }) = &mut record {
                *earlier = Some(Earlier { path: path.clone(), kept_bytes: *size_bytes });
            }
            (record, Some(Image::default().file(None, "").1))
        });
        run.carry_out(&mut Names(untouched.chain(names).collect())).await
    }

    /// One file's size and its blocks that are not zeros.
    pub async fn restore(&self, backup: &Summary, file: &str, from: u64, losses: Option<&Losses>) -> Result<Image> {
        let ((to, mut records), path, progress) = (mpsc::channel(4), &path(file), &Progress::default());
        let from = Some(weft_backup::reader::Position { path: path.clone(), offset: from });
        let (repository, snapshot) = (&self.repository, backup.snapshot.clone());
        let restore =
            Restore { repository, backup: backup.id, path, snapshot, from, losses, progress, sends_samples: false };
        let (mut size, mut blocks) = (0, BTreeMap::new());
        let taking = async {
            while let Some(record) = records.recv().await {
                match record {
                    Record::Entry(Entry { contents: Contents::File { size_bytes, .. }, .. }) => size = size_bytes,
                    Record::Data { offset, bytes } => {
                        assert!(blocks.last_key_value().is_none_or(|(last, _)| last * BLOCK < offset), "out of order");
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
        let (sent, ()) = tokio::join!(restore.send(to), taking);
        sent.map(|()| Image { size_bytes: size, blocks, ..Image::default() })
    }

    /// The image by its second name, which a restore of one path has to follow.
    pub async fn check(&self, backup: &Summary) -> Verdict {
        let (image, name) = (self.images.borrow()[&backup.snapshot.id.0].clone(), &backup.snapshot.name);
        for (file, image) in [("link", &image)].into_iter().chain(image.twin.as_deref().map(|twin| ("twin", twin))) {
            let restored =
                self.restore(backup, file, 0, None).await.map_err(|error| format!("backup {name}: {error}"))?;
            require(restored.has_bytes_of(image), format!("backup {name} has other bytes in {file}"))?;
        }
        Ok(())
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
