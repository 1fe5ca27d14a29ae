//! Joining, tokens, and what is refused.

use super::rig::{Cluster, RunningNode, ask, until};
use crate::control::Exit;
use crate::identity::NodeIdentity;
use crate::mutants::{Mutant, plant};
use crate::setup::{self, SetupError};
use std::fs;
use std::time::Duration;
use weft_proto::admin::{AdminReply, AdminRequest, TokenRole};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_transport::identity::PeerName;
use weft_transport::join::JoinAs;
use weft_transport::token::Token;
use weft_transport::{Credentials, PeerIdentity};
use weft_types::ErrorKind;
use weft_types::map::NodeState;
use weft_types::time_limits::patience;

fn join_client(cluster: &Cluster, token: &str) -> Result<Credentials, String> {
    let token: Token = token.parse().unwrap();
    let who = JoinAs { name: "hv-1".to_owned(), ..JoinAs::default() };
    let ip = cluster.node(1).place.config.listen;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let joined = tokio::task::LocalSet::new().block_on(&runtime, weft_transport::join::join(ip, &token, &who));
    joined.map(|joined| joined.credentials).map_err(|error| error.to_string())
}

#[test]
fn a_token_admits_once_and_only_for_its_role_and_a_refused_join_leaves_nothing_behind() {
    let cluster = Cluster::of_one();
    let token = cluster.token(TokenRole::Client);
    let credentials = join_client(&cluster, &token).unwrap();
    // The name is the token's, whatever the joining process calls itself.
    let expected = PeerIdentity::client(credentials.identity().cluster, PeerName::new("test").unwrap());
    assert_eq!(credentials.identity(), &expected);
    let why = join_client(&cluster, &token).unwrap_err();
    assert!(why.contains("used"), "{why}");

    let place = cluster.place(2);
    let why = setup::join(&place, &cluster.token(TokenRole::Client)).unwrap_err();
    assert!(matches!(why, SetupError::Join(_)), "{why}");
    assert!(why.to_string().ends_with("nothing was changed"), "{why}");
    // So the next try goes through.
    setup::join(&place, &cluster.token(TokenRole::Node)).unwrap();
    let why = setup::join(&place, &cluster.token(TokenRole::Node)).unwrap_err();
    assert!(matches!(why, SetupError::AlreadyMember { .. }), "{why}");
}

#[test]
fn the_disks_of_a_new_cluster_and_of_a_node_that_joins_it_have_format_5_from_the_start() {
    let cluster = Cluster::of_one();
    let all = ("features_used".to_owned(), u64::from(weft_types::FeatureLevel::KNOWN.0));
    until(
        "the cluster uses all features",
        || matches!(cluster.admin(AdminRequest::NodeReport), AdminReply::Node(report) if report.counters.contains(&all)),
    );
    let [first, joining] = [3, 2].map(|number| {
        let mut place = cluster.place(number);
        (place.config.disks, place.config.journal_mib) = (vec!["disk".into()], 64);
        place
    });
    setup::initialise(&first, |_| Ok(())).unwrap();
    setup::join(&joining, &cluster.token(TokenRole::Node)).unwrap();
    let disks = first.disks().chain(joining.disks());
    assert_eq!(Vec::from_iter(disks.map(|disk| disk.join("hashes").exists())), [true, true]);
}

#[test]
fn a_revoked_token_and_a_mistyped_one_admit_nobody() {
    let cluster = Cluster::of_one();
    let request = AdminRequest::CreateToken { role: TokenRole::Client, valid_seconds: 60, name: "x".to_owned() };
    let AdminReply::Token { text, id } = cluster.admin(request) else { panic!() };
    assert_eq!(cluster.admin(AdminRequest::RevokeToken { id }), AdminReply::Done);
    assert!(join_client(&cluster, &text).is_err());
    let why = setup::join(&cluster.place(2), "weft-nonsense").unwrap_err();
    assert!(matches!(why, SetupError::Token(_)), "{why}");
    assert!(!cluster.place(2).layout.identity().exists());
}

#[test]
fn a_client_administers_nothing() {
    let cluster = Cluster::of_one();
    let client = join_client(&cluster, &cluster.token(TokenRole::Client)).unwrap();
    let request = ControlRequest::Admin(AdminRequest::DeleteVolume { name: "vms".to_owned() });
    let reply = ask(&client, cluster.node(1).control(), request).unwrap();
    assert!(matches!(reply, ControlReply::Refused(ErrorKind::Refused(_))), "{reply:?}");
    let status = ControlRequest::Admin(AdminRequest::ClusterStatus);
    assert!(matches!(ask(&client, cluster.node(1).control(), status).unwrap(), ControlReply::Admin(_)));
}

#[test]
fn nobody_speaks_for_the_session_of_another_member() {
    let cluster = Cluster::of_one();
    super::life::volume(&cluster, 1);
    let (session, volume) = super::life::session(&cluster);
    let client = join_client(&cluster, &cluster.token(TokenRole::Client)).unwrap();
    let create = super::life::create(session, volume, 1, "disk.raw");
    let close = ControlRequest::CloseSession { session };
    let renew = ControlRequest::SessionHeartbeat { session, low_water: weft_types::RequestNumber(0) };
    for request in [create.clone(), close, renew] {
        let reply = ask(&client, cluster.node(1).control(), request).unwrap();
        let ControlReply::Refused(ErrorKind::Refused(why)) = &reply else { panic!("{reply:?}") };
        assert!(why.contains("belongs to another member"), "{why}");
    }
    // It is still there, and its owner's.
    assert!(matches!(cluster.ask(create), ControlReply::Namespace(reply) if reply.is_ok()));
}

