//! Four nodes in three racks: voters and replicas are spread over the racks, so guests go on when one rack is lost (design 3.4).

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};
use weft_tests::cluster::{HEAL_PATIENCE, pattern, wait_until};
use weft_tests::isolation::Isolation;
use weft_tests::nodes::Nodes;
use weft_tests::refusal::refused;

const CHUNK_BYTES: u64 = 4 << 20;
const CRITICAL: &str = "would not survive the loss of failure domain";
/// An election and a lease, on a busy machine.
const STALL: Duration = Duration::from_secs(30);

fn in_racks(racks: &str) -> Nodes {
    let settings: Vec<String> = racks.chars().map(|rack| format!("failure_domain = [\"rack-{rack}\"]")).collect();
    Nodes::start(Isolation::enter(), &settings)
}

/// Waits until the cluster can lose any rack, kills the first two nodes, and writes to all placement groups.
fn survives_the_first_two_nodes(mut nodes: Nodes, file: File) {
    let write = |seed: u64| {
        for offset in (0..32).map(|chunk| chunk * CHUNK_BYTES) {
            file.write_all_at(&pattern(seed, offset, 4096), offset).unwrap();
            file.sync_data().unwrap();
        }
    };
    write(1);
    wait_until("voters and replicas to be spread", HEAL_PATIENCE, || {
        let health = nodes.health();
        health.starts_with("healthy") && !health.contains(CRITICAL)
    });
    nodes.kill(1);
    nodes.kill(2);
    let began = Instant::now();
    write(2);
    assert!(began.elapsed() < STALL, "writes waited for {:?}", began.elapsed());
    let mut block = vec![0; 4096];
    file.read_exact_at(&mut block, CHUNK_BYTES).unwrap();
    assert!(block == pattern(2, CHUNK_BYTES, 4096));
}

fn new_image(nodes: &Nodes) -> File {
    let path = nodes.mount_new_volume().join("image");
    let file = File::options().read(true).write(true).create_new(true).open(path).unwrap();
    file.set_len(32 * CHUNK_BYTES).unwrap();
    file
}

#[test]
fn guests_go_on_when_the_rack_of_the_first_two_nodes_is_lost() {
    let nodes = in_racks("aabc");
    let file = new_image(&nodes);
    survives_the_first_two_nodes(nodes, file);
}

#[test]
fn voters_and_replicas_follow_a_node_to_another_rack() {
    let nodes = in_racks("abcc");
    let file = new_image(&nodes);
    refused(&mut nodes.weft(&["node", "set", "box2", "--failure-domain", "a//b"]), &["must not be empty"]);
    nodes.insist(&["node", "set", "box2", "--failure-domain", "rack-a"]);
    wait_until("a warning about two racks", HEAL_PATIENCE, || nodes.health().contains(&format!("{CRITICAL} rack-a")));
    nodes.insist(&["node", "set", "box3", "--failure-domain", "rack-b"]);
    survives_the_first_two_nodes(nodes, file);
}
