//! Makes the archives of `tests/stored-states/` with the programs of earlier releases (docs/internals/TESTING.md).
//!
//! `store_clusters DIRECTORY PROGRAM...` takes the programs of 526048d8, 172b395a and 868b5efb. Guarantees: an archive is written only if
//! the cluster has reached the state that names it, and its expected files come from the writes, never from reading the volume.

use rustix::fs::{FallocateFlags, fallocate};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, is_dead, wait_until};
use weft_tests::program::run;
use weft_tests::stored::{EXPECTED, IF_APPLIED, UNANSWERED};

const MIB: u64 = 1 << 20;
const CHUNK_BYTES: u64 = 4 * MIB;
/// Enough for a write to bypass the journal.
const LARGE_BYTES: u64 = 256 << 10;
const FIRST_RELEASE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/stored/c2744cd.tar.xz");

struct Programs {
    /// The last release whose disks have a file for each chunk.
    chunk_files: PathBuf,
    release_0_3: PathBuf,
    release_0_4: PathBuf,
}

fn main() {
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let [directory, chunk_files, release_0_3, release_0_4] =
        arguments.try_into().expect("a directory, and the programs of 526048d8, 172b395a and 868b5efb");
    let programs = Programs { chunk_files, release_0_3, release_0_4 };
    // An archive that exists is evidence of what a release stored, so it is never replaced.
    let store = |name: &str, make: &dyn Fn() -> Cluster| {
        let path = directory.join(format!("{name}.tar.xz"));
        if !path.exists() {
            archive(&make(), &path);
        }
    };
    for (commit, program) in [("172b395a", &programs.release_0_3), ("868b5efb", &programs.release_0_4)] {
        store(&format!("{commit}-stopped"), &|| after_work(program, Cluster::stop));
        store(&format!("{commit}-killed"), &|| after_work(program, kill_with_incoming_slots));
    }
    store("868b5efb-uncommitted", &|| with_uncommitted_entries(&programs));
    store("868b5efb-half-converted", &|| half_converted(&programs));
    store("868b5efb-feature-levels", &|| through_feature_levels(&programs));
}

/// Each block names its write and its offset, and compresses well.
fn text(label: &str, offset: u64, bytes: u64) -> Vec<u8> {
    let block = |at: u64| format!("{label} at {at}\n").into_bytes().into_iter().cycle().take(4096);
    (offset..).step_by(4096).flat_map(block).take(bytes as usize).collect()
}

fn open(path: &Path) -> File {
    File::options().write(true).create(true).truncate(false).open(path).unwrap()
}

/// Makes each change below one directory of the volume, and in the same directory of the expected files.
struct Mirror<'c> {
    cluster: &'c Cluster,
    directory: &'c str,
}

impl Mirror<'_> {
    fn expected(&self) -> PathBuf {
        self.cluster.files().join(EXPECTED)
    }

    fn change(&self, change: impl Fn(&Path) -> std::io::Result<()>) {
        [self.cluster.mount(), &self.expected()].iter().for_each(|top| change(&top.join(self.directory)).unwrap());
    }

    fn write(&self, name: &str, label: &str, offset: u64, bytes: u64) {
        let data = text(&format!("{}/{name} {label}", self.directory), offset, bytes);
        self.change(|directory| open(&directory.join(name)).write_all_at(&data, offset));
    }

    fn snapshot(&self, suffix: &str) -> String {
        let name = format!("{}-{suffix}", self.directory);
        let _ = self.cluster.ok(&["snapshot", "create", &format!("vms/{}", self.directory), &name]);
        let copy = self.expected().join(".snapshots").join(&name);
        fs::create_dir_all(&copy).unwrap();
        let _ = run(Command::new("cp").arg("-r").arg(self.expected().join(self.directory)).arg(copy));
        name
    }

    fn delete_snapshot(&self, name: &str) {
        let _ = self.cluster.ok(&["snapshot", "delete", "vms", name, "--yes"]);
        fs::remove_dir_all(self.expected().join(".snapshots").join(name)).unwrap();
    }

    fn clone_image(&self, snapshot: &str) {
        let (from, to) =
            (format!(".snapshots/{snapshot}/{}/image", self.directory), format!("{}/clone", self.directory));
        let _ = self.cluster.ok(&["image", "clone", &format!("vms/{from}"), &format!("vms/{to}")]);
        fs::copy(self.expected().join(from), self.expected().join(to)).unwrap();
    }
}

