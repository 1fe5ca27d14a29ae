//! Nodes with a replication network lose the client network.

use super::cut;
use super::rig::{Cluster, RunningNode, ask, until};
use crate::data::boot_time;
use crate::mutants::{Mutant, plant};
use crate::replication_peers;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use weft_proto::admin::AdminRequest;
use weft_proto::control::ControlRequest;
use weft_types::limits::NODE_LEASE;

fn replication_ip(node: &RunningNode) -> IpAddr {
    let IpAddr::V4(listen) = node.control().ip() else { panic!("the rig has IPv4 addresses") };
    let [first, second, third, number] = listen.octets();
    Ipv4Addr::new(first, second, third, 100 + number).into()
}

/// Returns without waiting for the node.
fn restart(cluster: &mut Cluster, number: u64, mutant: Option<Mutant>) {
    let ip = replication_ip(cluster.node(number));
    let mut place = cluster.take(number).kill();
    place.config.replication_listen = Some(ip);
    plant(mutant);
    cluster.nodes[number as usize - 1] = Some(RunningNode::start(&place));
    plant(None);
}

fn with_second_network(count: u8, mutant: Option<Mutant>) -> Cluster {
    let mut cluster = Cluster::of(count);
    for number in 1..=u64::from(count) {
        until("it has stored its incarnation", || cluster.node(number).stand_in.holds_lease());
        restart(&mut cluster, number, mutant);
        until("it is back", || cluster.node(number).stand_in.holds_lease());
    }
    let knows_the_others =
        |node: &RunningNode| replication_peers::load(&node.place.layout).len() + 1 == usize::from(count);
    until("all have stored the addresses", || cluster.nodes.iter().flatten().all(knows_the_others));
    cluster
}

/// These control addresses reach no other while this lives.
struct Outage(Vec<SocketAddr>);

impl Outage {
    fn of(cluster: &Cluster, numbers: &[u64]) -> Self {
        let addresses: Vec<SocketAddr> = numbers.iter().map(|number| cluster.node(*number).control()).collect();
        addresses.iter().copied().for_each(cut::isolate);
        Self(addresses)
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        self.0.iter().copied().for_each(cut::heal);
    }
}

/// A node that was declared dead gets no lease again, because the rig does not restart it.
fn until_all_outlive_a_lease(cluster: &Cluster) {
    let later = Some(boot_time() + NODE_LEASE * 3);
    let is_renewed = |node: &RunningNode| node.stand_in.told.lock().unwrap().lease_until > later;
    until("all leases are renewed", || cluster.nodes.iter().flatten().all(is_renewed));
}

#[test]
fn leases_outlive_the_client_network_of_the_leader_or_of_all_and_a_node_restarts_without_it() {
    let mut cluster = with_second_network(3, None);
    let outage = Outage::of(&cluster, &[cluster.leader()]);
    until_all_outlive_a_lease(&cluster);
    drop(outage);

    let _outage = Outage::of(&cluster, &[1, 2, 3]);
    until_all_outlive_a_lease(&cluster);
    let leader = cluster.leader();
    restart(&mut cluster, leader, None);
    until_all_outlive_a_lease(&cluster);

    let follower = cluster.leader() % 3 + 1;
    restart(&mut cluster, follower, Some(Mutant::ForgetReplicationPeers));
    std::thread::sleep(NODE_LEASE * 2);
    assert!(!cluster.node(follower).stand_in.holds_lease(), "the planted bug went unnoticed");
}

#[test]
fn control_traffic_that_stays_on_the_client_network_is_noticed() {
    let cluster = with_second_network(3, Some(Mutant::ControlNeverFallsBack));
    let _outage = Outage::of(&cluster, &[1, 2, 3]);
    until("all leases lapse", || !cluster.nodes.iter().flatten().any(|node| node.stand_in.holds_lease()));
}

#[test]
fn the_control_port_on_the_replication_network_admits_only_nodes() {
    let serves_the_administrator = |mutant| {
        let cluster = with_second_network(1, mutant);
        let address = SocketAddr::new(replication_ip(cluster.node(1)), cluster.node(1).control().port());
        ask(&cluster.credentials(), address, ControlRequest::Admin(AdminRequest::ClusterStatus)).is_ok()
    };
    assert!(!serves_the_administrator(None));
    assert!(serves_the_administrator(Some(Mutant::HostsOnReplicationNetwork)), "the planted bug went unnoticed");
}
