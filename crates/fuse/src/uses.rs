//! What programs do with the files of this mount, file by file, and by which names they know them: for `weft top`.
//!
//! Guarantees: a read or write costs some additions; names are bounded, and a file that stays open keeps its own. Must not know: what a
//! read or write is.

use crate::server::Server;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};
use weft_proto::control::FileUse;
use weft_proto::waits::{FileWaits, WaitReason};
use weft_types::InodeNumber;
use weft_types::limits::{MAX_FILES_TOLD, MAX_PATH_TOLD_BYTES};

/// How often it is told.
const TOLD_EVERY: Duration = Duration::from_secs(4);
/// How often a busy mount counts its waiting requests in that time. An idle one wakes only once.
const SAMPLES: u32 = 16;
/// Names that are remembered until their files are opened. Past this all are forgotten, and looked up again soon.
const MAX_NAMES: usize = 8192;
const MAX_DEPTH: usize = 64;

/// Number, bytes and time of one kind of request.
#[derive(Default)]
struct Sum {
    count: Cell<u64>,
    bytes: Cell<u64>,
    microseconds: Cell<u64>,
}

impl Sum {
    fn add(&self, bytes: u64, took: Duration) {
        self.count.set(self.count.get() + 1);
        self.bytes.set(self.bytes.get() + bytes);
        self.microseconds.set(self.microseconds.get() + u64::try_from(took.as_micros()).unwrap_or(0));
    }

    fn take(&self) -> (u64, u64, u64) {
        (self.count.take(), self.bytes.take(), self.microseconds.take())
    }
}

/// Of one file, as long as it is open.
#[derive(Default)]
pub struct Used {
    path: Vec<u8>,
    reads: Sum,
    writes: Sum,
    syncs: Sum,
    waits: RefCell<BTreeMap<WaitReason, u32>>,
}

impl Used {
    pub fn read(&self, bytes: usize, took: Duration) {
        self.reads.add(bytes as u64, took);
    }

    pub fn written(&self, bytes: usize, took: Duration) {
        self.writes.add(bytes as u64, took);
    }

    pub fn synced(&self, took: Duration) {
        self.syncs.add(0, took);
    }

    pub fn path(&self) -> &[u8] {
        &self.path
    }

    fn take_waits(&self, samples: u32) -> FileWaits {
        let means = self.waits.take().into_iter().map(|(reason, sum)| (reason, (sum + samples / 2) / samples));
        FileWaits { path: self.path.clone(), requests: means.filter(|(_, requests)| *requests > 0).collect() }
    }

    fn take(&self) -> FileUse {
        let ((reads, read_bytes, read_us), (writes, written_bytes, write_us)) = (self.reads.take(), self.writes.take());
        let (syncs, _, sync_us) = self.syncs.take();
        let path = self.path.clone();
        FileUse { path, reads, read_bytes, read_us, writes, written_bytes, write_us, syncs, sync_us }
    }
}

/// The directory in which a name stands, and the name.
type Place = (InodeNumber, Box<[u8]>);

#[derive(Default)]
pub struct Uses {
    names: RefCell<HashMap<InodeNumber, Place>>,
    files: RefCell<HashMap<InodeNumber, Weak<Used>>>,
}

impl Uses {
    /// The file or directory was found by this name.
    pub fn named(&self, inode: InodeNumber, parent: InodeNumber, name: &[u8]) {
        let mut names = self.names.borrow_mut();
        if names.len() >= MAX_NAMES {
            names.clear();
        }
        names.insert(inode, (parent, name.into()));
    }

    /// From the root of the volume, as far as it is known.
    fn path(&self, inode: InodeNumber) -> Vec<u8> {
        let names = self.names.borrow();
        let (mut parts, mut at) = (Vec::new(), inode);
        while let Some((parent, name)) = names.get(&at).filter(|_| parts.len() < MAX_DEPTH) {
            parts.push(&name[..]);
            at = *parent;
        }
        if parts.is_empty() {
            return format!("inode {inode}").into_bytes();
        }
        parts.reverse();
        let mut path = parts.join(&b'/');
        path.truncate(MAX_PATH_TOLD_BYTES);
        path
    }

