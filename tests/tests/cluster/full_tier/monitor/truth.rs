//! Commands, page, metrics and alarms say what is the case, and `unknown` when they cannot know.

use super::{Monitor, PATIENCE, chat_service, next_alarm_but_for_room};
use serde_json::Value;
use std::fs;
use std::process::Command;
use weft_tests::cluster::{Cluster, wait_until};
use weft_tests::isolation::Isolation;
use weft_tests::program::{has_ended, output, run, said, weft_binary};
use weft_tests::refusal::fails;

#[test]
fn a_test_alarm_arrives_and_a_webhook_that_redirects_is_reported() {
    let _network = Isolation::enter();
    let (address, posts) = chat_service(&["302 Found\r\nLocation: /login", "308 Moved\r\nLocation: /new", "404 No"]);
    let mut test = Command::new(weft_binary());
    test.args(["monitor", "--test-alarm", "--webhook", &address]);
    for says in ["redirects (302 Found) to /login", "to /new", "answered 404"] {
        fails(&mut test, &["did not accept the test alarm", says]);
    }
    assert!(run(&mut test).contains("the webhook accepted"));
    assert_eq!(next_alarm_but_for_room(&posts)["about"], "test");
    fails(test.args(["--hook", "/bin/false"]), &["the hook did not accept"]);
}

#[test]
fn health_is_true_of_a_failing_schedule_of_maintenance_and_without_a_leader() {
    let cluster = Cluster::start();
    a_failing_schedule_is_a_problem(&cluster);
    let (address, posts) = chat_service(&["503 Busy"]);
    let mut monitor = Monitor::start(&cluster, &["--webhook", &address]);
    monitor.shows("weft_healthy 1.0");

    let _ = cluster.ok(&["node", "maintenance", "on", "node-3"]);
    cluster.kill_node(3);
    monitor.shows("weft_node_up{node=\"node-3\"} 0.0");
    let polls =
        || serde_json::from_str::<Value>(&monitor.body("/status.json")).unwrap()["points"].as_array().unwrap().len();
    let before = polls();
    wait_until("enough polls for an alarm", PATIENCE, || polls() >= before + 2);
    assert!(!monitor.body("/metrics").contains("about=\"node node-3\""));
    let health = monitor.get("/health", "");
    assert!(health.contains("200 OK") && health.contains("node-3 is down"), "{health}");
    assert_eq!(cluster.json_of_failing(&["cluster", "health"])["healthy"], false);

    // The first alarm of all, and it arrives although its first delivery fails.
    let _ = cluster.ok(&["node", "maintenance", "off", "node-3"]);
    assert_eq!(next_alarm_but_for_room(&posts)["about"], "node node-3");
    monitor.shows("weft_alarm_delivery_failures_total{receiver=\"webhook\"} 1.0");

    cluster.kill_node(2);
    // A node that has just started has no leader, whichever node led before.
    cluster.kill_node(1);
    let _ = output(&mut cluster.weft(&["dev", "start", "1"]));
    monitor.shows("weft_has_leader 0.0");
    let metrics = monitor.body("/metrics");
    for stale in ["weft_node_up{node=\"node-2\"}", "state=\"in_sync\"", "weft_disks_failed"] {
        assert!(!metrics.contains(stale), "{stale} is unknown:\n{metrics}");
    }
    let page: Value = serde_json::from_str(&monitor.body("/status.json")).unwrap();
    assert_eq!([&page["nodes"][1]["state"], &page["volumes"][0]["state"]], ["unknown", "unknown"]);
    std::thread::scope(|scope| {
        let nodes = scope.spawn(|| cluster.json(&["node", "list"]));
        let health = cluster.json_of_failing(&["cluster", "health"]);
        assert!(health["problems"].to_string().contains("no answer from node-2, node-3"), "{health}");
        assert_eq!(health["may_reboot"], serde_json::json!([]));
        let nodes = nodes.join().unwrap();
        assert_eq!([0, 1, 2].map(|node| &nodes[node]["state"]), ["live", "unknown", "unknown"]);
    });

    // The mount now waits for the cluster, and so does whoever asks it.
    monitor.shows(&format!("weft_mount_up{{volume=\"vms\",mount_point={:?}}} 0.0", cluster.mount()));
    monitor.process.kill().unwrap();
    assert!(has_ended(&mut monitor.process, PATIENCE), "the hanging mount keeps the monitor alive");
    let again = Monitor::run(cluster.weft(&["monitor", "--listen", &monitor.address]));
    assert!(again.get("/health", "").contains("503"));
    cluster.start_node(2);
}

fn a_failing_schedule_is_a_problem(cluster: &Cluster) {
    let web = cluster.mount().join("web");
    fs::create_dir(&web).unwrap();
    let _ = cluster.ok(&["schedule", "set", "vms/web", "--every", "1h", "--keep", "3"]);
    wait_until("a healthy cluster", PATIENCE, || output(&mut cluster.weft(&["cluster", "health"])).status.success());
    fs::remove_dir(&web).unwrap();
    fails(&mut cluster.weft(&["schedule", "run"]), &["has no /web"]);
    let health = output(&mut cluster.weft(&["cluster", "health"]));
    let names_it = said(&health).contains("the schedule of vms/web does not work");
    assert!(!health.status.success() && names_it, "{}", said(&health));
    let _ = cluster.ok(&["schedule", "remove", "vms/web"]);
}
