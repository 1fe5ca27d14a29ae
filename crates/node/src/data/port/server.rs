//! The data port: frames in, answers out, links made and lost.
//!
//! Responsible for: decoding, who speaks, dialing the other nodes, and the shell of a [`DataNodeHandle`] in its thread.
//! Guarantees: news of connections are taken up between turns, in order. Must not know: what a request or a message means.

use super::dialers::{Dialers, greet, greeting_in, knows_shards};
use super::link::PeerLink;
use super::thread_host::ThreadHost;
use crate::control::{FORMER_AUTHORITY, FORMER_KEY};
use crate::data::handle::DataNodeHandle;
use crate::data::requests::request::Speaker;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::IpAddr;
use std::rc::{Rc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use weft_proto::data::{DataReply, DataRequest};
use weft_proto::frame::{Refusal, Service};
use weft_proto::hello::{Hello, HelloRole};
use weft_proto::replication::{Bundle, Envelope};
use weft_transport::dialer::DialTarget;
use weft_transport::{
    CloseReason, Connection, Credentials, Endpoint, Gate, Handler, Message, PeerHandle, PeerRole, Replier,
    connection::Side,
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
    accepting: RefCell<Option<AbortHandle>>,
    this: Weak<Self>,
}

impl Server {
    pub(crate) fn start(node: DataNodeHandle<ThreadHost>, endpoint: Endpoint) -> Rc<Self> {
        let hello = node.hello();
        let server = Rc::new_cyclic(|this| Self {
            node,
            endpoint,
            hello: Rc::new(Cell::new(hello)),
            dialers: RefCell::default(),
            gate: Gate::new(0),
            links: RefCell::default(),
            news: Notify::new(),
            rests: Cell::new(false),
            wakes_at: Cell::new(None),
            accepting: RefCell::default(),
            this: Weak::clone(this),
        });
        let accepting = server.endpoint.serve(Rc::clone(&server.hello), Rc::clone(&server) as Rc<dyn Handler>);
        *server.accepting.borrow_mut() = Some(accepting.abort_handle());
        server
    }

    pub(crate) const fn node(&self) -> &DataNodeHandle<ThreadHost> {
        &self.node
    }

    /// Ends the turn.
    pub(crate) fn settle(&self) {
        self.take_up_links();
        self.node.settle();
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
        let is_new = !self.node.links().contains(&link);
        // The dialer's greeting may be older than a disk that was added since.
        if is_new && knows_shards(&link.connection) {
            greet_or_close(&link.connection, &self.node.shard_facts());
        }
        let (index, count) = (facts.index, facts.count);
        self.node.link_opened(peer, facts, link);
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
        let (Some(map), Some(this)) = (self.node.map(), self.this.upgrade()) else { return };
        let mut dialers = self.dialers.borrow_mut();
        dialers.counts.insert(own.0, count);
        dialers.follow(own, &map, |peer, address| {
            let target = DialTarget { address, expect: Some(PeerRole::Node(peer)), hello: Rc::clone(&self.hello) };
            PeerHandle::dial(&self.endpoint, target, Rc::clone(&this) as Rc<dyn Handler>)
        });
        dialers.hurry();
    }

    /// For connections to come.
    pub(crate) fn renew(&self, credentials: &Credentials) {
        if let Err(error) = self.endpoint.renew(credentials) {
            tracing::error!(%error, "the data port keeps its old certificate");
        }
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
        if let Some(accepting) = self.accepting.borrow_mut().take() {
            accepting.abort();
        }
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

    fn on_open(&self, connection: &Connection) {
        if connection.side() == Side::Dialed
            && let Some(peer) = self.node_behind(connection)
        {
            // If it cannot be queued the connection is over, and that is told too.
            let _ = greet(connection, &self.node.shard_facts());
            if !knows_shards(connection) {
                self.links.borrow_mut().push_back(LinkNews::Opened(peer, ShardFacts::ONLY, connection.clone()));
                self.news.notify_one();
            }
        }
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
