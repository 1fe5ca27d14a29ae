//! One of several nodes goes on alone, and others come back to it; a node comes back without its store.

use super::group::{Cluster, address, until};
use super::{CLUSTER, note, notes};
use crate::mutants::{Mutant, plant};
use crate::{check_saved, copy_as_only_voter, create_store, restore_as_only_voter};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;
use weft_types::NodeId;
use weft_types::time_limits::patience;

/// More than the log keeps behind a snapshot.
const NOTED: usize = 60;
/// Others need milliseconds.
const NEVER: Duration = Duration::from_secs(5);

async fn noted(cluster: &Cluster, leader: u64, texts: impl Iterator<Item = usize>) {
    for n in texts {
        cluster.group(leader).propose(note(&n.to_string())).await.unwrap();
    }
}

/// Starts `node` alone, with a history of its own that begins with what is in `basis`.
async fn begin_history(cluster: &Cluster, node: u64, basis: &Path) {
    cluster.start_in(node, basis).await;
    cluster.elect(node).await;
    let store = basis.with_extension("new");
    fs::create_dir(&store).unwrap();
    cluster.group(node).begin_history(&store, CLUSTER, address(node)).unwrap();
    cluster.stop(node).await;
    cluster.start_in(node, &store).await;
    cluster.elect(node).await;
}

fn new_directory(cluster: &Cluster, number: u64) -> PathBuf {
    let path = cluster.path(number);
    fs::create_dir(&path).unwrap();
    path
}

#[tokio::test]
async fn a_copy_of_one_store_leads_alone_with_all_that_the_node_had() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader(&[1, 2, 3]).await;
    noted(&cluster, leader, 0..NOTED).await;
    let left = (1..=3).find(|node| *node != leader).unwrap();
    until("it has heard everything", || cluster.group(left).read(|view| notes(view)).len() == NOTED).await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    let copy = new_directory(&cluster, 9);
    copy_as_only_voter(&cluster.path(left), &copy, (CLUSTER, NodeId(left)), address(left)).unwrap();
    begin_history(&cluster, left, &copy).await;
    let group = cluster.group(left);
    assert_eq!(group.status().voters, BTreeSet::from([NodeId(left)]));
    group.propose(note("alone")).await.unwrap();
    let noted = group.read(|view| notes(view));
    assert_eq!((noted.len(), noted.last().unwrap().as_str()), (NOTED + 1, "alone"));
    // What it was made of is what it was: one of three, that cannot lead.
    cluster.stop(left).await;
    cluster.start(left).await;
    assert_eq!(cluster.group(left).read(|view| notes(view)).len(), NOTED);
    until("it says who votes", || cluster.group(left).status().voters.len() == 3).await;
}

/// Whether a learner that has heard more than the node that goes on alone ends with what that one knows, and nothing else.
async fn who_is_left_has_the_same_history(limit: Duration) -> bool {
    let cluster = Cluster::of_three_and_a_learner().await;
    let leader = cluster.leader(&[1, 2, 3]).await;
    let left = (1..=3).find(|node| *node != leader).unwrap();
    noted(&cluster, leader, 0..3).await;
    until("all have heard it", || {
        [left, 4].iter().all(|node| cluster.group(*node).read(|view| notes(view)).len() == 3)
    })
    .await;
    cluster.stop(left).await;
    noted(&cluster, leader, 3..6).await;
    until("the learner has heard more", || cluster.group(4).read(|view| notes(view)).len() == 6).await;
    for node in (1..=4).filter(|node| *node != left) {
        cluster.stop(node).await;
    }
    let copy = new_directory(&cluster, 9);
    copy_as_only_voter(&cluster.path(left), &copy, (CLUSTER, NodeId(left)), address(left)).unwrap();
    begin_history(&cluster, left, &copy).await;
    let group = cluster.group(left);
    cluster.start(4).await;
    group.add_learner(NodeId(4), address(4)).await.unwrap();
    group.propose(note("alone")).await.unwrap();
    let known = group.read(|view| notes(view));
    assert_eq!(known, ["0", "1", "2", "alone"]);
    let same = async {
        while cluster.group(4).read(|view| notes(view)) != known {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(limit, same).await.is_ok()
}

#[tokio::test]
async fn who_comes_back_with_a_log_from_before_keeps_nothing_of_it() {
    assert!(who_is_left_has_the_same_history(patience(NEVER)).await);
    plant(Some(Mutant::SameHistory));
    assert!(!who_is_left_has_the_same_history(NEVER).await, "the planted bug has no effect");
    plant(None);
}

#[tokio::test]
async fn a_saved_state_leads_alone_and_who_still_has_a_log_gets_that_state() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader(&[1, 2, 3]).await;
    noted(&cluster, leader, 0..NOTED).await;
    let piece = cluster.group(leader).saved_piece(None, 0).await.unwrap().unwrap();
    assert_eq!(piece.total_bytes, piece.bytes.len() as u64);
    let gone = cluster.group(leader).saved_piece(Some("another".to_owned()), 0).await;
    assert_eq!(gone, Ok(None));
    noted(&cluster, leader, NOTED..NOTED + 3).await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    let (saved, basis) = (cluster.path(8), new_directory(&cluster, 9));
    let restore = || restore_as_only_voter(&saved, &basis, (CLUSTER, NodeId(1)), address(1));
    fs::write(&saved, &piece.bytes[..piece.bytes.len() - 1]).unwrap();
    assert!(restore().unwrap_err().to_string().contains("ends too early"));
    fs::write(&saved, &piece.bytes).unwrap();
    check_saved(&File::open(&saved).unwrap()).unwrap();
    restore().unwrap();
    begin_history(&cluster, 1, &basis).await;
    cluster.start(2).await;
    let group = cluster.group(1);
    group.add_learner(NodeId(2), address(2)).await.unwrap();
    for node in 1..=2 {
        until("both know what was saved", || cluster.group(node).read(|view| notes(view)).len() == NOTED).await;
    }
}

/// Whether a voter whose store is lost has everything again, and votes.
async fn a_lost_store_is_filled_again(limit: Duration) -> bool {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader(&[1, 2, 3]).await;
    let lost = (1..=3).find(|node| *node != leader).unwrap();
    noted(&cluster, leader, 0..3).await;
    let group = cluster.group(leader);
    until("it has heard everything", || cluster.group(lost).read(|view| notes(view)).len() == 3).await;
    cluster.stop(lost).await;
    fs::remove_dir_all(cluster.path(lost)).unwrap();

    group.let_begin_anew(NodeId(lost)).await.unwrap();
    create_store(&cluster.path(lost), CLUSTER, NodeId(lost)).unwrap();
    cluster.start(lost).await;
    if group.add_learner(NodeId(lost), address(lost)).await.is_err() {
        return false;
    }
    let filled = async {
        while cluster.group(lost).read(|view| notes(view)).len() < 3 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(limit, filled).await.is_ok() && group.set_voters(&[1, 2, 3].map(NodeId).into()).await.is_ok()
}

#[tokio::test]
async fn a_voter_that_lost_its_store_comes_back_with_an_empty_one_when_the_others_know() {
    assert!(a_lost_store_is_filled_again(patience(NEVER)).await);
    plant(Some(Mutant::KeepProgress));
    assert!(!a_lost_store_is_filled_again(NEVER).await, "the planted bug has no effect");
    plant(None);
}
