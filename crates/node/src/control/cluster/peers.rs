//! Connections to other nodes' control ports, and Raft's messages over them.
//!
//! Guarantees: at most one connection is kept per address and network; a Raft message reaches only the node it is for (by
//! certificate); queues and waits are bounded by the caller's deadline. Must not know: what a message means.

use super::second_network::SecondNetwork;
use crate::control::access::authorization::FORMER_KEY;
use crate::data::PROBE_INTERVAL;
use crate::known::is_known_by;
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::{Rc, Weak};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_raft::{PeerCall, PeerError, RaftPeers};
use weft_transport::dialer::DialTarget;
use weft_transport::{CallError, Connection, Endpoint, Handler, Hello, PeerHandle, PeerState, SendError, Service};
use weft_types::NodeId;
use weft_types::access::ListedMember;
use weft_types::map::{ClusterMap, NodeState};

/// Raft messages that wait for their connection. Each replication task has one under way, elections and quorum rounds
/// one per voter.
const MAX_QUEUED_RAFT_MESSAGES: usize = 1024;

/// Where nodes are, and the connections to them.
pub(crate) struct Peers {
    endpoint: Endpoint,
    hello: Rc<Cell<Hello>>,
    handler: Weak<dyn Handler>,
    connections: RefCell<BTreeMap<SocketAddr, PeerHandle>>,
    /// As the applied map says.
    addresses: RefCell<BTreeMap<NodeId, SocketAddr>>,
    /// Where nodes said they are when they asked to register, until the map says so too.
    announced: RefCell<BTreeMap<NodeId, SocketAddr>>,
    /// By which keys members are known, as it says too.
    listed: RefCell<Vec<ListedMember>>,
    /// `None` on a node without a replication network.
    pub(crate) second: Option<Rc<SecondNetwork>>,
}

impl Peers {
    pub(crate) fn new(
        endpoint: Endpoint,
        hello: Rc<Cell<Hello>>,
        handler: Weak<dyn Handler>,
        second: Option<Rc<SecondNetwork>>,
    ) -> Self {
        Self {
            endpoint,
            hello,
            handler,
            connections: RefCell::default(),
            addresses: RefCell::default(),
            announced: RefCell::default(),
            listed: RefCell::default(),
            second,
        }
    }

    /// Takes over a newer map's addresses and drops connections to where nobody is any more.
    pub(crate) fn learn(&self, map: &ClusterMap) {
        let present = map.nodes.iter().filter(|node| node.state != NodeState::Removed);
        let addresses: BTreeMap<_, _> = present.map(|node| (node.id, node.control_address)).collect();
        self.listed.borrow_mut().clone_from(&map.listed);
        let is_removed = |id: &NodeId| map.nodes.iter().any(|node| node.id == *id && node.state == NodeState::Removed);
        let mut announced = self.announced.borrow_mut();
        announced.retain(|id, address| addresses.get(id) != Some(address) && !is_removed(id));
        if *self.addresses.borrow() != addresses {
            let is_known =
                |address: &SocketAddr| addresses.values().chain(announced.values()).any(|known| known == address);
            self.connections.borrow_mut().retain(|address, _| is_known(address));
            *self.addresses.borrow_mut() = addresses;
        }
    }

    /// A node that starts says where it is. The map learns a new address only through a leader, whose election may need that node.
    pub(crate) fn announce(&self, node: NodeId, address: SocketAddr) {
        if self.addresses.borrow().get(&node) == Some(&address) {
            self.announced.borrow_mut().remove(&node);
        } else if self.announced.borrow_mut().insert(node, address) != Some(address) {
            tracing::info!(%node, %address, "a node registers from another address than the map has");
        }
        // It has just started, so a pause between two attempts to reach it is over.
        self.handle(address).inspect(|peer| peer.hurry());
    }

    /// The address of the map, unless the node answers only at the one that it has announced.
    pub(crate) fn address(&self, node: NodeId) -> Option<SocketAddr> {
        let answers_at = |address: &SocketAddr| {
            let connection = self.connections.borrow().get(address).and_then(PeerHandle::connection);
            connection.is_some_and(|connection| connection.identity().as_node() == Some(node))
        };
        let mapped = self.addresses.borrow().get(&node).copied();
        let announced = self.announced.borrow().get(&node).copied();
        announced.filter(|address| answers_at(address) && !mapped.as_ref().is_some_and(answers_at)).or(mapped)
    }

    /// Whether a node has this address.
    pub(crate) fn is_at(&self, address: IpAddr) -> bool {
        self.addresses.borrow().values().any(|known| known.ip() == address)
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.addresses.borrow().keys().filter_map(|node| self.address(*node)).collect()
    }

    /// Why the last connection to an address ended, or could not be made.
    pub(crate) fn why_down(&self, address: SocketAddr) -> Option<String> {
        match self.connections.borrow().get(&address)?.state() {
            PeerState::Down(why) => Some(why),
            PeerState::Up | PeerState::Connecting => None,
        }
    }

    fn handle(&self, address: SocketAddr) -> Option<PeerHandle> {
        if let Some(handle) = self.connections.borrow().get(&address) {
            return Some(handle.clone());
        }
        let handler = self.handler.upgrade()?;
        let target = DialTarget { address, expect: None, hello: Rc::clone(&self.hello) };
        let handle = PeerHandle::dial(&self.endpoint, target, handler);
        self.connections.borrow_mut().insert(address, handle.clone());
        Some(handle)
    }

