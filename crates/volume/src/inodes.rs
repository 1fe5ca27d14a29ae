//! What a faithful copy needs beside data: owners, times, links, special files, extended attributes and holes.

use crate::file::File;
use crate::path::Names;
use crate::volume::{Volume, find};
use std::collections::BTreeMap;
use std::future::Future;
use std::ops::Range;
use std::path::Path;
use weft_client::Client;
use weft_proto::namespace::{AttributeChange, Credentials, NewInode, XattrMode};
use weft_types::{Attributes, ClusterId, ErrorKind, InodeNumber, VolumeId};

/// Extended attributes: values by name.
pub type Xattrs = BTreeMap<Vec<u8>, Vec<u8>>;

impl Volume {
    pub(crate) async fn at<T, A>(
        &self,
        path: &Path,
        work: impl FnOnce(Client, InodeNumber) -> A + Send + 'static,
    ) -> Result<T, ErrorKind>
    where
        T: Send + 'static,
        A: Future<Output = Result<T, ErrorKind>> + 'static,
    {
        let path = Names::of(path)?;
        self.ask(move |session| async move {
            let inode = find(&session.client, path.all()).await?;
            work(session.client.clone(), inode).await
        })
        .await
    }

    /// What tells this volume from every other, whatever their names are.
    ///
    /// # Errors
    /// `Unavailable` when it was closed.
    pub async fn ids(&self) -> Result<(ClusterId, VolumeId), ErrorKind> {
        self.ask(|session| async move { Ok((session.client.cluster(), session.client.volume().id)) }).await
    }

    /// Everything that `lstat` tells.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn attributes(&self, path: impl AsRef<Path>) -> Result<Attributes, ErrorKind> {
        self.at(path.as_ref(), |client, inode| async move { client.attributes(inode).await }).await
    }

    /// # Errors
    /// `NotFound`; `ReadOnly` in a snapshot.
    pub async fn set_attributes(&self, path: impl AsRef<Path>, change: AttributeChange) -> Result<(), ErrorKind> {
        self.at(path.as_ref(), |client, inode| async move { client.set_attributes(inode, change).await.map(drop) })
            .await
    }

    /// Makes a directory, a symbolic link, a special file or an empty file, which belongs to root.
    ///
    /// # Errors
    /// `Exists`; `NotFound` when its directory is missing.
    pub async fn make(&self, path: impl AsRef<Path>, new: NewInode, mode: u16) -> Result<(), ErrorKind> {
        let path = Names::of(path.as_ref())?;
        self.ask(move |session| async move {
            let (directory, name) = path.split()?;
            let parent = find(&session.client, directory).await?;
            session.client.create(parent, name, new, mode, Credentials::default()).await.map(drop)
        })
        .await
    }

    /// Gives a file a further name.
    ///
    /// # Errors
    /// `NotFound`, `Exists`.
    pub async fn hard_link(&self, file: impl AsRef<Path>, link: impl AsRef<Path>) -> Result<(), ErrorKind> {
        let link = Names::of(link.as_ref())?;
        self.at(file.as_ref(), |client, inode| async move {
            let (directory, name) = link.split()?;
            client.link(inode, find(&client, directory).await?, name).await.map(drop)
        })
        .await
    }

    /// # Errors
    /// `NotFound`; `Invalid` for what is no symbolic link.
    pub async fn read_link(&self, path: impl AsRef<Path>) -> Result<Vec<u8>, ErrorKind> {
        self.at(path.as_ref(), |client, inode| async move { client.read_link(inode).await }).await
    }

    /// # Errors
    /// `NotFound`.
    pub async fn xattrs(&self, path: impl AsRef<Path>) -> Result<Xattrs, ErrorKind> {
        self.at(path.as_ref(), |client, inode| async move { client.xattrs(inode).await }).await
    }

    /// `None` if the file has none of that name.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn xattr(&self, path: impl AsRef<Path>, name: &[u8]) -> Result<Option<Vec<u8>>, ErrorKind> {
        let name = name.to_vec();
        match self.at(path.as_ref(), |client, inode| async move { client.get_xattr(inode, &name).await }).await {
            Err(ErrorKind::NoAttribute) => Ok(None),
            value => value.map(Some),
        }
    }

    /// The settings of schedules, replications and backups whose names begin so. [`Volume::xattrs`] of the root has them too, at the
    /// cost of a request for each.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn job_settings(&self, prefix: &[u8]) -> Result<Xattrs, ErrorKind> {
        let prefix = prefix.to_vec();
        self.ask(|session| async move { session.client.job_settings(&prefix).await }).await
    }

    /// # Errors
    /// `NotFound`; `Exists` or `NoAttribute` as the mode says; `NoSpace` when the file has too many.
    pub async fn set_xattr(
        &self,
        path: impl AsRef<Path>,
        name: &[u8],
        value: &[u8],
        mode: XattrMode,
    ) -> Result<(), ErrorKind> {
        let (name, value) = (name.to_vec(), value.to_vec());
        self.at(path.as_ref(), move |client, inode| async move { client.set_xattr(inode, &name, &value, mode).await })
            .await
    }

    /// # Errors
    /// `NotFound`, `NoAttribute`.
    pub async fn remove_xattr(&self, path: impl AsRef<Path>, name: &[u8]) -> Result<(), ErrorKind> {
        let name = name.to_vec();
        self.at(path.as_ref(), |client, inode| async move { client.remove_xattr(inode, &name).await }).await
    }
}

impl File {
    /// Makes a range read as zeros and frees its whole blocks. The size stays.
    ///
    /// # Errors
    /// As [`File::write`].
    pub async fn discard(&self, bytes: Range<u64>) -> Result<(), ErrorKind> {
        self.ask(0, move |file| async move { file.discard(bytes).await }).await
    }
}
