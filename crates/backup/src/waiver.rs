//! The paths of a volume that its administrator has declared not worth a backup. A waiver takes nothing out of any backup.

use crate::error::Result;
use crate::path::TreePath;
use crate::settings::{self, Setting};
use serde::{Deserialize, Serialize};
use weft_volume::Volume;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Waiver {
    pub path: TreePath,
}

impl Setting for Waiver {
    /// The cluster keeps only the kinds of [`weft_proto::job_settings`] as settings, and no release lists those of `since.`.
    const KIND: &str = "since.waiver";

    fn path(&self) -> &TreePath {
        &self.path
    }
}

impl Waiver {
    /// # Errors
    /// When the cluster does not answer.
    pub async fn is_stored(&self, volume: &Volume) -> Result<bool> {
        Ok(settings::find::<Self>(volume, &self.path).await?.is_some())
    }

    /// # Errors
    /// When the cluster does not answer.
    pub async fn store(&self, volume: &Volume) -> Result {
        settings::store_value(volume, self).await
    }

    /// # Errors
    /// When the cluster does not answer.
    pub async fn remove(&self, volume: &Volume) -> Result {
        settings::remove(volume, self).await
    }
}
