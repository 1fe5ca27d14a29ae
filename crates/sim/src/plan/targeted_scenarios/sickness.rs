//! One sick component in a cluster where nothing else goes wrong, with the longest wait that it may cause (design 13).
//!
//! Responsible for: the faults and their bounds. Must not know: how the cluster keeps them.

use crate::cluster::node::RACKS;
use crate::faults::fault::Fault;
use crate::faults::sickness::Sickness;
use crate::oracles::pauses::PauseBound;
use crate::plan::mix::{Mix, draw_mix};
use crate::plan::one_of;
use crate::world::{MS, SECOND};
use weft_store::fault::Random;
use weft_types::NodeId;

/// What a dead node may cost, also when it led the metadata group.
const AS_IF_DEAD_MS: u64 = 5000;
const WITHIN_GUEST_TIMEOUT_MS: u64 = 30_000;
const BEGINS: u64 = 2 * SECOND;
const DISK_US: u64 = 1000;

/// A healthy cluster for so many seconds. Returns one of its nodes, which may be blamed.
fn quiet_cluster(random: &mut Random, mix: &mut Mix, seconds: u64, left_out_after_ms: Option<u64>) -> u64 {
    let nodes = one_of(random, &[3, 3, 5]);
    let node = 1 + random.below(nodes);
    let bound = PauseBound {
        longest_wait_ms: AS_IF_DEAD_MS,
        sick_nodes: [Some(NodeId(node)), None],
        left_out_after_ms,
        keeps_redundancy: false,
    };
    *mix = Mix {
        nodes,
        groups: 4,
        clients: 2,
        threads: 2,
        think_ms: 60,
        disk_us: DISK_US,
        commit_us: 2000,
        resync_bytes_per_second: 64 << 20,
        faulty_ns: seconds * SECOND,
        alone: true,
        registers_only: true,
        pause_bound: Some(bound),
        ..draw_mix(random).calm()
    };
    node
}

fn blame_only(mix: &mut Mix, sick_nodes: [Option<NodeId>; 2]) {
    mix.pause_bound = mix.pause_bound.map(|bound| PauseBound { sick_nodes, ..bound });
}

fn blame_nobody(mix: &mut Mix) {
    blame_only(mix, [None; 2]);
}

/// Until after the faults are over.
const fn whole_run_ms(mix: &Mix) -> u64 {
    mix.faulty_ns / MS
}

pub fn hung_disk(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let node = quiet_cluster(random, mix, 14, Some(9000));
    vec![(BEGINS, Fault::Sick(Sickness::HungDisk { node, ms: whole_run_ms(mix) }))]
}

pub fn slow_disk(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let node = quiet_cluster(random, mix, 45, Some(40_000));
    vec![(BEGINS, Fault::SlowDisk { node, times: one_of(random, &[300, 700]), ms: whole_run_ms(mix) })]
}

pub fn packet_loss(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let node = quiet_cluster(random, mix, 55, Some(50_000));
    let percent = one_of(random, &[10, 20]);
    vec![(BEGINS, Fault::Sick(Sickness::PacketLoss { node, percent, ms: whole_run_ms(mix) }))]
}

pub fn flapping_link(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let node = quiet_cluster(random, mix, 45, None);
    let heal_ms = one_of(random, &[1500, 4000]);
    (0..4).map(|time| (BEGINS + time * 11 * SECOND, Fault::Isolate { node, heal_ms })).collect()
}

/// A client and a node, in one direction or both.
pub fn half_cut_host(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let node = quiet_cluster(random, mix, 20, None);
    blame_nobody(mix);
    let (client, ms) = (0, whole_run_ms(mix));
    let fault = match random.below(3) {
        0 => Fault::Sick(Sickness::AnswersLost { node, client, ms }),
        way => Fault::ClientPartition { client, node, both: way == 1, heal_ms: ms },
    };
    vec![(BEGINS, fault)]
}

/// Two nodes, in one direction or both. Nobody can tell which of them is at fault.
pub fn half_cut_nodes(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let from = quiet_cluster(random, mix, 20, None);
    let to = 1 + (from + random.below(mix.nodes - 1)) % mix.nodes;
    blame_only(mix, [from, to].map(|node| Some(NodeId(node))));
    vec![(BEGINS, Fault::Partition { from, to, both: random.chance(50), heal_ms: whole_run_ms(mix) })]
}

