//! `weft snapshot`, `weft schedule` and the image commands that stand on snapshots, as a person types them.

use serde_json::json;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::locker::Locker;
use weft_tests::program::{output, run, said};
use weft_tests::refusal::{fails, refused};
use weft_tests::snapshots::{Typist, overwrite};

const LOCKER: &str = env!("CARGO_BIN_EXE_lock-client");
const IMAGE_BYTES: usize = 6 << 20;

#[test]
fn snapshots_are_taken_cloned_compared_rolled_back_and_scheduled() {
    let cluster = Cluster::start();
    let (weft, mount) = (Typist::when_ready(cluster.data()), cluster.mount());
    fs::create_dir(mount.join("web")).unwrap();
    fs::write(disk(mount), pattern(1, 0, IMAGE_BYTES)).unwrap();
    assert_eq!(
        weft.ok("snapshot create vms/web monday --protect"),
        "took snapshot monday of vms/web: 1 file of 6.0 MiB\n"
    );
    overwrite(&disk(mount), (4 << 20) - 4096, &pattern(2, 0, 8192));
    weft.ok("snapshot create vms/web/ tuesday");
    assert!(is_monday(&mount.join(".snapshots/monday/web/disk.raw")) && !is_monday(&disk(mount)));
    assert!(weft.ok("snapshot info vms monday").contains("/.snapshots/monday/web"));

    bad_input(&weft);
    clones_and_differences(&weft, mount);
    rolling_back(&weft, mount);
    hooks(&weft, mount);
    export_of_a_running_image(&weft, &cluster);
    weft.ok("snapshot unprotect vms monday");
    for name in weft.snapshots("vms") {
        weft.ok(&format!("snapshot delete vms {name} --yes"));
    }
    assert!(weft.snapshots("vms").is_empty() && is_monday(&mount.join("clones/old.raw")));
    schedules(&weft, mount);
}

fn disk(mount: &Path) -> PathBuf {
    mount.join("web/disk.raw")
}

fn is_monday(path: &Path) -> bool {
    fs::read(path).unwrap() == pattern(1, 0, IMAGE_BYTES)
}

fn bad_input(weft: &Typist) {
    for (line, says) in [
        ("snapshot create vms/web monday", "exists already"),
        ("snapshot create vms/web a/b", "not a valid snapshot name"),
        ("snapshot create vms/nothing x", "has no /nothing"),
        ("snapshot create vms/../web x", "not resolved"),
        ("snapshot create vms/.snapshots/monday x", "name a live file"),
        ("snapshot list nothing", "`nothing`"),
        ("snapshot info vms sunday", "no snapshot `sunday`"),
        ("snapshot delete vms monday --yes", "weft snapshot unprotect vms monday"),
        ("snapshot delete vms tuesday", "--yes"),
        ("snapshot roll-back vms monday", "--yes"),
        ("snapshot roll-back vms monday / --yes", "does not hold /"),
        ("image clone vms/web other/web", "stays in the volume"),
        ("image clone vms/web vms/web/inner", "outside of its source"),
        ("image clone vms/web/disk.raw vms/web", "exists already"),
        ("image clone vms/nothing vms/x", "there is no vms/nothing"),
        ("image diff vms/web/disk.raw", "only snapshots"),
        ("image diff vms/web@monday", "not a regular file"),
        ("image diff vms/web/disk.raw@monday --since sunday", "no snapshot `sunday`"),
        ("schedule set vms/nothing --every 1h --keep 3", "has no /nothing"),
        ("schedule remove vms", "has no schedule"),
    ] {
        weft.refused(line, says);
    }
    weft.ok("snapshot delete vms tuesday --dry-run");
    weft.ok("snapshot roll-back vms monday --dry-run");
    assert_eq!(weft.snapshots("vms"), ["monday", "tuesday"]);
}

fn clones_and_differences(weft: &Typist, mount: &Path) {
    weft.ok("image clone vms/.snapshots/monday/web/disk.raw vms/clones/old.raw");
    weft.ok("image clone vms/clones vms/further");
    assert!(is_monday(&mount.join("further/old.raw")));
    overwrite(&mount.join("further/old.raw"), 0, b"its own");
    assert!(is_monday(&mount.join("clones/old.raw")));
    let diff = "image diff vms/web/disk.raw@tuesday --since monday";
    assert!(weft.ok(diff).contains("8.0 KiB of 6.0 MiB changed"));
    assert_eq!(
        weft.json(diff)["ranges"],
        json!([{ "offset_bytes": (4 << 20) - 4096, "length_bytes": 8192, "zeros": false }])
    );
}

