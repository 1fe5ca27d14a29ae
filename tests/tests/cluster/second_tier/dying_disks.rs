//! Disks on real file systems: bad sectors, EIO, EROFS, a lost directory, a file system that grows, and large discards.

use crate::medium::{Medium, SECTOR_BYTES};
use crate::stored_chunks::{StoredChunk, chunks_in};
use rustix::fs::{FallocateFlags, fallocate};
use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::program::{output, run, said};

const CHUNK_BYTES: u64 = 4 << 20;

fn shell(cluster: &Cluster, line: &str) {
    let _ = run(Command::new("sh").args(["-ec", line]).current_dir(cluster.files()));
}

fn write_synced(path: &Path, bytes: &[u8]) {
    fs::write(path, bytes).unwrap();
    File::open(path).unwrap().sync_all().unwrap();
}

/// The one disk of a node that is not removed.
fn disk_of(cluster: &Cluster, node: &str) -> Value {
    let disks = cluster.json(&["disk", "list"]);
    let of_node: Vec<&Value> = disks.as_array().unwrap().iter().filter(|disk| disk["node"] == node).collect();
    assert_eq!(of_node.len(), 1, "{disks}");
    of_node[0].clone()
}

fn replace(cluster: &Cluster, node: &str, with: &Path) {
    let list = cluster.ok(&["disk", "list"]);
    let disk =
        list.lines().find(|line| line.contains(&format!(" {node} "))).and_then(|line| line.split_whitespace().next());
    let _ = run(cluster.weft(&["disk", "replace", disk.unwrap(), "--yes"]).arg("--with").arg(with));
}

fn wait_until_healthy(cluster: &Cluster) {
    wait_until("a healthy cluster", HEAL_PATIENCE, || {
        output(&mut cluster.weft(&["cluster", "health"])).status.success()
    });
}

/// Only a node that runs can name the path.
fn wait_for_problem(cluster: &Cluster, node: &str, path: &Path, what: &str) {
    let problem = format!("({}) of {node} {what}", path.display());
    wait_until(&problem, HEAL_PATIENCE, || {
        let health = output(&mut cluster.weft(&["cluster", "health"]));
        !health.status.success() && said(&health).contains(&problem) && !said(&health).contains("is down")
    });
}

fn incarnation(cluster: &Cluster, node: &str) -> Option<u64> {
    let status = cluster.try_json(&["cluster", "status"])?;
    let nodes = status["status"]["map"]["nodes"].as_array()?;
    nodes.iter().find(|it| it["name"] == node)?["incarnation"].as_u64()
}

/// Kills a node, and starts it again after `meanwhile`. Returns when it has registered.
fn restart(cluster: &Cluster, number: u64, meanwhile: impl FnOnce()) {
    let node = format!("node-{number}");
    let before = incarnation(cluster, &node).unwrap();
    cluster.kill_node(number);
    meanwhile();
    cluster.start_node(number);
    wait_until("the node to register", HEAL_PATIENCE, || incarnation(cluster, &node) > Some(before));
}

fn size_by_df(cluster: &Cluster) -> u64 {
    let stat = rustix::fs::statvfs(cluster.mount()).unwrap();
    stat.f_blocks * stat.f_frsize
}

