//! A directory of `weft dev` that was copied, moved, or half emptied by a power cut goes on where it stands, and nobody else
//! notices.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until, weft_on};
use weft_tests::program::{has_ended, run};
use weft_tests::refusal::refused;

const STOP_PATIENCE: Duration = Duration::from_secs(90);

#[test]
fn a_copied_moved_or_half_emptied_directory_goes_on_where_it_stands() {
    let mut cluster = Cluster::start();
    let file = cluster.mount().join("file");
    let bytes = pattern(41, 0, 3 << 20);
    fs::write(&file, &bytes).unwrap();

    // A copy of a cluster that runs: nothing done with it reaches the old place.
    let (data, copy, moved) =
        (cluster.data().to_path_buf(), cluster.files().join("copy"), cluster.files().join("moved"));
    let processes = cluster.process_ids();
    let _ = run(Command::new("cp").arg("-a").arg(&data).arg(&copy));
    let status: serde_json::Value =
        serde_json::from_str(&run(weft_on(&copy, &["dev", "status"]).arg("--json"))).unwrap();
    assert!(status["nodes"].as_array().unwrap().iter().all(|node| node["running"] == false), "{status}");
    assert_eq!(status["foreground_pid"], serde_json::Value::Null);
    let _ = run(&mut weft_on(&copy, &["dev", "stop"]));
    let dev = |place| {
        let mut command = weft_on(place, &["dev"]);
        command.arg("--mount").arg(cluster.files().join("mnt2"));
        command
    };
    refused(&mut dev(&copy), &["in use", "another development cluster"]);
    assert_eq!(cluster.process_ids(), processes);
    // Its ports are free when its nodes are dead; its mount would take the copy's nodes for its own.
    (1..=3).for_each(|number| cluster.kill_node(number));
    refused(&mut dev(&copy), &["another development cluster", "same addresses"]);
    (1..=3).for_each(|number| cluster.start_node(number));
    assert!(fs::read(&file).unwrap() == bytes, "the file changed");
    let _ = run(weft_on(&copy, &["dev", "reset"]).arg("--yes"));
    assert!(!copy.exists() && data.join("node-1/disks/0").exists());
    cluster.stop();

    // Moved, and one node's configuration is lost.
    fs::rename(&data, &moved).unwrap();
    fs::write(moved.join("node-2/node.toml"), "").unwrap();
    let mut command = weft_on(&moved, &["dev"]);
    let mut foreground = command.arg("--mount").arg(cluster.mount()).stdout(Stdio::null()).spawn().unwrap();
    wait_until("the moved cluster to be mounted", HEAL_PATIENCE, || {
        assert!(foreground.try_wait().unwrap().is_none(), "weft dev ended");
        fs::read(&file).is_ok_and(|read| read == bytes)
    });
    assert!(!data.exists(), "something was made at the old place");
    let _ = run(&mut weft_on(&moved, &["dev", "stop"]));
    assert!(has_ended(&mut foreground, STOP_PATIENCE));
    assert!(fs::read_to_string(moved.join("node-2/node.toml")).unwrap().contains("127.1.0.2"));

    // What an earlier version left of its state after a power cut.
    fs::rename(&moved, &data).unwrap();
    fs::write(data.join("dev.json"), "").unwrap();
    cluster.run_dev();
    assert!(fs::read(&file).unwrap() == bytes, "the file changed");
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
}
