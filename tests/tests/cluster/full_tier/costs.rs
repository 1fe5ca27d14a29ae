//! What each kind of operation costs a cluster of three, counted and held against recorded numbers: the guard of speed that a busy
//! machine cannot trip.
//!
//! A change that makes something cheaper writes its new numbers here; `--nocapture` shows them.

use rustix::process::Pid;
use serde_json::Value;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};

/// Counters of the nodes, added up, and what timers may add to each in a second while one placement group is written: journals are
/// synced every 150 ms, backups hear every 50 ms what is committed, and a lease on names lasts 250 ms.
const COUNTED: [(&str, f64); 8] = [
    (REQUESTS, 0.0),
    ("peer_messages", 100.0),
    ("appended_entries", 0.0),
    ("appended_bytes", 0.0),
    ("blocks_hashed", 0.0),
    ("syncs", 20.0),
    (QUESTIONS, 6.0),
    (COMMITS, 2.0),
];
const REQUESTS: &str = "requests";
const QUESTIONS: &str = "raft_questions";
/// `weft cluster status` asks the leader too.
const QUESTIONS_OF_A_LOOK: u32 = 5;
static LOOKS: AtomicU32 = AtomicU32::new(0);
/// A timer can fire once however short the time is.
const TIMER_PERIOD: Duration = Duration::from_millis(150);
/// The mount's slow timers can fire together in the shortest measurement. For a written file they ask three questions each second, and two
/// more every other second.
const QUESTIONS_OF_SLOW_TIMERS: f64 = 5.0;
/// The only one that every node counts alike.
const COMMITS: &str = "raft_last_log";
/// For what happens once and not with each operation.
const SLACK: f64 = 0.05;
/// A measurement that is too high is repeated only if the cluster was seen to stall or to hold an election, because requests are then sent
/// twice. Otherwise it fails at once.
const ATTEMPTS: u32 = 5;
/// The shortest time after which a node sends a message again.
const STALL: Duration = Duration::from_millis(200);

type Counts = [f64; COUNTED.len()];

fn counts(cluster: &Cluster) -> Counts {
    let mut reports = Vec::new();
    wait_until("all nodes to report", HEAL_PATIENCE, || {
        let status = cluster.try_json(&["cluster", "status"]).unwrap_or_default();
        LOOKS.fetch_add(1, Ordering::Relaxed);
        let all = status["reports"].as_array().into_iter().flatten();
        reports = all.filter_map(|report| report[1]["counters"].as_array().cloned()).collect();
        reports.len() == 3
    });
    COUNTED.map(|(name, _)| {
        let of = |counters: &Vec<Value>| counters.iter().find(|pair| pair[0] == name).expect(name)[1].as_f64().unwrap();
        let each = reports.iter().map(of);
        match name {
            COMMITS => each.fold(0.0, f64::max),
            QUESTIONS => each.sum::<f64>() - f64::from(QUESTIONS_OF_A_LOOK * LOOKS.load(Ordering::Relaxed)),
            _ => each.sum(),
        }
    })
}

fn term(cluster: &Cluster) -> u64 {
    LOOKS.fetch_add(1, Ordering::Relaxed);
    cluster.counters("raft_term").into_iter().max().unwrap()
}

fn timed(work: impl FnOnce()) -> Duration {
    let began = Instant::now();
    work();
    began.elapsed()
}

fn with_slack(count: u32) -> f64 {
    f64::from(count) * (1.0 + SLACK) + SLACK
}

struct Guard<'c> {
    cluster: &'c Cluster,
    /// What timers may add to each counter in a second.
    by_timers: Counts,
    /// Timers never excuse more requests than these for one operation, however slow the machine is.
    most_requests: Option<u32>,
    /// An operation that takes this long has met a stall.
    stall: Duration,
    too_dear: Vec<String>,
}

