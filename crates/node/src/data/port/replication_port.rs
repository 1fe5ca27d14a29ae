//! The data port's second endpoint, on the replication network, and the handler of every connection that is not accepted on the first.
//!
//! Guarantees: only nodes are admitted; an address that cannot be bound is tried again, and never stops the node. Must not know: which
//! network is in use.

use super::network_choice::Network;
use super::route::Findings;
use super::server::Server;
use std::cell::{Cell, RefCell};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use tokio::task::AbortHandle;
use weft_proto::hello::Hello;
use weft_transport::{CloseReason, Connection, Credentials, Endpoint, EndpointConfig, Handler, Message, Replier};
use weft_types::NodeId;

pub(crate) struct ReplicationPort {
    config: EndpointConfig,
    credentials: RefCell<Credentials>,
    bound: RefCell<Option<(Endpoint, AbortHandle)>>,
    has_complained: Cell<bool>,
    stored_peers: Vec<(NodeId, IpAddr)>,
}

impl ReplicationPort {
    pub(crate) fn new(config: EndpointConfig, credentials: Credentials, stored_peers: Vec<(NodeId, IpAddr)>) -> Self {
        Self {
            config,
            credentials: RefCell::new(credentials),
            bound: RefCell::default(),
            has_complained: Cell::new(false),
            stored_peers,
        }
    }

    pub(crate) fn stored_address(&self, peer: NodeId) -> Option<IpAddr> {
        self.stored_peers.iter().find(|(node, _)| *node == peer).map(|(_, ip)| *ip)
    }

    pub(crate) fn endpoint(&self) -> Option<Endpoint> {
        self.bound.borrow().as_ref().map(|(endpoint, _)| endpoint.clone())
    }

    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.bound.borrow().as_ref().map(|_| self.config.bind)
    }

    /// Does nothing once it has succeeded.
    pub(crate) fn bind(&self, hello: &Rc<Cell<Hello>>, server: &Rc<Server>) {
        if self.address().is_some() {
            return;
        }
        match Endpoint::bind(self.config, &self.credentials.borrow()) {
            Ok(endpoint) => {
                let handler = Rc::new(NodeHandler { server: Rc::clone(server), dialed: None });
                let accepting = endpoint.serve(Rc::clone(hello), handler).abort_handle();
                *self.bound.borrow_mut() = Some((endpoint, accepting));
            }
            Err(error) if !self.has_complained.replace(true) => {
                tracing::error!(%error, "replication uses the client network until replication_listen can be bound");
            }
            Err(_) => {}
        }
    }

    pub(crate) fn renew(&self, credentials: &Credentials) {
        self.credentials.replace(credentials.clone());
        if let Some(Err(error)) = self.endpoint().map(|endpoint| endpoint.renew(credentials)) {
            tracing::error!(%error, "the replication port keeps its old certificate");
        }
    }

    pub(crate) fn stop_accepting(&self) {
        self.bound.borrow().iter().for_each(|(_, accepting)| accepting.abort());
    }
}

/// Passes the traffic of nodes on to the server.
pub(crate) struct NodeHandler {
    pub(crate) server: Rc<Server>,
    /// Of a connection that this shard dials.
    pub(crate) dialed: Option<(Network, Rc<Findings>)>,
}

impl Handler for NodeHandler {
    fn keeps_a_place_for(&self, _: IpAddr) -> bool {
        true
    }

    fn on_open(&self, connection: &Connection) {
        if connection.identity().as_node().is_none() {
            connection.close("the replication network is for nodes only");
        } else if self.dialed.as_ref().is_some_and(|(network, findings)| findings.in_use() == *network) {
            self.server.begin_link(connection);
        }
    }

    fn on_request(&self, connection: &Connection, request: Message, replier: Replier) {
        if connection.identity().as_node().is_some() {
            self.server.on_request(connection, request, replier);
        }
    }

    fn on_message(&self, connection: &Connection, message: Message) {
        self.server.on_message(connection, message);
    }

    fn on_batch_end(&self, connection: &Connection) {
        self.server.on_batch_end(connection);
    }

    fn on_closed(&self, connection: &Connection, reason: &CloseReason) {
        self.server.on_closed(connection, reason);
    }
}
