//! A replica that leaves a disk and is placed on it again.

use super::queue::{KEY, node_on};
use crate::mutants::{Mutant, plant};
use weft_store::StoreConfig;
use weft_types::map::{ClusterMap, MemberState, VolumeRecord, VolumeState};
use weft_types::{
    AckMode, ChunkSize, ClusterId, DiskId, Epoch, Incarnation, LossGeneration, MapVersion, Member, NodeId, PgRecord,
    SetVersion,
};

/// One group with one replica, on `disk`.
fn map(disk: DiskId, primary: Option<DiskId>) -> ClusterMap {
    let state = MemberState::InSync { lossy: false, behind: false };
    let record = PgRecord {
        pg: KEY.pg,
        epoch: Epoch(1),
        epoch_since: MapVersion(1),
        primary,
        levelled_epoch: Epoch(0),
        set_version: SetVersion(1),
        members: vec![Member { disk, node: NodeId(1), incarnation: Incarnation(1), state }],
        loss_generation: LossGeneration(0),
        min_in_sync: 1,
        replicas: 1,
        pending_move: None,
    };
    let volume = VolumeRecord {
        id: KEY.pg.volume,
        name: "v".to_owned(),
        replicas: 1,
        min_in_sync: 1,
        chunk_size: ChunkSize::new(64 << 10).unwrap(),
        ack: AckMode::Memory,
        pg_count: 1,
        state: VolumeState::Active,
    };
    ClusterMap {
        cluster: ClusterId(1),
        version: MapVersion(1),
        nodes: Vec::new(),
        disks: Vec::new(),
        volumes: vec![volume],
        pgs: vec![record],
        live_sessions: Vec::new(),
        forced: Vec::new(),
        recoveries: Vec::new(),
        listed: Vec::new(),
        authorities: Vec::new(),
    }
}

/// A job of the disk can outlast the replica that asked for it. Its ticket must not match a request of the next one.
#[test]
fn a_replica_that_returns_to_a_disk_reuses_no_ticket() {
    let reuses_tickets = |mutant| {
        plant(mutant);
        let (mut node, _disk) = node_on(&StoreConfig::small());
        node.run.incarnation = Incarnation(1);
        // As primary it saves its promise, which takes a ticket.
        node.machines().take_in(&map(KEY.disk, Some(KEY.disk)));
        let used = node.groups.groups[&KEY].replica.last_ticket();
        assert!(used > 0);
        node.machines().take_in(&map(DiskId(2), None));
        assert!(node.groups.groups.is_empty());
        node.machines().take_in(&map(KEY.disk, None));
        node.groups.groups[&KEY].replica.last_ticket() < used
    };
    assert!(!reuses_tickets(None));
    assert!(reuses_tickets(Some(Mutant::TicketsAnew)), "the planted bug has no effect");
}
