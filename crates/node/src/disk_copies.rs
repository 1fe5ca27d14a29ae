//! The two files that a node keeps on every data disk for a recovery of the metadata: the newest map, and a copy of all metadata.
//!
//! Guarantees: each is whole or absent, and only its owner can read it; the key of the certificate authority is in neither. Nothing is
//! written into a directory that is not a disk, such as a mount point without its file system. Everything here blocks. Must not know: when
//! they are written.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use weft_local::files::Readers;
use weft_meta::authority::without_private_key;
use weft_meta::recovery::{self, saved_map};
use weft_meta::{MemoryView, read};
use weft_proto::check::SavedMap;
use weft_types::codec::{decode, encode};
use weft_types::map::ClusterMap;
use weft_types::{ClusterId, MapVersion};

const MAP_FILE: &str = "cluster-map";
const COPY_FILE: &str = "metadata.backup";
/// The copy that was there when the cluster was last recovered. It may be newer than what that recovery began with.
const FORMER_COPY_FILE: &str = "metadata.backup.before-recovery";
const SUPERBLOCK_FILE: &str = "superblock";
/// Then the BLAKE3 hash of the rest, then the records.
const MAP_MAGIC: &[u8] = b"WEFTMAP1";

fn replace(disk: &Path, name: &str, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    fs::metadata(disk.join(SUPERBLOCK_FILE))?;
    crate::devices::watch::require_space(disk)?;
    weft_local::files::replace_with(&disk.join(name), Readers::OwnerOnly, write)
}

pub(crate) fn write_map(disk: &Path, map: &SavedMap) -> io::Result<()> {
    let body = encode(map).map_err(io::Error::other)?;
    replace(disk, MAP_FILE, |file| file.write_all(&[MAP_MAGIC, blake3::hash(&body).as_bytes(), &body].concat()))
}

/// `None` when the disk has none of this cluster that can be read.
pub(crate) fn read_map(disk: &Path, cluster: ClusterId) -> Option<(MapVersion, SavedMap)> {
    read_map_of(disk, Some(cluster))
}

fn read_map_of(disk: &Path, cluster: Option<ClusterId>) -> Option<(MapVersion, SavedMap)> {
    let path = disk.join(MAP_FILE);
    let parse = |bytes: Vec<u8>| {
        let (hash, body) = bytes.strip_prefix(MAP_MAGIC)?.split_first_chunk::<32>()?;
        let map: SavedMap = (blake3::hash(body) == *hash).then(|| decode(body).ok())??;
        let (_, version) = saved_map::describe(&map).filter(|(of, _)| cluster.is_none_or(|cluster| *of == cluster))?;
        Some((version, map))
    };
    let found = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        read => read.ok().and_then(parse),
    };
    if found.is_none() {
        tracing::warn!(path = %path.display(), "this saved map cannot be read, and the recovery does without it");
    }
    found
}

pub(crate) fn write_sealed_keys(disk: &Path, sealed: &[u8]) -> io::Result<()> {
    replace(disk, crate::authority_keys::SEALED_FILE, |file| file.write_all(sealed))
}

/// Reads by offset, because the threads of all disks share the file.
struct SharedFile<'f>(&'f File, u64);

impl Read for SharedFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(buffer, self.1).inspect(|count| self.1 += *count as u64)
    }
}

fn copy_without_keys(from: &File, to: &File) -> io::Result<()> {
    weft_raft::copy_saved(SharedFile(from, 0), to.try_clone()?, without_private_key).map_err(io::Error::other)
}

pub(crate) fn write_copy(disk: &Path, snapshot: &File) -> io::Result<()> {
    replace(disk, COPY_FILE, |file| copy_without_keys(snapshot, file))
}

/// Rewrites the copies that have the authority's key. They keep their times, by which a recovery chooses among them.
pub(crate) fn remove_keys_from_copies(disk: &Path) -> io::Result<()> {
    for (path, old) in copies_on(disk).filter_map(|path| File::open(&path).ok().map(|file| (path, file))) {
        if weft_raft::saved_has(&old, |key, value| without_private_key(key, value).is_some()) == Ok(true) {
            let written = old.metadata()?.modified()?;
            weft_local::files::replace_with(&path, Readers::OwnerOnly, |new| {
                copy_without_keys(&old, new).and_then(|()| new.set_modified(written))
            })?;
        }
    }
    Ok(())
}

