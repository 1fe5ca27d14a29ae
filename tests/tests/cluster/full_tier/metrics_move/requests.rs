//! The metrics of reads, writes and flushes, at the nodes and at the mounts.

use super::watch::{Expected, Watch, grew, grew_by, is, within};
use super::{MIB, Subject};
use rustix::process::{Signal, kill_process};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Instant;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::gateways::{make_image, shell};
use weft_tests::host::{Host, filter};
use weft_tests::isolation::Isolation;
use weft_tests::program::{children, end};
use weft_tests::snapshots::Typist;

const REQUESTS: u32 = 64;
const REQUEST_BYTES: usize = 64 << 10;
const ALL_BYTES: f64 = REQUESTS as f64 * REQUEST_BYTES as f64;
const FLUSHES: u32 = 8;
/// No request is faster.
const LEAST_SECONDS: f64 = 1e-6;

fn open(path: &Path) -> File {
    File::options().read(true).write(true).create(true).truncate(false).custom_flags(libc::O_DIRECT).open(path).unwrap()
}

fn seconds_for(count: u32, mut request: impl FnMut(u64)) -> f64 {
    let began = Instant::now();
    (0..count).for_each(|number| request(u64::from(number) * REQUEST_BYTES as u64));
    began.elapsed().as_secs_f64()
}

fn write(file: &File, at: u64) {
    file.write_all_at(&pattern(1, at, REQUEST_BYTES), at).unwrap();
}

fn read_all(file: &File) -> f64 {
    let mut bytes = vec![0; REQUEST_BYTES];
    seconds_for(REQUESTS, |at| file.read_exact_at(&mut bytes, at).unwrap())
}

/// The counter, the time and the histogram of requests that were sent one after the other, within `seconds`.
fn timed(counter: &str, stem: &str, (least, most): (u32, u32), seconds: f64) -> [Expected; 5] {
    let (count, time) = (f64::from(least)..=f64::from(most), f64::from(least) * LEAST_SECONDS..=seconds);
    [
        grew(&format!("{counter}_total"), count.clone()),
        grew(&format!("{stem}_seconds_total"), time.clone()),
        grew(&format!("{stem}_duration_seconds_count"), count.clone()),
        grew(&format!("{stem}_duration_seconds_bucket le=10.0"), count),
        grew(&format!("{stem}_duration_seconds_sum"), time),
    ]
}

struct Fio(Child);