pub fn lost_rack(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    quiet_cluster(random, mix, 12, None);
    blame_nobody(mix);
    (mix.nodes, mix.racks) = (2 * RACKS, true);
    vec![(BEGINS, Fault::Sick(Sickness::RackLost { rack: random.below(RACKS), back_ms: whole_run_ms(mix) }))]
}

/// A disk fails, and a disk that may take its replicas is nearly full.
pub fn rebuild_beside_full_disk(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    quiet_cluster(random, mix, 15, None);
    blame_nobody(mix);
    mix.nodes = 4;
    let node = 1 + random.below(mix.nodes);
    let nearly_full = Fault::Fit { node: 1 + node % mix.nodes, room_kib: one_of(random, &[1024, 2048]) };
    vec![(BEGINS, nearly_full), (2 * BEGINS, Fault::FailSync { node })]
}

/// Hard disks everywhere, or a cluster with more load than its disks can take.
pub fn all_disks_slow(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    quiet_cluster(random, mix, 35, None);
    blame_nobody(mix);
    let (times, ms) = (one_of(random, &[100, 400]), whole_run_ms(mix));
    (1..=mix.nodes).map(|node| (BEGINS, Fault::SlowDisk { node, times, ms })).collect()
}

/// An overloaded switch.
pub fn all_links_lossy(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    quiet_cluster(random, mix, 40, None);
    blame_nobody(mix);
    let ms = whole_run_ms(mix);
    (1..=mix.nodes).map(|node| (BEGINS, Fault::Sick(Sickness::PacketLoss { node, percent: 5, ms }))).collect()
}

fn keep_redundancy(mix: &mut Mix, longest_wait_ms: u64) {
    mix.pause_bound = mix.pause_bound.map(|bound| PauseBound { longest_wait_ms, keeps_redundancy: true, ..bound });
}

/// Two nodes and a witness. Guests wait for the slow disk, and a change of the primary takes several of its syncs.
pub fn slower_of_two(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let node = 1 + quiet_cluster(random, mix, 45, None) % 2;
    (mix.nodes, mix.witness) = (3, true);
    blame_only(mix, [Some(NodeId(node)), None]);
    keep_redundancy(mix, WITHIN_GUEST_TIMEOUT_MS);
    vec![(BEGINS, Fault::SlowDisk { node, times: one_of(random, &[500, 1500]), ms: whole_run_ms(mix) })]
}

/// One node of three is dead when the primaries leave a disk that stalls, whose replicas fall behind in peering.
pub fn slow_beside_dead(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let node = 1 + quiet_cluster(random, mix, 22, None) % 3;
    mix.nodes = 3;
    blame_only(mix, [Some(NodeId(node)), None]);
    keep_redundancy(mix, WITHIN_GUEST_TIMEOUT_MS);
    let ms = whole_run_ms(mix);
    vec![
        (BEGINS, Fault::PowerCut { node: 1 + node % 3, back_ms: ms }),
        (4 * BEGINS, Fault::Sick(Sickness::HungDisk { node, ms: 8000 })),
    ]
}

/// Every node gets the processor only in bursts, and one of them now and then too late for its lease.
pub fn all_nodes_starved(random: &mut Random, mix: &mut Mix) -> Vec<(u64, Fault)> {
    let unlucky = quiet_cluster(random, mix, 90, None);
    blame_nobody(mix);
    keep_redundancy(mix, WITHIN_GUEST_TIMEOUT_MS);
    // Leaders that changed with each pause would never gather evidence against a node.
    mix.leader_endures_ms = 2000;
    let mut faults = Vec::new();
    for node in 1..=mix.nodes {
        let (mut at, mut next_long) = (BEGINS + random.below(SECOND), 15 * SECOND);
        while at < mix.faulty_ns {
            let is_long = node == unlucky && at >= next_long;
            next_long += if is_long { 15 * SECOND } else { 0 };
            let ms = if is_long { 4000 + random.below(2000) } else { 150 + random.below(250) };
            faults.push((at, Fault::Pause { node, ms }));
            at += (ms + 100 + random.below(500)) * MS;
        }
    }
    faults
}
