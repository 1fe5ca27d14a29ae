//! `weft dev` from the first start to the deletion, as the README shows it.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, is_mounted, pattern, wait_until};
use weft_tests::program::{end, output, run, said};
use weft_types::time_limits;

const PATIENCE: Duration = Duration::from_secs(60);
/// A session is struck off after ten seconds of silence.
const WELL_BEFORE_ITS_LEASE: Duration = Duration::from_secs(5);

#[test]
fn a_cluster_starts_stops_cleanly_and_resumes_with_all_data() {
    let mut cluster = Cluster::start();
    let ready = cluster.said().into_iter().find(|line| line.starts_with("ready:")).unwrap();
    assert!(ready.contains("try"), "{ready}");
    let status = cluster.json(&["dev", "status"]);
    for number in 1..=3 {
        let node = &status["nodes"][number - 1];
        assert_eq!(node["address"], format!("127.1.0.{number}"));
        assert!(node["running"].as_bool().unwrap() && node["pid"].as_i64().unwrap() > 0, "{node}");
        assert!(fs::metadata(node["disks"][0].as_str().unwrap()).unwrap().is_dir());
    }
    assert_eq!(status["mounts"][0]["address"], "127.1.1.1");

    let file = cluster.mount().join("directory/file");
    fs::create_dir(cluster.mount().join("directory")).unwrap();
    let bytes = pattern(1, 0, 3 << 20);
    fs::write(&file, &bytes).unwrap();
    cluster.stop();
    assert!(!file.exists());
    let log = fs::read_to_string(cluster.data().join("client-1/log")).unwrap();
    assert!(!log.contains("WARN") && !log.contains("ERROR"), "a mount without trouble says:\n{log}");

    cluster.run_dev();
    assert!(fs::read(&file).unwrap() == bytes, "the file changed over a restart");
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
    cluster.check_memory();

    // A second foreground command, and deletion while it runs, are refused and change nothing.
    let second = output(&mut cluster.weft(&["dev"]));
    assert_eq!(second.status.code(), Some(2));
    assert!(said(&second).contains("already runs"), "{}", said(&second));
    let reset = output(&mut cluster.weft(&["dev", "reset", "--yes"]));
    assert!(said(&reset).contains("stop it first"), "{}", said(&reset));
    cluster.stop();
    let looked = cluster.ok(&["dev", "reset", "--dry-run"]);
    assert!(looked.contains("deletes") && cluster.data().exists());
    let _ = cluster.ok(&["dev", "reset", "--yes"]);
    assert!(!cluster.data().exists());
}

/// A mount that crashes and is made again at once leaves nothing behind, long before the lease of the one before is over.
fn crashed_mounts_do_not_add_up(cluster: &Cluster) {
    let place = cluster.files().join("crashes");
    fs::create_dir(&place).unwrap();
    let sessions = || {
        let all = cluster.json(&["client", "list"]);
        all.as_array().unwrap().iter().filter(|session| session["mount_point"] == place.to_str().unwrap()).count()
    };
    for round in 0..4 {
        let mut mount = cluster.weft(&["mount", "--foreground", "vms", place.to_str().unwrap()]).spawn().unwrap();
        // A dead mount stands in the list, too, until the next one takes it away.
        wait_until("the mount", PATIENCE, || fs::read(place.join("a")).is_ok());
        let began = Instant::now();
        wait_until("the session of the mount before to go", PATIENCE, || sessions() == 1);
        eprintln!("round {round}: one session after {:?}", began.elapsed());
        time_limits::check("the end of the earlier session", began.elapsed(), WELL_BEFORE_ITS_LEASE);
        end(&mut mount);
    }
    let _ = run(Command::new("umount").arg("-l").arg(&place));
}

#[test]
fn a_second_mount_sees_the_same_files_and_outlives_a_worker_crash() {
    let cluster = Cluster::start();
    let other = cluster.files().join("mnt2");
    let _ = cluster.ok(&["dev", "mount", other.to_str().unwrap()]);
    let status = cluster.json(&["dev", "status"]);
    assert_eq!(status["mounts"][1]["address"], "127.1.1.2");
    fs::write(cluster.mount().join("a"), b"from the first").unwrap();
    assert_eq!(fs::read(other.join("a")).unwrap(), b"from the first");
    fs::write(other.join("b"), b"from the second").unwrap();
    assert_eq!(fs::read(cluster.mount().join("b")).unwrap(), b"from the second");
    assert_eq!(cluster.json(&["client", "list"]).as_array().unwrap().len(), 2);

    // The worker dies; its parent brings it back, and nothing needs a hand.
    let before = cluster.json(&["dev", "status"])["nodes"][1]["worker_pid"].as_i64().unwrap();
    let _ = cluster.ok(&["dev", "kill", "2", "--worker-only"]);
    wait_until("another worker", Duration::from_secs(180), || {
        let now = cluster.json(&["dev", "status"])["nodes"][1]["worker_pid"].as_i64();
        now.is_some_and(|pid| pid != before)
    });
    fs::write(other.join("c"), b"after the crash").unwrap();
    assert_eq!(fs::read(cluster.mount().join("c")).unwrap(), b"after the crash");
    cluster.wait_healthy();
    crashed_mounts_do_not_add_up(&cluster);
    cluster.assert_replicas_identical();

    let unmounted = run(Command::new(weft_tests::program::weft_binary()).arg("unmount").arg(&other));
    assert!(unmounted.contains("unmounted") && !is_mounted(&other));
    cluster.check_memory();
}
