//! Collects the size of each volume from the nodes, so that the leader begins no move whose replica does not fit (design 5.12).
//!
//! Must not know: which replicas are to move.

use super::leadership::Leadership;
use crate::bridge::ToData;
use crate::control::cluster::maps::Maps;
use crate::control::cluster::peers::Peers;
use crate::control::data_link::DataLink;
use futures_util::future::join_all;
use std::rc::Rc;
use std::time::Duration;
use weft_meta::leader::LeaderEvent;
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_types::NodeId;
use weft_types::map::{NodeRecord, NodeState};

/// A resync stops at the headroom of its target, so an outdated size costs only a copy that does not complete.
const INTERVAL: Duration = Duration::from_secs(10);
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn follow(own: NodeId, leader: Rc<Leadership>, maps: Rc<Maps>, peers: Rc<Peers>, data: Rc<DataLink>) {
    let report_of = async |node: &NodeRecord| {
        if node.id == own {
            return data.ask(REPORT_TIMEOUT, |reply| ToData::Report { reply }).await;
        }
        let request = ControlRequest::Admin(AdminRequest::NodeReport);
        let Ok(ControlReply::Admin(reply)) = peers.ask(node.control_address, &request, REPORT_TIMEOUT).await else {
            return None;
        };
        if let AdminReply::Node(report) = *reply { Some(*report) } else { None }
    };
    loop {
        tokio::time::sleep(INTERVAL).await;
        if leader.is_leading() {
            let map = maps.current();
            let reports = join_all(map.nodes.iter().filter(|node| node.state == NodeState::Live).map(report_of)).await;
            leader.step(LeaderEvent::VolumesMeasured {
                bytes: crate::data::volume_bytes(&map, reports.iter().flatten()),
            });
        }
    }
}