impl Guard<'_> {
    /// `operation` gets a number that it has not had before.
    fn hold(&mut self, kind: &str, times: u32, recorded: [u32; COUNTED.len()], mut operation: impl FnMut(u32)) {
        let mut over = Vec::new();
        for attempt in 0..ATTEMPTS {
            let (term, began) = (term(self.cluster), Instant::now());
            let before = counts(self.cluster);
            let numbers = attempt * times..(attempt + 1) * times;
            let slowest = numbers.map(|number| timed(|| operation(number))).max().unwrap();
            let after = counts(self.cluster);
            let seconds = (began.elapsed() + TIMER_PERIOD).as_secs_f64();
            let each: Counts = std::array::from_fn(|at| (after[at] - before[at]) / f64::from(times));
            eprintln!("{kind:24} {each:.2?} in {seconds:.1} s");
            over.clear();
            for ((((name, _), by_timers), counted), recorded) in
                COUNTED.iter().zip(self.by_timers).zip(each).zip(recorded)
            {
                let most = self.most_requests.filter(|_| *name == REQUESTS).map_or(f64::INFINITY, with_slack);
                let burst = if *name == QUESTIONS { QUESTIONS_OF_SLOW_TIMERS } else { 0.0 };
                let allowed = most.min(with_slack(recorded) + burst.max(by_timers * seconds) / f64::from(times));
                // A counter that counts no more would let everything pass.
                if counted > allowed || (recorded > 0 && counted <= 0.0) {
                    over.push(format!("{kind}: {counted:.2} {name} each, and {recorded} are recorded"));
                }
            }
            if over.is_empty() {
                return;
            }
            self.cluster.wait_healthy();
            if slowest < self.stall && term == self::term(self.cluster) {
                break;
            }
        }
        self.too_dear.append(&mut over);
    }
}

#[test]
fn no_operation_costs_more_than_is_recorded() {
    const MIB: u32 = 1 << 20;
    let cluster = Cluster::start();
    cluster.wait_healthy();
    // The cost of an unlink includes the deletion of its data, which the trash would postpone.
    let _ = cluster.ok(&["volume", "set", "vms", "--trash", "off"]);
    // The first round of the scrub would be counted with the operations.
    eprint!("{}", cluster.ok(&["volume", "scrub", "vms", "--wait"]));
    let by_timers = COUNTED.map(|(_, by_timers)| by_timers);
    let mut guard = Guard { cluster: &cluster, by_timers, most_requests: None, stall: STALL, too_dear: Vec::new() };
    let path = |name: &str, number: u32| cluster.mount().join(format!("{name}-{number}"));

    let mut options = OpenOptions::new();
    let image =
        options.read(true).write(true).create_new(true).custom_flags(libc::O_DIRECT).open(path("image", 0)).unwrap();
    // The kernel cuts a mebibyte in two unless it begins with a page.
    let mut room = pattern(1, 0, 2 * MIB as usize);
    let start = room.as_ptr().align_offset(4096);
    let bytes = &mut room[start..][..MIB as usize];
    image.write_all_at(bytes, 0).unwrap();
    image.sync_all().unwrap();
    let block = |number: u32| u64::from(number * 4096 % MIB);

    // Requests, messages between nodes, journal entries, their data, hashes, syncs, questions to the leader, commits.
    // A block is hashed once where it is read, and once by each member that stores it.
    guard.hold("4 KiB read", 200, [1, 0, 0, 0, 1, 0, 0, 0], |n| {
        image.read_exact_at(&mut bytes[..4096], block(n)).unwrap()
    });
    guard.hold("1 MiB read", 20, [1, 0, 0, 0, 256, 0, 0, 0], |_| image.read_exact_at(bytes, 0).unwrap());
    let write = |n| image.write_all_at(&bytes[..4096], block(n)).unwrap();
    guard.hold("4 KiB write", 200, [1, 4, 3, 3 * 4096, 3, 0, 0, 0], write);
    guard.hold("1 MiB write", 10, [1, 4, 3, 3 * MIB, 3 * 256, 0, 0, 0], |_| image.write_all_at(bytes, 0).unwrap());
    // A flush asks two more nodes when a lease on names begins, and when the flush before it ended 25 ms ago.
    (guard.by_timers[0], guard.most_requests) = (80.0, Some(4));
    guard.hold("4 KiB write, fsync", 100, [2, 10, 3, 3 * 4096, 3, 3, 0, 0], |n| {
        write(n);
        image.sync_all().unwrap();
    });
    (guard.by_timers, guard.most_requests) = (by_timers, None);
    drop(image);

    // The mount does not know all names of the root, so it asks for a new one. How many closes share a commit is up to timing.
    guard.hold("create, close", 40, [0, 0, 0, 0, 0, 0, 1, 2], |n| drop(File::create_new(path("empty", n)).unwrap()));
    guard.hold("stat", 40, [0; 8], |_| assert!(path("empty", 0).is_file()));
    // Next to none on a quiet machine. On a busy one the file does not always stay registered until the next open.
    guard.hold("open, close", 100, [0, 0, 0, 0, 0, 0, 0, 1], |_| drop(File::open(path("empty", 0)).unwrap()));
    guard.hold("rename", 40, [0, 0, 0, 0, 0, 0, 1, 1], |n| fs::rename(path("image", n), path("image", n + 1)).unwrap());

    (0..ATTEMPTS).for_each(|n| fs::write(path("doomed", n), b"data").unwrap());
    // Otherwise the mount asks later whether these writes are durable.
    File::open(path("doomed", 0)).unwrap().sync_all().unwrap();
    // The operation includes the grace of up to two seconds.
    guard.stall += Duration::from_secs(2);
    // One request asks how much room it takes, and one deletes it.
    guard.hold("unlink", 1, [2, 12, 3, 0, 0, 3, 0, 3], |n| {
        let commits = || counts(&cluster)[COUNTED.len() - 1];
        let before = commits();
        fs::remove_file(path("doomed", n)).unwrap();
        // The name goes, the grace ends, and its group has deleted the data.
        wait_until("the data to be deleted", Duration::from_secs(120), || commits() >= before + 3.0);
    });
    assert!(guard.too_dear.is_empty(), "{}", guard.too_dear.join("\n"));
}

