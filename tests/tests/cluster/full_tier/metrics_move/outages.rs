//! The metrics of health, alarms and the states of nodes.

use super::Subject;
use super::watch::{Watch, absent, grew, is, now_seconds, within};
use serde_json::json;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use weft_tests::cluster::Cluster;
use weft_tests::program::output;

/// It takes the alarm `old` only when the test is ready, and rejects it.
const HOOK: &str = r#"#!/bin/sh
grep -q '"about":"old"' || exit 0
until [ -e "$0.ready" ]; do sleep 0.2; done
exit 1
"#;

/// A monitor with an alarm that has waited for its hook for more than a week.
fn with_an_old_alarm(cluster: &Cluster) -> Watch {
    let (hook, state) = (cluster.files().join("hook"), cluster.files().join("state"));
    fs::write(&hook, HOOK).and_then(|()| fs::set_permissions(&hook, Permissions::from_mode(0o755))).unwrap();
    let alarm = json!({"state": "began", "severity": "problem", "about": "old", "what": "old", "since": 0});
    fs::create_dir(&state).unwrap();
    fs::write(state.join("undelivered-hook.json"), json!([{"raised": 0, "alarm": alarm}]).to_string()).unwrap();
    Watch::start(cluster, Subject::Outages, &["--hook", hook.to_str().unwrap(), "--state-dir", state.to_str().unwrap()])
}

#[test]
fn metrics_follow_a_cluster_from_healthy_to_silent() {
    let cluster = Cluster::start();
    let mut watch = with_an_old_alarm(&cluster);
    watch.sees("the start", [is("up", 1.0), is("alarms_dropped_total", 0.0), is("alarm_delivery_failures_total", 0.0)]);
    fs::write(cluster.files().join("hook.ready"), "").unwrap();
    watch.sees(
        "a rejected alarm",
        [
            is("alarms_dropped_total receiver=hook", 1.0),
            is("alarm_delivery_failures_total receiver=hook", 1.0),
            within("last_poll_timestamp_seconds", now_seconds()..=now_seconds() + 200.0),
            is("healthy", 1.0),
            is("findings severity=problem", 0.0),
            is("volume_groups state=degraded", 0.0),
        ],
    );
    let groups = watch.value("volume_groups state=in_sync");

    let _ = cluster.ok(&["node", "maintenance", "on", "node-3"]);
    watch.sees("maintenance", [is("node_maintenance node=node-3", 1.0), is("node_maintenance", 1.0)]);
    let _ = cluster.ok(&["node", "maintenance", "off", "node-3"]);
    let well = [is("healthy", 1.0), is("findings severity=problem", 0.0), is("volume_groups state=in_sync", groups)];
    watch.sees("its end", well.into_iter().chain([is("node_maintenance", 0.0)]));

    let leader = cluster.leader();
    let of_leader = |name: &str| format!("{name} node=node-{leader}");
    watch.sees("the leader", [is(&of_leader("node_leader"), 1.0), is("healthy", 1.0)]);
    cluster.kill_node(leader);
    watch.sees(
        "the leader's death",
        [
            is(&of_leader("node_up"), 0.0),
            is("node_up", 2.0),
            is(&of_leader("node_leader"), 0.0),
            is("node_leader", 1.0),
            is("healthy", 0.0),
            within("findings severity=problem", 1.0..=5.0),
            is(&of_leader("alarm severity=problem"), 1.0),
            grew("alarms_delivered_total", 1.0..=10.0),
            is("volume_groups state=in_sync", 0.0),
            is("volume_groups state=degraded", groups),
        ],
    );

    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    others.iter().for_each(|node| cluster.kill_node(*node));
    watch.sees("silence", [is("up", 0.0), absent("has_leader"), absent("node_up")]);
    // It waits in vain for a leader.
    let _ = output(&mut cluster.weft(&["dev", "start", &others[0].to_string()]));
    watch.sees(
        "one node of three",
        [is("up", 1.0), is("has_leader", 0.0), is("volume_groups state=unknown", groups), absent("class_size_bytes")],
    );
    cluster.start_node(others[1]);
    watch.sees("a majority", [is("has_leader", 1.0), is("volume_groups state=unknown", 0.0)]);
    watch.finish();
}
