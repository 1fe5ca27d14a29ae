//! Builds the healthy cluster with which every run starts: nodes, a volume and clients.

use crate::cluster::node::{CLUSTER, SimNode, control_address, data_address, process, random_clock};
use crate::cluster::{links, metadata, node, second_network};
use crate::failure::Oracle;
use crate::faults::{disk_space, provisioning};
use crate::oracles::{liveness, periodic};
use crate::plan::file_workloads::Subjects;
use crate::plan::mix::{Mix, SLOW_NETWORK_MS};
use crate::workloads::client;
use crate::workloads::client::SimClient;
use crate::world::{SECOND, World};
use crate::{Options, VOLUME};
use weft_meta::Command;
use weft_meta::command::NewNode;
use weft_meta::records::Balancing;
use weft_proto::provisioning::ProvisioningChange;
use weft_store::{DeviceSpeed, Geometry, StoreConfig};
use weft_types::{AckMode, ChunkSize, FeatureLevel, Incarnation, NodeId};

/// So short that files leave the trash while the faults go on.
const TRASH_SECONDS: u64 = 2;

/// A healthy cluster with a volume and clients.
pub fn build(world: &mut World, options: &Options) {
    let mix = world.mix;
    if mix.slow_message_ms >= SLOW_NETWORK_MS {
        world.mix.slow_message_percent = 0;
    }
    let new_node = |id: u64| NewNode {
        name: format!("n{id}"),
        control_address: control_address(NodeId(id)),
        data_address: data_address(NodeId(id)),
        failure_domain: node::failure_domain(&world.mix, NodeId(id)),
    };
    let (first, others): (_, Vec<_>) = (new_node(1), (2..=mix.nodes).map(new_node).collect());
    metadata::commit(
        world,
        &Command::Bootstrap { cluster: CLUSTER, authority_certificate: vec![1], authority_key: vec![2], node: first },
    );
    for node in others {
        metadata::commit(world, &Command::JoinNode { node, token: None });
    }
    let voters = if mix.nodes >= 5 { 5 } else { 3 };
    world.cluster.set_first_voters((1..=voters).map(NodeId).collect());
    metadata::commit(world, &Command::SetVoters { voters: world.cluster.voters().clone() });
    for id in 1..=mix.nodes {
        let clock = random_clock(world);
        let Mix { segment_bytes, open_chunks, staged_bytes, page_bytes, cuts_above_chunks, .. } = mix;
        let config = StoreConfig {
            segment_bytes,
            open_chunks,
            staged_bytes,
            page_bytes,
            backlog_bytes: mix.backlog_bytes,
            deferred_blocks: mix.deferred_blocks,
            reads_hashes_elsewhere: mix.backlog_bytes > 0,
            owner_never_waits: mix.backlog_bytes > 0,
            cuts_above_chunks,
            direct_blocks: if mix.direct_writes { StoreConfig::small().direct_blocks } else { u16::MAX },
            device_speed: if mix.external_journals { DeviceSpeed::Slow } else { DeviceSpeed::Fast },
            unmeasured_bytes: mix.unmeasured_bytes,
            swept_chunks: 8,
            geometry: Geometry { least_pages_per_chunk: mix.hash_pages_per_chunk, ..StoreConfig::small().geometry },
            ..StoreConfig::small()
        };
        let mut node = SimNode::new(NodeId(id), clock, config, mix.capacity_bytes);
        if mix.external_journals && id % 3 != 0 {
            node.keep_journals_apart(mix.capacity_bytes);
        }
        node.disk.set_cold(mix.cold_disks);
        node.installed = mix.earlier_release.unwrap_or(node.installed);
        if mix.names_apart {
            node.keep_names_apart();
        }
        if options.pretend_to_sync {
            node.disk.pretend_to_sync();
            node.raft_log.pretend_to_sync();
        }
        world.cluster.add_node(node);
        process::start_node(world, NodeId(id));
    }
    links::start(world);
    metadata::start(world);
    periodic::check_cluster(world);
    if mix.snapshots {
        metadata::prune_periodically(world);
    }
    if mix.subjects == Subjects::default() {
        periodic::sample_debts(world);
    } else {
        periodic::check_files(world);
    }
    let registered = |world: &World| {
        let live = world.cluster.map().nodes.iter().filter(|n| n.state == weft_types::map::NodeState::Live).count();
        live as u64 == world.mix.nodes
    };
    world.run(60 * SECOND, registered);
    let Ok(chunk_size) = ChunkSize::new(mix.chunk_bytes) else {
        return world.report.fail(Oracle::Integrity, "no such chunk size".to_owned());
    };
    set_feature_level(world);
    if !mix.balances {
        disable_balancing(world);
    }
    if mix.witness {
        make_witness(world);
    }
    metadata::commit(
        world,
        &Command::CreateVolume {
            name: VOLUME.to_owned(),
            replicas: if mix.witness { 2 } else { 3 },
            chunk_size,
            ack: AckMode::Memory,
            pg_count: mix.groups,
        },
    );
    if mix.trash && mix.earlier_release.is_none() {
        let change = ProvisioningChange::SetTrash { name: VOLUME.to_owned(), keep_seconds: TRASH_SECONDS };
        metadata::commit(world, &Command::Provision(change));
    }
    // The first voters were named before they registered. A real node votes only once it knows its incarnation.
    let all_have_learnt = |world: &World| world.cluster.nodes().all(|node| node.incarnation != Incarnation(0));
    world.run(120 * SECOND, |world| {
        world.cluster.is_fully_replicated() && (!world.mix.name_leases || all_have_learnt(world))
    });
    world.mix.slow_message_percent = mix.slow_message_percent;
    if !world.cluster.is_fully_replicated() {
        let what = liveness::describe(&world.cluster, &world.workloads);
        return world.report.fail(Oracle::Settles, format!("a new cluster does not serve: {what}"));
    }
    if mix.small_disk > 0 {
        disk_space::limit_free_space(world, NodeId(mix.small_disk), mix.small_disk_kib);
        world.cluster.nodes_mut().for_each(|node| node.small = node.fitted.is_some());
        // By then every primary knows the free space.
        world.run(world.now() + 3 * SECOND, |_| false);
    }
    if mix.second_network {
        second_network::probe(world);
    }
    if mix.classes || mix.quotas {
        provisioning::start(world);
    }
    let nodes: Vec<NodeId> = world.cluster.node_ids().collect();
    for index in 0..mix.clients {
        let clock = random_clock(world);
        world.workloads.add_client(SimClient::new(index, clock, mix.threads, &nodes));
        client::start_client(world, index);
    }
}

/// The last node keeps no data.
fn make_witness(world: &mut World) {
    let witness = NodeId(world.mix.nodes);
    let disks = world.cluster.map().disks.iter().filter(|disk| disk.node == witness).map(|disk| disk.id).collect();
    metadata::commit(world, &Command::DrainDisks { disks, drain: true });
}

/// Replicas stay where their groups were created.
fn disable_balancing(world: &mut World) {
    metadata::apply_unlogged(world, Command::SetBalancing(Balancing::Off));
}

/// Sets the level that a real cluster reaches in its first seconds, or the lower one of the seed.
fn set_feature_level(world: &mut World) {
    let known_by = world.cluster.map().nodes.iter().map(|node| (node.id, node.incarnation)).collect();
    let up_to = if world.mix.name_leases { FeatureLevel::KNOWN } else { FeatureLevel::OLDEST_PEER };
    metadata::apply_unlogged(
        world,
        Command::UseFeatures { up_to: world.mix.earlier_release.unwrap_or(up_to), known_by },
    );
}
