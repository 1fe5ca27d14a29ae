//! Hands each message of the control thread to the shards that it concerns, and makes one reply of theirs.
//!
//! Guarantees: every shard gets its messages in order; there is a reply only when every shard that was asked has given one, so a clean
//! stop waits for all, and the watchdog notices one that hangs.

use super::report::{add_report, add_work};
use crate::bridge::{DataStatus, ToData};
use crate::mutants::{Mutant, planted};
use std::sync::{Arc, PoisonError};
use tokio::sync::{mpsc, oneshot};
use weft_types::ErrorKind;

/// A shard has ended.
#[derive(Debug)]
pub struct ShardGone;

/// The queues to the data threads, and what each publishes. There is at least one.
pub struct Shards {
    pub queues: Vec<mpsc::Sender<ToData>>,
    pub status: Vec<Arc<DataStatus>>,
}

impl Shards {
    /// Waits while a queue is full. Must run in a `LocalSet`.
    ///
    /// # Errors
    /// When a data thread has ended.
    pub async fn send(&self, message: ToData) -> Result<(), ShardGone> {
        match message {
            message if self.queues.len() == 1 => self.to_one(0, message).await,
            // Any shard can ask every group.
            message @ ToData::Reclaim { .. } => self.to_one(0, message).await,
            message @ ToData::AddDisk { .. } => self.to_one(self.with_fewest_disks(), message).await,
            ToData::Credentials(credentials) => self.tell(|| ToData::Credentials(credentials.clone())).await,
            ToData::Registered { incarnation, map_version } => {
                self.tell(|| ToData::Registered { incarnation, map_version }).await
            }
            ToData::Features(used) => self.tell(|| ToData::Features(used)).await,
            ToData::Quarantined(suspects) => self.tell(|| ToData::Quarantined(suspects.clone())).await,
            ToData::Map(map) => self.tell(|| ToData::Map(Arc::clone(&map))).await,
            ToData::Lease { until, map_version } => self.tell(|| ToData::Lease { until, map_version }).await,
            ToData::Heal { volume, reply } => self.ask(reply, |reply| ToData::Heal { volume, reply }, joined).await,
            ToData::Digests { volume, progress, reply } => {
                self.ask(reply, |reply| ToData::Digests { volume, progress: progress.clone(), reply }, joined).await
            }
            ToData::Scrub { volume, action, reply } => {
                self.ask(reply, |reply| ToData::Scrub { volume, action, reply }, joined).await
            }
            ToData::Verify { request, reply } => {
                let of_owner = |one, other| if matches!(one, Err(ErrorKind::NotFound)) { other } else { one };
                self.ask(reply, |reply| ToData::Verify { request, reply }, of_owner).await
            }
            ToData::Holdings { pg, epoch, from, reply } => {
                self.ask(reply, |reply| ToData::Holdings { pg, epoch, from, reply }, Option::or).await
            }
            ToData::Report { reply } => self.ask(reply, |reply| ToData::Report { reply }, add_report).await,
            ToData::BackgroundWork { reply } => {
                self.ask(reply, |reply| ToData::BackgroundWork { reply }, add_work).await
            }
            ToData::DropDisk { disk, done } => self.ask(done, |done| ToData::DropDisk { disk, done }, Option::or).await,
            message @ ToData::Stop { .. } if planted(Mutant::StopWithFirstShard) => self.to_one(0, message).await,
            ToData::Stop { done } => self.ask(done, |done| ToData::Stop { done }, |(), ()| ()).await,
        }
    }

    fn with_fewest_disks(&self) -> usize {
        let disks =
            |shard: &usize| self.status[*shard].facts.lock().unwrap_or_else(PoisonError::into_inner).free_bytes.len();
        (0..self.status.len()).min_by_key(disks).unwrap_or(0)
    }

    async fn to_one(&self, shard: usize, message: ToData) -> Result<(), ShardGone> {
        self.queues[shard].send(message).await.map_err(|_| ShardGone)
    }

    async fn tell(&self, mut message: impl FnMut() -> ToData) -> Result<(), ShardGone> {
        for shard in 0..self.queues.len() {
            self.to_one(shard, message()).await?;
        }
        Ok(())
    }

    async fn ask<T: 'static>(
        &self,
        reply: oneshot::Sender<T>,
        question: impl Fn(oneshot::Sender<T>) -> ToData,
        merge: fn(T, T) -> T,
    ) -> Result<(), ShardGone> {
        let mut answers = Vec::new();
        self.tell(|| {
            let (reply, answer) = oneshot::channel();
            answers.push(answer);
            question(reply)
        })
        .await?;
        weft_transport::spawn_local(async move {
            let mut all = Vec::new();
            for answer in answers {
                let Ok(one) = answer.await else { return };
                all.push(one);
            }
            if let Some(merged) = all.into_iter().reduce(merge) {
                // The asker may have given up.
                let _ = reply.send(merged);
            }
        });
        Ok(())
    }
}

fn joined<T>(mut all: Vec<T>, more: Vec<T>) -> Vec<T> {
    all.extend(more);
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;

    /// The first of two shards stops, and the second ends without a word.
    fn a_stop_counts_as_clean() -> bool {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let ((to_first, mut first), (to_second, second)) = (mpsc::channel(1), mpsc::channel(1));
            let shards = Shards { queues: vec![to_first, to_second], status: Vec::new() };
            let (done, stopped) = oneshot::channel();
            shards.send(ToData::Stop { done }).await.unwrap();
            let Some(ToData::Stop { done }) = first.recv().await else { panic!("the first shard was not told") };
            done.send(()).unwrap();
            drop(second);
            stopped.await.is_ok()
        })
    }

    #[test]
    fn a_stop_is_clean_only_when_every_shard_has_stopped() {
        assert!(!a_stop_counts_as_clean());
        plant(Some(Mutant::StopWithFirstShard));
        assert!(a_stop_counts_as_clean());
    }
}
