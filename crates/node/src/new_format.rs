//! The format that a new disk gets: format 5 if the cluster uses it, and otherwise one with which its node can be downgraded (design 6.4).
//!
//! Guarantees: in doubt the earlier format, which the node converts as soon as it may. Must not know: what the formats are.

use crate::mutants::{Mutant, planted};
use crate::parent::ask;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::task::JoinSet;
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_store::NewFormat;
use weft_transport::join::Joined;
use weft_transport::{Endpoint, EndpointConfig, Hello, HelloRole};
use weft_types::{FeatureLevel, Incarnation, NodeId};

/// In a node's report.
pub(crate) const FEATURES_USED_COUNTER: &str = "features_used";
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn at_level(used: FeatureLevel) -> NewFormat {
    if used >= FeatureLevel::SLOTS || planted(Mutant::ConvertBeforeLevel) {
        NewFormat::Slots
    } else {
        NewFormat::ChunkFiles
    }
}

/// For a node that has just joined, and has no metadata yet: by the first member that answers.
pub(crate) async fn ask_members(listen: IpAddr, joined: &Joined, node: NodeId) -> NewFormat {
    let Ok(endpoint) = Endpoint::bind(EndpointConfig::new(SocketAddr::new(listen, 0)), &joined.credentials) else {
        return NewFormat::ChunkFiles;
    };
    let hello = Hello { cluster: joined.cluster, role: HelloRole::Node { node, incarnation: Incarnation(0) } };
    let mut asked = JoinSet::new();
    for &address in &joined.control_addresses {
        let (endpoint, request) = (endpoint.clone(), ControlRequest::Admin(AdminRequest::NodeReport));
        asked.spawn_local(async move { features_used(ask(&endpoint, address, hello, &request, ASK_TIMEOUT).await?) });
    }
    while let Some(answer) = asked.join_next().await {
        if let Ok(Some(used)) = answer {
            return at_level(used);
        }
    }
    NewFormat::ChunkFiles
}

fn features_used(reply: ControlReply) -> Option<FeatureLevel> {
    let ControlReply::Admin(reply) = reply else { return None };
    let AdminReply::Node(report) = *reply else { return None };
    let (_, used) = report.counters.iter().find(|(name, _)| name == FEATURES_USED_COUNTER)?;
    Some(FeatureLevel((*used).try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_disk_is_made_in_format_5_while_a_downgrade_is_possible() {
        let levels = [FeatureLevel::SAFEGUARDS, FeatureLevel::SLOTS];
        assert_eq!(levels.map(at_level), [NewFormat::ChunkFiles, NewFormat::Slots]);
        crate::mutants::plant(Some(Mutant::ConvertBeforeLevel));
        assert_eq!(levels.map(at_level), [NewFormat::Slots; 2], "the planted bug has no effect");
    }
}
