//! A mount reads the data files of the node on its machine, and still returns only what the primaries would.

use crate::stored_chunks::chunks_of_node;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::process::Command;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, run_on, wait_until};
use weft_tests::gateways::shell;
use weft_tests::host::Host;
use weft_tests::program::{output, run};
use weft_tests::snapshots::{Typist, overwrite};

const SIZE_BYTES: usize = 12 << 20;
const READ_BYTES: usize = 64 << 10;

/// An open image, and what it has to hold.
struct Image {
    file: File,
    expected: Vec<u8>,
}

fn open(path: &Path) -> File {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .custom_flags(libc::O_DIRECT)
        .open(path)
        .unwrap()
}

fn local_reads(cluster: &Cluster) -> u64 {
    cluster.counters("local_reads").iter().sum()
}

fn held_files(cluster: &Cluster) -> usize {
    let worker = &cluster.json(&["dev", "status"])["mounts"][0]["worker_pid"];
    let targets = fs::read_dir(format!("/proc/{worker}/fd")).unwrap().flatten().flat_map(|fd| fs::read_link(fd.path()));
    targets.filter(|target| target.starts_with(cluster.data().join("node-1/disks"))).count()
}

impl Image {
    fn create(path: &Path) -> Self {
        let mut image = Self { file: open(path), expected: vec![0; SIZE_BYTES] };
        image.write(1, 0, SIZE_BYTES);
        image.file.sync_all().unwrap();
        image
    }

    fn write(&mut self, seed: u64, at: usize, length: usize) {
        self.expected[at..at + length].copy_from_slice(&pattern(seed, 0, length));
        self.file.write_all_at(&self.expected[at..at + length], at as u64).unwrap();
    }

    fn verify(&self, after: &str) {
        let mut read = vec![0; READ_BYTES];
        for (number, expected) in self.expected.chunks(READ_BYTES).enumerate() {
            self.file.read_exact_at(&mut read, (number * READ_BYTES) as u64).unwrap();
            assert!(read == expected, "after {after}, read {number} is wrong");
        }
    }

    fn verify_until_local(&self, cluster: &Cluster, after: &str) {
        self.verify(after);
        let enough = local_reads(cluster) + 3 * (SIZE_BYTES / READ_BYTES) as u64;
        wait_until(&format!("local reads after {after}"), HEAL_PATIENCE, || {
            self.verify(after);
            local_reads(cluster) > enough && held_files(cluster) > 0
        });
    }
}

#[test]
fn local_reads_follow_every_change_of_an_image() {
    let cluster = Cluster::start();
    let (weft, other) = (Typist::when_ready(cluster.data()), Host::another(&cluster, "other"));
    let path = cluster.mount().join("a.raw");
    let mut image = Image::create(&path);
    image.verify_until_local(&cluster, "the fill");

    let chunks = cluster.data().join("node-1/disks/0/data");
    shell(&format!("find {} -type f -exec dd if={{}} iflag=nocache count=0 status=none ';'", chunks.display()));
    image.verify_until_local(&cluster, "the loss of the page cache");
    image.write(2, 5000, 100_000);
    image.verify_until_local(&cluster, "a write");
    overwrite(&other.mount().join("a.raw"), 5 << 20, &[3; 4096]);
    image.expected[5 << 20..][..4096].fill(3);
    image.verify_until_local(&cluster, "another host's write");
    let _ = run_on("fallocate", &["--punch-hole", "--offset=1M", "--length=1M"], &path);
    image.expected[1 << 20..2 << 20].fill(0);
    image.verify_until_local(&cluster, "a discard");
    for size in ["--size=11M", "--size=12M"] {
        let _ = run_on("truncate", &[size], &other.mount().join("a.raw"));
    }
    image.expected[11 << 20..].fill(0);
    image.verify_until_local(&cluster, "another host's truncation");

    weft.ok("snapshot create vms before");
    let before = image.expected.clone();
    image.write(4, 3 << 20, 2 << 20);
    image.verify_until_local(&cluster, "a write above a snapshot");
    drop(image);
    weft.ok("snapshot roll-back vms before a.raw --yes --discard");
    let image = Image { file: open(&path), expected: before };
    image.verify_until_local(&cluster, "a rollback");
    weft.ok("snapshot delete vms before --yes");
    image.verify_until_local(&cluster, "the deletion of the snapshot");
}

#[test]
fn a_local_replica_that_is_stopped_stale_or_corrupt_is_read_around() {
    let cluster = Cluster::start();
    let mut image = Image::create(&cluster.mount().join("a.raw"));
    image.verify_until_local(&cluster, "the fill");

    cluster.kill_node(1);
    wait_until("the mount to let go of the disk", HEAL_PATIENCE, || held_files(&cluster) == 0);
    image.write(2, 1 << 20, 6 << 20);
    cluster.start_node(1);
    image.verify_until_local(&cluster, "the node's return");
    cluster.wait_healthy();

    let stored = chunks_of_node(&cluster, 1);
    assert!(!stored.is_empty());
    stored.iter().for_each(|chunk| chunk.overwrite(9 << 12, &[0x5a; 4096]));
    image.verify_until_local(&cluster, "corruption");

    let remote = cluster.mount().with_file_name("remote");
    let _ = run(cluster.weft(&["mount", "vms", "-o", "no_local_reads", "--log", "/dev/null"]).arg(&remote));
    image.file = open(&remote.join("a.raw"));
    (0..20).for_each(|_| image.verify("a mount without local reads"));
    let holders =
        output(Command::new("sh").args(["-c", "for p in $(pgrep -f 'no_local_read[s]'); do ls -l /proc/$p/fd; done"]));
    let held = String::from_utf8_lossy(&holders.stdout);
    assert!(held.contains("/dev/fuse") && !held.contains("/disks/"), "{held}");
    drop(image);
    let _ = run(cluster.weft(&["unmount"]).arg(&remote));
}