/// Removes all that this module has put on a disk. The copies name every file of the cluster.
pub(crate) fn remove_all(disk: &Path) -> io::Result<()> {
    let present = copies_on(disk).chain([MAP_FILE, crate::authority_keys::SEALED_FILE].map(|name| disk.join(name)));
    present.filter(|path| path.exists()).try_for_each(|path| weft_local::files::remove(&path).map(drop))
}

/// With `only_encrypted`, a plain disk gets no copies and loses those that it has: they hold file names. Whether this is one.
pub(crate) fn is_withheld_from(disk: &Path, only_encrypted: bool) -> io::Result<bool> {
    if !only_encrypted || crate::devices::is_encrypted(disk) {
        return Ok(false);
    }
    remove_all(disk)?;
    Ok(true)
}

pub(crate) fn copy_time(disk: &Path) -> Option<SystemTime> {
    fs::metadata(disk.join(COPY_FILE)).and_then(|copy| copy.modified()).ok()
}

/// The names for the copies that earlier recoveries have set aside. A cluster has no more recoveries than this.
fn earlier_copies(disk: &Path) -> impl Iterator<Item = PathBuf> {
    (1..=u8::MAX).map(move |number| disk.join(format!("{FORMER_COPY_FILE}.{number}")))
}

/// The names of all copies that a disk may have.
fn copies_on(disk: &Path) -> impl Iterator<Item = PathBuf> {
    [COPY_FILE, FORMER_COPY_FILE].map(|name| disk.join(name)).into_iter().chain(earlier_copies(disk))
}

/// Keeps the recovered cluster from overwriting the copy. That of an earlier recovery stays too: if this recovery repeats that one, it
/// may be the only copy of the lost history's end.
pub(crate) fn set_copy_aside(disk: &Path) -> io::Result<()> {
    let (copy, former) = (disk.join(COPY_FILE), disk.join(FORMER_COPY_FILE));
    if !copy.try_exists()? {
        return Ok(());
    }
    if former.try_exists()? {
        fs::rename(&former, earlier_copies(disk).find(|path| !path.exists()).ok_or(io::ErrorKind::AlreadyExists)?)?;
    }
    fs::rename(copy, former)
}

/// The cluster that the copies on a disk name, for a disk without a superblock.
pub fn cluster_of_copies(disk: &Path) -> Option<ClusterId> {
    let of_map = read_map_of(disk, None).and_then(|(_, map)| saved_map::describe(&map)).map(|(cluster, _)| cluster);
    of_map.or_else(|| {
        let (_, view) =
            [COPY_FILE, FORMER_COPY_FILE].iter().find_map(|name| weft_raft::read_saved(&disk.join(name)).ok())?;
        Some(read::cluster_map(&view, None).ok()?.cluster)
    })
}

/// The copies that were written after a given backup.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct LaterCopies {
    /// The newest one that continues the history of the backup.
    pub newer: Option<PathBuf>,
    /// The newest one that follows another recovery. It lacks what that recovery has lost, however late it was written.
    pub recovered: Option<PathBuf>,
}

impl LaterCopies {
    /// Passes over the copies that cannot be read.
    pub fn than(backup: &Path, disks: impl Iterator<Item = PathBuf>) -> Self {
        let history_of = |path: &Path| {
            let (_, view) = weft_raft::read_saved(path).ok()?;
            Some(recovery::last(&view).ok()?.and_then(|record| record.began()))
        };
        let written = |path: &Path| fs::metadata(path).and_then(|file| file.modified()).ok();
        let Some((limit, history)) = written(backup).zip(history_of(backup)) else { return Self::default() };
        let mut copies: Vec<_> = disks
            .flat_map(|disk| copies_on(&disk).collect::<Vec<_>>())
            .filter_map(|path| Some((written(&path).filter(|time| *time > limit)?, path)))
            .collect();
        copies.sort();
        let mut later = Self::default();
        for (_, path) in copies {
            match history_of(&path) {
                Some(other) if other == history => later.newer = Some(path),
                Some(other) if other > history => later.recovered = Some(path),
                _ => {}
            }
        }
        later
    }
}

/// The newest metadata and the newest map that a set of disks has.
#[derive(Default)]
pub struct SavedMetadata {
    /// Empty without a source.
    pub view: MemoryView,
    /// With when it was written, in seconds since 1970.
    pub source: Option<(PathBuf, i64)>,
    pub map: Option<ClusterMap>,
    /// Why copies were passed over.
    pub troubles: Vec<String>,
}

