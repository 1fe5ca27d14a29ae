//! Lets one node at a time convert its disks: the live one with the lowest id that has a disk which can go on (design 6.4).
//!
//! Nothing is stored, so a node that dies holds up no other. When it returns, two nodes may convert until the next look. No data depend on this.

use crate::bridge::ToData;
use crate::control::cluster::maps::Maps;
use crate::control::cluster::peers::Peers;
use crate::control::data_link::DataLink;
use crate::data::{ConversionState, DiskFormat};
use std::rc::Rc;
use std::time::Duration;
use weft_proto::admin::{AdminReply, AdminRequest, NodeReport};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_types::NodeId;
use weft_types::map::{ClusterMap, NodeState};

const LOOK_INTERVAL: Duration = Duration::from_secs(2);
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn follow(own: NodeId, maps: Rc<Maps>, peers: Rc<Peers>, data: Rc<DataLink>) {
    let mut had_turn = false;
    loop {
        tokio::time::sleep(LOOK_INTERVAL).await;
        let has_turn = data.facts().wants_conversion_turn && is_first(own, &maps.current(), &peers).await;
        if std::mem::replace(&mut had_turn, has_turn) != has_turn {
            data.send(ToData::ConversionTurn(has_turn)).await;
        }
    }
}

async fn is_first(own: NodeId, map: &ClusterMap, peers: &Peers) -> bool {
    for node in map.nodes.iter().filter(|node| node.id < own && node.state == NodeState::Live) {
        match peers.ask(node.control_address, &ControlRequest::Admin(AdminRequest::NodeReport), REPORT_TIMEOUT).await {
            Ok(ControlReply::Admin(reply)) if matches!(&*reply, AdminReply::Node(report) if !goes_first(report)) => {}
            _ => return false,
        }
    }
    true
}

/// A node that waits for the upgrade has only not heard of the new level yet.
fn goes_first(report: &NodeReport) -> bool {
    let mut conversions = report.disks.iter().filter_map(|disk| DiskFormat::of(report, disk.disk).conversion);
    conversions
        .any(|conversion| !matches!(conversion.state, ConversionState::WaitsForSpace | ConversionState::InQuarantine))
}
