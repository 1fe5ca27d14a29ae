//! The crash log: what the next process of a mount has to know, as keys and values in two files in memory that a supervisor keeps open.
//!
//! Records are appended to one file. When most of them are obsolete, the live ones are written to the other file, followed by a mark with a
//! higher generation. Guarantees: whenever the writer is killed, the next process reads every change whose call had returned. Only the
//! same program reads it, so it is no stored format. Must not know: what the values mean.

use rustix::fs::{MemfdFlags, memfd_create};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use weft_types::InodeNumber;

/// A file is rewritten when it has grown by this much, and by its live records once more.
const SLACK_BYTES: u64 = 1 << 20;

/// The kernel's number of a request. It stays the same when the kernel sends the request again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub struct KernelRequest(pub u64);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum Key {
    Session,
    Progress,
    /// Size and time that the metadata group may not know.
    Written(InodeNumber),
    /// A request that must not be carried out twice.
    Request(KernelRequest),
    /// What the mount has agreed on with its kernel.
    Negotiated,
    /// Until when the kernel may cache names.
    Loans,
    /// No handle has a higher number.
    LastHandle,
    Handle(u64),
    /// The kernel believes an open file to be at least so long.
    KernelSize(InodeNumber),
    /// The process ends on purpose, or another one may have taken the mount over: it must get no successor.
    Leaving,
    /// Written by the supervisor.
    Crashes,
}

#[derive(Serialize, Deserialize)]
enum Record<'a> {
    Put(Key, &'a [u8]),
    Remove(Key),
    /// All live records are before this one.
    Complete {
        generation: u64,
    },
}

#[derive(Default)]
struct Contents {
    values: BTreeMap<Key, Vec<u8>>,
    generation: u64,
    /// Which file is appended to.
    side: usize,
    end_bytes: u64,
    rewrite_at_bytes: u64,
}

/// Clones are the same log, from any thread.
#[derive(Clone)]
pub struct CrashLog {
    files: Arc<[File; 2]>,
    contents: Arc<Mutex<Contents>>,
}

impl CrashLog {
    /// # Errors
    /// When the kernel gives no memory or descriptors.
    pub fn new() -> io::Result<Self> {
        let file = || memfd_create("weft-crash-log", MemfdFlags::CLOEXEC);
        Self::open([file()?, file()?])
    }

    /// Goes on with the files of another process, which writes no more.
    ///
    /// # Errors
    /// When they cannot be read or written.
    pub fn open(files: [OwnedFd; 2]) -> io::Result<Self> {
        let files = files.map(File::from);
        let (first, second) = (read(&files[0], 0)?, read(&files[1], 1)?);
        let mut contents = if first.generation >= second.generation { first } else { second };
        // The last record may be torn, and nothing may follow it.
        contents.rewrite(&files)?;
        Ok(Self { files: Arc::new(files), contents: Arc::new(Mutex::new(contents)) })
    }

    /// For [`Self::open`].
    #[must_use]
    pub fn files(&self) -> [BorrowedFd<'_>; 2] {
        [self.files[0].as_fd(), self.files[1].as_fd()]
    }

    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn put(&self, key: Key, value: &impl Serialize) {
        let (value, mut contents) = (or_abort(postcard::to_vec(value)), self.contents());
        if contents.values.get(&key) != Some(&value) {
            or_abort(contents.append(&self.files, &Record::Put(key, &value)));
            contents.values.insert(key, value);
        }
    }

    pub fn remove(&self, key: Key) {
        let mut contents = self.contents();
        if contents.values.contains_key(&key) {
            or_abort(contents.append(&self.files, &Record::Remove(key)));
            contents.values.remove(&key);
        }
    }

    #[must_use]
    pub fn has(&self, key: Key) -> bool {
        self.contents().values.contains_key(&key)
    }

    #[must_use]
    pub fn get<T: DeserializeOwned>(&self, key: Key) -> Option<T> {
        self.contents().values.get(&key).map(|value| or_abort(postcard::from_bytes(value)))
    }

    /// The values of the keys that `pick` accepts, in the order of the keys.
    pub fn all<K, T: DeserializeOwned>(&self, pick: impl Fn(Key) -> Option<K>) -> Vec<(K, T)> {
        let decode = |(key, value): (&Key, &Vec<u8>)| Some((pick(*key)?, or_abort(postcard::from_bytes(value))));
        self.contents().values.iter().filter_map(decode).collect()
    }
}

