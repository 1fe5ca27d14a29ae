//! Leases, leadership, sessions and retries across failures.

use super::cut;
use super::rig::{Cluster, live, state_of, until};
use crate::control::Exit;
use crate::mutants::{Mutant, plant};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::namespace::{Credentials, Mutation, NamespaceReply, NewInode, Notice, Query};
use weft_types::limits::{LEASE_MARGIN, NODE_LEASE, SESSION_TTL};
use weft_types::map::NodeState;
use weft_types::time_limits::{check, patience};
use weft_types::{AckMode, ChunkSize, ErrorKind, InodeNumber, RequestNumber, SessionId, VolumeId};

pub(super) fn volume(cluster: &Cluster, replicas: u8) -> VolumeId {
    let name = "vms".to_owned();
    let (chunk_size, ack, pg_count) = (ChunkSize::DEFAULT, AckMode::Memory, 4);
    match cluster.admin(AdminRequest::CreateVolume { name, replicas, chunk_size, ack, pg_count }) {
        AdminReply::Volume(record) => record.id,
        other => panic!("{other:?}"),
    }
}

pub(super) fn session(cluster: &Cluster) -> (SessionId, VolumeId) {
    session_of(cluster, "hv")
}

fn session_of(cluster: &Cluster, host: &str) -> (SessionId, VolumeId) {
    let (volume_name, host, mount_point) = ("vms".to_owned(), host.to_owned(), "/mnt".to_owned());
    match cluster.ask(ControlRequest::OpenSession { volume_name, host, mount_point }) {
        ControlReply::SessionOpened { session, volume, map, .. } => {
            assert!(map.is_live(session));
            (session, volume)
        }
        other => panic!("{other:?}"),
    }
}

pub(super) fn create(session: SessionId, volume: VolumeId, request: u64, name: &str) -> ControlRequest {
    let mutation = Mutation::Create {
        parent: InodeNumber(1),
        name: name.as_bytes().to_vec(),
        new: NewInode::Regular,
        mode: 0o644,
        credentials: Credentials::default(),
        open: false,
    };
    let (request, low_water) = (RequestNumber(request), RequestNumber(1));
    ControlRequest::Mutate { session, request, low_water, volume, mutation }
}

#[test]
fn every_node_gets_the_map_a_lease_and_one_incarnation() {
    let cluster = Cluster::of(3);
    let version = cluster.status().map.version;
    for number in 1..=3 {
        let node = cluster.node(number);
        until("the map reaches the data thread", || {
            node.stand_in.told.lock().unwrap().map.as_ref().is_some_and(|map| map.version >= version)
        });
        until("it has a lease", || node.stand_in.holds_lease());
        assert_eq!(node.stand_in.told.lock().unwrap().incarnation, Some(node.identity().incarnation));
    }
}

#[test]
fn a_killed_leader_is_replaced_and_found_dead_and_a_retried_mutation_gets_its_first_answer() {
    let mut cluster = Cluster::of(3);
    volume(&cluster, 3);
    let (session, volume) = session(&cluster);
    let first = cluster.ask(create(session, volume, 1, "disk.raw"));
    let ControlReply::Namespace(reply) = &first else { panic!("{first:?}") };
    assert!(matches!(**reply, Ok(NamespaceReply::Record(_))), "{reply:?}");

    let leader = cluster.leader();
    cluster.take(leader).kill();
    let killed = Instant::now();
    // Not "already exists": the request is the same one.
    assert_eq!(cluster.ask(create(session, volume, 1, "disk.raw")), first);
    check("the answer of the next leader", killed.elapsed(), Duration::from_secs(30));
    let again = cluster.ask(create(session, volume, 2, "disk.raw"));
    assert_eq!(again, ControlReply::Namespace(Box::new(Err(ErrorKind::Exists))));
    cluster.wait("the dead node is found", |status| state_of(status, leader) == NodeState::Down);
    assert_eq!(live(&cluster.status()), 2);
    let query =
        ControlRequest::Query { volume, query: Query::Lookup { parent: InodeNumber(1), name: b"disk.raw".to_vec() } };
    assert!(matches!(cluster.ask(query), ControlReply::Namespace(reply) if reply.is_ok()));
}

