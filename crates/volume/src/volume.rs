//! A volume: names and what they stand for.

use crate::file::File;
use crate::listing::Entries;
use crate::metadata::Metadata;
use crate::options::Options;
use crate::path::Names;
use crate::session::{Asker, Session};
use std::future::Future;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use weft_client::{Access, Client, ConnectError, MemoryLimit, OpenContents, VolumeSpace};
use weft_proto::namespace::{Credentials, NewInode, RenameMode};
use weft_types::{ErrorKind, InodeNumber};

/// Nobody else need see what a program keeps here.
const FILE_MODE: u16 = 0o600;
const DIRECTORY_MODE: u16 = 0o755;

/// A session with one volume. Clones share it; see [the crate](crate) for what can be counted on.
#[derive(Clone)]
pub struct Volume {
    pub(crate) session: Arc<Asker>,
}

impl Volume {
    /// Opens a session with a volume, with the identity in this directory (`/etc/weft`, or `weft-data/admin` of `weft dev`).
    /// [`Options`] has more to choose.
    ///
    /// # Errors
    /// When there is no identity, no node answers, or the volume does not exist. Each says what to do.
    pub async fn connect(identity: impl AsRef<Path>, volume: &str) -> Result<Self, ConnectError> {
        Options::new(identity).connect(volume).await
    }

    pub(crate) async fn start<C>(
        memory: MemoryLimit,
        connect: impl FnOnce() -> C + Send + 'static,
    ) -> Result<Self, ConnectError>
    where
        C: Future<Output = Result<Client, ConnectError>>,
    {
        Ok(Self { session: Arc::new(Asker::start(memory, connect).await?) })
    }

    /// Has something done that carries no data.
    pub(crate) async fn ask<T, A>(&self, work: impl FnOnce(Rc<Session>) -> A + Send + 'static) -> Result<T, ErrorKind>
    where
        T: Send + 'static,
        A: Future<Output = Result<T, ErrorKind>> + 'static,
    {
        self.session.ask(0, work).await
    }

    /// Opens a file that is there. Open it for reading where that is enough: other hosts then need not ask how long it is.
    ///
    /// # Errors
    /// `NotFound`, `IsDirectory`.
    pub async fn open(&self, path: impl AsRef<Path>, access: Access) -> Result<File, ErrorKind> {
        let path = Names::of(path.as_ref())?;
        let opened = self.ask(move |session| async move {
            let inode = find(&session.client, path.all()).await?;
            let file = session.client.open(inode, access, OpenContents::Keep).await?;
            Ok((inode, session.keep(file)))
        });
        let (inode, number) = opened.await?;
        Ok(File::new(self, inode, number))
    }

    /// Makes a file and opens it for writing.
    ///
    /// # Errors
    /// `Exists` when there is something of that name; `NotFound` when its directory is missing.
    pub async fn create_new(&self, path: impl AsRef<Path>) -> Result<File, ErrorKind> {
        let path = Names::of(path.as_ref())?;
        let opened = self.ask(move |session| async move {
            let (directory, name) = path.split()?;
            let parent = find(&session.client, directory).await?;
            let making = session.client.create_file(parent, name, FILE_MODE, Credentials::default(), Access::Write);
            let (record, file) = making.await?;
            Ok((record.attributes.inode, session.keep(file)))
        });
        let (inode, number) = opened.await?;
        Ok(File::new(self, inode, number))
    }

    /// What is known of a file or directory, its newest size included, whichever host writes to it.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn metadata(&self, path: impl AsRef<Path>) -> Result<Metadata, ErrorKind> {
        let path = Names::of(path.as_ref())?;
        self.ask(move |session| async move {
            let inode = find(&session.client, path.all()).await?;
            session.client.attributes(inode).await.map(Metadata::from)
        })
        .await
    }

    pub(crate) async fn metadata_of(&self, inode: InodeNumber) -> Result<Metadata, ErrorKind> {
        self.ask(move |session| async move { session.client.attributes(inode).await.map(Metadata::from) }).await
    }

    /// What is in a directory, in no particular order.
    ///
    /// # Errors
    /// `NotFound`, `NotDirectory`.
    pub async fn list(&self, directory: impl AsRef<Path>) -> Result<Entries, ErrorKind> {
        let path = Names::of(directory.as_ref())?;
        let inode = self.ask(move |session| async move { find(&session.client, path.all()).await }).await?;
        Entries::of(self, inode).await
    }