/// What was not logged must not be done. The log is right up to here, so the next process can go on.
fn or_abort<T, E: std::fmt::Display>(result: Result<T, E>) -> T {
    result.unwrap_or_else(|error| {
        tracing::error!(%error, "the crash log of the mount failed");
        std::process::abort()
    })
}

fn encode(record: &Record<'_>, to: Vec<u8>) -> io::Result<Vec<u8>> {
    postcard::serialize_with_flavor(record, to).map_err(io::Error::other)
}

impl Contents {
    fn append(&mut self, files: &[File; 2], record: &Record<'_>) -> io::Result<()> {
        if self.end_bytes >= self.rewrite_at_bytes {
            self.rewrite(files)?;
        }
        let bytes = encode(record, Vec::new())?;
        files[self.side].write_all_at(&bytes, self.end_bytes)?;
        self.end_bytes += bytes.len() as u64;
        Ok(())
    }

    fn rewrite(&mut self, files: &[File; 2]) -> io::Result<()> {
        let (side, generation) = (1 - self.side, self.generation + 1);
        let live = self.values.iter().try_fold(Vec::new(), |to, (key, value)| encode(&Record::Put(*key, value), to))?;
        let bytes = encode(&Record::Complete { generation }, live)?;
        files[side].set_len(0)?;
        files[side].write_all_at(&bytes, 0)?;
        (self.side, self.generation, self.end_bytes) = (side, generation, bytes.len() as u64);
        self.rewrite_at_bytes = 2 * self.end_bytes + SLACK_BYTES;
        Ok(())
    }
}

/// A file that lacks its mark has generation 0. A torn record is the last one, because a file grows only by what was written.
fn read(file: &File, side: usize) -> io::Result<Contents> {
    let mut bytes = vec![0; usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, 0)?;
    let (mut contents, mut rest) = (Contents { side, ..Contents::default() }, &bytes[..]);
    while let Ok((record, after)) = postcard::take_from_bytes(rest) {
        match record {
            Record::Put(key, value) => drop(contents.values.insert(key, value.to_vec())),
            Record::Remove(key) => drop(contents.values.remove(&key)),
            Record::Complete { generation } => contents.generation = generation,
        }
        rest = after;
    }
    Ok(contents)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a successor reads if the current file ends at this length.
    fn after_a_kill(log: &CrashLog, length_bytes: u64) -> Vec<(u64, String)> {
        let current = log.contents().side;
        let copy = |side: usize| {
            let length = if side == current { length_bytes } else { log.files[side].metadata().unwrap().len() };
            let mut bytes = vec![0; usize::try_from(length).unwrap()];
            log.files[side].read_exact_at(&mut bytes, 0).unwrap();
            let file = File::from(memfd_create("copy", MemfdFlags::CLOEXEC).unwrap());
            file.write_all_at(&bytes, 0).unwrap();
            OwnedFd::from(file)
        };
        let handle = |key| if let Key::Handle(number) = key { Some(number) } else { None };
        CrashLog::open([copy(0), copy(1)]).unwrap().all(handle)
    }

    #[test]
    fn a_kill_at_any_byte_of_a_record_or_of_a_rewrite_loses_nothing_that_was_logged() {
        let log = CrashLog::new().unwrap();
        log.put(Key::Handle(1), &"one");
        log.put(Key::Handle(2), &"two");
        log.remove(Key::Handle(1));
        let (before, expected) = (log.contents().end_bytes, [(2, "two".to_owned())]);
        log.put(Key::Handle(2), &"torn");
        let end = log.contents().end_bytes;
        (before..end).for_each(|length| assert_eq!(after_a_kill(&log, length), expected));

        log.contents().rewrite(&log.files).unwrap();
        let (end, expected) = (log.contents().end_bytes, [(2, "torn".to_owned())]);
        (0..=end).for_each(|length| assert_eq!(after_a_kill(&log, length), expected));
    }

    #[test]
    fn the_files_stay_small_however_much_is_logged() {
        let log = CrashLog::new().unwrap();
        (0..5000).for_each(|number| log.put(Key::Handle(7), &format!("{number:1000}")));
        assert!(log.files.iter().all(|file| file.metadata().unwrap().len() < 2 * SLACK_BYTES));
        let end = log.contents().end_bytes;
        assert_eq!(after_a_kill(&log, end), [(7, format!("{:1000}", 4999))]);
    }
}
