//! All regular files below a directory or in snapshots, in a number of requests that hardly grows with the number of files.
//!
//! Each listing leaves out the directories for which `enters` is false. Its paths, and those that `enters` gets, begin below the top.

use crate::volume::Volume;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use weft_client::{FileLineage, LayeredFile, ListedFile, ObjectSpace};
use weft_proto::snapshots::Snapshot;
use weft_types::{ErrorKind, InodeNumber};

impl Volume {
    /// For work that opens no file. It does not hold the session, so a volume that is closed meanwhile waits for no placement group.
    async fn look<T, A>(&self, work: impl FnOnce(weft_client::Client) -> A + Send + 'static) -> Result<T, ErrorKind>
    where
        T: Send + 'static,
        A: Future<Output = Result<T, ErrorKind>> + 'static,
    {
        self.ask(move |session| work(session.client.clone())).await
    }

    /// The files below some directories, such as [`Snapshot::directory`]. A directory that is gone has none.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn file_names(
        &self,
        tops: Vec<InodeNumber>,
        enters: impl Fn(&Path) -> bool + Send + 'static,
    ) -> Result<Vec<(PathBuf, InodeNumber)>, ErrorKind> {
        self.look(move |client| async move { client.listings().names(&tops, enters).await }).await
    }

    /// The files below a directory, with their sizes and space.
    ///
    /// # Errors
    /// `NotFound`, `TimedOut`.
    pub async fn listed_files(
        &self,
        top: impl AsRef<Path>,
        enters: impl Fn(&Path) -> bool + Send + 'static,
    ) -> Result<Vec<(PathBuf, ListedFile)>, ErrorKind> {
        self.at(top.as_ref(), move |client, top| async move { client.listings().files(top, enters).await }).await
    }

    /// The files below a directory, with the space of each of their layers.
    ///
    /// # Errors
    /// `NotFound`, `TimedOut`.
    pub async fn layered_files(
        &self,
        top: impl AsRef<Path>,
        enters: impl Fn(&Path) -> bool + Send + 'static,
    ) -> Result<Vec<(PathBuf, LayeredFile)>, ErrorKind> {
        self.at(top.as_ref(), move |client, top| async move { client.listings().layered_files(top, enters).await })
            .await
    }

    /// One file as [`Volume::listed_files`] describes it.
    ///
    /// # Errors
    /// `NotFound`, `TimedOut`.
    pub async fn listed_file(&self, path: impl AsRef<Path>) -> Result<ListedFile, ErrorKind> {
        self.at(path.as_ref(), |client, inode| async move { client.listings().file(inode).await }).await
    }

    /// What [`Volume::own_bytes_of_snapshots`] needs, for any number of the snapshots that exist now.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn object_space(&self) -> Result<Arc<ObjectSpace>, ErrorKind> {
        self.look(|client| async move { client.listings().object_space().await.map(Arc::new) }).await
    }

    /// What the deletion of all these snapshots would free. Files that did not change until the next snapshot cost no request.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn own_bytes_of_snapshots(&self, all: &[Snapshot], space: &Arc<ObjectSpace>) -> Result<u64, ErrorKind> {
        let (directories, space) = (Vec::from_iter(all.iter().map(|one| one.directory)), Arc::clone(space));
        self.look(move |client| async move { client.listings().own_bytes(&directories, &space).await }).await
    }

    /// The files of a snapshot, with their layers. One that was deleted has none.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn lineages(&self, snapshot: &Snapshot) -> Result<Vec<(PathBuf, FileLineage)>, ErrorKind> {
        let directory = snapshot.directory;
        self.look(move |client| async move { client.listings().lineages(directory).await }).await
    }
}
