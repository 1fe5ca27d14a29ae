//! A leader that cannot read its applied state.

use super::group::{Cluster, until};
use super::{note, notes};
use std::time::Duration;

#[tokio::test]
async fn an_idle_leader_whose_store_fails_ends_and_rebuilds_it_at_its_next_start() {
    let cluster = Cluster::led_by_the_first(None).await;
    cluster.group(1).propose(note("before")).await.unwrap();
    // Until the last step has reached sled, so that no step follows the failure.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let failed = cluster.group(1).shared.applied().path().to_owned();
    cluster.group(1).shared.applied().read_failed(&"Input/output error");
    until("Raft ends", || cluster.group(1).status().failed.is_some()).await;
    cluster.stop(1).await;

    let leader = cluster.elect_among(&[2, 3]).await;
    cluster.group(leader).propose(note("after")).await.unwrap();
    cluster.start(1).await;
    assert_ne!(cluster.group(1).shared.applied().path(), failed);
    let has_both = |notes: Vec<String>| ["before", "after"].iter().all(|text| notes.iter().any(|it| it.contains(text)));
    until("it has caught up", || has_both(cluster.group(1).read(|view| notes(view)))).await;
}
