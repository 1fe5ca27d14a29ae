//! The directory in which a snapshot is put together: `.weft-receiving/NAME`, which only root can enter.
//!
//! Its user keeps `NAME.lock` beside it locked. That file comes first and goes last, so whoever can lock it knows that the directory
//! is left of a transfer that was killed. If the lock file has a [`Checkpoint`], the next run of that transfer goes on from there.
//! A leftover with a file that `weft cluster check` has blocked is never deleted: it may hold the only copy of another file's data.

use crate::error::{Error, Result, While};
use crate::reader::Position;
use crate::snapshots;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use weft_types::{ErrorKind, FileKind};
use weft_volume::{Access, File, NewInode, RECEIVING_DIRECTORY, SnapshotId, Volume, XattrMode};

pub const PRIVATE_MODE: u16 = 0o700;
const LOCK_ENDING: &str = "lock";
/// An attempt is lost when somebody else clears up at that very moment.
const ATTEMPTS: usize = 8;

const CHECKPOINT_XATTR: &[u8] = b"trusted.weft.checkpoint";

/// What is durable of a transfer.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Checkpoint {
    pub snapshot: SnapshotId,
    pub base: Option<SnapshotId>,
    /// Of the receiving volume when the transfer began. With another, flushed data may be gone.
    pub loss_count: u64,
    pub done: Position,
    /// What the file at that position took over from the base.
    pub kept_bytes: u64,
    /// It took that over from a relative instead, which the next run may not find again.
    #[serde(default)]
    pub has_relative: bool,
}

type Answer<T = ()> = std::result::Result<T, ErrorKind>;

pub struct Staging {
    pub(crate) volume: Volume,
    /// It does not exist until the receiver makes it.
    pub(crate) directory: PathBuf,
    lock: File,
}

impl Staging {
    /// Takes a place of its own, and clears away those that nobody uses.
    ///
    /// # Errors
    /// When the volume cannot be written.
    pub async fn new(volume: &Volume) -> Result<Self> {
        for _ in 0..ATTEMPTS {
            match Self::claim(volume, &format!("import-{:032x}", snapshots::random_id()?.0)).await {
                Err(Error::UnderWay) => {}
                claimed => return claimed,
            }
        }
        Err(Error::UnderWay)
    }

    /// The same with a name that one user has at a time, on whichever host. Others get [`Error::UnderWay`].
    pub(crate) async fn claim(volume: &Volume, name: &str) -> Result<Self> {
        let staging = Self::claim_as_left(volume, name).await?;
        staging.start_over().await?;
        Ok(staging)
    }

    /// The same, and what an earlier transfer has left stays.
    pub(crate) async fn claim_as_left(volume: &Volume, name: &str) -> Result<Self> {
        let doing = format!("prepare /{RECEIVING_DIRECTORY}");
        match clear_left_over(volume).await {
            Err(ErrorKind::NotFound | ErrorKind::Stale) => {}
            cleared => cleared.doing(&doing)?,
        }
        for _ in 0..ATTEMPTS {
            match Self::make(volume, Path::new(RECEIVING_DIRECTORY).join(name)).await {
                Err(ErrorKind::NotFound | ErrorKind::Stale) => {}
                made => return made.doing(&doing)?.ok_or(Error::UnderWay),
            }
        }
        Err(Error::UnderWay)
    }

    /// Fails as [`Self::claim`] would while the name is in use, and writes nothing.
    pub(crate) async fn check_free(volume: &Volume, name: &str) -> Result {
        let is_claimed = async {
            let path = Path::new(RECEIVING_DIRECTORY).join(name).with_extension(LOCK_ENDING);
            let lock = volume.open(path, Access::Read).await?;
            let is_locked = lock.is_locked(0..1).await;
            lock.close().await.and(is_locked)
        };
        match is_claimed.await {
            Ok(true) => Err(Error::UnderWay),
            Err(ErrorKind::NotFound | ErrorKind::Stale) => Ok(()),
            other => other.map(drop).doing(format!("read /{RECEIVING_DIRECTORY}")),
        }
    }

    async fn make(volume: &Volume, directory: PathBuf) -> Answer<Option<Self>> {
        let lock = directory.with_extension(LOCK_ENDING);
        for (path, new) in [(Path::new(RECEIVING_DIRECTORY), NewInode::Directory), (&lock, NewInode::Regular)] {
            match volume.make(path, new, PRIVATE_MODE).await {
                Err(ErrorKind::Exists) => {}
                made => made?,
            }
        }
        let above = volume.attributes(RECEIVING_DIRECTORY).await?;
        if above.uid != 0 || above.mode & 0o077 != 0 {
            return Err(ErrorKind::Refused("users other than root can enter it, so remove it".to_owned()));
        }
        Self::lock(volume, directory).await
    }