    /// The connection on the client network, if it is open now. It is dialed if need be.
    pub(crate) fn on_client_network(&self, address: SocketAddr) -> Option<Connection> {
        #[cfg(test)]
        if crate::control::tests::cut::is_cut(self.endpoint.local_address().ok()?, address) {
            return None;
        }
        self.handle(address)?.connection()
    }

    /// An open connection to the node that has this address on the client network, over whichever network reaches it.
    pub(crate) async fn connection(&self, address: SocketAddr, timeout: Duration) -> Option<Connection> {
        let Some(second) = &self.second else { return self.client_connection(address, timeout).await };
        // A node that starts during an outage would wait for the whole timeout on the client network.
        let replacement = async {
            loop {
                if let Some(connection) = second.replacement_for(address) {
                    return connection;
                }
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            connection = replacement => Some(connection),
            connection = self.client_connection(address, timeout) => connection,
        }
    }

    /// An open connection. A first attempt is waited for; a peer that was down before is given up at once.
    async fn client_connection(&self, address: SocketAddr, timeout: Duration) -> Option<Connection> {
        #[cfg(test)]
        if crate::control::tests::cut::is_cut(self.endpoint.local_address().ok()?, address) {
            return None;
        }
        let handle = self.handle(address)?;
        match handle.state() {
            PeerState::Up => handle.connection(),
            PeerState::Connecting => handle.wait_up(timeout).await,
            PeerState::Down(_) => {
                handle.hurry();
                None
            }
        }
    }

    /// Asks the node at an address.
    ///
    /// # Errors
    /// When there is no answer; after anything but `NotSent` the request may have been handled.
    pub(crate) async fn ask(
        &self,
        address: SocketAddr,
        request: &ControlRequest,
        timeout: Duration,
    ) -> Result<ControlReply, CallError> {
        let started = tokio::time::Instant::now();
        let connection = self.connection(address, timeout).await.ok_or(CallError::NotSent(SendError::Down))?;
        let left = timeout.saturating_sub(started.elapsed());
        connection.call_control(request, left).await
    }

    async fn raft_call(&self, call: &RaftCall) -> Result<Vec<u8>, PeerError> {
        let unreachable = || PeerError::Unreachable(call.to);
        let started = tokio::time::Instant::now();
        let address = self.address(call.to).or(call.address).ok_or_else(unreachable)?;
        let connection = self.connection(address, call.deadline).await.ok_or_else(unreachable)?;
        if connection.identity().as_node() != Some(call.to) {
            return Err(PeerError::Failed(format!("{address} is {}, not node {}", connection.identity(), call.to)));
        }
        // An answer counts as a vote, or as a copy of the log.
        if !is_known_by(&self.listed.borrow(), connection.session_owner(), connection.keys()) {
            // It may have another one by now.
            connection.close(FORMER_KEY);
            return Err(PeerError::Failed(format!("{address} has another key than node {}", call.to)));
        }
        let left = call.deadline.saturating_sub(started.elapsed());
        let payload = Bytes::copy_from_slice(&call.message);
        match connection.call::<(), ()>(Service::Raft, &(), payload, left).await {
            Ok(((), answer)) => Ok(answer.to_vec()),
            Err(CallError::DeadlinePassed { .. }) => Err(PeerError::TimedOut),
            Err(CallError::NotSent(SendError::Down) | CallError::Closed(_)) => Err(unreachable()),
            Err(error) => Err(PeerError::Failed(error.to_string())),
        }
    }

    /// Makes every connection anew, so that the others see the key that this node has by now. Heartbeats go on meanwhile.
    pub(crate) fn dial_anew(&self) {
        let mut all: Vec<PeerHandle> = self.connections.borrow().values().cloned().collect();
        all.extend(self.second.iter().flat_map(|second| second.handles()));
        all.iter().for_each(PeerHandle::replace);
    }

    /// Ends every connection.
    pub(crate) fn close(&self) {
        self.connections.borrow_mut().clear();
    }
}

pub(crate) struct RaftCall {
    to: NodeId,
    address: Option<SocketAddr>,
    message: Vec<u8>,
    deadline: Duration,
    answer: oneshot::Sender<Result<Vec<u8>, PeerError>>,
}

/// Raft's side of the queue. Openraft wants futures that may change threads; connections stay on theirs.
pub(crate) struct RaftWire {
    queue: mpsc::Sender<RaftCall>,
}

pub(crate) fn raft_wire() -> (RaftWire, mpsc::Receiver<RaftCall>) {
    let (queue, calls) = mpsc::channel(MAX_QUEUED_RAFT_MESSAGES);
    (RaftWire { queue }, calls)
}

impl RaftPeers for RaftWire {
    fn call(&self, to: NodeId, address: Option<SocketAddr>, message: Vec<u8>, deadline: Duration) -> PeerCall {
        let (answer, answered) = oneshot::channel();
        let queued = self.queue.try_send(RaftCall { to, address, message, deadline, answer });
        Box::pin(async move {
            queued.map_err(|_| PeerError::Failed("too many Raft messages are waiting".to_owned()))?;
            answered.await.unwrap_or_else(|_| Err(PeerError::Failed("the control thread is stopping".to_owned())))
        })
    }
}

/// Carries Raft's messages until Raft has ended.
pub(crate) async fn carry_raft(peers: Rc<Peers>, mut calls: mpsc::Receiver<RaftCall>) {
    while let Some(call) = calls.recv().await {
        let peers = Rc::clone(&peers);
        weft_transport::spawn_local(async move {
            let result = peers.raft_call(&call).await;
            // Raft may have given up waiting.
            drop(call.answer.send(result));
        });
    }
}
