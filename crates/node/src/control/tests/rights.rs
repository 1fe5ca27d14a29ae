//! Who may ask for what, at both ports: tried request by request, and written down as the table in `docs/internals/PROTOCOL.md`.

use crate::control::access::authorization::{Caller, may_ask, raft_peer, shown_to};
use crate::data::rights::doors::Doors;
use crate::known::is_trusted;
use crate::mutants::{Mutant, plant};
use weft_proto::admin::{AdminReply, AdminRequest, ClusterStatus};
use weft_proto::control::{ControlRequest, RegisterNode, ToldSize};
use weft_proto::data::{Contents, DataRequest, DiscardRequest, ReadRequest};
use weft_proto::names::{LeasedRequest, NamesVersion, Tenant};
use weft_proto::namespace::{Mutation, Query};
use weft_transport::PeerIdentity;
use weft_transport::identity::PeerName;
use weft_types::FeatureLevel;
use weft_types::access::{Access, ListedKey, ListedMember, Rights, VolumeRight};
use weft_types::map::{ClusterMap, VolumeRecord, VolumeState};
use weft_types::{
    AckMode, AuthorityId, ChunkId, ChunkIndex, ChunkSize, ClusterId, Incarnation, InodeNumber, KeyId, MapVersion,
    NodeId, ObjectId, OperationId, Origin, PgId, RequestNumber, SessionId, StartId, TruncateGeneration, VolumeId,
};

const CLUSTER: ClusterId = ClusterId(1);
/// Volumes that a limited client may write, read, and not use.
const VOLUMES: [(VolumeId, &str); 3] = [(VolumeId(1), "vms"), (VolumeId(2), "iso"), (VolumeId(3), "db")];
const SESSION: SessionId = SessionId(1);

fn caller(identity: PeerIdentity, key: u128) -> Caller {
    Caller { identity, keys: vec![KeyId(key)], address: None, features: FeatureLevel::KNOWN }
}

fn client(name: &str, key: u128) -> Caller {
    caller(PeerIdentity::client(CLUSTER, PeerName::new(name).unwrap()), key)
}

/// Node 1, or somebody who has a certificate that says so.
fn node(key: u128) -> Caller {
    caller(PeerIdentity::node(CLUSTER, NodeId(1)), key)
}

fn map() -> ClusterMap {
    let right = |volume: &str, access| VolumeRight { volume: volume.to_owned(), access, root_squash: false };
    let rights = Rights::Volumes(vec![right("vms", Access::Write), right("iso", Access::Read)]);
    let list = |caller: &Caller, keys| ListedMember { member: caller.identity.session_owner(), keys };
    let (limited, node) = (client("limited", 5), node(1));
    let mut listed = vec![
        list(&limited, vec![ListedKey { key: limited.key(), rights }]),
        list(&client("revoked", 6), Vec::new()),
        list(&node, vec![ListedKey { key: node.key(), rights: Rights::Everything }]),
    ];
    listed.sort_by_key(|member| member.member);
    let volume = |(id, name): (VolumeId, &str)| VolumeRecord {
        id,
        name: name.to_owned(),
        replicas: 3,
        min_in_sync: 2,
        chunk_size: ChunkSize::DEFAULT,
        ack: AckMode::Memory,
        pg_count: 1,
        state: VolumeState::Active,
    };
    ClusterMap {
        cluster: CLUSTER,
        version: MapVersion(1),
        nodes: Vec::new(),
        disks: Vec::new(),
        volumes: VOLUMES.map(volume).to_vec(),
        pgs: Vec::new(),
        live_sessions: Vec::new(),
        forced: Vec::new(),
        recoveries: Vec::new(),
        listed,
        authorities: Vec::new(),
    }
}

enum Asked {
    Control(ControlRequest),
    Data(DataRequest),
    Raft,
    Replication,
}

