//! The replicas of one of a node's two disks do not fit on the other: a rebuild or drain stops, and guests go on writing (design 5.12).

use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use weft_tests::cluster::{HEAL_PATIENCE, pattern, wait_until};
use weft_tests::isolation::Isolation;
use weft_tests::nodes::Nodes;
use weft_tests::program::{has_ended, output, run, said};
use weft_tests::refusal::fails;

const MIB: u64 = 1 << 20;
const STOPPED: &str = "has stopped, to keep its last free space";

fn shell(directory: &Path, script: &str) {
    let _ = run(Command::new("sh").args(["-ec", script]).current_dir(directory));
}

fn mount_xfs(files: &Path, name: &str, mib: u64) {
    let image = format!("{name}.img");
    shell(
        files,
        &format!("truncate -s {mib}M {image}; mkfs.xfs -q {image}; mkdir {name}; mount -o loop {image} {name}"),
    );
}

/// The third node has the disks `first` and `second`. Returns the mount point too.
fn filled_beyond_one_disk() -> (Nodes, PathBuf) {
    let isolation = Isolation::enter();
    let files = isolation.files().to_owned();
    mount_xfs(&files, "first", 480);
    mount_xfs(&files, "second", 480);
    let disks = format!("disks = [\"{0}/first/d\", \"{0}/second/d\"]", files.display());
    let nodes = Nodes::start(isolation, &[String::new(), String::new(), disks]);
    let mount = nodes.mount_new_volume();
    assert!(!nodes.health().contains("absorb"), "{}", nodes.health());

    let stat = rustix::fs::statvfs(&mount).unwrap();
    let old = File::create(mount.join("old")).unwrap();
    for offset in (0..stat.f_bavail * stat.f_frsize * 3 / 5 / MIB).map(|piece| piece * MIB) {
        old.write_all_at(&pattern(1, offset, MIB as usize), offset).unwrap();
        old.sync_data().unwrap();
    }
    wait_until("the warning", HEAL_PATIENCE, || nodes.health().contains("to absorb the loss of disk "));
    (nodes, mount)
}

#[test]
fn a_drain_that_does_not_fit_is_refused_and_a_forced_one_ends() {
    let (nodes, mount) = filled_beyond_one_disk();
    let disks = run(&mut nodes.weft(&["disk", "list"]));
    let row = disks.lines().find(|line| line.contains("/second/d")).unwrap();
    let drain = ["disk", "drain", row.split_whitespace().next().unwrap()];
    fails(&mut nodes.weft(&drain), &["would not fit", "--force"]);

    let mut forced = nodes.weft(&drain).arg("--force").spawn().unwrap();
    wait_until("the drain to begin", HEAL_PATIENCE, || run(&mut nodes.weft(&["disk", "list"])).contains("drain"));
    kill_process(Pid::from_child(&forced), Signal::INT).unwrap();
    assert!(has_ended(&mut forced, Duration::from_secs(30)), "Ctrl-C has not ended the command");

    // The sizes of the replicas decide whether the last move stops halfway or does not begin.
    let repeated = output(nodes.weft(&drain).arg("--force"));
    assert_eq!(repeated.status.code(), Some(1), "{}", said(&repeated));
    let last_line = String::from_utf8_lossy(&repeated.stderr).lines().last().unwrap().to_owned();
    assert!(last_line.contains("add a") && last_line.contains("disk"), "{}", said(&repeated));
    let new = File::create(mount.join("new")).unwrap();
    new.write_all_at(&pattern(2, 0, 4 * MIB as usize), 0).and_then(|()| new.sync_data()).unwrap();
}

#[test]
fn a_rebuild_stops_short_of_a_full_disk_and_ends_on_a_new_one() {
    let (nodes, mount) = filled_beyond_one_disk();
    let files = nodes.files();

    // Every write takes a new block, in one of 32 chunks.
    let thin = File::create(mount.join("thin")).unwrap();
    thin.set_len(128 * MIB).unwrap();
    let mut written = 0_u64;
    let mut write = || {
        let offset = written % 32 * 4 * MIB + written / 32 * 4096;
        thin.write_all_at(&pattern(2, offset, 4096), offset).and_then(|()| thin.sync_data()).unwrap();
        written += 1;
    };
    shell(files, "xfs_io -x -c shutdown second");
    wait_until("the rebuild to stop", HEAL_PATIENCE, || {
        write();
        nodes.health().contains(STOPPED)
    });
    (0..256).for_each(|_| write());
    assert!(nodes.health().contains("/first/d) of box3 has stopped"), "{}", nodes.health());

    mount_xfs(files, "third", 1024);
    shell(files, "mkdir third/d");
    let _ = run(nodes.weft(&["disk", "add", "box3"]).arg(files.join("third/d")));
    // The leader's wait of a minute begins again whenever the old disk regains enough space for the resync to copy a little more.
    wait_until("the rebuild to end on the new disk", 2 * HEAL_PATIENCE, || {
        let health = nodes.health();
        health.contains("/second/d) of box3 failed") && !health.contains(STOPPED) && !health.contains("have fewer than")
    });
    write();
}