#[test]
fn a_node_that_is_cut_off_loses_its_lease_before_it_is_called_dead_and_comes_back_anew() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let away = (1..=3).find(|number| *number != leader).unwrap();
    until("it has a lease", || cluster.node(away).stand_in.holds_lease());
    let address = cluster.node(away).control();
    cut::isolate(address);
    cluster.wait("it is called dead", |status| {
        let dead = state_of(status, away) == NodeState::Down;
        // Design 4.1: whoever is called dead holds no lease any more.
        assert!(!dead || !cluster.node(away).stand_in.holds_lease());
        dead
    });
    cut::heal(address);
    let node = cluster.take(away);
    let place = node.place.clone();
    assert!(matches!(node.ended(), Exit::Restart(_)));
    cluster.nodes[away as usize - 1] = Some(super::rig::RunningNode::start(&place));
    cluster.wait("it is live again", |status| live(status) == 3);
}

#[test]
fn a_node_that_does_not_apply_the_map_loses_its_lease() {
    let cluster = Cluster::of(3);
    let leader = cluster.leader();
    let lagging = (1..=3).find(|number| *number != leader).unwrap();
    cluster.node(lagging).stand_in.lags.store(true, Ordering::SeqCst);
    volume(&cluster, 3);
    cluster.wait("it is called dead", |status| state_of(status, lagging) == NodeState::Down);
    assert!(!cluster.node(lagging).stand_in.holds_lease());
}

#[test]
fn a_clean_stop_costs_nobody_a_lease() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let stopping = (1..=3).find(|number| *number != leader).unwrap();
    assert_eq!(cluster.take(stopping).stop(), Exit::Stopped);
    assert_eq!(state_of(&cluster.status(), stopping), NodeState::Down);
    // The leader too.
    let place = cluster.place(stopping as u8);
    cluster.nodes[stopping as usize - 1] = Some(super::rig::RunningNode::start(&place));
    cluster.wait("all are live again", |status| live(status) == 3);
    assert_eq!(cluster.take(leader).stop(), Exit::Stopped);
    assert_eq!(state_of(&cluster.status(), leader), NodeState::Down);
}

#[test]
fn the_parent_of_a_killed_leader_surrenders_its_lease_at_once() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let node = cluster.take(leader);
    let incarnation = node.identity().incarnation;
    let place = node.kill();
    let facts = crate::supervisor::WorkerFacts { process_id: 1, node: weft_types::NodeId(leader), incarnation };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, crate::parent::surrender(place, facts)).unwrap();
    assert_eq!(state_of(&cluster.status(), leader), NodeState::Down);
    let AdminReply::TypedEvents(events) = cluster.admin(AdminRequest::Events { after: 0, max: 1000 }) else {
        panic!("no events")
    };
    let of_leader = |end: &str| {
        let mut texts = events.iter().map(|typed| &typed.event.what);
        texts.any(|what| what.starts_with(&format!("node {leader} ")) && what.contains(end))
    };
    assert!(of_leader("gives up its lease") && !of_leader("its lease lapsed"), "{events:?}");
}

#[test]
fn an_evicted_session_is_fenced_for_good_and_others_are_not() {
    let cluster = Cluster::of(1);
    volume(&cluster, 1);
    let (evicted, volume) = session(&cluster);
    let (other, _) = session_of(&cluster, "other");
    assert_eq!(cluster.admin(AdminRequest::EvictSession { session: evicted }), AdminReply::Done);
    cluster.wait("it is off the list", |status| !status.map.is_live(evicted));
    let heartbeat = |session| ControlRequest::SessionHeartbeat { session, low_water: RequestNumber(1) };
    assert_eq!(cluster.ask(heartbeat(evicted)), ControlReply::Refused(ErrorKind::Fenced));
    let refused = cluster.ask(create(evicted, volume, 1, "late"));
    assert!(
        matches!(&refused, ControlReply::Refused(ErrorKind::Fenced))
            || refused == ControlReply::Namespace(Box::new(Err(ErrorKind::Fenced))),
        "{refused:?}"
    );
    assert!(matches!(cluster.ask(heartbeat(other)), ControlReply::SessionAlive { .. }));
    assert_eq!(
        cluster.admin(AdminRequest::EvictSession { session: SessionId(99) }),
        AdminReply::Failed(ErrorKind::NotFound)
    );
}

