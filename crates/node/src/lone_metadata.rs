//! For tests that play the metadata group step by step: the real state machine, with one node, one disk and a volume of one group.

use std::sync::Arc;
use weft_meta::command::NewNode;
use weft_meta::namespace::cached::NameChange;
use weft_meta::{Command, CommandReply, MemoryView, Stamped, apply, read};
use weft_proto::control::{RegisterDisk, RegisterNode};
use weft_types::map::ClusterMap;
use weft_types::{
    AckMode, ChunkSize, ClusterId, DiskId, FeatureLevel, Incarnation, NodeId, SessionId, SessionOwner, StartId,
    Timestamp,
};

const VOLUME: &str = "vms";

pub(crate) struct LoneMetadata {
    pub(crate) view: MemoryView,
}

impl LoneMetadata {
    pub(crate) fn new() -> Self {
        let (node, address) = (NodeId(1), ([127, 0, 0, 1], 1).into());
        let first =
            NewNode { name: "n".into(), control_address: address, data_address: address, failure_domain: vec![] };
        let chunk_size = ChunkSize::new(64 << 10).unwrap();
        let mut metadata = Self { view: MemoryView::new() };
        for command in [
            Command::Bootstrap {
                cluster: ClusterId(1),
                authority_certificate: vec![1],
                authority_key: vec![2],
                node: first,
            },
            Command::UseFeatures { up_to: FeatureLevel::KNOWN, known_by: vec![(node, Incarnation(0))] },
            Command::RegisterNode(RegisterNode {
                node,
                start: StartId(1),
                previous: Incarnation(0),
                control_address: address,
                data_address: address,
                disks: vec![RegisterDisk { disk: DiskId(1), capacity_bytes: 100 << 30, proof: None }],
            }),
            Command::CreateVolume { name: VOLUME.into(), replicas: 1, chunk_size, ack: AckMode::Memory, pg_count: 1 },
        ] {
            let (reply, _) = metadata.command(command);
            assert!(!matches!(reply, CommandReply::Refused(_)), "{reply:?}");
        }
        metadata
    }

    pub(crate) fn command(&mut self, command: Command) -> (CommandReply, Vec<NameChange>) {
        let applied = apply(&self.view, &Stamped { at: Timestamp::default(), command }).unwrap();
        self.view.write(applied.batch);
        (applied.reply, applied.names)
    }

    pub(crate) fn open_session(&mut self) -> SessionId {
        let (volume_name, host, mount_point) = (VOLUME.into(), "host".into(), "/mnt".into());
        match self.command(Command::OpenSession { owner: SessionOwner(1), volume_name, host, mount_point }).0 {
            CommandReply::SessionOpened { session, .. } => session,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn map(&self) -> Arc<ClusterMap> {
        Arc::new(read::cluster_map(&self.view, None).unwrap())
    }
}