/// Each kind of request, for a volume.
fn requests((volume, name): (VolumeId, &str)) -> Vec<(&'static str, Asked)> {
    let inode = InodeNumber(1);
    let mutate = |mutation| ControlRequest::Mutate {
        session: SESSION,
        request: RequestNumber(1),
        low_water: RequestNumber(0),
        volume,
        mutation,
    };
    let told = ToldSize { object: ObjectId(1), generation: TruncateGeneration(0), size_bytes: 0, written: None };
    let address = ([127, 0, 0, 1], 1).into();
    let register = RegisterNode {
        node: NodeId(1),
        start: StartId::default(),
        previous: Incarnation(0),
        control_address: address,
        data_address: address,
        disks: Vec::new(),
    };
    let pg = PgId { volume, index: 0 };
    let chunk = ChunkId { object: ObjectId(1), index: ChunkIndex(0) };
    let map_version = MapVersion(1);
    let read = ReadRequest {
        pg,
        map_version,
        session: SESSION,
        chunk,
        offset_bytes: 0,
        length_bytes: 1,
        contents: Contents::Of(TruncateGeneration(0)),
    };
    let discard = DiscardRequest {
        pg,
        map_version,
        origin: Origin { session: SESSION, operation: OperationId(1), low_water: OperationId(0) },
        chunk,
        offset_bytes: 0,
        length_bytes: 1,
        generation: TruncateGeneration(0),
        ack: AckMode::Memory,
    };
    let (host, mount_point) = (String::new(), String::new());
    let session = ControlRequest::SessionHeartbeat { session: SESSION, low_water: RequestNumber(0) };
    let admin = |request| Asked::Control(ControlRequest::Admin(request));
    vec![
        (
            "mount the volume",
            Asked::Control(ControlRequest::OpenSession { volume_name: name.to_owned(), host, mount_point }),
        ),
        ("go on with an own session", Asked::Control(session)),
        (
            "follow the volume's map",
            Asked::Control(ControlRequest::GetMap { volume: Some(volume), have: map_version, wait_ms: 0 }),
        ),
        (
            "look up names, attributes, sizes, locks",
            Asked::Control(ControlRequest::Query { volume, query: Query::Attributes { inode } }),
        ),
        ("open a file to read it", Asked::Control(mutate(Mutation::Open { inode, write: false, truncate: false }))),
        ("open a file to write it", Asked::Control(mutate(Mutation::Open { inode, write: true, truncate: false }))),
        ("change names and attributes", Asked::Control(mutate(Mutation::RemoveXattr { inode, name: Vec::new() }))),
        ("make a file longer", Asked::Control(ControlRequest::TellGrowth { session: SESSION, volume, inode, told })),
        ("read data (data port)", Asked::Data(DataRequest::Read(read))),
        ("write data (data port)", Asked::Data(DataRequest::Discard(discard))),
        ("see nodes, disks, its volumes", admin(AdminRequest::ClusterStatus)),
        (
            "follow the whole map",
            Asked::Control(ControlRequest::GetMap { volume: None, have: map_version, wait_ms: 0 }),
        ),
        ("administer: volumes, tokens, identities, nodes", admin(AdminRequest::DeleteVolume { name: name.to_owned() })),
        ("see what nodes do in the background", admin(AdminRequest::BackgroundWork)),
        ("speak for node 1", Asked::Control(ControlRequest::RegisterNode(register))),
        ("take part in the metadata group", Asked::Raft),
        ("take part in a volume's groups (data port)", Asked::Replication),
    ]
}

fn may(caller: &Caller, asked: &Asked, map: &ClusterMap) -> bool {
    match asked {
        Asked::Control(request) => may_ask(caller, request, map).is_ok(),
        Asked::Data(request) if caller.identity.as_node().is_none() => {
            Doors::of(map).admit(caller.identity.session_owner(), &caller.keys, request).is_ok()
        }
        Asked::Raft => raft_peer(caller, map).is_ok(),
        Asked::Data(_) | Asked::Replication => caller
            .identity
            .as_node()
            .is_some_and(|node| !Doors::of(map).is_shut_to(node, caller.identity.session_owner(), &caller.keys)),
    }
}

fn table() -> Vec<String> {
    let map = map();
    let limited = client("limited", 5);
    let columns = [
        ("node 1", node(1), VOLUMES[2]),
        ("node 1 by another key", node(9), VOLUMES[2]),
        ("administrator", caller(PeerIdentity::admin(CLUSTER, PeerName::new("root").unwrap()), 2), VOLUMES[2]),
        ("client", client("hv", 3), VOLUMES[2]),
        ("its token names the volume", limited.clone(), VOLUMES[0]),
        ("names it for reading", limited.clone(), VOLUMES[1]),
        ("names others", limited, VOLUMES[2]),
        ("revoked, or unused for a year", client("revoked", 6), VOLUMES[0]),
    ];
    let heads: Vec<&str> = columns.iter().map(|(head, ..)| *head).collect();
    let mut rows = vec![format!("| request | {} |", heads.join(" | ")), format!("|---|{}", "---|".repeat(heads.len()))];
    for (index, (name, _)) in requests(VOLUMES[0]).into_iter().enumerate() {
        let cells = columns.iter().map(|(_, caller, volume)| {
            let (_, asked) = requests(*volume).swap_remove(index);
            if may(caller, &asked, &map) { "yes" } else { "–" }
        });
        rows.push(format!("| {name} | {} |", cells.collect::<Vec<_>>().join(" | ")));
    }
    rows
}

#[test]
fn the_table_in_the_protocol_says_who_may_ask_for_what() {
    let document =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/internals/PROTOCOL.md")).unwrap();
    let table = table().join("\n");
    assert!(document.contains(&table), "docs/internals/PROTOCOL.md has to hold this table:\n{table}");
}

