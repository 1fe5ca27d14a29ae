//! The data port: frames in, answers out, links made and lost.
//!
//! Responsible for: decoding, who speaks, dialing the other nodes, and the shell of a [`DataNodeHandle`] in its thread.
//! Guarantees: news of connections are taken up between turns, in order. Must not know: what a request or a message means.

use super::dialers::{Dialers, greet, greeting_in};
use super::link::PeerLink;
use super::network_choice::{Network, PROBE_INTERVAL};
use super::replication_port::{NodeHandler, ReplicationPort};
use super::route::{Findings, Route};
use super::thread_host::ThreadHost;
use crate::control::{FORMER_AUTHORITY, FORMER_KEY};
use crate::data::handle::DataNodeHandle;
use crate::data::requests::request::Speaker;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::rc::{Rc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use weft_local::clock::boot_time;
use weft_proto::admin::NodeReport;
use weft_proto::data::{DataReply, DataRequest};
use weft_proto::frame::{Refusal, Service};
use weft_proto::hello::{Hello, HelloRole};
use weft_proto::replication::{Bundle, Envelope};
use weft_transport::dialer::DialTarget;
use weft_transport::polling::Polling;
use weft_transport::{
    CloseReason, Connection, Credentials, Endpoint, Gate, Handler, Message, PeerHandle, PeerRole, Replier,
};
use weft_types::shard::ShardFacts;
use weft_types::{DataError, NodeId, ShardIndex};

const TIMER_GRAIN: Duration = Duration::from_millis(1);

enum LinkNews {
    Opened(NodeId, ShardFacts, Connection),
    Closed(NodeId, Connection),
}

/// The handler of every connection, both of those dialed and of those accepted.
pub(crate) struct Server {
    node: DataNodeHandle<ThreadHost>,
    endpoint: Endpoint,
    second: Option<ReplicationPort>,
    hello: Rc<Cell<Hello>>,
    dialers: RefCell<Dialers>,
    /// For large writes of clients.
    gate: Gate,
    /// News of connections. They may come while the node's state is in use, so they are taken up at the next settling.
    links: RefCell<VecDeque<LinkNews>>,
    /// The thread's loop has to look: at those news, or at a node that rests no more.
    news: Notify,
    /// The loop waits without ticks.
    rests: Cell<bool>,
    /// When the loop wakes by itself for requests that wait.
    wakes_at: Cell<Option<Instant>>,
    /// Accepting connections, and probing the networks.
    tasks: RefCell<Vec<AbortHandle>>,
    polling: Rc<Polling>,
    this: Weak<Self>,
}

impl Server {
    pub(crate) fn start(
        node: DataNodeHandle<ThreadHost>,
        endpoint: Endpoint,
        second: Option<ReplicationPort>,
    ) -> Rc<Self> {
        let hello = node.hello();
        let server = Rc::new_cyclic(|this| Self {
            node,
            endpoint,
            second,
            hello: Rc::new(Cell::new(hello)),
            dialers: RefCell::default(),
            gate: Gate::new(0),
            links: RefCell::default(),
            news: Notify::new(),
            rests: Cell::new(false),
            wakes_at: Cell::new(None),
            tasks: RefCell::default(),
            polling: Rc::default(),
            this: Weak::clone(this),
        });
        let accepting = server.endpoint.serve(Rc::clone(&server.hello), Rc::clone(&server) as Rc<dyn Handler>);
        let probing = server.second.as_ref().map(|_| weft_transport::spawn_local(Rc::clone(&server).probe_networks()));
        server.tasks.borrow_mut().extend([accepting].iter().chain(&probing).map(|task| task.abort_handle()));
        server
    }

    async fn probe_networks(self: Rc<Self>) {
        let (Some(second), own) = (&self.second, self.node.node()) else { return };
        loop {
            second.bind(&self.hello, &self);
            let mut switches = Vec::new();
            for ((peer, _), route) in self.dialers.borrow_mut().dialed.iter_mut().filter(|((peer, _), _)| *peer != own)
            {
                let dial = |network, address, findings: &Rc<Findings>| self.dial(*peer, network, address, findings);
                switches.extend(route.look(boot_time(), &dial).map(|switch| (*peer, switch)));
            }
            for (peer, (network, connection)) in switches {
                tracing::info!(%peer, ?network, "replication changes its network");
                connection.iter().for_each(|connection| self.begin_link(connection));
            }
            let standbys = (self.dialers.borrow().dialed.iter())
                .filter_map(|((peer, _), route)| Some((*peer, PeerLink::new(route.standby()?))))
                .collect();
            self.node.set_standby_links(standbys);
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    fn dial(&self, peer: NodeId, network: Network, address: SocketAddr, findings: &Rc<Findings>) -> Option<PeerHandle> {
        let endpoint = match network {
            Network::Client => self.endpoint.clone(),
            Network::Replication => self.second.as_ref()?.endpoint()?,
        };
        let target = DialTarget { address, expect: Some(PeerRole::Node(peer)), hello: Rc::clone(&self.hello) };
        let handler = NodeHandler { server: self.this.upgrade()?, dialed: Some((network, Rc::clone(findings))) };
        Some(PeerHandle::dial(&endpoint, target, Rc::new(handler)))
    }

    /// Offers a connection that this shard has dialed as the link for replication.
    pub(super) fn begin_link(&self, connection: &Connection) {
        if self.node_behind(connection).is_some() {
            // If it cannot be queued the connection is over, and that is told too.
            let _ = greet(connection, &self.node.shard_facts());
        }
    }

    /// The node's report, with the state of the replication network.
    pub(crate) fn report(&self) -> NodeReport {
        let mut report = self.node.report();
        let Some(second) = &self.second else { return report };
        let (routes, now) = (&self.dialers.borrow().dialed, boot_time());
        let in_use = routes.values().filter(|route| route.in_use() == Network::Replication).count();
        report.counters.push(("replication_network_links".to_owned(), in_use as u64));
        report.counters.push(("replication_network_unbound".to_owned(), second.address().is_none().into()));
        let fallen_back = routes.iter().filter(|(_, route)| route.has_fallen_back(now) && second.address().is_some());
        let peers: std::collections::BTreeSet<NodeId> = fallen_back.map(|((peer, _), _)| *peer).collect();
        report.counters.extend(peers.into_iter().map(|peer| (format!("replication_fallback_to_{peer}"), 1)));
        report
    }

    pub(crate) async fn close_replication_port(&self) {
        if let Some(endpoint) = self.second.as_ref().and_then(ReplicationPort::endpoint) {
            endpoint.close("the node is stopping").await;
        }
    }

    pub(crate) const fn node(&self) -> &DataNodeHandle<ThreadHost> {
        &self.node
    }

    /// Ends the turn.
    pub(crate) fn settle(&self) {
        self.take_up_links();
        self.node.settle();
        self.polling.note_event();
        self.gate.set_room(self.node.room_for_large_requests());
        let wakes_too_late =
            |wait: Duration| self.wakes_at.get().is_none_or(|at| at > Instant::now() + wait + TIMER_GRAIN);
        if (self.rests.get() && !self.may_rest()) || self.node.next_release_in().is_some_and(wakes_too_late) {
            self.news.notify_one();
        }
    }

    /// How long the loop may wait. It gets [`Self::news`] when a request has to be released sooner.
    pub(crate) fn next_release_in(&self) -> Option<Duration> {
        let wait = self.node.next_release_in();
        self.wakes_at.set(wait.map(|wait| Instant::now() + wait));
        wait
    }

    /// Tells every peer which disks this shard has now.
    pub(crate) fn announce_disks(&self) {
        let own = self.node.shard_facts();
        for link in self.node.links().iter().filter(|_| own.count > 1) {
            greet_or_close(&link.connection, &own);
        }
    }

    fn take_up_link(&self, peer: NodeId, facts: ShardFacts, connection: Connection) {
        let link = PeerLink::new(connection);
        if !link.connection.is_open() {
            return;
        }
        let before = self.node.links();
        let is_new = !before.contains(&link);
        // The dialer's greeting may be older than a disk that was added since.
        if is_new {
            greet_or_close(&link.connection, &self.node.shard_facts());
        }
        let (index, count) = (facts.index, facts.count);
        self.node.link_opened(peer, facts, link);
        // What is still on its way over the former connection must not arrive among the newer messages.
        let after = self.node.links();
        let replaced = before.iter().filter(|link| !after.contains(link));
        replaced.for_each(|link| link.connection.close("another connection carries the replication"));
        if index == ShardIndex::FIRST && self.dialers.borrow_mut().counts.insert(peer, count).unwrap_or(1) != count {
            self.connect_peers();
        }
    }

    /// Whether the loop may wait without ticks. It then gets [`Self::news`] when that ends.
    pub(crate) fn may_rest(&self) -> bool {
        self.rests.set(self.node.rests());
        self.rests.get()
    }

    fn take_up_links(&self) {
        loop {
            let Some(news) = self.links.borrow_mut().pop_front() else { return };
            match news {
                LinkNews::Opened(peer, facts, connection) => self.take_up_link(peer, facts, connection),
                LinkNews::Closed(peer, connection) => self.node.link_closed(peer, &PeerLink::new(connection)),
            }
        }
    }

    /// Dials the nodes of a newer map.
    pub(crate) fn connect_peers(&self) {
        self.hello.set(self.node.hello());
        let ShardFacts { index, count, .. } = self.node.shard_facts();
        let own = (self.node.node(), index);
        let Some(map) = self.node.map() else { return };
        let mut dialers = self.dialers.borrow_mut();
        dialers.counts.insert(own.0, count);
        dialers.follow(own, &map, |peer, address| {
            let stored = self.second.as_ref().and_then(|second| second.stored_address(peer));
            Route::new(address, stored, &|network, address, findings| self.dial(peer, network, address, findings))
        });
        dialers.hurry();
    }

    /// For connections to come.
    pub(crate) fn renew(&self, credentials: &Credentials) {
        if let Err(error) = self.endpoint.renew(credentials) {
            tracing::error!(%error, "the data port keeps its old certificate");
        }
        self.second.iter().for_each(|second| second.renew(credentials));
    }

    /// The node at the other end, if this is one that is let in: others may have a certificate with its name.
    fn node_behind(&self, connection: &Connection) -> Option<NodeId> {
        let (member, keys) = (connection.session_owner(), connection.keys());
        peer_node(connection).filter(|node| !self.node.doors(|doors| doors.is_shut_to(*node, member, keys)))
    }

    /// Waits until a connection was made or lost, or a rest has ended.
    pub(crate) async fn news(&self) {
        self.news.notified().await;
    }

    /// Lets go of disks and connections. Connections know their handler and the handler knows connections, so nobody
    /// else would.
    pub(crate) fn dismantle(&self) {
        self.disconnect();
        self.node.dismantle();
        self.links.borrow_mut().clear();
    }

    pub(crate) fn disconnect(&self) {
        self.tasks.take().iter().for_each(AbortHandle::abort);
        self.second.iter().for_each(ReplicationPort::stop_accepting);
        let dialers = std::mem::take(&mut *self.dialers.borrow_mut());
        drop(dialers);
    }
}

/// A peer that missed a greeting would never send to the disks that it names.
fn greet_or_close(connection: &Connection, own: &ShardFacts) {
    if let Err(error) = greet(connection, own) {
        connection.close(&error.to_string());
    }
}

/// The node at the other end, if the peer speaks as one.
fn peer_node(connection: &Connection) -> Option<NodeId> {
    match connection.hello().role {
        HelloRole::Node { node, .. } => Some(node),
        _ => None,
    }
}

pub(super) fn envelopes_in(message: Message) -> Option<Vec<Envelope>> {
    let bundle = match message.service {
        Service::Replication => Bundle(vec![(message.decode().ok()?, u32::try_from(message.payload.len()).ok()?)]),
        Service::ReplicationBundle => message.decode().ok()?,
        _ => return None,
    };
    bundle.unpack(message.payload).ok()
}

impl Handler for Server {
    fn keeps_a_place_for(&self, address: IpAddr) -> bool {
        self.node.map().is_some_and(|map| map.nodes.iter().any(|node| node.data_address.ip() == address))
    }

    fn gate(&self, connection: &Connection, header: &[u8]) -> Option<Gate> {
        // What others wait for is not held up by them: requests of nodes, and what a session sends again.
        let is_waited_for = || {
            weft_proto::frame::decode_header(header)
                .is_ok_and(|request: DataRequest| matches!(request.bare(), DataRequest::Again(_)))
        };
        (connection.identity().as_node().is_none() && !is_waited_for()).then(|| self.gate.clone())
    }

    fn on_request(&self, connection: &Connection, message: Message, replier: Replier) {
        if message.service == Service::Probe && self.node_behind(connection).is_some() {
            return replier.reply(&self.second.as_ref().and_then(ReplicationPort::address), ());
        }
        if message.service != Service::Data {
            return replier.refuse(&Refusal::NoSuchService);
        }
        let Ok(body) = message.decode::<DataRequest>() else { return replier.refuse(&Refusal::Malformed) };
        let (member, keys) = (connection.session_owner(), connection.keys());
        // What is over is the connection: an honest peer makes another one, with the key and the certificate that it has by now.
        let admitted = self.node.doors(|doors| match connection.identity().as_node() {
            _ if !doors.trusts(connection.issuer()) => Err(FORMER_AUTHORITY),
            Some(node) if doors.is_outdated(node, member, keys) => Err(FORMER_KEY),
            Some(node) if doors.is_shut_to(node, member, keys) => Ok(Err(DataError::Fenced)),
            Some(_) => Ok(Ok(Speaker::Node)),
            None => Ok(doors.admit(member, keys, &body).map(|()| Speaker::Client(member))),
        });
        let from = match admitted {
            Ok(Ok(speaker)) => speaker,
            Ok(Err(refusal)) => return replier.reply(&Err::<DataReply, _>(refusal), ()),
            Err(why) => return connection.close(why),
        };
        self.node.request(body, message.payload, replier, from);
    }

    fn on_message(&self, connection: &Connection, message: Message) {
        if !connection.is_open() {
            return;
        }
        if !self.node.doors(|doors| doors.trusts(connection.issuer())) {
            return connection.close(FORMER_AUTHORITY);
        }
        let from = self.node_behind(connection);
        if let (None, Some(node)) = (from, peer_node(connection))
            && self.node.doors(|doors| doors.is_outdated(node, connection.session_owner(), connection.keys()))
        {
            return connection.close(FORMER_KEY);
        }
        if let Some(peer) = from
            && let Some(facts) = greeting_in(&message)
        {
            self.links.borrow_mut().push_back(LinkNews::Opened(peer, facts, connection.clone()));
            return;
        }
        let (Some(from), Some(envelopes)) = (from, envelopes_in(message)) else { return self.node.malformed() };
        for envelope in envelopes {
            self.node.peer_message(from, envelope);
        }
    }

    fn on_batch_end(&self, _connection: &Connection) {
        self.settle();
    }

    fn on_closed(&self, connection: &Connection, _reason: &CloseReason) {
        if let Some(peer) = peer_node(connection) {
            self.links.borrow_mut().push_back(LinkNews::Closed(peer, connection.clone()));
            self.news.notify_one();
        }
    }
}