#[test]
fn a_node_runs_without_its_dead_disk_and_takes_another() {
    let cluster = Cluster::start();
    let (file, bytes) = (cluster.mount().join("file"), pattern(1, 0, 6 << 20));
    write_synced(&file, &bytes);
    let xfs = cluster.files().join("xfs");
    shell(&cluster, "truncate -s 4G xfs.img; mkfs.xfs -q -d size=2g xfs.img; mkdir xfs; mount -o loop xfs.img xfs");
    replace(&cluster, "node-2", &xfs);
    wait_until("df to show the smallest disk", HEAL_PATIENCE, || size_by_df(&cluster) < 2 << 30);
    shell(&cluster, "xfs_growfs xfs");
    wait_until("df to show the grown file system", HEAL_PATIENCE, || size_by_df(&cluster) > 3 << 30);

    // EROFS. The disk is back with the next start.
    restart(&cluster, 2, || {
        let remount = || output(Command::new("mount").args(["-o", "remount,ro"]).arg(&xfs)).status.success();
        wait_until("the threads of the killed node to close their files", HEAL_PATIENCE, remount);
    });
    wait_for_problem(&cluster, "node-2", &xfs, "is missing");
    restart(&cluster, 2, || shell(&cluster, "mount -o remount,rw xfs"));
    wait_until_healthy(&cluster);

    // EIO, while nobody writes, and at a start. Then an empty mountpoint.
    shell(&cluster, "xfs_io -x -c shutdown xfs");
    wait_for_problem(&cluster, "node-2", &xfs, "failed");
    restart(&cluster, 2, || {});
    wait_for_problem(&cluster, "node-2", &xfs, "failed");
    restart(&cluster, 2, || shell(&cluster, "umount -l xfs"));
    wait_for_problem(&cluster, "node-2", &xfs, "failed");
    assert_eq!(fs::read_dir(&xfs).unwrap().count(), 0, "the node wrote into the empty mountpoint");
    // It votes: without it there would be no majority now.
    restart(&cluster, 1, || {
        wait_until("a commit by the other two", HEAL_PATIENCE, || {
            output(&mut cluster.weft(&["token", "create", "--role", "node", "--name", "later"])).status.success()
        });
    });
    shell(&cluster, "mkfs.ext4 -q new.img 2G; mount -o loop new.img xfs");
    replace(&cluster, "node-2", &xfs);
    wait_until_healthy(&cluster);

    // The directory is gone, and the node has no record of its disks, as after an upgrade.
    let (home, other) = (cluster.data().join("node-3"), cluster.files().join("other"));
    restart(&cluster, 3, || {
        fs::remove_dir_all(home.join("disks")).unwrap();
        fs::remove_file(home.join("disk-paths.json")).unwrap();
    });
    wait_for_problem(&cluster, "node-3", &home.join("disks/0"), "is missing");
    replace(&cluster, "node-3", &other);
    let configuration = fs::read_to_string(home.join("node.toml")).unwrap();
    assert!(!configuration.contains("disks/0") && !home.join("disks").exists(), "{configuration}");

    for (number, path) in [(2, &xfs), (3, &other)] {
        wait_until_healthy(&cluster);
        restart(&cluster, number, || {});
        let disk = disk_of(&cluster, &format!("node-{number}"));
        assert!(disk["state"] == "active" && disk["path"] == path.to_str().unwrap(), "{disk}");
    }
    wait_until_healthy(&cluster);
    assert!(fs::read(&file).unwrap() == bytes, "the file changed");
    cluster.assert_replicas_identical();

    // A node that would stay down is not offered for a reboot.
    fs::write(home.join("node.toml"), format!("no_such_key = 1\n{configuration}")).unwrap();
    wait_until("advice that leaves node-3 out", HEAL_PATIENCE, || {
        let health = cluster.json_of_failing(&["cluster", "health"]);
        let warns = health["warnings"].to_string().contains("node-3 would not start again");
        warns
            && health["may_reboot"]
                .as_array()
                .is_some_and(|nodes| nodes.len() == 2 && nodes.iter().all(|it| it != "node-3"))
    });
}