/// What the threads of this name have brought into the page cache.
fn bytes_written_by(processes: &[Pid], thread: &str) -> u64 {
    let tasks = processes.iter().flat_map(|pid| fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero())).unwrap());
    let written = |task: std::io::Result<fs::DirEntry>| {
        let read = |name| fs::read_to_string(task.as_ref().ok()?.path().join(name)).ok();
        read("comm").filter(|name| name.trim() == thread)?;
        read("io")?.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse::<u64>().ok())
    };
    tasks.filter_map(written).sum()
}

#[test]
fn the_data_threads_write_no_page_of_a_stream() {
    const BYTES: usize = 16 << 20;
    const PIECE: usize = 1 << 20;
    /// Without a large write for this long, a node's data thread writes for itself again.
    const STREAM_ENDS_AFTER: Duration = Duration::from_secs(1);
    let cluster = Cluster::start();
    cluster.wait_healthy();
    let (file, bytes) = (File::create_new(cluster.mount().join("stream")).unwrap(), pattern(1, 0, BYTES));
    // Asked once: on a busy machine the question takes so long that the stream would end meanwhile.
    let nodes: Vec<Pid> = (1..=3).flat_map(|node| cluster.processes_of_node(node)).collect();
    let written = || ["weft-data", "weft-write"].map(|thread| bytes_written_by(&nodes, thread));
    for attempt in 0..u64::from(ATTEMPTS) {
        let before = written();
        let pieces = (attempt * BYTES as u64..).step_by(PIECE).zip(bytes.chunks(PIECE));
        let slowest = pieces.map(|(offset, piece)| timed(|| file.write_all_at(piece, offset).unwrap())).max().unwrap();
        let mut after = before;
        let slowest = slowest.max(timed(|| {
            file.sync_all().unwrap();
            after = written();
        }));
        let [data, writers] = [after[0] - before[0], after[1] - before[1]];
        eprintln!("data threads wrote {data} bytes, writers {writers}; the slowest step took {slowest:?}");
        if data == 0 && writers > 0 {
            return;
        }
        assert!(slowest * 2 >= STREAM_ENDS_AFTER, "the data threads wrote {data} bytes of a stream without a pause");
    }
    panic!("the stream stalled in each of {ATTEMPTS} attempts");
}