/// Leaves layers, a folded snapshot, holes, a truncation, and acknowledged writes that no sync has covered.
fn work(cluster: &Cluster, directory: &str) {
    let mirror = Mirror { cluster, directory };
    mirror.change(|directory| fs::create_dir_all(directory));
    // It comes first: after two syncs of little data, a node sends large writes through the journal for a while.
    mirror.write("stream", "synced", 0, 3 * MIB);
    mirror.change(|directory| open(&directory.join("stream")).sync_all());
    mirror.write("stream", "not synced", CHUNK_BYTES, 2 * LARGE_BYTES);
    mirror.write("image", "first", 0, 2 * MIB);
    mirror.write("image", "first", CHUNK_BYTES - LARGE_BYTES, 2 * LARGE_BYTES);
    mirror.write("image", "first", 3 * CHUNK_BYTES + 100, 10_000);
    (0..20).for_each(|number| mirror.write(&format!("file-{number}"), "first", 0, number * 1500));
    let oldest = mirror.snapshot("a");
    mirror.write("image", "second", 5000, LARGE_BYTES);
    mirror.clone_image(&oldest);
    mirror.write("clone", "second", CHUNK_BYTES - 4096, 8192);
    let folded = mirror.snapshot("b");
    mirror.write("image", "third", 8192, 4096);
    mirror.snapshot("c");
    mirror.delete_snapshot(&folded);
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    mirror.change(|directory| Ok(fallocate(open(&directory.join("image")), punch, MIB, LARGE_BYTES)?));
    for length in [MIB + 1, 2 * CHUNK_BYTES] {
        mirror.change(|directory| open(&directory.join("clone")).set_len(length));
    }
    mirror.change(|directory| fs::rename(directory.join("file-3"), directory.join("file-4")));
    mirror.change(|directory| fs::remove_file(directory.join("file-5")));

    mirror.write("image", "small", 12_345, 100);
}

