//! Passes the control requests of a host that cannot reach the leader on to it (design 13.4).
//!
//! Guarantees: the leader authorizes the request as the host's own, not as this node's. Must not know: what a request means.

use crate::control::access::authorization::Caller;
use crate::control::cluster::peers::Peers;
use std::time::Duration;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_raft::MetaGroup;
use weft_transport::PeerIdentity;
use weft_types::ErrorKind;

/// Longer than the leader holds a poll.
const DEADLINE: Duration = Duration::from_secs(25);
/// A leader that this node does not reach either must not hold up the host's search.
const CONNECTED_WITHIN: Duration = Duration::from_millis(300);

/// The caller and the request that a node has passed on. `None` if it names no client or administrator of the same cluster.
pub(super) fn unwrap(relay: &Caller, request: ControlRequest) -> Option<(Caller, ControlRequest)> {
    let ControlRequest::OnBehalf { identity, keys, address, features, request } = request else { return None };
    let is_host = |identity: &PeerIdentity| identity.cluster == relay.identity.cluster && identity.as_node().is_none();
    let identity = identity.parse().ok().filter(is_host)?;
    Some((Caller { identity, keys, address, features }, *request))
}

/// The leader's answer. `None` when another node, or none, leads before it has come.
pub(super) async fn to_leader(
    group: &MetaGroup,
    peers: &Peers,
    caller: Caller,
    request: ControlRequest,
) -> Option<ControlReply> {
    let mut status = group.watch_status();
    let leader = status.borrow_and_update().leader;
    let (id, address) = leader?;
    let leader_address = peers.address(id).or(address)?;
    let Caller { identity, keys, address, features, .. } = caller;
    let request = ControlRequest::OnBehalf {
        identity: identity.to_string(),
        keys,
        address,
        features,
        request: Box::new(request),
    };
    let ask = async {
        peers.connection(leader_address, CONNECTED_WITHIN).await?;
        peers.ask(leader_address, &request, DEADLINE).await.ok()
    };
    let unreached =
        || ControlReply::Refused(ErrorKind::Unavailable("the relay got no answer from the leader".to_owned()));
    tokio::select! {
        reply = ask => Some(reply.unwrap_or_else(unreached)),
        _ = status.wait_for(|now| now.leader != leader) => None,
    }
}