impl Fio {
    fn start(file: &Path, options: &str) -> Self {
        let mut command = Command::new("fio");
        command
            .args("--name=load --thread --direct=1 --ioengine=libaio --size=64M --time_based --runtime=600".split(' '));
        command.args(options.split(' ')).arg("--filename").arg(file);
        Self(command.stdout(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Fio {
    fn drop(&mut self) {
        end(&mut self.0);
    }
}

#[test]
fn metrics_count_the_requests_of_nodes_and_mounts() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    let mut watch = Watch::start(&cluster, Subject::Requests, &[]);
    let file = open(&cluster.mount().join("a.raw"));
    file.set_len(64 << 20).unwrap();
    let mount = format!("mount_point={}", cluster.mount().display());
    watch.sees("an idle cluster", [is("mounts", 1.0), is(&format!("mount_up {mount}"), 1.0)]);
    // The monitor sees the mounts of other tests too.
    let of_mount = |expected: [Expected; 5]| expected.map(|one| one.with(&mount));

    // A request that waits for long is sent again.
    let (exactly, about) = ((REQUESTS, REQUESTS), (REQUESTS, REQUESTS + 8));
    let bytes = ALL_BYTES..=ALL_BYTES * 1.05;
    let seconds = seconds_for(REQUESTS, |at| write(&file, at));
    let others = [grew("node_written_bytes_total", bytes.clone()), grew_by("node_read_bytes_total", 0.0)];
    let at_mount = of_mount(timed("mount_writes", "mount_write", exactly, seconds));
    watch.sees("writes", timed("node_writes", "node_write", about, seconds).into_iter().chain(at_mount).chain(others));

    let seconds = read_all(&file);
    let others = [grew("node_read_bytes_total", bytes), grew_by("node_written_bytes_total", 0.0)];
    let at_mount = of_mount(timed("mount_reads", "mount_read", exactly, seconds));
    let others = others.into_iter().chain([grew("mount_read_fallbacks_total", 1.0..=f64::from(REQUESTS)).with(&mount)]);
    watch.sees("reads", timed("node_reads", "node_read", about, seconds).into_iter().chain(at_mount).chain(others));

    let seconds = seconds_for(FLUSHES, |at| {
        // After a streak of single writes, the mount sends each as durable, and its flush reaches no node (decision 0075).
        (0..2).for_each(|_| write(&file, at));
        file.sync_data().unwrap();
    });
    let at_mount = of_mount(timed("mount_flushes", "mount_flush", (FLUSHES, FLUSHES), seconds));
    let at_nodes = timed("node_flushes", "node_flush", (FLUSHES, 4 * FLUSHES), 3.0 * seconds);
    let syncs = timed("node_journal_syncs", "node_journal_sync", (3 * FLUSHES, 30 * FLUSHES), 3.0 * (seconds + 5.0));
    watch.sees("flushes", at_nodes.into_iter().chain(at_mount).chain(syncs));

    let mut passes = 0.0;
    let before = watch.value("node_local_reads_total");
    wait_until("local reads", HEAL_PATIENCE, || {
        read_all(&file);
        passes += 1.0;
        cluster.counters("local_reads").iter().sum::<u64>() as f64 >= before + f64::from(REQUESTS)
    });
    watch.sees(
        "local reads",
        [
            grew("node_local_reads_total node=node-1", f64::from(REQUESTS)..=passes * f64::from(REQUESTS)),
            grew("node_read_bytes_total", passes * ALL_BYTES..=passes * ALL_BYTES * 1.05),
        ],
    );

    weft.ok("image limit vms/a.raw --iops 2");
    let mut seconds = 0.0;
    let mut all_seconds = 0.0;
    wait_until("the limit to hold", HEAL_PATIENCE, || {
        seconds = seconds_for(8, |at| write(&file, at));
        all_seconds += seconds;
        seconds > 2.0
    });
    let waited = grew("mount_write_seconds_total", seconds / 2.0..=all_seconds).with(&mount);
    watch.sees("writes that wait for a limit", [waited]);
    weft.ok("image limit vms/a.raw --iops none");

    let other = Host::another(&cluster, "other");
    let of_other = |name: &str| format!("{name} mount_point={}", other.mount().display());
    watch.sees(
        "a second mount",
        [is("mounts", 2.0), is(&of_other("mount_up"), 1.0), is(&of_other("mount_restarts"), 0.0)],
    );
    relay(&cluster, &file, &mut watch);

    kill_process(children(other.supervisor()).pop().unwrap(), Signal::KILL).unwrap();
    watch.sees("a crash of the mount", [is(&of_other("mount_restarts"), 1.0), is(&of_other("mount_up"), 1.0)]);
    other.kill();
    watch.sees("a dead mount", [is(&of_other("mount_up"), 0.0)]);
    other.clear();
    watch.finish();
}

/// A quiet guest on one mount, and a greedy one on the other.
#[test]
fn metrics_show_a_guest_that_is_held_back() {
    // On a shared file system, the end of another test frees more space than the last step takes.
    let isolation = Isolation::enter();
    let files = isolation.files().display();
    shell(&format!(
        "cd {files} && mkdir own && truncate -s 16G own.img && mkfs.ext4 -q own.img && mount -o loop own.img own"
    ));
    let cluster = Cluster::start_in(isolation, "own/data");
    let other = Host::another(&cluster, "other");
    ["a.raw", "b.raw"].into_iter().for_each(|name| make_image(&cluster, name, 64 << 20));
    let mut watch = Watch::start(&cluster, Subject::Overload, &[]);
    watch.sees("an idle cluster", [is("node_requests_queued_total", 0.0)]);
    let quiet = Fio::start(&cluster.mount().join("a.raw"), "--rw=randwrite --bs=4k --rate_iops=200");
    watch.sees("a quiet guest", [grew("node_writes_total", 50.0..=f64::MAX)]);
    let greedy = Fio::start(&other.mount().join("b.raw"), "--rw=randwrite --bs=32k --iodepth=64");
    watch.sees(
        "a greedy guest",
        [grew("node_requests_queued_total", 1.0..=1e7), grew("node_resident_memory_bytes", MIB..=1024.0 * MIB)],
    );
    drop((quiet, greedy));

    let status = fs::read_to_string(format!("/proc/{}/status", cluster.processes_of_node(1)[1].as_raw_pid())).unwrap();
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    let resident_bytes = resident.split_whitespace().next().unwrap().parse::<f64>().unwrap() * 1024.0;
    let memory = within("node_resident_memory_bytes node=node-1", resident_bytes / 4.0..=resident_bytes * 2.0);
    watch.sees("the end of the load", [memory]);
    let crowd = cluster.data().join("crowd");
    fs::create_dir(&crowd).unwrap();
    (0..5000).for_each(|number| fs::write(crowd.join(number.to_string()), [1; 16 << 10]).unwrap());
    watch.sees(
        "other files on the system disk",
        [
            grew("node_directory_free_bytes node=node-1", f64::MIN..=-40.0 * MIB),
            grew("node_directory_free_inodes node=node-1", f64::MIN..=-2500.0),
        ],
    );
    watch.finish();
}

/// The disk's device stops answering and its journal's does not, so no checkpoint frees the journal, however fast the machine is.
#[test]
fn metrics_show_a_journal_that_fills() {
    struct Thaw(String);
    impl Drop for Thaw {
        fn drop(&mut self) {
            let _ = Command::new("fsfreeze").args(["-u", &self.0]).status();
        }
    }
    let cluster = Cluster::start_with(&["--nodes", "1"]);
    let (files, weft) = (cluster.files().display(), Typist::when_ready(cluster.data()));
    shell(&format!(
        "cd {files} && mkdir under disk journal
         truncate -s 2G under.img && mkfs.ext4 -q under.img && mount -o loop under.img under
         truncate -s 1500M under/disk.img && mkfs.ext4 -q under/disk.img && mount -o loop under/disk.img disk"
    ));
    let first = cluster.json(&["cluster", "status"])["reports"][0][1]["disks"][0]["path"].clone();
    weft.ok(&format!("disk add node-1 {files}/disk --journal {files}/journal"));
    let listed = weft.ok("disk list");
    let row = listed.lines().find(|line| line.contains(first.as_str().unwrap())).unwrap();
    weft.ok(&format!("disk remove {} --yes", row.split_whitespace().next().unwrap()));
    make_image(&cluster, "a.raw", 64 << 20);
    let mut watch = Watch::start(&cluster, Subject::FullJournal, &[]);
    watch.sees("an idle node", [is("node_requests_slowed_total", 0.0), within("disk_journal_used_ratio", 0.0..=0.1)]);

    shell(&format!("fsfreeze -f {files}/under"));
    let thaw = Thaw(format!("{files}/under"));
    let guest = Fio::start(&cluster.mount().join("a.raw"), "--rw=randwrite --bs=32k --iodepth=8");
    let full = [within("disk_journal_used_ratio", 0.6..=1.0), grew("node_requests_slowed_total", 1.0..=1e7)];
    watch.sees("checkpoints that hang", full);
    drop(thaw);
    drop(guest);
    watch.sees("the end of the hang", [within("disk_journal_used_ratio", 0.0..=0.59)]);
    watch.finish();
}

/// The mount reaches one node only through the others.
fn relay(cluster: &Cluster, file: &File, watch: &mut Watch) {
    let nodes = cluster.json(&["cluster", "status"]);
    let address = nodes["status"]["map"]["nodes"][1]["data_address"].as_str().unwrap();
    let host = Host::first(cluster);
    let packets = ["-s", host.address(), "-d", address.rsplit_once(':').unwrap().0];
    filter("-I", &packets);
    // One write to each chunk, so that some are for that node.
    (0..16).for_each(|chunk| write(file, chunk << 22));
    file.sync_data().unwrap();
    filter("-D", &packets);
    watch.sees("relayed writes", [grew("node_requests_forwarded_total", 1.0..=100.0)]);
}