fn after_work(program: &Path, end: fn(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::start_by(program.to_owned());
    work(&cluster, "before-restart");
    cluster.stop();
    cluster.run_dev();
    cluster.wait_healthy();
    work(&cluster, "after-restart");
    end(&mut cluster);
    cluster
}

fn kill_with_incoming_slots(cluster: &mut Cluster) {
    cluster.kill_everything();
    assert!((1..=3).all(|node| journal_records(cluster, node).iter().any(|record| record["kind"] == "SlotEntry")));
}

/// Nodes of 0.4.0 on chunk files. The earlier mount holds the feature level, so no conversion begins.
fn on_chunk_files(programs: &Programs) -> Cluster {
    let mut cluster = Cluster::start_by(programs.chunk_files.clone());
    work(&cluster, "before-upgrade");
    cluster.go_on_by(programs.release_0_4.clone());
    restart_nodes(&cluster);
    work(&cluster, "after-upgrade");
    cluster
}

fn restart_nodes(cluster: &Cluster) {
    for node in 1..=3 {
        cluster.kill_node(node);
        wait_until("the others to miss the node", HEAL_PATIENCE, || {
            let status = cluster.try_json(&["cluster", "status"]);
            status.is_some_and(|status| status["status"]["map"]["nodes"][node as usize - 1]["state"] == "down")
        });
        cluster.start_repaired_node(node);
        cluster.wait_healthy();
    }
}

fn disk_of(cluster: &Cluster, node: u64) -> PathBuf {
    cluster.data().join(format!("node-{node}/disks/0"))
}

fn journal_records(cluster: &Cluster, node: u64) -> Vec<Value> {
    let journal = cluster.json(&["debug", "journal", "--last", "100000", disk_of(cluster, node).to_str().unwrap()]);
    journal["records"].as_array().unwrap().clone()
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// The processes are listed beforehand, because a command would miss the moment.
fn kill(cluster: &mut Cluster, processes: &[i64]) {
    for process in processes {
        // A worker may have ended with its parent.
        let _ = kill_process(Pid::from_raw(*process as i32).unwrap(), Signal::KILL);
    }
    cluster.kill_everything_left();
    wait_until("the processes to end", HEAL_PATIENCE, || processes.iter().all(|pid| is_dead(&pid.to_string())));
}

/// Node 1 logs large and small writes while the other nodes are stopped, and then all are killed.
fn with_uncommitted_entries(programs: &Programs) -> Cluster {
    const CHUNKS: u64 = 16;
    let mut cluster = on_chunk_files(programs);
    // A restart lets large writes bypass the journal again.
    restart_nodes(&cluster);
    let _ = cluster.ok(&["volume", "rebalance"]);
    let (target, source) = (cluster.mount().join(UNANSWERED), cluster.files().join(IF_APPLIED));
    for path in [&target, &source] {
        open(path).set_len(CHUNKS * CHUNK_BYTES).unwrap();
    }
    let writes = (0..CHUNKS).map(|chunk| (chunk * CHUNK_BYTES, if chunk % 2 == 0 { LARGE_BYTES } else { 4096 }));
    for (offset, bytes) in writes.clone() {
        open(&source).write_all_at(&text(UNANSWERED, offset, bytes), offset).unwrap();
    }
    let (processes, file) = (cluster.process_ids(), open(&target));
    let others = [2, 3].map(|node| cluster.processes_of_node(node)).concat();
    let mirror = Mirror { cluster: &cluster, directory: "after-upgrade" };
    // A busy disk takes no write into an incoming file until a sync has made spare ones.
    mirror.write("acknowledged", "synced", 0, LARGE_BYTES);
    mirror.change(|directory| open(&directory.join("acknowledged")).sync_all());
    mirror.write("acknowledged", "not synced", CHUNK_BYTES, 2 * MIB);

    let earlier: Vec<Value> = journal_records(&cluster, 1).iter().map(|record| record["at"].clone()).collect();
    others.into_iter().for_each(|process| kill_process(process, Signal::STOP).unwrap());
    std::thread::scope(|scope| {
        for (offset, bytes) in writes {
            let file = &file;
            scope.spawn(move || file.write_all_at(&text(UNANSWERED, offset, bytes), offset).unwrap_err());
        }
        // Shorter than a primary waits for a silent replica.
        std::thread::sleep(Duration::from_millis(400));
        kill(&mut cluster, &processes);
    });
    let uncommitted: Vec<Value> =
        journal_records(&cluster, 1).into_iter().filter(|record| !earlier.contains(&record["at"])).collect();
    for kind in ["Entry", "DirectEntry"] {
        assert!(uncommitted.iter().any(|record| record["kind"] == kind), "no {kind} among {uncommitted:?}");
    }
    let has_blocks = |file: &PathBuf| fs::metadata(file).unwrap().blocks() > 0;
    assert!((1..=3).all(|node| files_below(&disk_of(&cluster, node).join("incoming")).iter().any(has_blocks)));
    cluster
}

/// The nodes are killed when the second disk has moved its first chunks into slots.
fn half_converted(programs: &Programs) -> Cluster {
    let mut cluster = on_chunk_files(programs);
    let chunks = [1, 2, 3].map(|node| disk_of(&cluster, node).join("chunks"));
    let has_slots = |node: u64| disk_of(&cluster, node).join("data").exists();
    let processes = cluster.process_ids();
    let mut take_over = Command::new(&programs.release_0_4);
    take_over.args(["mount", "--take-over", "vms"]).arg(cluster.mount()).arg("--cluster");
    let _ = run(take_over.arg(cluster.data().join("client-1")).arg("--log").arg(cluster.files().join("mount.log")));
    let (mut most_files, deadline) = (0, Instant::now() + HEAL_PATIENCE);
    loop {
        assert!(Instant::now() < deadline, "the second disk has not begun its conversion");
        let files = files_below(&chunks[1]).len();
        most_files = most_files.max(files);
        if has_slots(2) && files < most_files {
            break;
        }
    }
    kill(&mut cluster, &processes);
    let places =
        [1, 2, 3].map(|node| cluster.ok(&["debug", "chunk", "--json", disk_of(&cluster, node).to_str().unwrap()]));

    let kinds = places.map(|chunks| ["\"data/", "\"chunks/"].map(|directory| chunks.contains(directory)));
    assert_eq!(kinds, [[true, false], [true, true], [false, true]], "converted, half converted, and not begun");
    cluster
}

/// The stored cluster of the first release works under each later one.
fn through_feature_levels(programs: &Programs) -> Cluster {
    let mut cluster = Cluster::unpack(Path::new(FIRST_RELEASE));
    let snapshot = cluster.data().join("node-1/raft/snapshot.weft");
    let (oldest, mut levels) = (fs::read(&snapshot).unwrap(), Vec::new());
    for program in [&programs.chunk_files, &programs.release_0_3, &programs.release_0_4] {
        cluster.go_on_by(program.clone());
        cluster.run_dev_with(&["--nodes", "1"]);
        let features = || cluster.json(&["cluster", "status"])["features"].take();
        wait_until("the feature level to rise", HEAL_PATIENCE, || features()["used"] == features()["known"]);
        let level = features()["used"].as_u64().unwrap();
        work(&cluster, &format!("level-{level}"));
        levels.push(level);
        cluster.stop();
    }
    assert_eq!(levels, [19, 25, 30]);
    // Each start builds a Raft snapshot. With the first one back in its place, an opening replays the log through all levels.
    fs::write(snapshot, oldest).unwrap();
    cluster
}

/// Stores the cluster as a machine finds it after a reboot.
fn archive(cluster: &Cluster, path: &Path) {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    for file in files_below(cluster.data()) {
        if file.ends_with("log") {
            fs::remove_file(file).unwrap();
        } else if file.ends_with("last-run.json") || file.extension().is_some_and(|ending| ending == "boot") {
            let text = fs::read_to_string(&file).unwrap();
            fs::write(file, text.replace(boot.trim(), "00000000-0000-0000-0000-000000000000")).unwrap();
        } else if file.parent().unwrap().ends_with("journal") || file.ends_with("ballast") {
            let _ = run(Command::new("fallocate").arg("--dig-holes").arg(file));
        }
    }
    let parts = ["data", EXPECTED, IF_APPLIED].into_iter().filter(|part| cluster.files().join(part).exists());
    let mut tar = Command::new("tar");
    tar.args(["--sparse", "--sort=name", "--use-compress-program", "xz -9 -T1", "-C"]).arg(cluster.files());
    let _ = run(tar.arg("-cf").arg(path).args(parts));
    println!("{}: {} KiB", path.display(), fs::metadata(path).unwrap().len() >> 10);
}
