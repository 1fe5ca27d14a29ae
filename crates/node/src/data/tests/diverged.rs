//! A replica returns with a flushed write that the other replicas have lost without knowing it (design 5.17).

use super::client::pattern;
use super::{Client, Cluster, scenario, scenario_with};
use crate::mutants::Mutant;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use weft_store::scrub::AsideDir;
use weft_types::{BLOCK_SIZE, FeatureLevel, NodeId};

const RETURNS: &str = "has returned with acknowledged changes that the other replicas have lost (1 chunks";

/// Two nodes serve from copies of their disks that lack a write. Returns the third, which has it and is not running.
async fn with_two_reverted() -> (Cluster, NodeId, PathBuf) {
    let cluster = Cluster::start(1).await;
    let client = Client::open(&cluster).await;
    let (chunk, untouched) = (client.chunk(1, 0), client.chunk(1, 1));
    let (pg, good) = (client.pg(chunk), cluster.leader_of(client.pg(chunk)));
    let reverted: Vec<NodeId> = cluster.running().into_iter().filter(|node| *node != good).collect();
    let copy_of = |node: &NodeId| cluster.disk_path(*node).with_extension("copy");
    for chunk in [chunk, untouched] {
        client.write(chunk, 0, &pattern(1, 1)).await;
    }
    client.flush(&[pg]).await;
    for node in &reverted {
        assert!(
            Command::new("cp").arg("-a").args([cluster.disk_path(*node), copy_of(node)]).status().unwrap().success()
        );
    }
    // The second flush makes it durable that the first write is committed.
    for _ in 0..2 {
        client.write(chunk, 0, &pattern(2, 1)).await;
        client.flush(&[pg]).await;
    }
    for node in reverted.iter().chain([&good]) {
        cluster.kill(*node).await;
    }
    for node in &reverted {
        std::fs::remove_dir_all(cluster.disk_path(*node)).unwrap();
        std::fs::rename(copy_of(node), cluster.disk_path(*node)).unwrap();
        cluster.start_node(*node).await;
    }
    assert_eq!(client.read(chunk, 0, BLOCK_SIZE).await, pattern(1, 1), "the reverted replicas serve");
    let directory = cluster.disk_path(good).join(AsideDir::Diverged.name());
    (cluster, good, directory)
}

fn assert_saved(directory: &Path) {
    let files = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    let copies: Vec<PathBuf> = files.filter(|path| path.extension().is_none_or(|end| end != "txt")).collect();
    assert_eq!(copies.len(), 1, "only the changed chunk is saved");
    assert!(std::fs::read(&copies[0]).unwrap().starts_with(&pattern(2, 1)));
}

#[test]
fn a_diverged_replica_is_resynced_only_after_its_chunks_are_saved() {
    scenario(|| async {
        let (cluster, good, directory) = with_two_reverted().await;
        // A file in the place of the directory makes every copy fail.
        std::fs::write(&directory, b"").unwrap();
        cluster.start_node(good).await;
        cluster.until_told("it stays as it is").await;
        std::fs::remove_file(&directory).unwrap();
        cluster.until_all_level().await;
        assert_saved(&directory);
        assert_eq!(
            cluster.events().iter().filter(|event| event.contains(RETURNS)).count(),
            2,
            "{:?}",
            cluster.events()
        );
    });
}

#[test]
fn a_resync_of_a_diverged_replica_that_could_not_save_is_noticed() {
    scenario_with(Mutant::ReleaseUnsaved, || async {
        let (cluster, good, directory) = with_two_reverted().await;
        std::fs::write(&directory, b"").unwrap();
        cluster.start_node(good).await;
        cluster.until_told("could not all be saved").await;
        cluster.until_all_level().await;
    });
}

/// The replica has lost its place while its node was away. Returns whether it is saved within that time.
async fn is_retired_replica_saved(within: Duration) -> bool {
    let (cluster, good, directory) = with_two_reverted().await;
    cluster.command(weft_meta::Command::SetReplicas { name: super::cluster::VOLUME.to_owned(), replicas: 2 });
    cluster.publish().await;
    cluster.until("the replica is no member", |map| map.pgs[0].members.iter().all(|member| member.node != good)).await;
    cluster.start_node(good).await;
    cluster.use_features(FeatureLevel::LOG_HISTORIES).await;
    let is_saved = tokio::time::timeout(within, cluster.until_told(RETURNS)).await.is_ok();
    if is_saved {
        assert_saved(&directory);
    }
    is_saved
}

#[test]
fn a_retired_replica_saves_the_writes_that_its_group_lacks() {
    scenario(|| async { assert!(is_retired_replica_saved(Duration::MAX).await) });
}

#[test]
fn a_retired_replica_that_is_not_compared_is_noticed() {
    scenario_with(Mutant::DeleteRetiredUnchecked, || async {
        let two_looks = weft_types::limits::LEFTOVER_LOOK + Duration::from_secs(1);
        assert!(!is_retired_replica_saved(two_looks).await, "the planted bug goes unnoticed");
    });
}
