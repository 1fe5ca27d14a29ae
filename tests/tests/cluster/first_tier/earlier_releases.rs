//! What earlier releases have stored opens whole, and a cluster of theirs becomes one of this release (docs/UPGRADE.md).

mod full_tier;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::host::Host;
use weft_tests::program::{run, weft_binary};
use weft_tests::records::while_working;
use weft_tests::snapshots::{Typist, overwrite};

/// Clusters of one node whose power was cut, each named after the release that made it. Their first volume says in `SHA256SUMS` what it holds.
const STORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/stored");
const FIRST_RELEASE: &str = "c2744cd";
const BYTES: usize = 24 << 20;
const PATIENCE: Duration = Duration::from_secs(20);

fn check_sums(mount: &Path) {
    let listed = fs::read_to_string(mount.join("SHA256SUMS")).unwrap();
    // Its holes would take a quarter of a minute.
    let sums: Vec<&str> = listed.lines().filter(|line| !line.ends_with("/sparse")).collect();
    assert!(sums.len() > 40, "{listed}");
    let list = mount.with_file_name("sums");
    fs::write(&list, sums.join("\n") + "\n").unwrap();
    let _ = run(Command::new("sha256sum").args(["--check", "--quiet", "--strict"]).arg(list).current_dir(mount));
    let sparse = File::open(mount.join("sparse")).unwrap();
    let (text, mut read) = (b"far behind".repeat(1000), vec![0; 3 * 10_000]);
    sparse.read_exact_at(&mut read, (600 << 20) - 10_000).unwrap();
    assert!(read == [vec![0; 10_000], text, vec![0; 10_000]].concat(), "not what the sparse file holds");
}

/// What the names have beside their contents; all releases stored the same.
fn check_names(mount: &Path) {
    let directory = mount.join("directory");
    let of = |name: &str| fs::symlink_metadata(directory.join(name)).unwrap();
    assert_eq!(fs::metadata(mount.join("image")).unwrap().ino(), of("hard").ino());
    assert_eq!(fs::read_link(mount.join("link")).unwrap(), Path::new("directory/below"));
    let changed = of("file-02");
    assert_eq!((changed.mode() & 0o7777, changed.uid(), changed.gid()), (0o640, 1000, 1001));
    assert_eq!((of("file-03").atime(), of("file-03").mtime()), (1_000_000_000, 1_100_000_000));
    assert!(of("pipe").file_type().is_fifo());
    assert_eq!(fs::read_to_string(directory.join("naïve – 日本語.txt")).unwrap(), "a name\n");
    let asked = ["--only-values", "--absolute-names", "--name=user.note"];
    assert_eq!(run(Command::new("getfattr").args(asked).arg(directory.join("file-01"))), "größer");
    assert!(fs::symlink_metadata(directory.join("file-04")).is_err(), "what was deleted is back");
    let sparse = fs::metadata(mount.join("sparse")).unwrap();
    assert!(sparse.len() == 1 << 30 && sparse.blocks() * 512 < 1 << 24, "{sparse:?}");
    // It was acknowledged, and not yet synced when the node died.
    assert_eq!(fs::read_to_string(mount.join("last")).unwrap(), "written last, and not synced\n");
}

#[test]
fn what_the_first_release_has_stored_opens_whole() {
    assert_eq!(open_archives(|name| name.contains(FIRST_RELEASE)), BTreeSet::from([2]));
}

fn disk_of(data: &Path, node: usize) -> PathBuf {
    data.join(format!("node-{node}/disks/0"))
}

fn needs_migration(disk: &Path) -> bool {
    disk.join("chunks").is_dir()
}

/// A node serves only after the migration of its disk.
fn assert_migrated(cluster: &Cluster, nodes: usize) {
    let disks = cluster.json(&["disk", "list"]);
    for node in 1..=nodes {
        let (listed, disk) = (&disks[node - 1], disk_of(cluster.data(), node));
        assert!(listed["format"] == 5 && listed.get("conversion").is_some_and(|it| it.is_null()), "{listed}");
        assert!(!needs_migration(&disk) && !disk.join("chunks").exists(), "{}", disk.display());
    }
}

fn archives() -> Vec<PathBuf> {
    let mut archives: Vec<PathBuf> = fs::read_dir(STORED).unwrap().map(|entry| entry.unwrap().path()).collect();
    archives.sort();
    archives
}

