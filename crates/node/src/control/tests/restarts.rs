//! Nodes that start as something else than they stopped: rebooted after a rotation, at another address, or as a copy.

use super::rig::{Cluster, RunningNode, ask, live, until};
use crate::control::Exit;
use crate::identity::NodeIdentity;
use crate::mutants::{Mutant, plant};
use crate::place::Place;
use std::process::Command;
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_proto::control::{ControlReply, ControlRequest};

const STATUS: ControlRequest = ControlRequest::Admin(AdminRequest::ClusterStatus);

fn rotate(cluster: &mut Cluster) {
    let former = cluster.status().map.authorities[0];
    cluster.admin(AdminRequest::ReplaceAuthority { former: Some(former) });
    until("the former authority is gone", || {
        cluster.renew();
        !cluster.status().map.authorities.contains(&former)
    });
}

/// As after a reboot, the node builds its state again from its snapshot, and from its log once a leader says what is committed.
fn forget_boot(place: &Place) {
    for entry in std::fs::read_dir(place.layout.raft()).unwrap().map(Result::unwrap) {
        if entry.path().extension().is_some_and(|ending| ending == "boot") {
            std::fs::write(entry.path(), "an earlier boot").unwrap();
        }
    }
}

/// Whether a node whose snapshot is from before a rotation takes a certificate of the new authority, before any leader has reached it.
fn rebooted_node_trusts_the_new_authority(mutant: Option<Mutant>) -> bool {
    let mut cluster = Cluster::of(3);
    let has_snapshot = |place: &Place| place.layout.raft().join("snapshot.weft").exists();
    let saved = cluster.admin(AdminRequest::SaveMetadata { snapshot: None, offset: 0 });
    assert!(matches!(saved, AdminReply::Saved { .. }), "{saved:?}");
    rotate(&mut cluster);
    let mut places: Vec<Place> = (1..=3).map(|number| cluster.take(number).kill()).collect();
    places.iter().for_each(forget_boot);
    places.sort_by_key(|place| !has_snapshot(place));
    assert!(has_snapshot(&places[0]));
    plant(mutant);
    let first = RunningNode::start(&places[0]);
    plant(None);
    let mut trusts = false;
    until("it answers or refuses", || match ask(&cluster.credentials(), first.control(), STATUS) {
        Ok(reply) => {
            trusts = matches!(reply, ControlReply::Admin(_) | ControlReply::NotLeader { .. });
            true
        }
        Err(why) => why.contains("no longer trusted"),
    });
    if trusts {
        cluster.nodes = std::iter::once(first).chain(places[1..].iter().map(RunningNode::start)).map(Some).collect();
        until("all have registered", || cluster.nodes.iter().flatten().all(|node| node.stand_in.holds_lease()));
    }
    trusts
}

/// The same directory, or a copy, at the address that the node with this number would have.
fn at_address_of(cluster: &Cluster, place: &Place, number: u8) -> Place {
    let mut moved = place.clone();
    moved.config.listen = cluster.place(number).config.listen;
    moved
}

#[test]
fn a_node_at_a_new_address_and_one_other_elect_a_leader() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let (moves, stays) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let place = cluster.take(moves).kill();
    // The node that moves lacks entries now, so only the other can win, and has to find it.
    cluster.wait("it is missed", |status| live(status) == 2);
    cluster.take(leader).kill();
    let moved = RunningNode::start(&at_address_of(&cluster, &place, 9));
    until("both serve", || moved.stand_in.holds_lease() && cluster.node(stays).stand_in.holds_lease());
    until("the other remembers the address", || {
        cluster.node(stays).identity().control_addresses.contains(&moved.control())
    });
}

#[test]
fn a_learner_at_a_new_address_finds_a_leader_that_its_log_does_not_name() {
    let mut cluster = Cluster::of(4);
    let status = cluster.status();
    let learner = status.map.nodes.iter().find(|node| !node.voter).unwrap().id.0;
    let place = cluster.take(learner).kill();
    cluster.take(status.answering.0).kill();
    let moved = RunningNode::start(&at_address_of(&cluster, &place, 9));
    until("it serves", || moved.stand_in.holds_lease());
}

/// Why a copy of a running learner ends; `None` when it takes that node's place.
fn end_of_a_clone(knows_original: bool) -> Option<String> {
    let mut cluster = Cluster::of(2);
    let original = cluster.take(2).kill();
    let clone = cluster.place(9);
    let copied = Command::new("cp").arg("-a").args([&original, &clone].map(|place| place.layout.directory())).status();
    assert!(copied.unwrap().success());
    let original = RunningNode::start(&original);
    until("the original serves", || original.stand_in.holds_lease());
    let mut identity =
        NodeIdentity { incarnation: original.identity().incarnation, ..NodeIdentity::load(&clone.layout).unwrap() };
    identity.control_addresses = vec![
        cluster.node(1).control(),
        if knows_original { original.control() } else { clone.config.control_address() },
    ];
    identity.save(&clone.layout).unwrap();
    let clone = RunningNode::start(&clone);
    until("the clone ends or registers", || {
        clone.has_ended() || clone.stand_in.told.lock().unwrap().incarnation.is_some()
    });
    if clone.stand_in.told.lock().unwrap().incarnation.is_some() {
        return None;
    }
    assert!(!original.has_ended());
    let Exit::NeedsAPerson(why) = clone.ended() else { panic!("it would start again") };
    Some(why)
}

#[test]
fn a_copy_of_a_running_node_is_refused_by_itself_and_by_the_leader() {
    for knows_original in [true, false] {
        let why = end_of_a_clone(knows_original).expect("the clone took the node's place");
        assert!(why.contains("is a copy of the node that runs at") && why.contains("weft node join"), "{why}");
    }
    plant(Some(Mutant::AdmitClone));
    let why = end_of_a_clone(true);
    plant(None);
    assert_eq!(why, None, "the planted bug has no effect");
}

mod second_tier {
    use super::*;

    #[test]
    fn nodes_that_replay_metadata_from_before_a_rotation_trust_the_new_authority() {
        assert!(rebooted_node_trusts_the_new_authority(None));
        assert!(
            !rebooted_node_trusts_the_new_authority(Some(Mutant::TrustReplayedAuthority)),
            "the planted bug has no effect"
        );
    }
}
