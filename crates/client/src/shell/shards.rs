//! Finds the ports of each node's data threads, so that requests need not be forwarded (decision 0058).
//!
//! Guarantees: the core hears only of ports that have answered. A firewall that blocks one costs speed, and no request.

use super::session::MountSession;
use super::upkeep::in_use;
use crate::core::{Event, NodeShards, RouteTable, Target};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Weak;
use std::time::Duration;
use weft_types::ShardIndex;

const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(8);

pub async fn follow(session: Weak<MountSession>) {
    let mut pause = FIRST_PAUSE;
    loop {
        let Some(session) = session.upgrade().filter(in_use) else { return };
        let unknown = session.engine.targets_without_shard();
        pause = if unknown.is_empty() { FIRST_PAUSE } else { (pause * 2).min(LONGEST_PAUSE) };
        let sleep = if unknown.is_empty() { Duration::from_secs(1) } else { pause };
        for target in unknown {
            if let Some(shards) = ask(&session, target).await {
                session.engine.step(Event::Shards(shards));
            }
        }
        drop(session);
        // An idle mount wakes then anyway, for its heartbeat.
        tokio::time::sleep(weft_local::clock::until_multiple_of(sleep)).await;
    }
}

async fn ask(session: &MountSession, Target { node, incarnation, address, .. }: Target) -> Option<NodeShards> {
    let network = session.control.network();
    let mut disks: BTreeMap<_, _> = network.shards(node, address).await?.into_iter().collect();
    if disks.is_empty() {
        let first = |routes: &RouteTable| {
            routes
                .map()
                .disks
                .iter()
                .filter(|disk| disk.node == node)
                .map(|disk| (disk.id, ShardIndex::FIRST))
                .collect()
        };
        disks = session.engine.with_routes(first);
    }
    let further: BTreeSet<ShardIndex> = disks.values().copied().filter(|shard| *shard != ShardIndex::FIRST).collect();
    for shard in further {
        if network.shards(node, shard.address(address)).await.is_none() {
            tracing::debug!(%node, address = %shard.address(address), "a data thread does not answer; the node forwards its requests");
            disks.retain(|_, other| *other != shard);
        }
    }
    Some(NodeShards { node, incarnation, disks })
}
