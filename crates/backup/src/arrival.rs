//! A snapshot that arrives from outside of the cluster in several attempts, as that of a restore does.
//!
//! Guarantees: an attempt goes on only from data that were flushed, and only if the volume has lost no writes since.

use crate::error::{Error, Result, While};
use crate::rate_limit::RateLimit;
use crate::reader::Position;
use crate::receive::{Resumable, receive_as};
use crate::record::{Record, Summary};
use crate::replication::can_resume_after;
use crate::space::Floor;
use crate::staging::{Checkpoint, Staging};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::mpsc;
use weft_volume::Volume;

pub struct Arrival {
    staging: Staging,
    loss_count: u64,
    from: Option<Checkpoint>,
}

impl Arrival {
    /// Attempts with the same `contents` have to bring the same records.
    ///
    /// # Errors
    /// [`Error::UnderWay`] while another attempt runs.
    pub async fn claim(volume: &Volume, contents: &[u8]) -> Result<Self> {
        let name = format!("restore-{}", &blake3::hash(contents).to_hex()[..32]);
        let staging = Staging::claim_as_left(volume, &name).await?;
        let loss_count = volume.loss_count().await.doing("read the state of the volume")?;
        let from = staging.checkpoint().await?.filter(|checkpoint| checkpoint.loss_count == loss_count);
        if from.is_none() {
            staging.start_over().await?;
        }
        Ok(Self { staging, loss_count, from })
    }

    /// The records leave out the data before this.
    #[must_use]
    pub fn done(&self) -> Option<&Position> {
        self.from.as_ref().map(|checkpoint| &checkpoint.done)
    }

    /// No checkpoint is saved once the sender has set `has_gaps`: the next attempt has to find the gaps again.
    ///
    /// # Errors
    /// As [`crate::receive()`].
    pub async fn receive(
        &self,
        from: mpsc::Receiver<Record>,
        has_gaps: Arc<AtomicBool>,
        floor: Floor,
    ) -> Result<Summary> {
        let resumable = Resumable { loss_count: self.loss_count, from: self.from.clone(), has_gaps };
        let received = receive_as(&self.staging, from, (RateLimit::new(None), floor), Some(resumable)).await;
        if received.as_ref().is_err_and(|error: &Error| !can_resume_after(error)) {
            self.staging.start_over().await?;
        }
        received
    }

    /// Returns whether data stay for the next attempt.
    pub async fn leave(self) -> bool {
        let stays = matches!(self.staging.checkpoint().await, Ok(Some(_)));
        self.staging.leave().await;
        stays
    }

    pub async fn remove(self) {
        self.staging.remove().await;
    }
}