impl SavedMetadata {
    /// `named` takes the place of the disks' own copies.
    ///
    /// # Errors
    /// When `named` cannot be read, or is of another cluster.
    pub fn read(disks: &[PathBuf], named: Option<&Path>, cluster: Option<ClusterId>) -> Result<Self, String> {
        let load = |path: &Path| {
            let (applied, view) = weft_raft::read_saved(path)?;
            match read::cluster_map(&view, None).map_err(|error| error.to_string())? {
                map if cluster.is_some_and(|cluster| cluster != map.cluster) => {
                    Err(format!("these are the metadata of cluster {}, to which the disks do not belong", map.cluster))
                }
                map => Ok(((map.version, applied), view, map)),
            }
        };
        let own = disks.iter().flat_map(|disk| [COPY_FILE, FORMER_COPY_FILE].map(|name| disk.join(name)));
        let paths = named.map_or_else(|| own.filter(|path| path.exists()).collect(), |path| vec![path.to_owned()]);
        let (mut saved, mut newest) = (Self::default(), None);
        for path in paths {
            match load(&path).map_err(|why: String| format!("{}: {why}", path.display())) {
                Err(why) if named.is_some() => return Err(why),
                Err(why) => saved.troubles.push(why),
                Ok((age, ..)) if newest >= Some(age) => {}
                Ok((age, view, map)) => {
                    let written_seconds = fs::metadata(&path).map_or(0, |found| found.mtime());
                    (newest, saved.view, saved.map) = (Some(age), view, Some(map));
                    saved.source = Some((path, written_seconds));
                }
            }
        }
        let of_disks = disks.iter().filter_map(|disk| {
            let mut view = MemoryView::new();
            view.write(
                read_map_of(disk, cluster)?.1.records.into_iter().map(|(key, value)| (key, Some(value))).collect(),
            );
            read::cluster_map(&view, None).ok()
        });
        saved.map = of_disks.chain(saved.map.take()).max_by_key(|map| map.version);
        Ok(saved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;
    use weft_meta::command::NewNode;
    use weft_meta::{Command, Stamped};

    #[test]
    fn a_plain_disk_keeps_no_copy_once_a_volume_is_encrypted() {
        let disk = tempfile::tempdir().unwrap();
        for name in [MAP_FILE, COPY_FILE, FORMER_COPY_FILE] {
            fs::write(disk.path().join(name), b"key").unwrap();
        }
        let is_plain = is_withheld_from(disk.path(), true).unwrap();
        assert_eq!(fs::read_dir(disk.path()).unwrap().count(), if is_plain { 0 } else { 3 });
    }

    #[test]
    fn a_repeated_recovery_keeps_the_copy_that_the_first_one_has_set_aside() {
        let disk = tempfile::tempdir().unwrap();
        for contents in ["first", "second", "third"] {
            fs::write(disk.path().join(COPY_FILE), contents).unwrap();
            (0..2).for_each(|_| set_copy_aside(disk.path()).unwrap());
        }
        let kept = earlier_copies(disk.path()).chain([disk.path().join(FORMER_COPY_FILE)]);
        let kept: Vec<String> = kept.filter_map(|path| fs::read_to_string(path).ok()).collect();
        assert_eq!(kept, ["first", "second", "third"]);
    }

    #[test]
    fn a_map_is_written_only_to_a_disk_and_is_read_only_whole_and_by_its_cluster() {
        let address = ([10, 0, 0, 1], 1).into();
        let node =
            NewNode { name: "n".to_owned(), control_address: address, data_address: address, failure_domain: vec![] };
        let command =
            Command::Bootstrap { cluster: ClusterId(7), authority_certificate: vec![1], authority_key: vec![2], node };
        let at = weft_types::Timestamp { seconds: 1, nanoseconds: 0 };
        let mut view = MemoryView::new();
        view.write(weft_meta::apply(&view, &Stamped { at, command }).unwrap().batch);
        let map = saved_map::of(&view).unwrap();

        let directory = tempfile::tempdir().unwrap();
        let (disk, file) = (directory.path(), directory.path().join(MAP_FILE));
        assert!(write_map(disk, &map).is_err());
        assert_eq!(fs::read_dir(disk).unwrap().count(), 0, "an empty mount point stays empty");
        fs::write(disk.join(SUPERBLOCK_FILE), b"").unwrap();
        write_map(disk, &map).unwrap();
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(read_map(disk, ClusterId(7)), Some((MapVersion(1), map)));
        assert_eq!(read_map(disk, ClusterId(8)), None);
        assert_eq!(cluster_of_copies(disk), Some(ClusterId(7)));
        let mut bytes = fs::read(&file).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(&file, bytes).unwrap();
        assert_eq!(read_map(disk, ClusterId(7)), None);
    }
}
