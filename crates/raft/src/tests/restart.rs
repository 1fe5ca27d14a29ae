//! A leader that starts again before anybody has taken its place.

use super::group::{Cluster, until};
use super::{config, note, notes};
use crate::mutants::{Mutant, plant};
use std::sync::atomic::Ordering;
use std::time::Instant;
use weft_types::NodeId;

/// All boxes reboot, and the former leader is back first. Whether the first confirmed state lacks a command that was answered before.
async fn first_answer_after_a_reboot_is_old() -> bool {
    let cluster = Cluster::led_by_the_first(None).await;
    let term = cluster.group(1).status().term;
    // A reboot takes the state back to this snapshot, which has the first entry of the leader's term.
    cluster.group(1).snapshot_now().await.unwrap();
    until("there is a snapshot", || cluster.group(1).status().snapshot.is_some()).await;
    cluster.group(1).propose(note("answered")).await.unwrap();
    for node in (1..=3).rev() {
        cluster.stop(node).await;
    }
    // In its old term the leader gets through a quorum round and through no replication, which would tell it what is committed.
    cluster.net.drops_entries.store(true, Ordering::Relaxed);
    for node in 1..=3 {
        cluster.start_after_reboot(node).await;
    }
    let in_a_new_term = async {
        until("it stands for election", || cluster.group(1).status().term > term).await;
        cluster.net.drops_entries.store(false, Ordering::Relaxed);
        std::future::pending().await
    };
    tokio::select! {
        () = cluster.elect(1) => {}
        () = in_a_new_term => {}
    }
    cluster.group(1).read(|view| notes(view)) != ["answered"]
}

/// Whether the only voter leads in the same term before and after a restart.
async fn only_voter_leads_twice_in_a_term() -> bool {
    let cluster = Cluster::of_one().await;
    let term = async || {
        until("it leads", || cluster.group(1).status().is_leader()).await;
        cluster.group(1).status().term
    };
    let before = term().await;
    cluster.stop(1).await;
    cluster.start(1).await;
    term().await == before
}

#[tokio::test]
async fn a_leader_that_starts_again_gives_no_answer_from_the_past() {
    assert!(!first_answer_after_a_reboot_is_old().await);
}

#[tokio::test]
async fn only_one_process_leads_in_a_term() {
    assert!(!only_voter_leads_twice_in_a_term().await);
}

#[tokio::test]
async fn a_former_leader_gives_its_successor_time_to_reach_it() {
    let cluster = Cluster::of_three().await;
    let former = cluster.leader(&[1, 2, 3]).await;
    cluster.net.isolate(NodeId(former));
    let term = cluster.group(former).status().term;
    cluster.stop(former).await;
    let started = Instant::now();
    cluster.start(former).await;
    cluster.group(former).raft.runtime_config().tick(true);
    until("it stands", || cluster.group(former).status().term > term).await;
    let timing = config(&cluster.path(former), NodeId(former)).timing;
    // A slow machine only makes it later.
    assert!(started.elapsed() >= timing.silence_before_election(NodeId(former)));
}

#[tokio::test]
async fn a_leader_that_resumes_its_term_is_noticed() {
    plant(Some(Mutant::ResumeOldTerm));
    let repeats_the_term = only_voter_leads_twice_in_a_term().await;
    let is_old = first_answer_after_a_reboot_is_old().await;
    plant(None);
    assert_eq!((repeats_the_term, is_old), (true, true), "the planted bug went unnoticed");
}
