//! Groups whose syncs take longer than Raft's timers, or hang.

use super::group::{Cluster, UNHURRIED, until};
use super::note;
use crate::mutants::{Mutant, plant};
use crate::slowness::Slowness;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use weft_types::NodeId;

/// Longer than any election timeout of these tests.
const SLOW: Duration = Duration::from_millis(600);
/// To show that something does not happen.
const A_WHILE: Duration = Duration::from_secs(1);

fn set_syncs(cluster: &Cluster, node: u64, least: Duration) {
    *cluster.group(node).log.slowness.least_sync.lock().unwrap() = least;
}

fn syncing_for(cluster: &Cluster, node: u64) -> Option<Duration> {
    cluster.group(node).log.slowness.read(Slowness::syncing_for)
}

/// Nodes 2 and 3 have the same log, and their leader has been gone for longer than its lease.
async fn without_a_leader() -> Cluster {
    let cluster = Cluster::led_by_the_first(None).await;
    for node in 2..=3 {
        until("it has everything", || cluster.group(node).status().applied == cluster.group(1).status().last_log).await;
    }
    cluster.stop(1).await;
    sleep(SLOW).await;
    cluster
}

/// Node 2 stands once, and the sync of the vote that it needs outlasts its election timeout.
async fn after_a_slow_vote() -> Cluster {
    let cluster = without_a_leader().await;
    set_syncs(&cluster, 3, Duration::MAX);
    cluster.group(2).raft.trigger().elect().await.unwrap();
    until("node 3 votes", || cluster.group(3).log.newest_vote().is_some_and(|vote| vote.leader_id.node_id == 2)).await;
    sleep(SLOW).await;
    set_syncs(&cluster, 3, Duration::ZERO);
    cluster
}

/// Node 1 leads, and its Raft waits for the sync of an entry until the test lets it end.
async fn hold_a_commit(cluster: &Cluster) {
    let leader = cluster.group(1);
    for node in 2..=3 {
        let matching = || leader.status().matching.get(&NodeId(node)).copied().flatten();
        until("it has everything", || matching() == leader.status().last_log).await;
    }
    let last = leader.log.last();
    set_syncs(cluster, 1, Duration::MAX);
    tokio::spawn(async move { leader.propose(note("held")).await });
    until("the leader syncs", || cluster.group(1).log.last() > last && syncing_for(cluster, 1).is_some()).await;
}

#[tokio::test]
async fn a_vote_counts_although_its_sync_outlasts_the_election_timeout() {
    after_a_slow_vote().await.leader(&[2]).await;

    plant(Some(Mutant::VotesExpireEarly));
    let cluster = after_a_slow_vote().await;
    sleep(A_WHILE).await;
    assert!(!cluster.group(2).status().is_leader(), "the planted bug went unnoticed");
}

#[tokio::test]
async fn a_leader_is_elected_and_commits_when_all_voters_or_the_needed_one_sync_slowly() {
    for slow in [&[2, 3][..], &[3][..]] {
        let cluster = without_a_leader().await;
        slow.iter().for_each(|node| set_syncs(&cluster, *node, SLOW));
        let leader = cluster.elect_among(&[2, 3]).await;
        cluster.group(leader).propose(note("slowly")).await.unwrap();
    }
}

#[tokio::test]
async fn a_leader_is_confirmed_during_its_sync_but_gets_no_read_lease_by_that() {
    let cluster = Cluster::led_by_the_first(Some(UNHURRIED)).await;
    hold_a_commit(&cluster).await;
    let (leader, term) = (cluster.group(1), cluster.group(1).status().term);
    // Ends the lease of earlier rounds.
    leader.lease.lock().stand(weft_local::clock::boot_time() + UNHURRIED.promise());
    leader.lease.lock().has_stood();
    leader.confirm_lead(term).await.unwrap();
    assert!(!leader.lease.lock().is_held(weft_local::clock::boot_time()));
    assert!(!matches!(timeout(A_WHILE, leader.confirm_lead(term + 1)).await, Ok(Ok(()))));

    plant(Some(Mutant::HeartbeatsAwaitSyncs));
    assert!(!matches!(timeout(A_WHILE, leader.confirm_lead(term)).await, Ok(Ok(()))), "the planted bug went unnoticed");
    plant(None);
    cluster.net.isolate(NodeId(1));
    assert!(!matches!(timeout(A_WHILE, leader.confirm_lead(term)).await, Ok(Ok(()))));
    set_syncs(&cluster, 1, Duration::ZERO);
}