#[test]
fn a_node_without_its_metadata_store_or_with_an_old_copy_of_it_does_not_come_back() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let lost = (1..=3).find(|number| *number != leader).unwrap();
    let node = cluster.take(lost);
    let place = node.place.clone();
    let before = node.identity();
    node.stop();
    // Restarted once, so that the identity from before is an old one.
    let node = RunningNode::start(&place);
    cluster.wait("it is back", |status| super::rig::live(status) == 3);
    node.stop();
    let now = NodeIdentity::load(&place.layout).unwrap();
    assert!(now.incarnation > before.incarnation);

    NodeIdentity { incarnation: weft_types::Incarnation(0), ..before }.save(&place.layout).unwrap();
    let Exit::NeedsAPerson(why) = RunningNode::start(&place).ended() else { panic!("it came back") };
    assert!(why.contains("empty store") || why.contains("old copy"), "{why}");

    now.save(&place.layout).unwrap();
    fs::remove_dir_all(place.layout.raft()).unwrap();
    let config = weft_raft::GroupConfig::new(place.layout.raft(), now.cluster, now.node).unwrap();
    let (wire, _calls) = crate::control::cluster::peers::raft_wire();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let opened = runtime.block_on(weft_raft::MetaGroup::open(config, std::sync::Arc::new(wire)));
    let why = opened.err().unwrap().to_string();
    assert!(why.contains("weft cluster recover --dir"), "{why}");
}

#[test]
fn a_removed_node_leaves_the_group_and_is_not_taken_back() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let removed = (1..=3).find(|number| *number != leader).unwrap();
    let node = cluster.take(removed);
    let place = node.place.clone();
    let id = node.identity().node;
    let busy = cluster.admin(AdminRequest::RemoveNode { node: id });
    assert!(matches!(busy, AdminReply::Failed(ErrorKind::Busy(_))), "{busy:?}");
    node.stop();
    assert_eq!(cluster.admin(AdminRequest::RemoveNode { node: id }), AdminReply::Done);
    cluster.wait("it is out", |status| {
        status.map.nodes.iter().any(|node| node.id == id && node.state == NodeState::Removed && !node.voter)
    });
    let Exit::NeedsAPerson(why) = RunningNode::start(&place).ended() else { panic!("it came back") };
    assert!(why.contains("removed"), "{why}");
}

/// Whether a member that has yet to hear of the new authority is waited for.
fn a_laggard_is_waited_for(watched: Duration) -> bool {
    let cluster = Cluster::of(3);
    let former = cluster.status().map.authorities[0];
    let replace = |former| ControlRequest::Admin(AdminRequest::ReplaceAuthority { former });
    // The administrator that asks counts as soon as it has said what it trusts, which is the former one alone.
    cluster.ask(replace(Some(former)));
    let signing_request = cluster.credentials().signing_request().unwrap();
    let says_what_it_trusts = ControlRequest::RenewCertificate { signing_request, trusts: vec![former] };
    let began = std::time::Instant::now();
    while began.elapsed() < watched {
        // Nodes that trust another authority only do not let it in.
        if !cluster.tell_all(&says_what_it_trusts) {
            return false;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    cluster.status().map.authorities.contains(&former)
}

#[test]
fn no_step_of_the_exchange_is_taken_before_everybody_has_done_the_one_before() {
    const WATCHED: Duration = Duration::from_secs(4);
    assert!(a_laggard_is_waited_for(WATCHED));
    plant(Some(Mutant::HurryExchange));
    let waited = a_laggard_is_waited_for(patience(WATCHED));
    plant(None);
    assert!(!waited, "the planted bug has no effect");
}

#[test]
fn the_certificate_authority_is_replaced_while_everything_runs() {
    let mut cluster = Cluster::of(3);
    super::life::volume(&cluster, 1);
    let (session, volume) = super::life::session(&cluster);
    let left_out = join_client(&cluster, &cluster.token(TokenRole::Client)).unwrap();
    let former = cluster.status().map.authorities[0];
    let before = cluster.credentials();
    let replace = |former| ControlRequest::Admin(AdminRequest::ReplaceAuthority { former });
    cluster.ask(replace(Some(former)));
    let began = std::time::Instant::now();
    loop {
        cluster.renew();
        let now = cluster.status().map.authorities;
        if now.len() == 1 {
            assert_ne!(now[0], former);
            break;
        }
        assert!(began.elapsed() < Duration::from_secs(60), "still {:?}", cluster.ask(replace(None)));
        std::thread::sleep(Duration::from_millis(100));
    }
    cluster.renew();
    // Nobody noticed.
    let create = super::life::create(session, volume, 1, "disk.raw");
    assert!(matches!(cluster.ask(create), ControlReply::Namespace(reply) if reply.is_ok()));
    assert_eq!(super::rig::live(&cluster.status()), 3);
    // A certificate of the former authority opens nothing, whoever has it.
    for credentials in [&left_out, &before] {
        for number in 1..=3 {
            let status = ControlRequest::Admin(AdminRequest::ClusterStatus);
            let answer = ask(credentials, cluster.node(number).control(), status);
            assert!(answer.is_err(), "node {number} answers {answer:?}");
        }
    }
    // A node comes back with what it saved.
    let place = cluster.take(2).kill();
    cluster.nodes[1] = Some(RunningNode::start(&place));
    cluster.wait("the node is back", |status| super::rig::live(status) == 3);
}