/// An external journal has moved with the archive. Returns the disk's format.
fn relink_journal(data: &Path) -> u32 {
    let disk = weft_store::RealDisk::new(disk_of(data, 1)).unwrap();
    let format = weft_store::inspect::describe_disk(&disk).unwrap().format_version;
    weft_store::fault::relink_journal(&disk, data.join("flash").to_str().unwrap()).unwrap();
    format
}

/// Returns their disk formats.
fn open_archives(is_wanted: impl Fn(&str) -> bool) -> BTreeSet<u32> {
    let mut formats = BTreeSet::new();
    for archive in archives().into_iter().filter(|archive| is_wanted(&archive.file_name().unwrap().to_string_lossy())) {
        eprintln!("{}", archive.display());
        let mut cluster = Cluster::take_up(&archive, &["--nodes", "1"], |data| {
            formats.insert(relink_journal(data));
        });
        check_sums(cluster.mount());
        check_names(cluster.mount());
        let volumes = cluster.json(&["volume", "list"]);
        let names: Vec<&str> =
            volumes.as_array().unwrap().iter().filter_map(|volume| volume["record"]["name"].as_str()).collect();
        assert_eq!(names, ["vms", "second"]);
        // What is written now stands beside it, also after the next start.
        let path = cluster.mount().join("new");
        fs::write(&path, pattern(1, 0, BYTES)).unwrap();
        assert_migrated(&cluster, 1);
        cluster.stop();
        cluster.run_dev();
        assert!(fs::read(&path).unwrap() == pattern(1, 0, BYTES));
        check_sums(cluster.mount());
    }
    formats
}

/// The program of the earlier release.
fn earlier() -> PathBuf {
    PathBuf::from(std::env::var_os("WEFT_EARLIER").expect("WEFT_EARLIER names the program of an earlier release"))
}

/// `cargo xtask upgrade-test`
#[test]
#[ignore = "needs the program of an earlier release; run by cargo xtask upgrade-test"]
fn one_box_after_the_other_is_upgraded_under_a_program_that_notices_nothing() {
    let mut cluster = Cluster::start_by(earlier());
    let image = cluster.mount().join("image");
    fs::write(&image, pattern(1, 0, BYTES)).unwrap();
    let records = cluster.mount().join("records");
    let (later, _) = while_working(&records, || {
        exchange(&mut cluster, 1, weft_binary());
        // The box is a host too, so its mount is upgraded with it.
        let later = Host::another(&cluster, "mnt-later");
        while_working(&later.mount().join("later-records"), || {
            // The first box goes back, as after a doubt. The last one first restarts as it is, and so follows a new leader.
            let steps = [(1, earlier()), (1, weft_binary()), (2, weft_binary()), (3, earlier()), (3, weft_binary())];
            for (step, (node, program)) in steps.into_iter().enumerate() {
                exchange(&mut cluster, node, program);
                both_releases_work(&mut cluster, &later, step);
            }
        });
        assert!(fs::read(later.mount().join("image")).unwrap() == pattern(1, 0, BYTES));
        later
    });
    while_working(&cluster.mount().join("last-records"), || the_level_waits_for_the_earlier_mount(&cluster));
    // What each of the two mounts has written the other reads.
    fs::write(later.mount().join("later"), pattern(2, 0, BYTES)).unwrap();
    assert!(fs::read(cluster.mount().join("later")).unwrap() == pattern(2, 0, BYTES));
    assert!(fs::read(&records).unwrap() == fs::read(later.mount().join("records")).unwrap());
    a_file_grows_shrinks_and_goes(&later.mount().join("grown"), &cluster.mount().join("grown"));
    the_earlier_mount_pauses_for_a_snapshot_and_reads_layers(&cluster, &later);
    cluster.assert_replicas_identical();
    cluster.stop();
    cluster.run_dev();
    assert!(fs::read(&image).unwrap() == pattern(1, 0, BYTES));
}

fn exchange(cluster: &mut Cluster, node: u64, program: PathBuf) {
    eprintln!("node {node} runs {}", program.display());
    cluster.go_on_by(program);
    cluster.kill_node(node);
    wait_until("the others to miss it", HEAL_PATIENCE, || {
        let nodes = cluster.try_json(&["cluster", "status"]).map(|shown| shown["status"]["map"]["nodes"].clone());
        nodes.is_some_and(|nodes| nodes[node as usize - 1]["state"] == "down")
    });
    cluster.start_node(node);
    cluster.wait_healthy();
    eprintln!("node {} leads", cluster.leader());
}

