//! The control port: checks each connection, authorizes each request, and passes it to the dispatcher or to Raft.
//!
//! Guarantees: a request is handled only for a peer that may send it; the transport bounds the requests of a connection.

use super::dispatch::Dispatcher;
use crate::control::access::authorization::{self, Caller, FORMER_AUTHORITY, FORMER_KEY};
use crate::control::access::refusal_log::RefusalLog;
use crate::control::cluster::features_in_use;
use crate::control::cluster::maps::Maps;
use crate::control::cluster::peers::Peers;
use crate::control::identities::ca_rotation::CaRotation;
use crate::control::identities::key_usage::KeyUsage;
use crate::control::local_node::LocalNode;
use crate::known::{is_known_by, is_trusted};
use crate::mutants::{Mutant, planted};
use bytes::Bytes;
use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::{Rc, Weak};
use tracing::Instrument as _;
use weft_local::clock::boot_time;
use weft_proto::admin::AdminRequest;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::frame::Refusal;
use weft_raft::MetaGroup;
use weft_transport::{Connection, Handler, Message, Replier, Service};
use weft_types::FeatureLevel;
use weft_types::map::NodeState;

const FORMER_RELEASE: &str =
    "the cluster uses features that this node's release does not support: install the release that the other nodes run";

/// The handler of all connections. Raft dials peers before the [`Port`] exists, and connections may outlive it.
#[derive(Default)]
pub(crate) struct Server {
    port: RefCell<Weak<Port>>,
}

/// What the server checks a request against, and hands it to.
pub(crate) struct Port {
    pub(crate) refusals: RefusalLog,
    pub(crate) local: Rc<LocalNode>,
    pub(crate) group: MetaGroup,
    pub(crate) peers: Rc<Peers>,
    pub(crate) maps: Rc<Maps>,
    pub(crate) key_usage: Rc<KeyUsage>,
    pub(crate) ca_rotation: Rc<CaRotation>,
    pub(crate) dispatcher: Rc<Dispatcher>,
}

impl Server {
    /// Why a connection is over that was made long ago. An honest peer dials again, with the key and the certificate that it has by now.
    fn is_outdated(&self, connection: &Connection) -> Option<&'static str> {
        let port = self.port.borrow().upgrade()?;
        let map = port.maps.current();
        // A node that replays old metadata has credentials that are newer than its map, and needs its peers to catch up.
        let is_of_own_credentials = || {
            !port.maps.has_caught_up()
                && port.local.credentials().authority_ids().contains(&connection.issuer())
                && !planted(Mutant::TrustReplayedAuthority)
        };
        if !is_trusted(&map.authorities, connection.issuer()) && !is_of_own_credentials() {
            return Some(FORMER_AUTHORITY);
        }
        let node = connection.identity().as_node()?;
        // Who knows all that there is knows what is used.
        if connection.features() < FeatureLevel::KNOWN && connection.features() < features_in_use(&port.group) {
            return Some(FORMER_RELEASE);
        }
        let is_removed = || map.nodes.iter().any(|known| known.id == node && known.state == NodeState::Removed);
        let is_known = is_known_by(&map.listed, connection.session_owner(), connection.keys());
        // Who was removed is told so.
        (!is_known && !is_removed()).then_some(FORMER_KEY)
    }

    pub(crate) fn serve_for(&self, port: &Rc<Port>) {
        *self.port.borrow_mut() = Rc::downgrade(port);
    }
}

impl Handler for Server {
    fn keeps_a_place_for(&self, address: IpAddr) -> bool {
        self.port.borrow().upgrade().is_some_and(|port| port.peers.is_at(address))
    }

    fn on_request(&self, connection: &Connection, request: Message, replier: Replier) {
        if let Some(why) = self.is_outdated(connection) {
            return connection.close(why);
        }
        let Some(port) = self.port.borrow().upgrade() else { return replier.refuse(&Refusal::Busy) };
        match request.service {
            Service::Control => control(port, connection, &request, replier),
            Service::Raft => raft(port, connection, request.payload, replier),
            Service::Probe if connection.identity().as_node().is_some() => {
                replier.reply(&port.peers.second.as_ref().map(|second| second.address()), ());
            }
            _ => replier.refuse(&Refusal::NoSuchService),
        }
    }

    fn on_message(&self, connection: &Connection, message: Message) {
        tracing::debug!(peer = %connection.identity(), service = ?message.service, "a message that is not a request is ignored");
    }
}

fn caller(connection: &Connection) -> Caller {
    Caller {
        identity: connection.identity().clone(),
        keys: connection.keys().to_vec(),
        address: connection.address(),
        features: connection.features(),
    }
}

fn control(port: Rc<Port>, connection: &Connection, request: &Message, replier: Replier) {
    let Ok(request) = request.decode::<ControlRequest>() else { return replier.refuse(&Refusal::Malformed) };
    admit(port, caller(connection), request, replier);
}

fn admit(port: Rc<Port>, caller: Caller, request: ControlRequest, replier: Replier) {
    if let Err(why) = authorization::may_ask(&caller, &request, &port.maps.current()) {
        port.refusals.note(boot_time(), &caller.identity, &why);
        return replier.reply(&ControlReply::Refused(why), ());
    }
    port.key_usage.note(&caller);
    let request = match request {
        ControlRequest::OnBehalf { .. } => {
            let Some((host, request)) = super::relaying::unwrap(&caller, request) else {
                return replier.refuse(&Refusal::Malformed);
            };
            return admit(port, host, request, replier);
        }
        // No node speaks on behalf of another, so a command with a node's identity is told who leads.
        ControlRequest::Relay(request) if port.group.status().is_leader() || caller.identity.as_node().is_some() => {
            *request
        }
        ControlRequest::Relay(request) => {
            weft_transport::spawn_local(async move {
                let reply = super::relaying::to_leader(&port.group, &port.peers, caller, *request).await;
                replier.reply(&reply.unwrap_or_else(|| port.dispatcher.leader.not_leader()), ());
            });
            return;
        }
        request => request,
    };
    match &request {
        // On every node: there may be no leader until the voters have found one another.
        ControlRequest::RegisterNode(register) => port.peers.announce(register.node, register.control_address),
        ControlRequest::Admin(AdminRequest::ClusterStatus) => port.ca_rotation.note_watcher(&caller),
        _ => {}
    }
    let (session, number) = (request.session(), request.number());
    let span = tracing::debug_span!("control", peer = %caller.identity, ?session, ?number);
    let answering = async move {
        // Without an answer the replier tells the caller that there will be none.
        if let Some(reply) = port.dispatcher.handle(caller, request).await {
            replier.reply(&reply, ());
            tracing::debug!("answered");
        }
    };
    weft_transport::spawn_local(answering.instrument(span));
}

fn raft(port: Rc<Port>, connection: &Connection, message: Bytes, replier: Replier) {
    let from = match authorization::raft_peer(&caller(connection), &port.maps.current()) {
        Ok(from) => from,
        Err(why) => {
            port.refusals.note(boot_time(), connection.identity(), &why);
            return replier.refuse(&Refusal::NoSuchService);
        }
    };
    weft_transport::spawn_local(async move {
        let answer = port.group.handle_message(from, &message).await;
        replier.reply(&(), Bytes::from(answer));
    });
}
