//! Nodes of an earlier release (design 3.1).
//!
//! Such a node is a model: today's code, which reports the feature level of the last release. Must not know: when the feature level may rise.

use super::node::control;
use crate::world::World;
use weft_meta::leader::LeaderEvent;
use weft_proto::control::ControlRequest;
use weft_types::{FeatureLevel, NodeId};

/// The leader learns the feature level of a request's sender, as it does from the connection in a real cluster.
pub(super) fn note_sender(world: &mut World, at: NodeId, request: &ControlRequest) {
    if world.mix.earlier_release.is_none() {
        return;
    }
    match request {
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
}
