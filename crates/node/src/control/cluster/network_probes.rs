//! On a node with a replication network: probes the other control ports on both networks, and stores the addresses that they answer (design 12.5).
//!
//! Guarantees: an address that cannot be bound is tried again, and never stops the node. Must not know: which network is in use.

use super::maps::Maps;
use super::peers::Peers;
use super::second_network::SecondNetwork;
use crate::control::local_node::LocalNode;
use crate::data::PROBE_INTERVAL;
use crate::replication_peers;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use weft_local::clock::until_multiple_of;
use weft_types::NodeId;

const SAVE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn send(network: Rc<SecondNetwork>, local: Rc<LocalNode>, peers: Rc<Peers>, maps: Rc<Maps>) {
    let mut has_complained = false;
    loop {
        let bound = network.bind(&local.credentials());
        if let Err(error) = bound
            && !std::mem::replace(&mut has_complained, true)
        {
            tracing::error!(%error, "control traffic has only the client network until replication_listen can be bound");
        }
        let others = maps.current().nodes.iter().map(|node| node.id).filter(|id| *id != local.id).collect::<Vec<_>>();
        let mut targets: BTreeMap<NodeId, SocketAddr> =
            others.into_iter().filter_map(|id| Some((id, peers.address(id)?))).collect();
        for (node, ports) in network.known() {
            // Until the node has caught up, its map may be older than the stored addresses.
            if !maps.has_caught_up() {
                targets.insert(node, ports.client);
            } else if targets.get(&node) != Some(&ports.client) {
                network.forget(node);
            }
        }
        for (node, address) in targets {
            let connection = peers.on_client_network(address);
            if let Some(connection) = connection.filter(|connection| connection.identity().as_node() == Some(node)) {
                network.probe_client_network(node, address, &connection);
            }
        }
        network.probe_peers();
        tokio::time::sleep(until_multiple_of(PROBE_INTERVAL)).await;
    }
}

/// A task of its own, so that a slow system disk delays no probe.
pub(crate) async fn save_addresses(network: Rc<SecondNetwork>, local: Rc<LocalNode>) {
    let (mut saved, mut has_complained) = (replication_peers::load(&local.layout), false);
    loop {
        tokio::time::sleep(until_multiple_of(SAVE_INTERVAL)).await;
        let known = network.known();
        if known == saved {
            continue;
        }
        let layout = local.layout.clone();
        let saving = tokio::task::spawn_blocking(move || replication_peers::save(&layout, &known).map(|()| known));
        match saving.await {
            Ok(Ok(known)) => saved = known,
            Ok(Err(error)) if !std::mem::replace(&mut has_complained, true) => {
                tracing::warn!(%error, "the nodes' addresses on the replication network could not be stored");
            }
            _ => {}
        }
    }
}