/// The commands and the mounts of both.
fn both_releases_work(cluster: &mut Cluster, later: &Host, step: usize) {
    let mounts = [cluster.mount().to_owned(), later.mount().to_owned()];
    for (side, program) in [earlier(), weft_binary()].into_iter().enumerate() {
        let name = format!("step{step}-{side}");
        cluster.go_on_by(program.clone());
        let _ = cluster.ok(&["volume", "create", &name, "--replica", "2"]);
        wait_until("a healthy cluster", HEAL_PATIENCE, || cluster.try_json(&["cluster", "health"]).is_some());
        let _ = cluster.ok(&["volume", "delete", &name, "--yes"]);
        let token = cluster.ok(&["token", "create", "--role", "client", "--name", &name]);
        assert!(cluster.ok(&["token", "list"]).contains(&name));
        let _ =
            run(Command::new(program).args(["client", "join", token.trim(), "--dir"]).arg(cluster.files().join(&name)));
        assert!(cluster.ok(&["client", "list"]).contains("mnt-later"));
        a_file_grows_shrinks_and_goes(&mounts[side].join(&name), &mounts[1 - side].join(&name));
    }
    assert!(cluster.ok(&["disk", "list"]).contains("node-3"));
}

fn a_file_grows_shrinks_and_goes(here: &Path, there: &Path) {
    let (writer, reader) = (File::create(here).unwrap(), File::open(there).unwrap());
    let mut read = vec![0; 5000];
    for offset in [0, 200 << 20] {
        writer.write_all_at(&pattern(3, offset, read.len()), offset).unwrap();
        reader.read_exact_at(&mut read, offset).unwrap();
        assert!(read == pattern(3, offset, read.len()));
    }
    writer.set_len(100).unwrap();
    fs::remove_file(here).unwrap();
    assert!(!there.exists());
    assert_eq!(reader.read_at(&mut read, 0).unwrap(), 100);
}

/// A host that is away holds up nothing, and goes on when it is back.
fn the_level_waits_for_the_earlier_mount(cluster: &Cluster) {
    let features = || cluster.json(&["cluster", "status"])["features"].clone();
    let known = features()["known"].clone();
    let status = cluster.ok(&["cluster", "status"]);
    eprintln!("{status}");
    assert!(status.contains(&format!("every mount has this release: {} on", cluster.mount().display())));
    let host = Host::first(cluster);
    host.cut_off();
    let raised = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        wait_until("the level to rise", PATIENCE, || features()["used"] == known)
    }));
    host.reconnect();
    raised.unwrap();
}

fn the_earlier_mount_pauses_for_a_snapshot_and_reads_layers(cluster: &Cluster, later: &Host) {
    let (here, there) = (cluster.mount().join("layered"), later.mount().join("layered"));
    fs::write(&here, "aaa").unwrap();
    let mut open = fs::File::options().write(true).open(&here).unwrap();
    assert!(Typist(cluster.data().to_owned()).succeeds("snapshot create vms/layered open"));
    std::io::Write::write_all(&mut open, b"b").unwrap();
    drop(open);
    assert_eq!(fs::read(later.mount().join(".snapshots/open/layered")).unwrap(), b"aaa");
    overwrite(&there, 2, b"c");
    assert_eq!(fs::read(&here).unwrap(), b"bac");
}

/// `cargo xtask upgrade-test --all-at-once`
#[test]
#[ignore = "needs the program of an earlier release; run by cargo xtask upgrade-test"]
fn a_stopped_cluster_goes_on_with_this_release_and_all_its_data() {
    let mut cluster = Cluster::start_by(earlier());
    let image = cluster.mount().join("image");
    let (synced, _) = while_working(&cluster.mount().join("records"), || {
        fs::write(&image, pattern(1, 0, BYTES)).unwrap();
        fs::read(&image).unwrap()
    });
    let records = fs::read(cluster.mount().join("records")).unwrap();
    cluster.stop();
    cluster.go_on_by(weft_binary());
    cluster.run_dev();
    assert!(fs::read(&image).unwrap() == synced);
    assert!(fs::read(cluster.mount().join("records")).unwrap() == records);
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
    let ((), _) = while_working(&cluster.mount().join("more"), || {
        cluster.kill_node(2);
        cluster.start_node(2);
        cluster.wait_healthy();
    });
}

mod second_tier {
    use super::*;

    #[test]
    fn the_other_stored_disks_of_formats_2_to_4_open_whole() {
        let formats = open_archives(|name| !name.contains(FIRST_RELEASE));
        assert!((3..weft_store::FORMAT_VERSION).all(|format| formats.contains(&format)), "a format has no archive");
    }
}
