//! Nodes of an earlier release (design 3.1).
//!
//! Such a node is a model: today's code, which reports an earlier feature level and whose messages pass through
//! `weft_proto::protocol4`. Must not know: when the feature level may rise.

use super::Cluster;
use super::node::control;
use crate::plan::mix::Mix;
use crate::world::World;
use weft_meta::leader::LeaderEvent;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::protocol4;
use weft_types::{FeatureLevel, NodeId};

/// The feature level of releases that speak protocol 4.
pub const PROTOCOL_4: FeatureLevel = FeatureLevel(0);

pub(super) fn speaks_protocol_4(mix: &Mix, cluster: &Cluster, id: NodeId) -> bool {
    mix.earlier_release.is_some() && cluster.feature_level_of(id) == PROTOCOL_4
}

/// A request as it reaches a node, or the reply that its sender goes on with. The leader learns what the sender knows.
pub(super) fn as_understood(
    world: &mut World,
    at: NodeId,
    request: ControlRequest,
) -> Result<ControlRequest, ControlReply> {
    if world.mix.earlier_release.is_none() {
        return Ok(request);
    }
    match &request {
        ControlRequest::Heartbeat(beat) | ControlRequest::HeartbeatWithVitals(beat, _) => {
            let (node, incarnation) = (beat.node, beat.incarnation);
            let sender = world.cluster.process(node);
            if sender.is_some_and(|process| process.incarnation() == Some(incarnation)) {
                control::step_leader(
                    world,
                    at,
                    LeaderEvent::NodeKnows { node, incarnation, features: world.cluster.feature_level_of(node) },
                );
            }
        }
        &ControlRequest::SessionHeartbeat { session, .. } => {
            control::step_leader(world, at, LeaderEvent::SessionKnows { session, features: FeatureLevel::KNOWN });
        }
        _ => {}
    }
    match world.cluster.feature_level_of(at) {
        // A client's shell asks such a node for no relay.
        PROTOCOL_4 => protocol4::control_request(if let ControlRequest::Relay(own) = request { *own } else { request }),
        FeatureLevel::KNOWN => Ok(request),
        _ => Ok(request.without_lease().0),
    }
}
