//! Checks that one sick component costs guests no more than a dead one, and that only the sick one is blamed (design 13).
//!
//! Must not know: how the leader judges.

use crate::failure::Oracle;
use crate::world::{MS, World};
use weft_meta::quarantine;
use weft_proto::sickness::Suspect;
use weft_types::NodeId;

const LOOK_EVERY: u64 = 50 * MS;

/// What a scenario promises while its fault lasts. Times count from the start of the clients.
#[derive(Clone, Copy, Debug)]
pub struct PauseBound {
    /// Of any operation.
    pub longest_wait_ms: u64,
    /// Only these nodes, or their disks, may be in quarantine.
    pub sick_nodes: [Option<NodeId>; 2],
    /// From then on the sick one is in quarantine, and no operation that begins waits longer than `UNHINDERED_MS`.
    pub left_out_after_ms: Option<u64>,
    /// Every live replica works, however slowly.
    pub keeps_redundancy: bool,
}

/// Several times what an operation takes on healthy replicas, and less than a retransmission or a sync of a slow disk.
const UNHINDERED_MS: u64 = 150;

/// Runs until the faults are over.
pub fn watch(world: &mut World, bound: PauseBound, began: u64) {
    if world.faults.are_over() {
        return;
    }
    let left_out_at = bound.left_out_after_ms.map_or(u64::MAX, |ms| began + ms * MS);
    if let Some((start, what)) = world.workloads.oldest_operation() {
        let waited_ms = (world.now() - start) / MS;
        let longest = "ms of the longest wait";
        world.report.add(longest, waited_ms.saturating_sub(world.report.counted(longest)));
        let allowed_ms = if start >= left_out_at { UNHINDERED_MS } else { bound.longest_wait_ms };
        if waited_ms > allowed_ms {
            world.report.fail(Oracle::Pauses, format!("{what}, begun at {start}, waits for more than {allowed_ms} ms"));
        }
    }
    let suspects = quarantine::suspects(world.cluster.view()).unwrap_or_default();
    let node_of = |suspect: &Suspect| match suspect {
        Suspect::Node(node) => Some(*node),
        Suspect::Disk(disk) => world.cluster.nodes().find(|node| node.has_disk(*disk)).map(|node| node.id),
    };
    if let Some(blamed) =
        suspects.iter().find(|suspect| !node_of(suspect).is_some_and(|node| bound.sick_nodes.contains(&Some(node))))
    {
        world.report.fail(Oracle::Pauses, format!("{blamed:?} is in quarantine, and is no worse than its peers"));
    } else if suspects.is_empty() && world.now() >= left_out_at {
        world.report.fail(Oracle::Pauses, format!("{:?} is sick, and not in quarantine", bound.sick_nodes[0]));
    }
    world.after(LOOK_EVERY, "look at pauses", move |world| watch(world, bound, began));
}
