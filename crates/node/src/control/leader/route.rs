//! Sends a request to the metadata leader: to the node that Raft names, else to the one that a peer named, else to each node in turn.

use super::leadership::Leadership;
use crate::control::access::authorization::Caller;
use crate::control::cluster::peers::Peers;
use crate::control::local_node::LocalNode;
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::time::Duration;
use tokio::time::Instant;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_raft::MetaGroup;
use weft_transport::{CallError, SendError};

/// One attempt at one node.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(700);
const PAUSE: Duration = Duration::from_millis(25);

/// Whether a request that may have been handled is sent again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Retry {
    Always,
    /// It must not happen twice, and has no number of its own.
    OnlyIfUnhandled,
}

/// Serves the requests that this node sends while it is the leader itself. Some handlers ask the leader in turn, so
/// `Route` knows them only by this trait.
pub(crate) trait LocalHandler {
    fn handle_locally(self: Rc<Self>, caller: Caller, request: ControlRequest) -> PendingReply;
}

/// `None` when the request gets no reply.
pub(crate) type PendingReply = Pin<Box<dyn Future<Output = Option<ControlReply>>>>;

pub(crate) struct Route {
    /// Where the leader answered, or was said to be.
    hint: Cell<Option<SocketAddr>>,
    /// From `node.json`; for a node whose own state is still empty.
    known: RefCell<Vec<SocketAddr>>,
    turn: Cell<usize>,
    /// Whether the last attempt went to the leader that Raft names.
    asked_named: Cell<bool>,
    /// A node from which nothing at all came while a heartbeat waited, and the count of its packets then.
    unheard: Cell<Option<(SocketAddr, u64)>>,
    /// Weak, because the handler holds this route.
    handler: RefCell<Option<Weak<dyn LocalHandler>>>,
    local: Rc<LocalNode>,
    group: MetaGroup,
    peers: Rc<Peers>,
    leader: Rc<Leadership>,
}

impl Route {
    pub(crate) fn new(local: Rc<LocalNode>, group: MetaGroup, peers: Rc<Peers>, leader: Rc<Leadership>) -> Self {
        let known = RefCell::new(local.identity().control_addresses.clone());
        Self {
            hint: Cell::new(None),
            known,
            turn: Cell::new(0),
            asked_named: Cell::new(false),
            unheard: Cell::new(None),
            handler: RefCell::new(None),
            local,
            group,
            peers,
            leader,
        }
    }

    pub(crate) fn set_local_handler(&self, handler: &Rc<impl LocalHandler + 'static>) {
        *self.handler.borrow_mut() = Some(Rc::downgrade(handler) as Weak<dyn LocalHandler>);
    }

    async fn ask_locally(&self, request: ControlRequest) -> Option<ControlReply> {
        let handler = self.handler.borrow().as_ref()?.upgrade()?;
        handler.handle_locally(self.local.as_caller(), request).await
    }

    fn next(&self) -> Option<SocketAddr> {
        let leader = self.group.status().leader;
        let named = leader.and_then(|(id, address)| self.peers.address(id).or(address));
        // No leader reaches a node at a new address before it has registered, so its Raft may name an old one for ever.
        let is_in_doubt = self.local.incarnation().is_none() && self.asked_named.take();
        if let Some(address) = named.filter(|address| *address != self.local.control_address && !is_in_doubt) {
            self.asked_named.set(true);
            return Some(address);
        }
        // The same holds for a hint: whoever gave it may know the leader only at a former address.
        if let Some(address) = if self.local.incarnation().is_some() { self.hint.get() } else { self.hint.take() } {
            return Some(address);
        }
        let mut all = self.peers.addresses();
        all.extend(self.known.borrow().iter().copied());
        all.retain(|address| *address != self.local.control_address);
        all.sort_unstable();
        all.dedup();
        let turn = self.turn.get();
        self.turn.set(turn.wrapping_add(1));
        all.get(turn.checked_rem(all.len())?).copied()
    }

    async fn packets_from(&self, address: SocketAddr) -> Option<(SocketAddr, u64)> {
        Some((address, self.peers.connection(address, Duration::ZERO).await?.datagrams_received()?))
    }

    /// A node that cannot hear the leader has no lease. Its heartbeats would keep it alive, and its groups without a primary, until the
    /// connection times out. So it sends none until a packet comes (design 13.4).
    async fn ask(
        &self,
        address: SocketAddr,
        request: &ControlRequest,
        timeout: Duration,
    ) -> Result<ControlReply, CallError> {
        if !matches!(request, ControlRequest::HeartbeatWithVitals(..)) {
            return self.peers.ask(address, request, timeout).await;
        }
        let before = self.packets_from(address).await;
        if before.is_some() && before == self.unheard.get() {
            return Err(CallError::NotSent(SendError::Down));
        }
        let reply = self.peers.ask(address, request, timeout).await;
        if reply.is_err()
            && timeout >= ATTEMPT_TIMEOUT
            && before.is_some()
            && before == self.packets_from(address).await
        {
            self.unheard.set(before);
        }
        reply
    }

    /// Asks the leader, wherever it is, here included. The answer is never `NotLeader`.
    ///
    /// # Errors
    /// When no leader answers within `timeout` and the allowance for slow syncs; why the last attempt failed.
    pub(crate) async fn ask_leader(
        &self,
        request: ControlRequest,
        timeout: Duration,
        retry: Retry,
    ) -> Result<ControlReply, String> {
        let began = Instant::now();
        let mut why = "no leader is known".to_owned();
        loop {
            // An attempt that gives up on a slow commit is followed by another commit. A heartbeat waits for none (design 3.5).
            let is_heartbeat =
                matches!(request, ControlRequest::Heartbeat(_) | ControlRequest::HeartbeatWithVitals(..));
            let allowance = if is_heartbeat { Duration::ZERO } else { self.group.commit_allowance() };
            let left = (timeout + allowance).saturating_sub(began.elapsed());
            if left.is_zero() {
                return Err(why);
            }
            if self.leader.is_leading() {
                let own = self.ask_locally(request.clone());
                match tokio::time::timeout(left, own).await {
                    Ok(Some(ControlReply::NotLeader { .. }) | None) => "leadership was just lost".clone_into(&mut why),
                    Ok(Some(reply)) => return Ok(reply),
                    Err(_) => return Err("the metadata group did not answer in time".to_owned()),
                }
            } else if let Some(address) = self.next() {
                match self.ask(address, &request, left.min(attempt_timeout(&request) + allowance)).await {
                    Ok(ControlReply::NotLeader { leader }) => {
                        why = format!("{address} does not lead");
                        let said = leader
                            .map(|(_, said)| said)
                            .filter(|said| *said != address && *said != self.local.control_address);
                        self.hint.set(said);
                    }
                    Ok(reply) => {
                        self.hint.set(Some(address));
                        return Ok(reply);
                    }
                    Err(error) => {
                        why = format!("{address}: {error}");
                        self.hint.set(None);
                        if retry == Retry::OnlyIfUnhandled && !unhandled(&error) {
                            return Err(why);
                        }
                    }
                }
            }
            tokio::time::sleep(PAUSE.min(left)).await;
        }
    }
}

fn unhandled(error: &CallError) -> bool {
    error.was_not_handled()
}

/// What takes several commits may take longer than what takes one.
fn attempt_timeout(request: &ControlRequest) -> Duration {
    match request {
        ControlRequest::Join(_) | ControlRequest::RegisterNode(_) => Duration::from_secs(5),
        _ => ATTEMPT_TIMEOUT,
    }
}
