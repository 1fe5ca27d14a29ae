//! Tasks: what a node does that waits for others in between, and how it reaches the node from there.
//!
//! A task acts on the rooms between two turns and never keeps them while it waits. Whoever feeds a machine or a request ends
//! with [`Access::settle`]. Must not know: what a task is for.

use super::answers::Answer;
use super::groups::Machines;
use super::host::{CallAnswer, Host, within};
use super::requests::Requests;
use super::requests::request::{Request, Speaker};
use bytes::Bytes;
use std::time::Duration;
use tokio::sync::oneshot;
use weft_proto::data::DataRequest;
use weft_types::limits::DEFAULT_CALL_TIMEOUT;
use weft_types::{DiskId, NodeId};

/// What background work and tasks act on.
pub(crate) struct Rooms<'a, H: Host> {
    pub(crate) machines: Machines<'a, H>,
    pub(crate) requests: &'a mut Requests<H>,
}

/// The way to a node. Clones lead to the same one.
pub(crate) trait Access: Clone + 'static {
    type Host: Host;

    /// Acts on the node between two turns; not from within another `act`.
    fn act<T>(&self, act: impl FnOnce(&mut Rooms<'_, Self::Host>) -> T) -> T;

    /// Ends a turn.
    fn settle(&self);

    fn host(&self) -> Self::Host {
        self.act(|rooms| rooms.machines.host.clone())
    }
}

/// A disk, and the node that has it.
pub(crate) type Place = (DiskId, NodeId);

/// Asks the data service of the shard that has a disk, this one or another.
pub(crate) async fn ask<N: Access>(node: &N, whom: Place, request: DataRequest) -> CallAnswer {
    if node.act(|rooms| rooms.machines.is_here(whom.1, whom.0)) {
        ask_here(node, request).await
    } else {
        ask_there(node, whom, &request).await
    }
}

async fn ask_here<N: Access>(node: &N, body: DataRequest) -> CallAnswer {
    let (answer, answered) = oneshot::channel();
    let request = Request::new(body, Bytes::new(), Answer::Local(answer), Speaker::Node);
    node.act(|rooms| rooms.requests.admit(&mut rooms.machines, request));
    node.settle();
    within(&node.host(), DEFAULT_CALL_TIMEOUT, answered).await?.ok()
}

/// Asks another shard; nobody answers for one without a connection.
pub(crate) async fn ask_there<N: Access>(node: &N, whom: Place, request: &DataRequest) -> CallAnswer {
    ask_there_within(node, whom, request, DEFAULT_CALL_TIMEOUT).await
}

pub(crate) async fn ask_there_within<N: Access>(
    node: &N,
    (disk, home): Place,
    request: &DataRequest,
    deadline: Duration,
) -> CallAnswer {
    let link = node.act(|rooms| rooms.machines.peers.link(home, disk).cloned())?;
    node.host().call(&link, request, Bytes::new(), deadline).await
}
