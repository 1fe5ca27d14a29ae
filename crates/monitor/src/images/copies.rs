//! The newest snapshot and the newest backup that hold an image.
//!
//! Guarantees: the answer rests on the snapshot's own directories, never on its time and path alone: an image may have been created, moved in or
//! replaced since. A backup holds what the snapshot holds that it keeps as its base. What cannot be read is unknown, not absent.

use super::tree::{self, Budget, Directories, End, File};
use serde::Serialize;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use weft_backup::TreePath;
use weft_backup::backups::{Backup, is_keeper};
use weft_backup::status::Stored;
use weft_command::Outcome;
use weft_proto::snapshots::Snapshot;
use weft_types::{InodeNumber, VolumeId};

/// Of all cached snapshots together, at 16 bytes each.
const MOST_CACHED_FILES: usize = 2_000_000;
/// Far more than a snapshot can have.
const MOST_FILES_OF_SNAPSHOT: usize = 100_000;

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Coverage {
    /// It holds this image.
    Held(Holder),
    /// It holds a file of this name that has been replaced since, by a rollback for example.
    EarlierFile(Holder),
    None,
    Unknown,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Holder {
    /// Of the snapshot, or of the backup's repository.
    name: String,
    taken_seconds: i64,
    /// The snapshot is marked as doubtful, or the backup lacks data that could not be read.
    doubtful: bool,
}

/// The hashes of each file's path and identity, sorted.
type Contents = Vec<(u64, u64)>;
type Cached = BTreeMap<(VolumeId, InodeNumber), Contents>;

/// Snapshots never change, so each is read once. One that a whole reading has not needed is dropped.
#[derive(Default)]
pub struct SnapshotCache {
    hasher: RandomState,
    used: Cached,
    unused: Cached,
    used_files: usize,
}

impl SnapshotCache {
    pub fn begin_reading(&mut self) {
        (self.unused, self.used_files) = (std::mem::take(&mut self.used), 0);
    }

    /// A snapshot's copy keeps the time of creation. A clone gets a new one, and a file that is emptied gets a new family.
    fn hashes(&self, file: &File) -> (u64, u64) {
        (self.hasher.hash_one(&file.path), self.hasher.hash_one((file.attributes.created, file.family)))
    }
}

pub struct Copies<'a> {
    /// The newest first, each with the path that it was taken of.
    snapshots: Vec<(&'a Snapshot, TreePath)>,
    /// The newest first. `None` when their records do not parse.
    backups: Option<Vec<Backup>>,
    reader: Reader<'a>,
}

impl<'a> Copies<'a> {
    pub fn new(
        stored: &'a Stored,
        directories: &'a Directories<'a>,
        cache: &'a mut SnapshotCache,
        budget: &'a mut Budget,
    ) -> Self {
        let mut snapshots: Vec<_> = stored.snapshots.iter().map(|one| (one, TreePath::of(one))).collect();
        snapshots.sort_by_key(|(snapshot, _)| std::cmp::Reverse((snapshot.taken, snapshot.directory)));
        let mut backups = stored.backups().ok();
        backups.iter_mut().for_each(|all| all.sort_by_key(|backup| std::cmp::Reverse(backup.last_seconds)));
        Self { snapshots, backups, reader: Reader { directories, cache, budget } }
    }

    pub fn snapshot_of(&mut self, file: &File) -> Outcome<Coverage> {
        for (snapshot, _) in self.snapshots.iter().filter(|(_, path)| file.path.starts_with(path)) {
            let (taken_seconds, doubtful) = (snapshot.taken.seconds, snapshot.doubtful);
            let holder = || Holder { name: snapshot.name.clone(), taken_seconds, doubtful };
            let held = self.reader.look_for(file, snapshot, holder)?;
            // No earlier snapshot can hold a file that is younger than this one.
            if held != Coverage::None || snapshot.taken < file.attributes.created {
                return Ok(held);
            }
        }
        Ok(Coverage::None)
    }

    pub fn backup_of(&mut self, file: &File) -> Outcome<Coverage> {
        let Some(backups) = &self.backups else { return Ok(Coverage::Unknown) };
        for backup in backups.iter().filter(|backup| file.path.starts_with(&backup.path)) {
            let Some(taken_seconds) = backup.last_seconds else { continue };
            let base = self.snapshots.iter().find(|(snapshot, path)| {
                snapshot.taken.seconds == taken_seconds
                    && *path == backup.path
                    && snapshot.kept_for.iter().any(|keeper| is_keeper(keeper))
            });
            let holder = || Holder {
                name: backup.repository.replace(char::is_control, "?"),
                taken_seconds,
                doubtful: backup.unreadable.is_some(),
            };
            let held = match base {
                Some((base, _)) => self.reader.look_for(file, base, holder)?,
                None if taken_seconds < file.attributes.created.seconds => Coverage::None,
                // The newest backup was deleted or is damaged, and only the repository knows what the one before it holds.
                None => Coverage::Unknown,
            };
            if held != Coverage::None {
                return Ok(held);
            }
        }
        Ok(Coverage::None)
    }
}

struct Reader<'a> {
    directories: &'a Directories<'a>,
    cache: &'a mut SnapshotCache,
    budget: &'a mut Budget,
}