    /// When it was claimed, by the clock that also dates snapshots.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn claimed_at(&self) -> Result<jiff::Timestamp> {
        let created = self.volume.attributes(self.lock_path()).await.doing("read the cluster's clock")?.created;
        Ok(jiff::Timestamp::from_second(created.seconds).unwrap_or_default())
    }

    /// It does not exist at first. What is renamed out of it stays.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    fn lock_path(&self) -> PathBuf {
        self.directory.with_extension(LOCK_ENDING)
    }

    pub(crate) async fn checkpoint(&self) -> Result<Option<Checkpoint>> {
        let xattrs = self.volume.xattrs(self.lock_path()).await.doing("read the progress of the transfer")?;
        Ok(xattrs.get(CHECKPOINT_XATTR).and_then(|value| serde_json::from_slice(value).ok()))
    }

    pub(crate) async fn save(&self, checkpoint: &Checkpoint) -> Result {
        let value = serde_json::to_vec(checkpoint).unwrap_or_default();
        let saved = self.volume.set_xattr(self.lock_path(), CHECKPOINT_XATTR, &value, XattrMode::CreateOrReplace);
        saved.await.doing("save the progress of the transfer")
    }

    pub(crate) async fn start_over(&self) -> Result {
        self.empty().await.doing(format!("prepare /{RECEIVING_DIRECTORY}"))
    }

    async fn empty(&self) -> Answer {
        self.drop_checkpoint().await?;
        Tree::read(&self.volume, &self.directory).await?.remove(&self.volume).await
    }

    /// It goes first, so that none outlives its data.
    async fn drop_checkpoint(&self) -> Answer {
        if self.volume.xattrs(self.lock_path()).await?.contains_key(CHECKPOINT_XATTR) {
            self.volume.remove_xattr(self.lock_path(), CHECKPOINT_XATTR).await?;
        }
        Ok(())
    }

    /// Renames a leftover that has a blocked file. No lock file has the new name, so no transfer uses or deletes it.
    async fn set_aside_if_blocked(&self) -> Answer {
        let files = Tree::read(&self.volume, &self.directory).await?.files;
        for (path, _) in files.iter().filter(|(_, kind)| *kind == FileKind::Regular) {
            match self.volume.open(path, Access::Read).await {
                Err(ErrorKind::Io(_)) => {
                    let inode = self.volume.attributes(&self.directory).await?.inode;
                    let aside = self.directory.with_extension(format!("kept-{inode}"));
                    self.drop_checkpoint().await?;
                    return self.volume.rename_to_free(&self.directory, aside).await;
                }
                opened => opened?.close().await?,
            }
        }
        Ok(())
    }

    /// Gives the lock back, and removes the directory unless a transfer can go on in it.
    pub(crate) async fn leave(self) {
        if matches!(self.checkpoint().await, Ok(None)) {
            self.remove().await;
        } else if let Err(error) = self.lock.close().await {
            tracing::debug!(%error, "the lock of the transfer ends with the session");
        }
    }

    async fn lock(volume: &Volume, directory: PathBuf) -> Answer<Option<Self>> {
        let path = directory.with_extension(LOCK_ENDING);
        let inode = volume.attributes(&path).await?.inode;
        let lock = volume.open(&path, Access::Write).await?;
        if !lock.try_lock().await? {
            return Ok(None);
        }
        // Its last user may have removed it in between, and a lock on a file without a name keeps nobody out.
        if volume.attributes(&path).await?.inode != inode {
            return Err(ErrorKind::Stale);
        }
        let staging = Self { volume: volume.clone(), directory, lock };
        staging.set_aside_if_blocked().await?;
        Ok(Some(staging))
    }

    /// Should this fail, the next transfer into the volume does it.
    pub async fn remove(self) {
        let removed = async {
            self.empty().await?;
            self.volume.remove_file(self.lock_path()).await?;
            self.lock.close().await?;
            self.volume.remove_directory(RECEIVING_DIRECTORY).await
        };
        if let Err(error) = removed.await {
            tracing::debug!(%error, "leftover files remain in {RECEIVING_DIRECTORY}");
        }
    }
}

async fn clear_left_over(volume: &Volume) -> Answer {
    let mut entries = volume.list(RECEIVING_DIRECTORY).await?;
    while let Some(entry) = entries.next().await? {
        let path = Path::new(RECEIVING_DIRECTORY).join(entry.name());
        if path.extension().is_some_and(|ending| ending == LOCK_ENDING)
            && volume.xattrs(&path).await.is_ok_and(|xattrs| !xattrs.contains_key(CHECKPOINT_XATTR))
            && let Ok(Some(left)) = Staging::lock(volume, path.with_extension("")).await
        {
            left.leave().await;
        }
    }
    Ok(())
}

/// All names below a directory, which may be absent.
#[derive(Default)]
pub struct Tree {
    pub files: Vec<(PathBuf, FileKind)>,
    /// The top comes first, and each directory before those in it.
    directories: Vec<PathBuf>,
}

impl Tree {
    /// # Errors
    /// What the cluster refuses. The names before that are gone.
    pub async fn remove(&self, volume: &Volume) -> Answer {
        for (file, _) in &self.files {
            volume.remove_file(file).await?;
        }
        for directory in self.directories.iter().rev() {
            volume.remove_directory(directory).await?;
        }
        Ok(())
    }

    /// # Errors
    /// When the cluster does not answer, or `top` is no directory.
    pub async fn read(volume: &Volume, top: &Path) -> Answer<Self> {
        let (mut tree, mut to_list) = (Self::default(), vec![top.to_path_buf()]);
        while let Some(directory) = to_list.pop() {
            let mut entries = match volume.list(&directory).await {
                Err(ErrorKind::NotFound) => continue,
                entries => entries?,
            };
            while let Some(entry) = entries.next().await? {
                match entry.kind() {
                    FileKind::Directory => to_list.push(directory.join(entry.name())),
                    kind => tree.files.push((directory.join(entry.name()), kind)),
                }
            }
            tree.directories.push(directory);
        }
        Ok(tree)
    }
}