    /// Makes a directory, and those above it that are missing.
    ///
    /// # Errors
    /// `NotDirectory` when there is a file of one of the names.
    pub async fn create_directories(&self, path: impl AsRef<Path>) -> Result<(), ErrorKind> {
        let path = Names::of(path.as_ref())?;
        self.ask(move |session| async move {
            let mut parent = session.client.root();
            for name in path.all() {
                parent = directory(&session.client, parent, name).await?;
            }
            Ok(())
        })
        .await
    }

    /// # Errors
    /// `NotFound`, `IsDirectory`.
    pub async fn remove_file(&self, path: impl AsRef<Path>) -> Result<(), ErrorKind> {
        let path = Names::of(path.as_ref())?;
        self.ask(move |session| async move {
            let (directory, name) = path.split()?;
            let parent = find(&session.client, directory).await?;
            session.client.unlink(parent, name).await
        })
        .await
    }

    /// # Errors
    /// `NotFound`, `NotDirectory`, `NotEmpty`.
    pub async fn remove_directory(&self, path: impl AsRef<Path>) -> Result<(), ErrorKind> {
        let path = Names::of(path.as_ref())?;
        self.ask(move |session| async move {
            let (directory, name) = path.split()?;
            let parent = find(&session.client, directory).await?;
            session.client.remove_directory(parent, name).await
        })
        .await
    }

    /// Gives something another name. A file of the new name is replaced, at one moment.
    ///
    /// # Errors
    /// `NotFound`; `NotEmpty`, `IsDirectory` and `NotDirectory` when the new name cannot be replaced.
    pub async fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<(), ErrorKind> {
        self.rename_as(from.as_ref(), to.as_ref(), RenameMode::Replace).await
    }

    /// Gives something another name that is free.
    ///
    /// # Errors
    /// `Exists` when it is not; `NotFound`.
    pub async fn rename_to_free(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<(), ErrorKind> {
        self.rename_as(from.as_ref(), to.as_ref(), RenameMode::NoReplace).await
    }

    async fn rename_as(&self, from: &Path, to: &Path, mode: RenameMode) -> Result<(), ErrorKind> {
        let (from, to) = (Names::of(from)?, Names::of(to)?);
        self.ask(move |session| async move {
            let ((from, name), (to, new_name)) = (from.split()?, to.split()?);
            let parent = find(&session.client, from).await?;
            let new_parent = find(&session.client, to).await?;
            session.client.rename(parent, name, new_parent, new_name, mode).await
        })
        .await
    }

    /// Room in the volume.
    ///
    /// # Errors
    /// When no leader answers.
    pub async fn space(&self) -> Result<VolumeSpace, ErrorKind> {
        self.ask(|session| async move { session.client.space().await }).await
    }

    /// Room on the volume's disks, whatever its quota is.
    ///
    /// # Errors
    /// When no leader answers.
    pub async fn disk_space(&self) -> Result<VolumeSpace, ErrorKind> {
        self.ask(|session| async move { session.client.disk_space().await }).await
    }

    /// By how much the files may still grow. `None` without a quota.
    ///
    /// # Errors
    /// When no leader answers.
    pub async fn free_quota_bytes(&self) -> Result<Option<u64>, ErrorKind> {
        self.ask(|session| async move { session.client.free_quota_bytes().await }).await
    }

    /// What the identity may do with the volume.
    ///
    /// # Errors
    /// When the session has ended.
    pub async fn access(&self) -> Result<weft_types::access::Access, ErrorKind> {
        self.ask(|session| async move { Ok(session.client.access()) }).await
    }

    /// Makes everything durable that was written, closes the files, and ends the session for all clones. A session that is
    /// only dropped ends as well, if the program lives on for a moment.
    ///
    /// # Errors
    /// When something could not be made durable or told to the cluster in time.
    pub async fn close(self) -> Result<(), ErrorKind> {
        self.session.end().await
    }
}

pub(crate) async fn find(client: &Client, names: &[Vec<u8>]) -> Result<InodeNumber, ErrorKind> {
    let mut inode = client.root();
    for name in names {
        inode = client.lookup(inode, name).await?.attributes.inode;
    }
    Ok(inode)
}

/// Finds or makes a directory.
async fn directory(client: &Client, parent: InodeNumber, name: &[u8]) -> Result<InodeNumber, ErrorKind> {
    let found = match client.lookup(parent, name).await {
        Err(ErrorKind::NotFound) => {
            match client.create(parent, name, NewInode::Directory, DIRECTORY_MODE, Credentials::default()).await {
                // Somebody else has made it meanwhile.
                Err(ErrorKind::Exists) => client.lookup(parent, name).await,
                made => made,
            }
        }
        found => found,
    };
    let attributes = found?.attributes;
    if attributes.kind == weft_types::FileKind::Directory { Ok(attributes.inode) } else { Err(ErrorKind::NotDirectory) }
}
