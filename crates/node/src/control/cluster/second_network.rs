//! The control port on the replication network, and the connections over it that replace those on a silent client network (design 12.5).
//!
//! Guarantees: only nodes are admitted; a peer is reached here only while it answers probes here and none on the client network. Requests and Raft
//! messages need no order, so a switch costs nothing and is undone at the first answer. Must not know: what a message means.

use crate::mutants::{Mutant, planted};
use crate::replication_peers::{PeerPorts, ReplicationPeers};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;
use tokio::task::AbortHandle;
use weft_transport::dialer::DialTarget;
use weft_transport::quic::BindError;
use weft_transport::{
    Channel, Connection, Credentials, Endpoint, EndpointConfig, Handler, Hello, Message, PeerHandle, PeerRole, Replier,
    Service,
};
use weft_types::NodeId;

/// Probes that the client network has missed. With one every 100 ms, the switch comes before a follower stands for election.
const MISSED_UNTIL_SWITCH: u32 = 3;
/// Longer than a peer that restarts takes to be connected on both networks.
const MISSED_UNTIL_REPORT: u32 = 30;
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// To a peer that has an address on the replication network.
struct Path {
    ports: PeerPorts,
    /// `None` until this node's own address is bound.
    handle: Option<PeerHandle>,
    /// Answers on the replication network since the last one on the client network.
    missed: u32,
}

impl Path {
    fn new(ports: PeerPorts) -> Self {
        Self { ports, handle: None, missed: 0 }
    }

    fn replacement(&self) -> Option<Connection> {
        let is_due = self.missed >= MISSED_UNTIL_SWITCH && !planted(Mutant::ControlNeverFallsBack);
        self.handle.as_ref().filter(|_| is_due)?.connection()
    }
}

pub(crate) struct SecondNetwork {
    config: EndpointConfig,
    hello: Rc<Cell<Hello>>,
    handler: Rc<dyn Handler>,
    bound: RefCell<Option<(Endpoint, AbortHandle)>>,
    paths: RefCell<BTreeMap<NodeId, Path>>,
    /// The connections on which peers said that they have no such address. Only a restart changes that, so they get no more probes.
    without_address: RefCell<BTreeMap<NodeId, Connection>>,
}

impl SecondNetwork {
    pub(crate) fn new(
        config: EndpointConfig,
        hello: Rc<Cell<Hello>>,
        server: Rc<dyn Handler>,
        known: ReplicationPeers,
    ) -> Self {
        Self {
            config,
            hello,
            handler: Rc::new(NodesOnly(server)),
            bound: RefCell::default(),
            paths: RefCell::new(known.into_iter().map(|(node, ports)| (node, Path::new(ports))).collect()),
            without_address: RefCell::default(),
        }
    }

    /// This node's own, bound or not.
    pub(crate) fn address(&self) -> SocketAddr {
        self.config.bind
    }

    fn endpoint(&self) -> Option<Endpoint> {
        self.bound.borrow().as_ref().map(|(endpoint, _)| endpoint.clone())
    }

    /// Does nothing once it has succeeded.
    pub(crate) fn bind(&self, credentials: &Credentials) -> Result<(), BindError> {
        if self.bound.borrow().is_none() {
            let endpoint = Endpoint::bind(self.config, credentials)?;
            let accepting = endpoint.serve(Rc::clone(&self.hello), Rc::clone(&self.handler)).abort_handle();
            *self.bound.borrow_mut() = Some((endpoint, accepting));
        }
        Ok(())
    }

    pub(crate) fn renew(&self, credentials: &Credentials) -> Result<(), BindError> {
        self.endpoint().map_or(Ok(()), |endpoint| endpoint.renew(credentials))
    }

    pub(crate) fn handles(&self) -> Vec<PeerHandle> {
        self.paths.borrow().values().filter_map(|path| path.handle.clone()).collect()
    }

    pub(crate) async fn close(&self, reason: &str) {
        drop(self.paths.take());
        if let Some((endpoint, accepting)) = self.bound.take() {
            accepting.abort();
            endpoint.close(reason).await;
        }
    }

    pub(crate) fn known(&self) -> ReplicationPeers {
        self.paths.borrow().iter().map(|(node, path)| (*node, path.ports)).collect()
    }

    pub(crate) fn forget(&self, node: NodeId) {
        self.paths.borrow_mut().remove(&node);
    }