#[test]
fn each_planted_bug_opens_a_door_that_is_shut() {
    let sound = table();
    for bug in [Mutant::AnyKey, Mutant::AnyVolume] {
        plant(Some(bug));
        let open = table();
        plant(None);
        assert_ne!(sound, open, "{bug:?} has no effect");
    }
}

#[test]
fn a_certificate_of_a_former_authority_opens_nothing_unless_that_bug_is_planted() {
    let (former, other, signing) = (AuthorityId::of(b"former"), AuthorityId::of(b"other"), AuthorityId::of(b"signing"));
    let trusted = || [former, other, signing].map(|issuer| is_trusted(&[signing, other], issuer));
    assert_eq!(trusted(), [false, true, true]);
    assert!(is_trusted(&[], former), "a map of before there were lists");
    plant(Some(Mutant::AnyAuthority));
    let open = trusted();
    plant(None);
    assert_eq!(open, [true; 3], "the planted bug has no effect");
}

#[test]
fn a_client_hears_of_no_volume_that_is_not_its_own_nor_of_other_clients() {
    let map = map();
    let status = ClusterStatus {
        map: map.clone(),
        leader: None,
        answering: NodeId(1),
        last_heartbeat_ms: Vec::new(),
        free_bytes: Vec::new(),
    };
    let seen = |caller: &Caller| match shown_to(caller, &map, AdminReply::Cluster(Box::new(status.clone()))) {
        AdminReply::Cluster(status) => (status.map.volumes.len(), status.map.listed.len()),
        other => panic!("{other:?}"),
    };
    assert_eq!(seen(&client("limited", 5)), (2, 0));
    assert_eq!(seen(&client("hv", 3)), (3, 0));
    assert_eq!(seen(&caller(PeerIdentity::admin(CLUSTER, PeerName::new("root").unwrap()), 2)), (3, 3));
}

#[test]
fn who_wants_a_lease_on_names_has_no_more_rights() {
    let (tenant, inode) = (Tenant { session: SESSION, heard: NamesVersion::default() }, InodeNumber(1));
    let may = |request: LeasedRequest| {
        VOLUMES.map(|(volume, _)| {
            may_ask(&client("limited", 5), &ControlRequest::Leased { tenant, volume, request: request.clone() }, &map())
                .is_ok()
        })
    };
    assert_eq!(may(LeasedRequest::Query(Query::Attributes { inode })), [true, true, false]);
    let (request, mutation) = (RequestNumber(1), Mutation::Open { inode, write: true, truncate: false });
    assert_eq!(may(LeasedRequest::Mutate { request, low_water: request, mutation }), [true, false, false]);
}

#[test]
fn only_a_node_asks_on_behalf_of_others() {
    let request = ControlRequest::OnBehalf {
        identity: "admin".to_owned(),
        keys: Vec::new(),
        address: None,
        features: FeatureLevel::KNOWN,
        request: Box::new(ControlRequest::Admin(AdminRequest::ListSessions)),
    };
    let is_allowed = |caller: &Caller| may_ask(caller, &request, &map()).is_ok();
    assert!(is_allowed(&node(1)) && !is_allowed(&client("hv", 2)));
    plant(Some(Mutant::AnybodyOnBehalf));
    assert!(is_allowed(&client("hv", 2)), "the planted bug has no effect");
    plant(None);
}

#[test]
fn a_host_sees_the_sessions_of_its_volumes_and_evicts_only_where_it_may_write() {
    let may = |request| may_ask(&client("limited", 5), &request, &map()).is_ok();
    let sees = VOLUMES.map(|(volume, _)| may(ControlRequest::SessionLives { volume: Some(volume) }));
    let evict = |volume| ControlRequest::EvictSilent { session: SESSION, volume, other: SessionId(2), silent_ms: 0 };
    assert_eq!((sees, VOLUMES.map(|(volume, _)| may(evict(volume)))), ([true, true, false], [true, false, false]));
    assert!(!may(ControlRequest::SessionLives { volume: None }));
    let spare = |volume| ControlRequest::SpareSilent { session: SESSION, volume, other: SessionId(2) };
    assert_eq!(VOLUMES.map(|(volume, _)| may(spare(volume))), [true, false, false]);
    assert!(!may(ControlRequest::FencedMounts));
}

#[test]
fn a_process_reports_only_its_own_program() {
    use weft_proto::programs::{Process, Program};
    let running = |process| ControlRequest::Running { process, program: Program::knowing(FeatureLevel::KNOWN) };
    let may = |caller: &Caller, process| may_ask(caller, &running(process), &map()).is_ok();
    let (of_node, on_host) = (Process::MonitorOf(NodeId(1)), Process::MonitorOn("hv".to_owned()));
    assert!(may(&node(1), of_node.clone()) && !may(&node(2), of_node.clone()));
    assert!(!may(&client("hv", 2), of_node) && !may(&client("hv", 2), on_host));
    // The dispatcher refuses a request for the session of another member.
    assert_eq!(running(Process::Session(SESSION)).session(), Some(SESSION));
}