/// Whoever asks for a size that only another host knows is not kept waiting by a host that knows it no more.
#[test]
fn a_question_for_a_size_ends_when_the_holder_gives_it_up() {
    let cluster = Cluster::of_one();
    let address = cluster.nodes[0].as_ref().unwrap().control();
    // Only the close can end a question then.
    let _held = cut::hold_size_questions(address);
    volume(&cluster, 1);
    let (holder, volume) = session(&cluster);
    let mutate = |number: u64, mutation: Mutation| {
        let (request, low_water) = (RequestNumber(number), RequestNumber(1));
        cluster.ask(ControlRequest::Mutate { session: holder, request, low_water, volume, mutation })
    };
    let created = mutate(
        1,
        Mutation::Create {
            parent: InodeNumber(1),
            name: b"file".to_vec(),
            new: NewInode::Regular,
            mode: 0o644,
            credentials: Credentials::default(),
            open: true,
        },
    );
    let ControlReply::Namespace(reply) = created else { panic!("{created:?}") };
    let Ok(NamespaceReply::Opened { record, size_cap: true, .. }) = *reply else { panic!("{reply:?}") };
    let inode = record.attributes.inode;
    let question = ControlRequest::AskSize { session: holder, volume, inode, holder };
    std::thread::scope(|scope| {
        // A single attempt: a second one would come after the close.
        let asking = scope.spawn(|| super::rig::ask(&cluster.credentials(), address, question.clone()));
        until("the question has reached the holder", || {
            let notices = cluster.ask(ControlRequest::Watch { session: holder, seen: 0, wait_ms: 100 });
            let is_question = |notice: &Notice| matches!(notice, Notice::SizeWanted { .. });
            matches!(notices, ControlReply::Notices { notices, .. } if notices.iter().any(is_question))
        });
        assert_eq!(mutate(2, Mutation::Close { inode }), ControlReply::Namespace(Box::new(Ok(NamespaceReply::Done))));
        assert_eq!(asking.join().unwrap(), Ok(ControlReply::Done));
    });
    // And one that comes too late.
    assert_eq!(cluster.ask(question), ControlReply::Done);
}

/// Its process died without a word, and was started again.
#[test]
fn a_mount_that_came_back_takes_the_place_of_its_former_session() {
    let cluster = Cluster::of_one();
    volume(&cluster, 1);
    let (former, _) = session(&cluster);
    let (beside, _) = session_of(&cluster, "other");
    let (now, _) = session(&cluster);
    let began = Instant::now();
    while cluster.status().map.is_live(former) {
        assert!(began.elapsed() < patience(3 * SESSION_TTL), "the former session stays");
        let low_water = RequestNumber(0);
        assert!(matches!(
            cluster.ask(ControlRequest::SessionHeartbeat { session: now, low_water }),
            ControlReply::SessionAlive { .. }
        ));
        std::thread::sleep(Duration::from_millis(500));
    }
    // Nobody wants anything of the other one, which is as silent.
    let map = cluster.status().map;
    assert!(map.is_live(now) && map.is_live(beside));
}

/// Whether who asks how long a file is hears in time that nobody knows, when its holder has been silent for a session's time.
fn a_silent_holder_is_struck(mutant: Option<Mutant>) -> bool {
    plant(mutant);
    let cluster = Cluster::of_one();
    volume(&cluster, 1);
    let (holder, volume) = session(&cluster);
    let create = Mutation::Create {
        parent: InodeNumber(1),
        name: b"f".to_vec(),
        new: NewInode::Regular,
        mode: 0o644,
        credentials: Credentials::default(),
        open: true,
    };
    let (request, low_water) = (RequestNumber(1), RequestNumber(1));
    let created = cluster.ask(ControlRequest::Mutate { session: holder, request, low_water, volume, mutation: create });
    let ControlReply::Namespace(reply) = created else { panic!("{created:?}") };
    let Ok(NamespaceReply::Opened { record, size_cap: true, .. }) = *reply else { panic!("{reply:?}") };
    let inode = record.attributes.inode;
    std::thread::sleep(SESSION_TTL + LEASE_MARGIN + Duration::from_millis(500));
    let (asker, _) = session_of(&cluster, "other");
    let asked = Instant::now();
    let mut struck = false;
    // What design 4.4 allows a fence: a node's lease, and as much again for a slow machine.
    let limit = if mutant.is_some() { 2 * NODE_LEASE } else { patience(2 * NODE_LEASE) };
    while !struck && asked.elapsed() < limit {
        cluster.ask(ControlRequest::AskSize { session: asker, volume, inode, holder });
        struck = !cluster.status().map.is_live(holder);
    }
    plant(None);
    struck
}

/// A size that only a dead session knows is asked for in vain no longer than a fence takes. Without the hosts: `the_size_that_a_killed_host_knew_is_found_again` has them.
#[test]
fn attack_stat_dead_holder() {
    std::thread::scope(|scope| {
        let planted = scope.spawn(|| a_silent_holder_is_struck(Some(Mutant::WantNothing)));
        assert!(a_silent_holder_is_struck(None), "a silent holder is waited for");
        assert!(!planted.join().unwrap(), "the planted bug goes unnoticed");
    });
}
