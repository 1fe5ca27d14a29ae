//! An administrator asks all nodes while one of them dies.

use std::time::Duration;
use tokio::time::timeout;
use weft_client::fake::FakeCluster;
use weft_client::{AdminClient, block_on};
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_types::map::NodeState;
use weft_types::time_limits::patience;
use weft_types::{ChunkSize, NodeId};

/// The leader is asked several times in it.
const A_WHILE: Duration = Duration::from_secs(2);
/// Half of the time after which a silent node is given up.
const PATIENCE: Duration = Duration::from_secs(30);

#[test]
fn a_silent_node_is_waited_for_until_the_leader_calls_it_down() {
    let cluster = FakeCluster::new("vms", ChunkSize::DEFAULT, 8);
    block_on(async {
        let admin = AdminClient::over(cluster.network(), cluster.control_addresses(), None);
        let Ok(AdminReply::Cluster(before)) = admin.request(AdminRequest::ClusterStatus).await else { panic!() };
        cluster.cut_off(2);
        let mut asking = std::pin::pin!(admin.request_live_nodes(*before, &AdminRequest::ClusterStatus));
        assert!(timeout(A_WHILE, &mut asking).await.is_err(), "a node that may be only slow was given up");

        cluster.declare_dead(2);
        let (status, answers) = timeout(patience(PATIENCE), asking).await.expect("a dead node is waited for");
        assert_eq!(answers.iter().map(|answer| answer.node).collect::<Vec<_>>(), [NodeId(1), NodeId(3)]);
        let states: Vec<_> = status.map.nodes.iter().map(|node| node.state).collect();
        assert_eq!(states, [NodeState::Live, NodeState::Down, NodeState::Live]);
    })
    .unwrap();
}