/// Moves the disk of node 1 to a medium, and returns its directory.
fn on_a_medium(cluster: &Cluster, bytes: u64, discard_time: Option<Duration>) -> (Medium, PathBuf) {
    let mountpoint = cluster.files().join("frail");
    fs::create_dir(&mountpoint).unwrap();
    let medium = Medium::mount(cluster.files(), bytes, discard_time, &mountpoint);
    let (before, disk) = (cluster.data().join("node-1/disks/0"), mountpoint.join("0"));
    restart(cluster, 1, || {
        // Without the ballast, which the node allocates again.
        fs::remove_file(before.join("ballast")).unwrap();
        let _ = run(Command::new("mv").arg(&before).arg(&disk));
        std::os::unix::fs::symlink(&disk, &before).unwrap();
    });
    wait_until_healthy(cluster);
    (medium, disk)
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// One chunk of each group that node 1 leads: clients read from those.
fn led_chunks(cluster: &Cluster, disk: &Path) -> Vec<StoredChunk> {
    let (id, status) = (disk_of(cluster, "node-1")["id"].clone(), cluster.json(&["cluster", "status"]));
    let led = status["status"]["map"]["pgs"].as_array().unwrap().iter().filter(|group| group["primary"] == id);
    let stored = chunks_in(disk);
    led.filter_map(|group| stored.iter().find(|chunk| group["pg"]["index"] == chunk.pg.index).cloned()).collect()
}

#[test]
fn unreadable_sectors_are_read_around_and_repaired() {
    const CHUNKS: u64 = 48;
    const PIECE_BYTES: usize = 16 << 10;
    let cluster = Cluster::start();
    let (medium, disk) = on_a_medium(&cluster, 2 << 30, None);
    let path = cluster.mount().join("file");
    let file = File::options().read(true).write(true).create_new(true).open(&path).unwrap();
    let offsets = || (0..CHUNKS).map(|chunk| chunk * CHUNK_BYTES);
    offsets().for_each(|at| file.write_all_at(&pattern(2, at, PIECE_BYTES), at).unwrap());
    file.sync_all().unwrap();
    let read_all = || {
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        let timed = offsets().map(|at| {
            let (mut bytes, began) = (vec![0; PIECE_BYTES], Instant::now());
            file.read_exact_at(&mut bytes, at).unwrap();
            assert!(bytes == pattern(2, at, PIECE_BYTES), "wrong bytes at {at}");
            began.elapsed()
        });
        eprintln!("the longest read took {:?}", timed.max().unwrap());
    };
    let wait_until_repaired = || {
        wait_until("all blocks and hashes to be repaired", HEAL_PATIENCE, || {
            output(cluster.weft(&["debug", "chunk"]).arg(&disk)).status.success()
                && chunks_in(&disk).len() as u64 == CHUNKS
        });
    };
    wait_until("a checkpoint", HEAL_PATIENCE, || chunks_in(&disk).len() as u64 == CHUNKS);
    // Since its restart node 1 only gains groups to lead.
    let mut led = Vec::new();
    wait_until("node 1 to lead groups with data", HEAL_PATIENCE, || {
        led = led_chunks(&cluster, &disk);
        led.len() >= 3
    });
    let _ = cluster.ok(&["volume", "rebalance", "--automatic", "off"]);

    // Found by a client's read: a block, and a page of hashes.
    medium.spoil(&led[0].file, led[0].offset_bytes + SECTOR_BYTES);
    medium.spoil(&disk.join("hashes"), led[1].page_offsets[0]);
    read_all();
    wait_until_repaired();
    wait_until_healthy(&cluster);

    // Found by the opening and by the scrub: the same, the index, the state file, and records of the journal that are applied.
    let others: Vec<_> =
        chunks_in(&disk).into_iter().filter(|chunk| led.iter().all(|led| led.id != chunk.id)).collect();
    restart(&cluster, 1, || {
        medium.spoil(&others[0].file, others[0].offset_bytes);
        medium.spoil(&disk.join("hashes"), others[1].page_offsets[0]);
        ["index.a", "state"].into_iter().for_each(|name| medium.spoil(&disk.join(name), 0));
        medium.spoil(&disk.join("journal/0001"), SECTOR_BYTES);
    });
    assert_eq!(disk_of(&cluster, "node-1")["state"], "active");
    eprint!("{}", cluster.ok(&["volume", "scrub", "vms"]));
    wait_until_repaired();
    wait_until("the index to be repaired", HEAL_PATIENCE, || fs::read(disk.join("index.a")).is_ok());
    wait_until_healthy(&cluster);
    read_all();
    cluster.assert_replicas_identical();
}

#[test]
#[ignore = "measures time; run with --ignored on an optimised build"]
fn no_write_waits_a_second_after_a_discard_of_10_gib_where_punches_are_slow() {
    const BYTES: u64 = 10 << 30;
    let cluster = Cluster::start();
    let (_medium, disk) = on_a_medium(&cluster, 16 << 30, Some(Duration::from_millis(3)));
    let create = |name: &str| File::create(cluster.mount().join(name)).unwrap();
    let (trimmed, other) = (create("trimmed"), create("other"));
    let allocated_bytes = || {
        let files = files_below(&disk.join("data")).into_iter();
        files.filter_map(|path| Some(fs::metadata(path).ok()?.blocks() * 512)).sum::<u64>()
    };
    fallocate(&trimmed, FallocateFlags::empty(), 0, BYTES).unwrap();
    wait_until("the space to be taken", 5 * HEAL_PATIENCE, || allocated_bytes() >= BYTES);
    let longest = std::thread::scope(|scope| {
        let discarder = scope.spawn(|| {
            // Every other chunk keeps a block, so that parts of slots are punched as well as whole ones.
            for (number, at) in (0..BYTES).step_by(usize::try_from(CHUNK_BYTES).unwrap()).enumerate() {
                let length = CHUNK_BYTES - if number % 2 == 0 { SECTOR_BYTES } else { 0 };
                fallocate(&trimmed, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, at, length).unwrap();
            }
            wait_until("the space to be free", 5 * HEAL_PATIENCE, || {
                std::thread::sleep(Duration::from_secs(1));
                allocated_bytes() < BYTES / 50
            });
        });
        let bytes = pattern(3, 0, 32 << 10);
        let writes = (0..).take_while(|_| !discarder.is_finished()).map(|number: u64| {
            let began = Instant::now();
            other.write_all_at(&bytes, number * 37 % 1024 * bytes.len() as u64).unwrap();
            began.elapsed()
        });
        writes.max().unwrap()
    });
    eprintln!("the longest write took {longest:?}");
    assert!(longest < Duration::from_secs(1));
}