impl Reader<'_> {
    fn look_for(&mut self, file: &File, snapshot: &Snapshot, holder: impl FnOnce() -> Holder) -> Outcome<Coverage> {
        let (path, identity) = self.cache.hashes(file);
        let Some(contents) = self.contents(snapshot)? else { return Ok(Coverage::Unknown) };
        Ok(match contents.binary_search_by_key(&path, |(path, _)| *path) {
            Ok(at) if contents[at].1 == identity => Coverage::Held(holder()),
            Ok(_) => Coverage::EarlierFile(holder()),
            Err(_) => Coverage::None,
        })
    }

    /// `None` when the budget is spent. The next reading goes on with this snapshot.
    fn contents(&mut self, snapshot: &Snapshot) -> Outcome<Option<&Contents>> {
        let key = (self.directories.volume, snapshot.directory);
        if !self.cache.used.contains_key(&key) {
            let contents = match self.cache.unused.remove(&key) {
                Some(contents) => contents,
                None if self.cache.used_files >= MOST_CACHED_FILES => return Ok(None),
                None => match tree::files_below(self.directories, key.1, MOST_FILES_OF_SNAPSHOT, self.budget)? {
                    (_, End::Limit) => return Ok(None),
                    (_, End::Deletion) => Contents::new(),
                    (files, End::Complete) => {
                        let mut contents: Contents = files.iter().map(|file| self.cache.hashes(file)).collect();
                        contents.sort_unstable();
                        contents
                    }
                },
            };
            self.cache.used_files += contents.len();
            self.cache.used.insert(key, contents);
        }
        Ok(self.cache.used.get(&key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::tree::tests::{Name, directories};
    use std::cell::Cell;
    use weft_types::{SnapshotId, Timestamp};

    /// The volume, a snapshot from second 10 in directory 10, and one from second 20 in directory 20.
    const NAMES: [Name; 10] = [
        (1, "kept", 100, 1),
        (1, "away-for-a-while", 101, 2),
        (1, "moved-in", 102, 3),
        (1, "new", 103, 25),
        (1, "replaced", 104, 26),
        (10, "kept", 110, 1),
        (10, "away-for-a-while", 111, 2),
        (20, "kept", 120, 1),
        (20, "replaced", 121, 4),
        (20, "deleted", 122, 5),
    ];

    fn stored() -> Stored {
        let snapshot = |number: u8| Snapshot {
            name: format!("s{number}"),
            id: SnapshotId(number.into()),
            path: Vec::new(),
            taken: Timestamp { seconds: number.into(), nanoseconds: 0 },
            directory: InodeNumber(number.into()),
            files: 0,
            size_bytes: 0,
            protected: false,
            kept_for: if number == 10 { vec!["backup-1".to_owned()] } else { Vec::new() },
            doubtful: false,
        };
        Stored { snapshots: vec![snapshot(10), snapshot(20)], ..Stored::default() }
    }

    /// What `ask` answers for each file, and the requests for snapshots that it took.
    fn answers(
        cache: &mut SnapshotCache,
        budget: usize,
        ask: impl Fn(&mut Copies<'_>, &File) -> Outcome<Coverage>,
    ) -> (String, usize) {
        let (requests, stored, mut budget) = (Cell::new(0), stored(), Budget(budget));
        let directories = directories(&NAMES, &requests);
        let (files, _) = tree::files_below(&directories, InodeNumber(1), 9, &mut Budget(9)).unwrap();
        requests.set(0);
        cache.begin_reading();
        let mut copies = Copies::new(&stored, &directories, cache, &mut budget);
        let answers = files.iter().map(|file| match ask(&mut copies, file).unwrap() {
            Coverage::Held(holder) => holder.name,
            Coverage::EarlierFile(holder) => format!("({})", holder.name),
            Coverage::None => "-".to_owned(),
            Coverage::Unknown => "?".to_owned(),
        });
        (answers.collect::<Vec<_>>().join(" "), requests.get())
    }

    #[test]
    fn a_snapshot_counts_only_for_the_files_that_are_in_it_and_is_read_once() {
        let mut cache = SnapshotCache::default();
        let mut read = |budget| answers(&mut cache, budget, |copies, file| copies.snapshot_of(file));
        assert_eq!(read(2), ("s20 ? ? - (s20)".to_owned(), 2));
        assert_eq!(read(2), ("s20 s10 - - (s20)".to_owned(), 1));
        assert_eq!(read(2), ("s20 s10 - - (s20)".to_owned(), 0));
    }

    #[test]
    fn a_backup_holds_what_its_base_holds_and_is_unknown_without_it() {
        let of_backup_at = |last_seconds| {
            let ask = |copies: &mut Copies<'_>, file: &File| {
                copies.backups = Some(vec![Backup { repository: "s3".to_owned(), last_seconds, ..Backup::default() }]);
                copies.backup_of(file)
            };
            answers(&mut SnapshotCache::default(), 9, ask).0
        };
        assert_eq!([Some(10), Some(20), None].map(of_backup_at), ["s3 s3 - - -", "? ? ? - -", "- - - - -"]);
    }
}
