//! A node whose system disk takes longer than a lease to store its incarnation.

use super::cut::hold_incarnation;
use super::rig::{Cluster, RunningNode, state_of, until};
use crate::mutants::{Mutant, plant};
use weft_proto::admin::ClusterStatus;
use weft_types::NodeId;
use weft_types::limits::NODE_LEASE;
use weft_types::map::NodeState;

/// Restarts a follower, and calls `meanwhile` with its number when it is registered and cannot store that.
fn restart_slowly(mutant: Option<Mutant>, meanwhile: impl FnOnce(&Cluster, u64)) -> (Cluster, u64) {
    let mut cluster = Cluster::of(3);
    let number = cluster.leader() % 3 + 1;
    let incarnation = |status: &ClusterStatus| {
        status.map.nodes.iter().find(|node| node.id == NodeId(number)).map(|node| node.incarnation)
    };
    until("it has stored its first incarnation", || cluster.node(number).stand_in.holds_lease());
    let before = incarnation(&cluster.status());
    let place = cluster.take(number).kill();
    let held = hold_incarnation(place.config.control_address());
    plant(mutant);
    cluster.nodes[number as usize - 1] = Some(RunningNode::start(&place));
    plant(None);
    cluster.wait("it is registered", |status| incarnation(status) > before);
    meanwhile(&cluster, number);
    drop(held);
    (cluster, number)
}

#[test]
fn a_node_stays_live_and_serves_nothing_while_it_stores_its_incarnation() {
    let (cluster, number) = restart_slowly(None, |cluster, number| {
        std::thread::sleep(NODE_LEASE * 2);
        assert_eq!(state_of(&cluster.status(), number), NodeState::Live);
        let told = cluster.node(number).stand_in.told.lock().unwrap();
        assert!(told.incarnation.is_none() && told.lease_until.is_none());
    });
    until("it gets a lease", || cluster.node(number).stand_in.holds_lease());
}

#[test]
fn a_node_that_is_silent_while_it_stores_its_incarnation_is_noticed() {
    restart_slowly(Some(Mutant::SilentWhileSaving), |cluster, number| {
        cluster.wait("it is declared dead", |status| state_of(status, number) == NodeState::Down);
    });
}
