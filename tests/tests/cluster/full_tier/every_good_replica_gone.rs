//! Both replicas that had everything are gone, and an operator makes do with the third, which was away (decision 0033).

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;
use weft_tests::cluster::{Cluster, pattern, wait_until};
use weft_tests::refusal::refused;

const AWAY: u64 = 5;
const PATIENCE: Duration = Duration::from_secs(60);
const BLOCK: usize = 4096;
/// One block in each of so many chunks: every group has some of them.
const CHUNKS: u64 = 128;
const CHUNK: u64 = 4 << 20;

fn write(path: &Path, seed: u64) {
    let file = File::create(path).unwrap();
    for chunk in 0..CHUNKS {
        file.write_all_at(&pattern(seed, chunk, BLOCK), chunk * CHUNK).unwrap();
    }
    file.sync_all().unwrap();
}

/// How many blocks hold what was written; the others hold zeros.
fn written(path: &Path, seed: u64) -> u64 {
    let file = File::open(path).unwrap();
    let mut found = 0;
    for chunk in 0..CHUNKS {
        let mut block = vec![0; BLOCK];
        file.read_exact_at(&mut block, chunk * CHUNK).unwrap();
        let whole = block == pattern(seed, chunk, BLOCK);
        assert!(whole || block.iter().all(|byte| *byte == 0), "chunk {chunk} of {} is neither", path.display());
        found += u64::from(whole);
    }
    found
}

/// Nodes of the replicas of each group: those in sync, and the others.
fn groups(cluster: &Cluster) -> Vec<(Vec<u64>, Vec<u64>)> {
    let status = cluster.json(&["cluster", "status"]);
    let groups = status["status"]["map"]["pgs"].as_array().unwrap().clone();
    let of = |group: &serde_json::Value, in_sync: bool| {
        let members = group["members"].as_array().unwrap().iter();
        let wanted = members.filter(|member| member["state"].get("InSync").is_some() == in_sync);
        wanted.map(|member| member["node"].as_u64().unwrap()).collect()
    };
    groups.iter().map(|group| (of(group, true), of(group, false))).collect()
}

#[test]
fn a_stale_replica_serves_when_an_operator_gives_up_the_others() {
    let cluster = Cluster::start_with(&["--nodes", "5"]);
    let nodes = cluster.json(&["cluster", "status"])["status"]["map"]["nodes"].as_array().unwrap().clone();
    assert!(nodes.iter().all(|node| node["name"] == format!("node-{}", node["id"])), "numbers differ: {nodes:?}");
    // The stale replica has to miss a deletion, which the trash would put off.
    let _ = cluster.ok(&["volume", "set", "vms", "--trash", "off", "--yes"]);
    let path = |name: &str| cluster.mount().join(name);
    for (seed, name) in (1..).zip(["kept", "cut", "deleted"]) {
        write(&path(name), seed);
    }
    cluster.kill_node(AWAY);
    wait_until("the killed node to leave every set", PATIENCE, || {
        groups(&cluster).iter().all(|(in_sync, _)| !in_sync.contains(&AWAY))
    });
    // While it is away a file shrinks and grows, and another one goes.
    let cut = OpenOptions::new().write(true).open(path("cut")).unwrap();
    cut.set_len(CHUNK).unwrap();
    cut.set_len(CHUNKS * CHUNK).unwrap();
    cut.sync_all().unwrap();
    drop(cut);
    fs::remove_file(path("deleted")).unwrap();

    let (good, _) = groups(&cluster).into_iter().find(|(_, stale)| stale.contains(&AWAY)).expect("it keeps a replica");
    for node in &good {
        cluster.kill_node(*node);
    }
    cluster.start_node(AWAY);
    wait_until("the cluster to miss them", PATIENCE, || {
        let nodes = cluster.try_json(&["cluster", "status"]).map(|status| status["status"]["map"]["nodes"].clone());
        let down = |node: &serde_json::Value| node["state"] == "down";
        nodes.is_some_and(|nodes| nodes.as_array().unwrap().iter().filter(|node| down(node)).count() == good.len())
    });
    refused(&mut cluster.weft(&["cluster", "recover"]), &["discards what was written", "--yes"]);
    let looked = cluster.ok(&["cluster", "recover", "--dry-run"]);
    assert!(looked.contains("would do: discards what was written"), "{looked}");
    eprintln!("{}", cluster.ok(&["cluster", "recover", "--yes"]));

    assert_eq!(written(&path("kept"), 1), CHUNKS, "a file that nobody changed is not what it was");
    assert_eq!(written(&path("cut"), 2), 1, "bytes that were cut off are back");
    wait_until("the event list to tell of it", PATIENCE, || {
        let events = cluster.json(&["events"]).to_string();
        events.contains("had missed deletions of files: 1, truncations: 1")
    });
    for node in good {
        cluster.start_node(node);
    }
    cluster.wait_healthy();
    write(&path("after"), 9);
    assert_eq!(written(&path("after"), 9), CHUNKS);
    cluster.assert_replicas_identical();
    cluster.check_memory();
    assert!(cluster.ok(&["cluster", "recover", "--dry-run"]).contains("nothing to recover"));
}
