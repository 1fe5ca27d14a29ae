//! A node whose machine sleeps wakes without its lease (design 4.1).

use super::queue::{KEY, Sender, node_on};
use crate::bridge::{BRIDGE_CAPACITY, ToControl};
use crate::data::answers::Answer;
use crate::data::control_link::ControlLink;
use crate::data::host::Host;
use crate::data::node::DataNode;
use crate::data::requests::request::{Request, Speaker};
use crate::lone_metadata::LoneMetadata;
use crate::mutants::{Mutant, plant, planted};
use bytes::Bytes;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use weft_meta::Command;
use weft_proto::data::{Contents, DataRequest, ReadRequest};
use weft_store::StoreConfig;
use weft_types::limits::NODE_LEASE;
use weft_types::{BLOCK_SIZE, ChunkId, ChunkIndex, ObjectId, SessionId, SessionOwner};

/// More than a group of one member needs to begin serving, or to answer.
pub(super) const TURNS: usize = 10;

pub(super) fn turn(node: &mut DataNode<Sender>) {
    node.host.jobs.take().into_iter().for_each(|job| node.complete(job()));
    node.tick();
    node.settle();
}

/// It leads the only group, under a lease that has just begun.
pub(super) fn serving(metadata: &mut LoneMetadata) -> DataNode<Sender> {
    let (mut node, _disk) = node_on(&StoreConfig::small());
    let (to_control, mut from_data) = mpsc::channel(BRIDGE_CAPACITY);
    *node.machines().control = ControlLink::new(to_control, Default::default(), Vec::new());
    let map = metadata.map();
    node.registered(map.nodes[0].incarnation, map.version);
    node.lease_granted(node.host.now() + NODE_LEASE, map.version);
    for _ in 0..TURNS {
        node.apply(&metadata.map());
        turn(&mut node);
        while let Ok(message) = from_data.try_recv() {
            if let ToControl::ChangeSet(request) = message {
                metadata.command(Command::ChangeSet(request));
            }
        }
    }
    node
}

/// A real node has its clock from the kernel, so the bug of a wrong clock is planted here, as it is in the simulator.
fn suspend(host: &Sender, time: Duration) {
    if !planted(Mutant::ClockStopsInSleep) {
        host.pass(time);
    }
}

fn serves_a_read(node: &mut DataNode<Sender>, session: SessionId) -> bool {
    let read = DataRequest::Read(ReadRequest {
        pg: KEY.pg,
        map_version: node.map.version(),
        session,
        chunk: ChunkId { object: ObjectId(1), index: ChunkIndex(0) },
        offset_bytes: 0,
        length_bytes: BLOCK_SIZE as u32,
        contents: Contents::Any,
    });
    let (answer, mut answered) = oneshot::channel();
    let request = Request::new(read, Bytes::new(), Answer::Local(answer), Speaker::Client(SessionOwner(1)));
    let (mut rooms, _) = node.rooms();
    rooms.requests.admit(&mut rooms.machines, request);
    (0..TURNS).for_each(|_| turn(node));
    answered.try_recv().is_ok_and(|(result, _)| result.is_ok())
}

/// The leader has waited the lease out, so it counts the fence as complete although this node never heard of it.
#[test]
fn a_node_that_slept_through_its_lease_does_not_serve_a_session_that_was_fenced_meanwhile() {
    let is_served = |mutant| {
        plant(mutant);
        let mut metadata = LoneMetadata::new();
        let session = metadata.open_session();
        let mut node = serving(&mut metadata);
        assert!(serves_a_read(&mut node, session), "it does not serve at all");
        metadata.command(Command::StrikeSession { session });
        assert!(!metadata.map().is_live(session));
        suspend(&node.host, 2 * NODE_LEASE);
        plant(None);
        serves_a_read(&mut node, session)
    };
    assert!(!is_served(None));
    assert!(is_served(Some(Mutant::ClockStopsInSleep)), "the planted bug has no effect");
}
