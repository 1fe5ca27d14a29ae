//! What one shard of a node does for the others (decision 0058).

use super::cluster::CLUSTER;
use super::queue::{KEY, Queue, node_on};
use crate::data::answers::Answer;
use crate::data::host::Host;
use crate::data::requests::request::{Request, Speaker};
use crate::data::rights::applied_map::AppliedMap;
use crate::data::rights::run::Stage;
use crate::lone_metadata::LoneMetadata;
use crate::mutants::{Mutant, plant};
use bytes::Bytes;
use std::task::{Context, Waker};
use tokio::sync::oneshot;
use weft_meta::{MemoryView, read};
use weft_proto::data::{DataReply, DataRequest, FlushRequest};
use weft_store::StoreConfig;
use weft_transport::PeerIdentity;
use weft_transport::identity::PeerName;
use weft_types::shard::ShardFacts;
use weft_types::{DiskId, SessionId, SessionOwner, ShardIndex};

fn owner(name: &str) -> SessionOwner {
    PeerIdentity::client(CLUSTER, PeerName::new(name).unwrap()).session_owner()
}

/// Whether a request in the name of alice's session goes on to the sibling, which believes this shard.
fn is_forwarded(speaker: &str, mutant: Option<Mutant>) -> bool {
    plant(mutant);
    let (mut node, _disk) = node_on(&StoreConfig::small());
    let session = SessionId(7);
    (node.settings.shards, node.run.stage) = (2, Stage::Running);
    node.map.led_by_siblings.insert(KEY.pg, DiskId(9));
    node.map.owners.insert(session, owner("alice"));
    let flush = DataRequest::Flush(FlushRequest { session, map_version: node.map.version(), pgs: vec![KEY.pg] });
    let request =
        Request::new(flush, Bytes::new(), Answer::Local(oneshot::channel().0), Speaker::Client(owner(speaker)));
    let (mut rooms, _) = node.rooms();
    rooms.requests.admit(&mut rooms.machines, request);
    plant(None);
    node.counters.requests_forwarded == 1
}

#[test]
fn a_node_relays_only_for_a_session_whose_owner_it_knows() {
    let is_relayed = |owner_is_known: bool, mutant| {
        plant(mutant);
        let (mut node, _disk) = node_on(&StoreConfig::small());
        let session = SessionId(7);
        (node.settings.shards, node.run.stage) = (2, Stage::Running);
        node.map.led_by_siblings.insert(KEY.pg, DiskId(9));
        node.map.owners.extend(owner_is_known.then(|| (session, owner("bob"))));
        let flush = DataRequest::Flush(FlushRequest { session, map_version: node.map.version(), pgs: vec![KEY.pg] });
        let (relay, answer) = (DataRequest::Relay(Box::new(flush)), Answer::Local(oneshot::channel().0));
        let (mut rooms, _) = node.rooms();
        rooms
            .requests
            .admit(&mut rooms.machines, Request::new(relay, Bytes::new(), answer, Speaker::Client(owner("bob"))));
        plant(None);
        node.counters.requests_forwarded == 1
    };
    assert!(is_relayed(true, None) && !is_relayed(false, None));
    assert!(is_relayed(false, Some(Mutant::RelayUnknownSession)), "the planted bug has no effect");
}

#[test]
fn a_shard_forwards_only_for_the_owner_of_a_session() {
    assert!(is_forwarded("alice", None) && !is_forwarded("bob", None));
    assert!(is_forwarded("bob", Some(Mutant::ForwardForAnySession)), "the planted bug has no effect");
}

#[test]
fn the_shards_of_a_node_together_take_no_more_of_a_journal_than_one_would() {
    let together_bytes = |shards: u8, mutant| {
        plant(mutant);
        let (mut node, _disk) = node_on(&StoreConfig::small());
        node.settings.shards = shards;
        let (rooms, _) = node.rooms();
        rooms.requests.limit_clients(&rooms.machines, &read::cluster_map(&MemoryView::new(), None).unwrap());
        plant(None);
        rooms.requests.room_for_large_requests() * usize::from(shards)
    };
    assert!((1..=together_bytes(1, None)).contains(&together_bytes(4, None)));
    assert!(
        together_bytes(4, Some(Mutant::JournalPartPerShard)) > together_bytes(1, None),
        "the planted bug has no effect"
    );
}

#[test]
fn a_group_whose_shard_does_not_answer_is_not_called_flushed() {
    let is_called_flushed = |mutant| {
        plant(mutant);
        let (mut node, _disk) = node_on(&StoreConfig::small());
        let mut metadata = LoneMetadata::new();
        let session = metadata.open_session();
        (node.settings.shards, node.run.stage) = (2, Stage::Running);
        node.map = AppliedMap::of(&metadata.map(), node.settings.node, |_| false);
        // No call of this host is ever answered.
        let sibling = ShardFacts { index: ShardIndex(1), count: 2, disks: vec![KEY.disk] };
        node.peers.opened(node.settings.node, sibling, Queue::default(), node.host.now());

        let flush = DataRequest::Flush(FlushRequest { session, map_version: node.map.version(), pgs: vec![KEY.pg] });
        let (answer, mut answered) = oneshot::channel();
        let request = Request::new(flush, Bytes::new(), Answer::Local(answer), Speaker::Client(SessionOwner(1)));
        let (mut rooms, _) = node.rooms();
        rooms.requests.admit(&mut rooms.machines, request);
        for mut task in node.host.tasks.take() {
            assert!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready());
        }
        plant(None);
        let Ok((Ok(DataReply::Flushed(groups)), _)) = answered.try_recv() else { panic!("the flush is not answered") };
        groups[0].1.is_ok()
    };
    assert!(!is_called_flushed(None));
    assert!(is_called_flushed(Some(Mutant::FlushOnlyHere)), "the planted bug has no effect");
}