fn rolling_back(weft: &Typist, mount: &Path) {
    // The kernel tells the mount of a close a moment after it.
    let roll_back = |words: &str| {
        wait_until("the rollback", HEAL_PATIENCE, || weft.succeeds(&format!("snapshot roll-back vms {words} --yes")));
    };
    fs::write(mount.join("web/later"), "later").unwrap();
    let open = fs::File::open(disk(mount)).unwrap();
    weft.refused("snapshot roll-back vms monday --yes", "open");
    assert_eq!(weft.snapshots("vms"), ["monday", "tuesday"]);
    drop(open);
    roll_back("monday");
    assert!(is_monday(&disk(mount)) && !mount.join("web/later").exists());
    roll_back("monday-before-rollback web/disk.raw --discard");
    assert!(!is_monday(&disk(mount)) && !mount.join("web/later").exists());
    roll_back("monday");
    assert_eq!(weft.snapshots("vms")[2..], ["monday-before-rollback", "monday-before-rollback-2"]);
}

fn hooks(weft: &Typist, mount: &Path) {
    let create = |name: &str, before: &str, after: &str| {
        let mut command = weft.command(&format!("snapshot create vms/web {name}"));
        command.args(["--before", before, "--after", after]).current_dir(mount.join("web"));
        command
    };
    let _ = run(&mut create("frozen", "echo 1 >> log", "echo 2 >> log"));
    assert_eq!(fs::read_to_string(mount.join(".snapshots/frozen/web/log")).unwrap(), "1\n");
    fails(&mut create("never", "exit 3", "echo 3 >> log"), &["no snapshot was taken", "--before"]);
    refused(&mut create("frozen", "echo in vain >> log", "echo 4 >> log"), &["exists already"]);
    let interrupted = output(&mut create("never", "kill $PPID; sleep 200; echo late >> log", "echo 5 >> log"));
    assert_eq!(interrupted.status.code(), Some(143), "{}", said(&interrupted));
    fails(&mut create("unthawed", "true", "false"), &["was taken, but", "--after"]);
    assert_eq!(fs::read_to_string(mount.join("web/log")).unwrap(), "1\n2\n3\n4\n5\n");
    assert_eq!(weft.snapshots("vms")[4..], ["frozen", "unthawed"]);
}

fn export_of_a_running_image(weft: &Typist, cluster: &Cluster) {
    let (before, image, copy) = (weft.snapshots("vms"), disk(cluster.mount()), cluster.files().join("copy.raw"));
    // As QEMU has it while a VM writes.
    let mut vm = Locker::open(LOCKER, &image);
    assert_eq!(vm.ask("ofd r 101 1 try"), "ok");
    let mut export = weft.command("image export vms/web/disk.raw").arg(&copy).stderr(Stdio::piped()).spawn().unwrap();
    // It speaks when it has its snapshot.
    export.stderr.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    overwrite(&image, IMAGE_BYTES as u64 - 4096, &[7; 4096]);
    let exported = export.wait_with_output().unwrap();
    assert!(exported.status.success() && said(&exported).contains("a snapshot of it is copied"), "{}", said(&exported));
    assert!(is_monday(&copy));
    assert_eq!(weft.snapshots("vms"), before);
}

fn schedules(weft: &Typist, mount: &Path) {
    weft.ok("snapshot create vms/web by-hand");
    // No such interval ends during the test.
    weft.ok("schedule set vms/web --every 40000d --keep 2");
    std::thread::scope(|boxes| {
        for _ in 0..3 {
            boxes.spawn(|| weft.ok("schedule run"));
        }
    });
    let mut expected = weft.snapshots("vms");
    assert_eq!(expected.len(), 2, "{expected:?}");
    weft.ok(&format!("snapshot protect vms {}", expected[1]));

    weft.ok("schedule set vms/web --every 1s --keep 2");
    wait_until("three more snapshots", HEAL_PATIENCE, || {
        expected.extend(weft.json("schedule run vms")[0]["taken"].as_str().map(str::to_owned));
        expected.len() == 5
    });
    expected.remove(2);
    assert_eq!(weft.snapshots("vms"), expected);
    for listing in ["snapshot list vms", "schedule list"] {
        assert!(weft.ok(listing).lines().all(|line| line.chars().count() <= 80));
    }

    fs::rename(mount.join("web"), mount.join("away")).unwrap();
    wait_until("the next interval", HEAL_PATIENCE, || !weft.succeeds("schedule run"));
    weft.fails("schedule run", "has no /web");
    weft.fails("schedule list", "the schedule of vms/web does not work");
    assert_eq!(weft.snapshots("vms"), expected);
    fs::rename(mount.join("away"), mount.join("web")).unwrap();
    weft.ok("schedule run");
    weft.ok("schedule run");
    assert_eq!((weft.events("trouble with the schedule of /web"), weft.events("schedule of /web works again")), (1, 1));

    // A rollback of everything is about files: it does not bring a schedule back.
    weft.ok("snapshot create vms all");
    weft.ok("schedule remove vms/web");
    wait_until("the rollback", HEAL_PATIENCE, || weft.succeeds("snapshot roll-back vms all --discard --yes"));
    assert_eq!(weft.json("schedule list"), json!([]));
}
