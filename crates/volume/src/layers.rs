//! How many layers a file has, and the two steps by which a copy takes their place (design 8.7).

use crate::path::Names;
use crate::volume::{Volume, find};
use std::path::Path;
use weft_proto::snapshots::{NewName, SealInto};
use weft_types::ErrorKind;

impl Volume {
    /// How many layers are below the file's own.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn depth(&self, file: impl AsRef<Path>) -> Result<usize, ErrorKind> {
        self.at(file.as_ref(), |client, inode| async move { client.snapshots().depth(inode).await }).await
    }

    /// Makes two files in `directory`: `view` has the contents of the file, which may be in use, and `flat` is as long and empty. A
    /// volume has one flattening at a time, and this ends an earlier one.
    ///
    /// # Errors
    /// As [`Volume::take_snapshot`].
    pub async fn begin_flatten(
        &self,
        file: impl AsRef<Path>,
        directory: impl AsRef<Path>,
        [view, flat]: [&str; 2],
    ) -> Result<(), ErrorKind> {
        let (file, directory) = (Names::of(file.as_ref())?, Names::of(directory.as_ref())?);
        let names = [view, flat].map(Vec::from);
        self.ask(move |session| async move {
            let (client, parent) = (&session.client, find(&session.client, directory.all()).await?);
            let [view, flat] = names.map(|name| NewName { parent, name });
            client.snapshots().seal(client.root(), file.all(), SealInto::BeginFlatten { view, flat }).await.map(drop)
        })
        .await
    }

    /// Puts the file on `flat`. The caller has copied all data of the view there, written nothing else, and closed it; it deletes both afterwards.
    ///
    /// # Errors
    /// `Busy` for a reason that may pass; `Invalid` when the flattening has to begin again.
    pub async fn finish_flatten(&self, file: impl AsRef<Path>, flat: impl AsRef<Path>) -> Result<(), ErrorKind> {
        let file = Names::of(file.as_ref())?;
        self.at(flat.as_ref(), move |client, flat| async move {
            client.snapshots().seal(client.root(), file.all(), SealInto::FinishFlatten { flat }).await.map(drop)
        })
        .await
    }
}
