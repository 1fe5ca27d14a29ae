//! The control thread's end of the bridge: messages to the data thread, and the status that it publishes.
//!
//! Must not know: what the messages mean.

use super::exit::{Exit, ExitSignal};
use crate::bridge::{DataFacts, ToControl, ToData};
use crate::shards::{Shards, applied_by_all, facts_of_all};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use weft_proto::control::RegisterDisk;
use weft_types::MapVersion;

/// The data thread as the control thread sees it.
pub struct DataSide {
    pub shards: Shards,
    pub from_data: mpsc::Receiver<ToControl>,
    /// Opening disks takes long on a busy one; Raft does not wait for it. Why it failed is for a person.
    pub opened: oneshot::Receiver<Result<OpenedData, String>>,
}

/// The data thread once it runs.
pub struct OpenedData {
    /// Where its data port is.
    pub address: SocketAddr,
    pub disks: Vec<RegisterDisk>,
}

pub(crate) struct DataLink {
    shards: Shards,
    exit: Rc<ExitSignal>,
}

impl DataLink {
    pub(crate) fn new(shards: Shards, exit: Rc<ExitSignal>) -> Self {
        Self { shards, exit }
    }

    /// Hands a message to the data thread, waiting while its queue is full. Ends the node if the thread is gone.
    pub(crate) async fn send(&self, message: ToData) {
        if self.shards.send(message).await.is_err() {
            self.exit.end(Exit::Restart("the data thread is gone".to_owned()));
        }
    }

    /// Sends a request and waits for its reply. `None` when the data thread does not reply in time.
    pub(crate) async fn ask<T>(
        &self,
        timeout: Duration,
        message: impl FnOnce(oneshot::Sender<T>) -> ToData,
    ) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        let ask = async {
            self.send(message(reply)).await;
            answer.await.ok()
        };
        tokio::time::timeout(timeout, ask).await.ok().flatten()
    }

    /// Waits until the data thread has served a request. `false` when the thread is gone, which does not end the node.
    pub(crate) async fn responds(&self) -> bool {
        let (reply, answered) = oneshot::channel();
        self.shards.send(ToData::BackgroundWork { reply }).await.is_ok() && answered.await.is_ok()
    }

    /// The version of the map that the data thread has applied.
    pub(crate) fn applied(&self) -> MapVersion {
        applied_by_all(&self.shards.status)
    }

    pub(crate) fn facts(&self) -> DataFacts {
        facts_of_all(&self.shards.status)
    }
}