    /// A file is opened. All its handles count together.
    pub fn of(&self, inode: InodeNumber) -> Rc<Used> {
        let mut files = self.files.borrow_mut();
        if let Some(used) = files.get(&inode).and_then(Weak::upgrade) {
            return used;
        }
        let used = Rc::new(Used { path: self.path(inode), ..Used::default() });
        files.insert(inode, Rc::downgrade(&used));
        used
    }

    fn sample(&self, waiting: Vec<(Option<InodeNumber>, WaitReason)>) {
        let files = self.files.borrow();
        for (used, reason) in
            waiting.into_iter().filter_map(|(inode, reason)| Some((files.get(&inode?)?.upgrade()?, reason)))
        {
            *used.waits.borrow_mut().entry(reason).or_default() += 1;
        }
    }

    /// What was done since this was asked last: of the files whose requests wait, and of those with which most was done.
    fn take(&self, samples: u32) -> (Vec<FileUse>, Vec<FileWaits>) {
        let mut files = self.files.borrow_mut();
        files.retain(|_, used| used.strong_count() > 0);
        let mut all: Vec<_> =
            files.values().filter_map(Weak::upgrade).map(|used| (used.take(), used.take_waits(samples))).collect();
        let rank = |(file, waits): &(FileUse, FileWaits)| {
            (
                waits.requests.iter().any(|(reason, _)| *reason != WaitReason::Storage),
                file.reads + file.writes + file.syncs,
            )
        };
        all.retain(|file| rank(file) > (false, 0));
        all.sort_by_key(|file| std::cmp::Reverse(rank(file)));
        all.into_iter().take(MAX_FILES_TOLD).unzip()
    }
}

/// glibc by itself returns only the end of its heap.
fn return_free_pages() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes the allocator's lock, and changes no block that is in use.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Reports to the metadata leader while the mount is in use.
pub async fn report(server: Weak<Server>) {
    let (mut told, mut samples, mut had_waits) = (Instant::now(), 1, false);
    loop {
        for _ in 0..samples {
            tokio::time::sleep(TOLD_EVERY / samples).await;
            server.upgrade().inspect(|server| server.handles.uses.sample(server.client.waiting()));
        }
        let Some(server) = server.upgrade() else { return };
        let ((files, mut waits), over_ms) = (server.handles.uses.take(samples), told.elapsed().as_millis());
        if files.is_empty() && samples > 1 {
            return_free_pages();
        }
        (told, samples) = (Instant::now(), if files.is_empty() { 1 } else { SAMPLES });
        waits.retain(|file| !file.requests.is_empty());
        if std::mem::replace(&mut had_waits, !waits.is_empty()) || had_waits {
            server.client.tell_waits(waits).await;
        }
        if !files.is_empty() {
            // A lost report is not worth a second attempt.
            let _ = server.client.tell_use(u32::try_from(over_ms).unwrap_or(u32::MAX), files).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_told_by_its_path_with_all_that_was_done_since_the_last_time() {
        let uses = Uses::default();
        let (directory, file, other) = (InodeNumber(2), InodeNumber(3), InodeNumber(4));
        uses.named(directory, InodeNumber::ROOT, b"vms");
        uses.named(file, directory, b"a.raw");
        let (one, another) = (uses.of(file), uses.of(file));
        one.read(4096, Duration::from_micros(30));
        another.written(512, Duration::from_micros(5));
        another.synced(Duration::from_micros(7));
        let told = uses.take(1).0;
        assert_eq!(told.len(), 1);
        assert_eq!(told[0].path, b"vms/a.raw");
        assert_eq!([told[0].read_bytes, told[0].written_bytes, told[0].write_us, told[0].syncs], [4096, 512, 5, 1]);
        assert!(uses.take(1).0.is_empty(), "nothing was done since");
        uses.of(other).read(1, Duration::ZERO);
        assert!(uses.take(1).0.is_empty(), "it is closed");
        let unnamed = uses.of(other);
        unnamed.read(1, Duration::ZERO);
        assert_eq!(uses.take(1).0[0].path, b"inode 4");
    }
}
