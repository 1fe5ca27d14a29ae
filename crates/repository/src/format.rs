//! The objects of a repository: their names, and what is in them. To change a type here is to make a new [`VERSION`].
//! Fields that serde skips are stored by `extension`, or not at all.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weft_backup::record::{Contents, Entry, Named};
use weft_backup::{Record, TreePath};
use weft_types::{SnapshotId, Timestamp};

pub(crate) const MAGIC: &[u8; 8] = b"WEFTREPO";
pub(crate) const VERSION: u32 = 1;

/// A change costs the segment that it lies in.
pub(crate) const SEGMENT_BYTES: u64 = 64 << 10;
pub(crate) const SEGMENTS_PER_PAGE: u64 = 1024;
pub(crate) const PAGE_SPAN_BYTES: u64 = SEGMENT_BYTES * SEGMENTS_PER_PAGE;
/// Of anything but a segment, once it is expanded.
pub(crate) const MAX_INDEX_BYTES: usize = 1 << 30;

pub(crate) const CONFIG: &str = "config";
pub(crate) const INTENTS: &str = "intents";
pub(crate) const PACKS: &str = "packs";
pub(crate) const MANIFESTS: &str = "manifests";
/// A backup counts when it has its manifest and, here, its [`Summary`].
pub(crate) const COMMITS: &str = "commits";
/// A second copy of `config` and of each manifest, byte for byte.
pub(crate) const COPIES: &str = "copies";
pub(crate) const CONFIG_COPY: &str = "copies/config";
pub(crate) const TOMBSTONES: &str = "deleted";
pub(crate) const PROTECTED: &str = "protected";
/// Each is named after the second in which a verification of everything began that found nothing lost.
pub(crate) const VERIFIED: &str = "verified";
pub(crate) const DAMAGED: &str = "damaged";
/// Rewritten by each sweep, for its time.
pub(crate) const SWEPT: &str = "swept";

/// Names a backup, and before its commit the run that makes it. It sorts behind that of its parent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub struct BackupId {
    pub(crate) milliseconds: u64,
    /// The same for all backups of a path, so that a run reads no others.
    pub(crate) path_tag: u32,
    pub(crate) random: u32,
}

impl BackupId {
    /// What users see and type.
    #[must_use]
    pub fn short(self) -> String {
        format!("{:08x}", self.random)
    }

    /// An id for a snapshot that is restored from this backup and cannot have the original one. It tells the next backup where the
    /// repository has the snapshot's data.
    #[must_use]
    pub const fn mark(self, random: SnapshotId) -> SnapshotId {
        SnapshotId(self.as_mark() << 64 | random.0 & u64::MAX as u128)
    }

    /// All ids that [`Self::mark`] can give.
    pub(crate) const fn marked(self) -> std::ops::RangeInclusive<SnapshotId> {
        self.mark(SnapshotId(0))..=self.mark(SnapshotId(u128::MAX))
    }

    const fn as_mark(self) -> u128 {
        (self.milliseconds << 32 | self.random as u64) as u128
    }

    pub(crate) fn name_in(self, prefix: &str) -> String {
        format!("{prefix}/{:012x}-{:08x}-{:08x}", self.milliseconds, self.path_tag, self.random)
    }

    /// Of any object that belongs to a backup. `None` for what Weft has not written.
    pub(crate) fn of_object(name: &str) -> Option<Self> {
        let mut parts = name.split('/').nth(1)?.split('-').map(|part| u64::from_str_radix(part, 16).ok());
        let (milliseconds, path_tag, random) = (parts.next()??, parts.next()??, parts.next()??);
        let id = Self { milliseconds, path_tag: path_tag.try_into().ok()?, random: random.try_into().ok()? };
        (name.split('/').nth(1) == id.name_in("").get(1..)).then_some(id)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub(crate) struct PackId {
    pub run: BackupId,
    pub random: [u8; 12],
}

impl PackId {
    /// No such pack exists. It stands for the segments that the volume could not read, so that no release restores them as zeros.
    pub const UNREADABLE: Self = Self { run: BackupId { milliseconds: 0, path_tag: 0, random: 0 }, random: [0; 12] };

    pub fn name(self) -> String {
        let mut number = [0; 16];
        number[4..].copy_from_slice(&self.random);
        format!("{}/{:024x}", self.run.name_in(PACKS), u128::from_be_bytes(number))
    }

    pub fn of_object(name: &str) -> Option<Self> {
        let random = u128::from_str_radix(name.rsplit('/').next()?, 16).ok()?.to_be_bytes()[4..].try_into().ok()?;
        Some(Self { run: BackupId::of_object(name)?, random }).filter(|pack| pack.name() == name)
    }
}

/// A segment or a page, compressed and encrypted, in a pack.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub(crate) struct Blob {
    pub pack: PackId,
    pub offset: u32,
    pub bytes: u32,
}

impl Blob {
    pub fn range(self) -> std::ops::Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.bytes)
    }
}

/// A segment of one of a manifest's names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub(crate) struct SegmentId {
    pub name: u32,
    pub index: u64,
}

/// The last blob of a pack. It lists the others in order, each with its length, and with its id if it is a segment. The last four bytes
/// of the pack's body are its offset.
pub(crate) type TableOfContents = Vec<Packed>;

#[derive(Clone, Copy, Serialize, Deserialize, Debug)]
pub(crate) struct Packed {
    pub segment: Option<SegmentId>,
    pub bytes: u32,
    #[serde(skip)]
    pub digest: Option<Digest>,
}

/// A keyed hash of a segment's bytes.
pub(crate) type Digest = [u8; 16];
/// A few of a page's digests, cut short. Pages that share many segments agree in some of them.
pub(crate) type Sketch = [u16; 8];

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Segment {
    pub blob: Blob,
    #[serde(skip)]
    pub digest: Option<Digest>,
}