#[tokio::test]
async fn a_leader_whose_sync_hangs_is_not_confirmed() {
    let cluster = Cluster::led_by_the_first(None).await;
    hold_a_commit(&cluster).await;
    until("the sync counts as hung", || syncing_for(&cluster, 1) > Some(Duration::from_secs(3))).await;
    let (leader, term) = (cluster.group(1), cluster.group(1).status().term);
    assert!(!matches!(timeout(A_WHILE, leader.confirm_lead(term)).await, Ok(Ok(()))));
    plant(Some(Mutant::SurveyWhileHung));
    assert!(leader.confirm_lead(term).await.is_ok(), "the planted bug went unnoticed");
    set_syncs(&cluster, 1, Duration::ZERO);
}

#[tokio::test]
async fn quick_voters_replace_a_leader_that_waits_for_its_sync() {
    let cluster = Cluster::led_by_the_first(None).await;
    hold_a_commit(&cluster).await;
    let (old, term) = (cluster.group(1), cluster.group(1).status().term);
    let surveys = async {
        loop {
            drop(old.confirm_lead(term).await);
            sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        _ = cluster.elect_among(&[2, 3]) => {}
        () = surveys => {}
    }
    // Leaves only the votes as a reason to refuse.
    plant(Some(Mutant::SurveyWhileHung));
    assert!(!matches!(timeout(A_WHILE, old.confirm_lead(term)).await, Ok(Ok(()))));
    set_syncs(&cluster, 1, Duration::ZERO);
}

#[tokio::test]
async fn an_idle_node_goes_on_measuring_a_slow_disk() {
    let cluster = Cluster::of_one().await;
    set_syncs(&cluster, 1, SLOW);
    plant(Some(Mutant::ForgetSlowDisk));
    cluster.group(1).propose(note("slowly")).await.unwrap();
    set_syncs(&cluster, 1, Duration::MAX);
    // Longer than the interval of the measurements.
    sleep(A_WHILE * 6).await;
    assert_eq!(syncing_for(&cluster, 1), None, "the planted bug went unnoticed");
    plant(None);
    until("it syncs again", || syncing_for(&cluster, 1).is_some()).await;
    set_syncs(&cluster, 1, Duration::ZERO);
}

#[tokio::test]
async fn a_node_that_waits_for_a_sync_satisfies_its_watchdog() {
    let cluster = Cluster::led_by_the_first(None).await;
    hold_a_commit(&cluster).await;
    assert!(matches!(timeout(A_WHILE, cluster.group(1).take_turn()).await, Ok(Ok(()))));
    plant(Some(Mutant::SyncIsNoProgress));
    assert!(timeout(A_WHILE, cluster.group(1).take_turn()).await.is_err(), "the planted bug went unnoticed");
    set_syncs(&cluster, 1, Duration::ZERO);
}

#[tokio::test]
async fn proposals_that_arrive_during_a_slow_sync_share_one_entry() {
    let cluster = Cluster::of_one().await;
    let leader = cluster.group(1);
    let entries = async || {
        set_syncs(&cluster, 1, SLOW / 3);
        for _ in 0..3 {
            leader.propose(note("slowly")).await.unwrap();
        }
        let (before, mut proposals) = (leader.log.last(), tokio::task::JoinSet::new());
        set_syncs(&cluster, 1, Duration::MAX);
        for _ in 0..50 {
            let proposer = leader.clone();
            proposals.spawn(async move { proposer.propose(note("together")).await.unwrap() });
            until("the first is in the log", || leader.log.last() > before).await;
            sleep(Duration::from_millis(1)).await;
        }
        set_syncs(&cluster, 1, Duration::ZERO);
        proposals.join_all().await;
        leader.log.last().unwrap().index - before.unwrap().index
    };
    assert_eq!(entries().await, 2);
    plant(Some(Mutant::PipelineSlowSyncs));
    assert!(entries().await > 2, "the planted bug went unnoticed");
}

#[tokio::test]
async fn a_voter_learns_the_slowness_from_a_leader_whose_vote_it_has_not_stored_yet() {
    let leader_of = |term| crate::types::Vote::new_committed(term, 2);
    let cluster = Cluster::of_one().await;
    let log = cluster.group(1).log;
    for (term, learnt_ms) in [(0, 0), (99, 900)] {
        crate::survey::answer(&log, leader_of(term), 900);
        assert_eq!(log.slowness.read(Slowness::of_majority), Duration::from_millis(learnt_ms));
    }
}