    /// The connection to use in place of the one to this address on the client network, if there is one now.
    pub(crate) fn replacement_for(&self, client: SocketAddr) -> Option<Connection> {
        self.paths.borrow().values().filter(|path| path.ports.client == client).find_map(Path::replacement)
    }

    /// From where and at which address to dial another port of a node that the client network does not reach.
    pub(crate) fn route_to(&self, node: NodeId, port: u16) -> Option<(Endpoint, SocketAddr)> {
        let paths = self.paths.borrow();
        let path = paths.get(&node).filter(|path| path.replacement().is_some())?;
        Some((self.endpoint()?, SocketAddr::new(path.ports.replication.ip(), port)))
    }

    /// The peers that have been reached only here for some seconds.
    pub(crate) fn fallen_back(&self) -> Vec<NodeId> {
        self.paths.borrow().iter().filter(|(_, path)| path.missed >= MISSED_UNTIL_REPORT).map(|(id, _)| *id).collect()
    }

    /// Sends a probe on the client network. Its answer is the peer's address here.
    pub(crate) fn probe_client_network(self: &Rc<Self>, node: NodeId, client: SocketAddr, connection: &Connection) {
        if self.without_address.borrow().get(&node) == Some(connection) {
            return;
        }
        let asked = connection.clone();
        self.probe(connection, move |network, address| match address {
            Some(replication) => {
                let (mut paths, ports) = (network.paths.borrow_mut(), PeerPorts { client, replication });
                let path = paths.entry(node).or_insert_with(|| Path::new(ports));
                if path.ports != ports {
                    *path = Path::new(ports);
                }
                if std::mem::take(&mut path.missed) >= MISSED_UNTIL_REPORT {
                    tracing::info!(%node, "control traffic returns to the client network");
                }
            }
            None => {
                network.forget(node);
                network.without_address.borrow_mut().insert(node, asked);
            }
        });
    }

    /// Dials each known peer here, and sends it a probe.
    pub(crate) fn probe_peers(self: &Rc<Self>) {
        let Some(endpoint) = self.endpoint() else { return };
        for (&node, path) in self.paths.borrow_mut().iter_mut() {
            let address = path.ports.replication;
            let dial = || {
                let target = DialTarget { address, expect: Some(PeerRole::Node(node)), hello: Rc::clone(&self.hello) };
                PeerHandle::dial(&endpoint, target, Rc::clone(&self.handler))
            };
            let Some(connection) = path.handle.get_or_insert_with(dial).connection() else {
                path.missed = 0;
                continue;
            };
            self.probe(&connection, move |network, _| {
                if let Some(path) = network.paths.borrow_mut().get_mut(&node) {
                    path.missed = path.missed.saturating_add(1);
                    if path.missed == MISSED_UNTIL_REPORT {
                        tracing::warn!(%node, "the client network fails, so control traffic uses the replication network");
                    }
                }
            });
        }
    }

    /// `answered` is not called for a probe that fails, so a connection may be closed while `paths` is borrowed.
    fn probe(self: &Rc<Self>, connection: &Connection, answered: impl FnOnce(&Self, Option<SocketAddr>) + 'static) {
        let network = Rc::downgrade(self);
        // A probe that cannot be queued counts as lost.
        let _ = connection.call_with(Channel::Small, Service::Probe, &(), (), PROBE_TIMEOUT, move |reply| {
            let address = reply.ok().and_then(|reply| reply.decode::<Option<SocketAddr>>().ok());
            if let (Some(address), Some(network)) = (address, network.upgrade()) {
                answered(&network, address);
            }
        });
    }
}

/// Passes the requests of nodes on to the control port's server.
struct NodesOnly(Rc<dyn Handler>);

fn is_admitted(connection: &Connection) -> bool {
    connection.identity().as_node().is_some() || planted(Mutant::HostsOnReplicationNetwork)
}

impl Handler for NodesOnly {
    fn keeps_a_place_for(&self, _: IpAddr) -> bool {
        true
    }

    fn on_open(&self, connection: &Connection) {
        if !is_admitted(connection) {
            connection.close("the replication network is for nodes only");
        }
    }

    fn on_request(&self, connection: &Connection, request: Message, replier: Replier) {
        if is_admitted(connection) {
            self.0.on_request(connection, request, replier);
        }
    }

    fn on_message(&self, connection: &Connection, message: Message) {
        self.0.on_message(connection, message);
    }
}