/// The segments of a span of a file, by their index in the file. Those that are missing are zeros, as is the rest of a short one.
pub(crate) type Page = BTreeMap<u64, Segment>;

#[derive(Clone, Serialize, Deserialize, Debug)]
pub(crate) struct PageRef {
    pub blob: Blob,
    /// Empty, except in a stored manifest without an extension: the bytes that the page and its segments take in each pack.
    pub uses: BTreeMap<PackId, u32>,
    #[serde(skip)]
    pub sketch: Option<Sketch>,
}

#[derive(Clone, Serialize, Deserialize, Debug)]
pub(crate) struct Name {
    /// `Entry` or `HardLink`. No file refers to an earlier one.
    pub record: Record,
    pub pages: BTreeMap<u64, PageRef>,
}

#[derive(Clone, Copy, Serialize, Deserialize, Debug)]
pub(crate) struct PackSize {
    pub blob_bytes: u32,
    pub object_bytes: u32,
    /// By all pages of the manifest and their segments. What two files share counts twice.
    #[serde(skip)]
    pub used_bytes: u64,
}

/// All that a restore needs. It names only packs of its own run, and packs that the manifests of its parent and its lenders name.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub(crate) struct Manifest {
    pub summary: Summary,
    pub packs: BTreeMap<PackId, PackSize>,
    pub names: Vec<Name>,
}

impl Manifest {
    pub fn pages(&self) -> impl Iterator<Item = (u64, &PageRef)> {
        self.names.iter().flat_map(|name| &name.pages).map(|(index, page)| (*index, page))
    }

    /// The regular file that a path names, also through hard links, with its size.
    pub fn file<'m>(&'m self, path: &TreePath) -> Option<(&'m Entry, &'m Name, u64)> {
        let mut path = path.clone();
        // A link comes behind the name that it leads to.
        for name in self.names.iter().rev() {
            match &name.record {
                Record::HardLink { path: at, to } if *at == path => path.clone_from(to),
                Record::Entry(entry @ Entry { contents: Contents::File { size_bytes, .. }, .. })
                    if entry.path == path =>
                {
                    return Some((entry, name, *size_bytes));
                }
                _ => {}
            }
        }
        None
    }
}

/// What is backed up again and again.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub struct Origin {
    /// The ids of the cluster and of the volume.
    pub site: String,
    pub volume: String,
    pub path: TreePath,
}

#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct Summary {
    pub id: BackupId,
    pub origin: Origin,
    pub snapshot: Named,
    pub taken: Timestamp,
    pub parent: Option<BackupId>,
    pub files: u64,
    pub size_bytes: u64,
    /// What a restore of all of it has to fetch.
    pub stored_bytes: u64,
    /// Of the packs that it has added.
    pub added_bytes: u64,
    #[serde(skip)]
    pub facts: Facts,
    #[serde(skip)]
    pub is_protected: bool,
    /// It was looked at, and needs an object that is lost.
    #[serde(skip)]
    pub is_damaged: bool,
    /// When its marker was written, by the clock of the repository's server, which no backup machine can set.
    #[serde(skip)]
    pub stored_seconds: i64,
}

impl Summary {
    /// The files that its snapshot did not have, because of their layers.
    pub fn left_out(&self) -> impl Iterator<Item = &TreePath> {
        self.facts.unreadable.iter().filter(|(_, bytes)| *bytes == 0).map(|(path, _)| path)
    }

    /// What the volume could not read, and what to do about it.
    #[must_use]
    pub fn lack(&self) -> Option<String> {
        if let Some(files) = weft_backup::snapshots::name_some(self.left_out().cloned()) {
            return Some(format!(
                "backup {} lacks {files}, with too many layers: run `weft image flatten` on each, and make another backup",
                self.id.short()
            ));
        }
        let ((path, bytes), others) = self.facts.unreadable.split_first()?;
        let others =
            if others.is_empty() { String::new() } else { format!(" and parts of {} more files", others.len()) };
        Some(format!(
            "backup {} lacks {bytes} bytes of {path}{others}, which no replica could read, and has all the rest: restore that file \
             from an older backup, overwrite the bad blocks, or delete it",
            self.id.short()
        ))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "lowercase")]
pub enum Author {
    Hand,
    Schedule,
}

#[derive(Clone, Default, Serialize, Deserialize, Debug)]
pub struct Facts {
    /// `None`: the release that made it did not record this.
    pub author: Option<Author>,
    /// The files of which the volume could not read so many bytes. With 0 the whole file is missing.
    pub unreadable: Vec<(TreePath, u64)>,
    /// The other backups whose segments it shares.
    pub(crate) lenders: Vec<BackupId>,
    /// `None`: its snapshot was not taken with `--freeze`. It ends the extension, where earlier releases stop reading.
    #[serde(skip)]
    pub guests: Option<weft_backup::freeze::GuestState>,
}

/// A run that has begun. No sweep deletes its packs while this exists.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Intent {
    pub origin: Origin,
    pub snapshot: SnapshotId,
    pub parent: Option<BackupId>,
    #[serde(skip)]
    pub author: Option<Author>,
}

/// Written before a backup is deleted or a run is given up: a sweep may delete those packs of these runs that nothing names.
#[derive(Default, Serialize, Deserialize, Debug)]
pub(crate) struct Tombstone {
    pub runs: std::collections::BTreeSet<BackupId>,
}

/// Left for the next run by whoever has found an object damaged.
#[derive(Serialize, Deserialize, Debug)]
pub(crate) struct DamageNote {
    pub object: String,
    pub is_repairable: bool,
}
