//! A change of voters that was begun and not finished.

use super::group::{Cluster, until};
use crate::GroupStatus;
use std::collections::BTreeSet;
use weft_meta::voters::{Group, Step, next_step};
use weft_types::NodeId;

fn voters(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// Lets `leader` begin a change, and drops it when the first of its two entries is in the log: as when the process dies then,
/// or whoever asked for the change has waited for too long.
async fn begin(cluster: &Cluster, leader: u64, wanted: &BTreeSet<NodeId>) {
    let group = cluster.group(leader);
    let mut status = group.watch_status();
    tokio::select! {
        biased;
        seen = status.wait_for(|status| status.unfinished.as_ref() == Some(wanted)) => drop(seen.unwrap()),
        ended = group.set_voters(wanted) => panic!("nobody saw the change half-way: {ended:?}"),
    }
}

/// What a leader that finds the group like this decides to do.
fn decide(status: &GroupStatus) -> Step {
    next_step(&Group {
        nodes: &[],
        members: status.members.keys().copied().collect(),
        voters: &status.voters,
        unfinished: status.unfinished.as_ref(),
        ready: BTreeSet::new(),
        given_up: BTreeSet::new(),
        drained: BTreeSet::new(),
        leader: None,
    })
}

fn is_whole(status: &GroupStatus, wanted: &BTreeSet<NodeId>) -> bool {
    status.unfinished.is_none() && status.voters == *wanted
}

#[tokio::test]
async fn the_next_leader_finishes_a_change_of_voters_that_a_dead_one_began() {
    let cluster = Cluster::of_three_and_a_learner().await;
    let old = cluster.leader(&[1, 2, 3]).await;
    let stays: Vec<u64> = (1..=3).filter(|node| *node != old).collect();
    let wanted = voters(&[stays[0], stays[1], 4]);
    begin(&cluster, old, &wanted).await;
    until("the others have heard of it", || {
        stays.iter().all(|node| cluster.group(*node).status().unfinished.as_ref() == Some(&wanted))
    })
    .await;
    cluster.stop(old).await;

    let new = cluster.elect_among(&stays).await;
    let group = cluster.group(new);
    // It has not ended by itself.
    let Step::Finish(voters) = decide(&group.status()) else { panic!("{:?}", group.status()) };
    assert_eq!(voters, wanted);
    group.set_voters(&voters).await.unwrap();
    until("the group is whole", || is_whole(&group.status(), &wanted)).await;
    // The node that died is none of its voters, comes back, and learns.
    cluster.start(old).await;
    until("it hears that", || is_whole(&cluster.group(old).status(), &wanted)).await;
    group.remove_learner(NodeId(old)).await.unwrap();
}

#[tokio::test]
async fn a_leader_whose_change_was_given_up_half_way_finishes_it_itself() {
    let cluster = Cluster::of_three_and_a_learner().await;
    let leader = cluster.leader(&[1, 2, 3]).await;
    let group = cluster.group(leader);
    let gives_way = (1..=3).find(|node| *node != leader).unwrap();
    let wanted: BTreeSet<NodeId> = (1..=4).filter(|node| *node != gives_way).map(NodeId).collect();
    begin(&cluster, leader, &wanted).await;
    // Refused for as long as the first entry is not committed.
    while group.set_voters(&wanted).await.is_err() {
        tokio::task::yield_now().await;
    }
    until("the group is whole", || is_whole(&group.status(), &wanted)).await;
}
