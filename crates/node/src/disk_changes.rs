//! Disks that come and go while the node runs: their directories, and what the node's configuration says of them.
//!
//! Guarantees: the configuration names a disk when it is whole, and before anything is stored on it; comments in it stay. Must not know: who asked, and
//! what is stored.

pub(crate) mod paths;

use crate::config::{ConfigError, NodeConfig};
use crate::data::{OpenDiskError, OpenedDisk, format_disk_with, open_disk};
use crate::disk_size::{self, TooSmall};
use crate::journal_move::{JournalError, check_directory, default_directory};
use crate::mount_points::{NotMounted, check_mounted, resolved};
use crate::place::Place;
use crate::setup::store_config;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use toml_edit::{Array, DocumentMut, TomlError, Value};
use weft_local::files::Readers;
use weft_types::{ClusterId, DiskId, NodeId};

const DISKS: &str = "disks";

#[derive(Debug, thiserror::Error)]
pub enum DiskChangeError {
    #[error("{} is a disk of this node already; to replace it there, mount an empty file system at that path", .0.display())]
    Known(PathBuf),
    #[error("{} is not empty; a disk is made only of an empty directory, nothing was changed", .0.display())]
    NotEmpty(PathBuf),
    #[error("the directory is inside the disk {}: name one on another file system", .0.display())]
    Inside(PathBuf),
    #[error("{}: name the absolute path of the directory", .0.display())]
    Relative(PathBuf),
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{}: {source}", path.display())]
    Configuration { path: PathBuf, source: TomlError },
    #[error(transparent)]
    Disk(#[from] OpenDiskError),
    #[error(transparent)]
    Settings(#[from] ConfigError),
    #[error(transparent)]
    TooSmall(#[from] TooSmall),
    #[error("this node is a witness, which keeps no data: remove `witness` from its node.toml and restart it first")]
    Witness,
    #[error(transparent)]
    NotMounted(#[from] NotMounted),
    #[error(transparent)]
    Volatile(#[from] crate::volatile::Volatile),
    #[error(transparent)]
    Pool(#[from] crate::devices::UnreadablePool),
    #[error("{} held an encrypted disk and is not encrypted now: unlock and mount its device, or name another directory", .0.display())]
    Locked(PathBuf),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("{} is a disk with a journal already: add it without --journal, then use `weft disk move-journal`", .0.display())]
    HasJournal(PathBuf),
    #[error("{} has an earlier disk format, whose migration may take hours: add it to `disks` in node.toml, and restart the node", .0.display())]
    NeedsMigration(PathBuf),
}

/// Changes the disks of one node. Everything here blocks.
#[derive(Clone)]
pub struct DiskChanges {
    place: Place,
    cluster: ClusterId,
    node: NodeId,
    /// Held from reading the configuration until it is written.
    editing: Arc<Mutex<()>>,
}

impl DiskChanges {
    #[must_use]
    pub fn new(place: Place, cluster: ClusterId, node: NodeId) -> Self {
        Self { place, cluster, node, editing: Arc::default() }
    }

    pub(crate) const fn place(&self) -> &Place {
        &self.place
    }

    /// Makes a disk of an empty directory, or takes up again one that was made and then forgotten. The directory may be that of a
    /// dead disk, with a new file system mounted there.
    ///
    /// # Errors
    /// When the directory holds anything else, or cannot be used.
    pub fn add(&self, path: &Path, journal: Option<&Path>) -> Result<OpenedDisk, DiskChangeError> {
        self.check(path, journal)?;
        let at = |source| DiskChangeError::Io { path: path.to_owned(), source };
        weft_local::files::make_directory(path, Readers::Everybody).map_err(at)?;
        let config = store_config(&NodeConfig { journal_mib: self.journal_mib()?, ..self.place.config.clone() });
        if crate::setup::is_empty(path).map_err(at)? {
            let journal = match journal.and_then(Path::to_str) {
                Some(named) => Some(named.to_owned()),
                None => default_directory(&self.place, path, self.journal_mib()?)?,
            };
            format_disk_with(path, journal.as_deref(), self.cluster, self.node, &config)?;
        }
        let layout = &self.place.layout;
        let disk = open_disk(layout, path, self.cluster, self.node, &config)?;
        let _editing = self.editing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut configuration = self.read()?;
        paths::record(layout, [(path, disk.id)])
            .map_err(|source| DiskChangeError::Io { path: layout.directory().to_owned(), source })?;
        if !self.paths(&configuration).iter().any(|(_, known)| known == path) {
            let mut named: Array = self.named(&configuration).into_iter().collect();
            named.push(path.to_string_lossy().into_owned());
            self.write(&mut configuration, named)?;
        }
        Ok(disk)
    }

    /// What [`Self::add`] refuses before it writes anything.
    ///
    /// # Errors
    /// When the directory cannot become a disk of this node.
    pub fn check(&self, path: &Path, journal: Option<&Path>) -> Result<(), DiskChangeError> {
        if self.place.config.witness {
            return Err(DiskChangeError::Witness);
        }
        if !path.is_absolute() {
            return Err(DiskChangeError::Relative(path.to_owned()));
        }
        let is_named = self.paths(&self.read()?).iter().any(|(_, known)| known == path);
        if crate::setup::is_empty(path).map_err(|source| DiskChangeError::Io { path: path.to_owned(), source })? {
            check_mounted(path)?;
            crate::volatile::check(path, "the disk")?;
            crate::devices::check_pool(path)?;
            let mut disks = self.paths(&self.read()?).into_iter().map(|(_, disk)| disk);
            if let Some(outer) = disks.find(|disk| is_inside(path, disk)) {
                return Err(DiskChangeError::Inside(outer));
            }
            if paths::was_encrypted(&self.place.layout, path) && !crate::devices::is_encrypted(path) {
                return Err(DiskChangeError::Locked(path.to_owned()));
            }
            if let Some(journal) = journal {
                check_directory(path, journal, u64::from(self.journal_mib()?) << 20)?;
            }
            Ok(disk_size::check_new(&[path.to_owned()], self.journal_mib()?)?)
        } else if is_named {
            Err(DiskChangeError::Known(path.to_owned()))
        } else {
            crate::data::check_disk(path, self.cluster, self.node)
                .map_err(|_| DiskChangeError::NotEmpty(path.to_owned()))?;
            if crate::data::needs_migration(path) {
                return Err(DiskChangeError::NeedsMigration(path.to_owned()));
            }
            let location = crate::devices::journal_of(path).and_then(|journal| journal.location).map(PathBuf::from);
            if journal.is_some_and(|journal| Some(journal) != location.as_deref()) {
                return Err(DiskChangeError::HasJournal(path.to_owned()));
            }
            let journal = location.unwrap_or_else(|| path.join("journal"));
            Ok([path, &journal].into_iter().try_for_each(|part| crate::volatile::check(part, "the disk"))?)
        }
    }

    /// The node begins without the disk from now on. Its directory loses only the copies of the metadata. The configuration keeps the path if another disk
    /// has taken it, or if it is the last one: a node that names no disk does not start.
    ///
    /// # Errors
    /// When the configuration cannot be read or written.
    pub fn forget(&self, disk: DiskId, path: &Path) -> Result<(), DiskChangeError> {
        if paths::disk_at(&self.place.layout, path).is_some_and(|there| there != disk) {
            return Ok(());
        }
        if let Err(error) = crate::disk_copies::remove_all(path) {
            tracing::warn!(path = %path.display(), %error, "the copies of the metadata stay on the removed disk");
        }
        let _editing = self.editing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut configuration = self.read()?;
        let left = self.paths(&configuration).into_iter().filter(|(_, known)| known != path);
        let left: Array = left.map(|(named, _)| named).collect();
        if left.is_empty() { Ok(()) } else { self.write(&mut configuration, left) }
    }

    /// From the file, so that the operator can choose the journal of a new disk without a restart.
    fn journal_mib(&self) -> Result<u32, DiskChangeError> {
        Ok(NodeConfig::load(&self.place.config_file)?.journal_mib)
    }

    fn read(&self) -> Result<DocumentMut, DiskChangeError> {
        let path = &self.place.config_file;
        let text = match weft_local::text::read(path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(source) => return Err(DiskChangeError::Io { path: path.clone(), source }),
        };
        text.parse().map_err(|source| DiskChangeError::Configuration { path: path.clone(), source })
    }

    /// As the configuration names them.
    fn named(&self, configuration: &DocumentMut) -> Vec<String> {
        let named = configuration.get(DISKS).and_then(|disks| disks.as_array());
        match named {
            Some(named) => named.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            None => self.place.config.disks.iter().map(|disk| disk.to_string_lossy().into_owned()).collect(),
        }
    }

    /// The same, and where each is.
    fn paths(&self, configuration: &DocumentMut) -> Vec<(String, PathBuf)> {
        let path = |named: String| (named.clone(), self.place.layout.disk(Path::new(&named)));
        self.named(configuration).into_iter().map(path).collect()
    }

    fn write(&self, configuration: &mut DocumentMut, disks: Array) -> Result<(), DiskChangeError> {
        configuration[DISKS] = toml_edit::value(disks);
        let path = &self.place.config_file;
        weft_local::files::replace(path, configuration.to_string().as_bytes(), Readers::Everybody)
            .map_err(|source| DiskChangeError::Io { path: path.clone(), source })
    }
}

fn is_inside(path: &Path, disk: &Path) -> bool {
    let (path, disk) = (resolved(path), resolved(disk));
    path != disk && path.starts_with(disk)
}

/// For messages.
impl std::fmt::Debug for OpenedDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenedDisk").field("path", &self.path).field("id", &self.id).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_that_are_added_at_the_same_time_are_all_named() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("node.toml"), "listen = \"10.0.0.3\"\njournal_mib = 64\n").unwrap();
        let changes = DiskChanges::new(Place::open(directory.path(), None).unwrap(), ClusterId(1), NodeId(3));
        let added = ["second", "third"].map(|name| directory.path().join(name));
        std::thread::scope(|scope| {
            added.iter().for_each(|path| drop(scope.spawn(|| changes.add(path, None).map(drop).unwrap())));
        });
        let named = Place::open(directory.path(), None).unwrap().config.disks;
        assert!(added.iter().all(|path| named.contains(path)), "{named:?}");
    }

    #[test]
    fn the_configuration_follows_the_disks_and_keeps_its_comments() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("node.toml");
        std::fs::write(&file, "# of box 3\nlisten = \"10.0.0.3\" # the fast network\njournal_mib = 64\n").unwrap();
        let place = Place::open(directory.path(), None).unwrap();
        let changes = DiskChanges::new(place, ClusterId(1), NodeId(3));
        let (second, full) = (directory.path().join("second"), directory.path().join("full"));
        let id = changes.add(&second, None).unwrap().id;
        assert!(second.join("hashes").exists());
        let now = || Place::open(directory.path(), None).unwrap().config;
        assert_eq!(now().disks, [PathBuf::from("disks/0"), second.clone()]);
        assert!(matches!(changes.add(&second, None), Err(DiskChangeError::Known(_))));
        assert!(matches!(changes.add(Path::new("third"), None), Err(DiskChangeError::Relative(_))));
        assert!(matches!(changes.add(&second.join("inner"), None), Err(DiskChangeError::Inside(_))));
        std::fs::create_dir(&full).unwrap();
        std::fs::write(full.join("letter"), b"dear").unwrap();
        assert!(matches!(changes.add(&full, None), Err(DiskChangeError::NotEmpty(_))));

        changes.forget(id, &second).unwrap();
        assert_eq!(now(), NodeConfig { listen: [10, 0, 0, 3].into(), journal_mib: 64, ..NodeConfig::default() });
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.contains("# of box 3") && text.contains("# the fast network"), "{text}");
        assert_eq!(changes.add(&second, None).unwrap().id, id, "a disk that was forgotten is taken up again");

        std::fs::remove_dir_all(&second).unwrap();
        let successor = changes.add(&second, None).unwrap().id;
        assert!(second.join("hashes").exists(), "it has format 5 from the start");
        changes.forget(id, &second).unwrap();
        assert_eq!(now().disks, [PathBuf::from("disks/0"), second.clone()], "a new disk keeps the path of a dead one");
        changes.forget(DiskId(1), &directory.path().join("disks/0")).unwrap();
        changes.forget(successor, &second).unwrap();
        assert_eq!(now().disks, [second], "the configuration stays valid");
    }
}
