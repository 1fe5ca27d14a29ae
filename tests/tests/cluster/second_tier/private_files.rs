//! What Weft writes on a host is for its own user alone: other users of a node could otherwise read the cluster's keys.

use std::fs;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use weft_tests::cluster::{Cluster, wait_until};
use weft_tests::program::run;

const SAID: Duration = Duration::from_secs(60);

#[test]
fn nothing_that_weft_writes_can_be_read_by_other_users() {
    let mut cluster = Cluster::start();
    fs::write(cluster.mount().join("a.raw"), vec![1u8; 1 << 20]).unwrap();
    let exported = cluster.files().join("exported.raw");
    let _ = run(&mut cluster.weft(&["image", "export", "vms/a.raw", exported.to_str().unwrap()]));
    let _ = cluster.ok(&["token", "create", "--role", "client", "--name", "guest"]);
    cluster.kill_node(2);
    cluster.start_node(2);
    cluster.wait_healthy();
    cluster.stop();
    let mut open = Vec::new();
    look(cluster.data(), &mut open);
    assert!(open.is_empty(), "others may read {open:#?}");
    // A release before this one left them open.
    let _ = run(Command::new("chmod").args(["-R", "a+rX"]).arg(cluster.data()));
    cluster.run_dev();
    wait_until("the cluster to say so", SAID, || {
        cluster
            .json(&["events", "--max", "1000"])
            .to_string()
            .contains("every user of this machine could read the keys of the cluster until now")
    });
    let mut open = Vec::new();
    look(&cluster.data().join("node-1/raft"), &mut open);
    assert!(open.is_empty(), "others may still read {open:#?}");
    // It was made for whoever asked for it, as any program would make it.
    let plain = cluster.files().join("plain");
    fs::write(&plain, b"x").unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&exported), mode(&plain), "the mode of an exported image");
}

fn look(path: &Path, open: &mut Vec<PathBuf>) {
    let facts = fs::symlink_metadata(path).unwrap();
    let kind = facts.file_type();
    if !kind.is_symlink() && !kind.is_socket() && facts.permissions().mode() & 0o077 != 0 {
        open.push(path.to_owned());
    }
    if kind.is_dir() {
        fs::read_dir(path).unwrap().for_each(|entry| look(&entry.unwrap().path(), open));
    }
}
