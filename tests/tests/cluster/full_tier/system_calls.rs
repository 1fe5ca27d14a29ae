//! The system calls that the mount and all nodes make for one small request, held against recorded numbers; and when they poll.
//!
//! Timers and a busy machine only add calls to some requests, so the fifth percentile does not move with the load.

use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File, OpenOptions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;
use weft_tests::cluster::Cluster;

const REQUESTS: u64 = 400;
/// Too long for polling to pay, and long enough for each request to end everywhere before the next one.
const PAUSE: Duration = Duration::from_millis(5);
/// Work that these hand to another thread shows as a `futex`.
const THREADS: [&str; 2] = ["weft-client", "weft-data"];
/// How often a thread waits depends on what arrives together. Only polling reads a clock by a system call.
const WAITS: [&str; 4] = ["clock_gettime", "epoll_wait", "epoll_pwait", POLL];
const POLL: &str = "sched_yield";

/// The names of the calls of each request. A request ends with the mount's reply to the last of its `parts`.
fn trace(cluster: &Cluster, parts: usize, request: impl Fn(u64)) -> Vec<Vec<String>> {
    let (status, log) = (cluster.json(&["dev", "status"]), cluster.files().join("trace"));
    let processes = ["nodes", "mounts"].into_iter().flat_map(|kind| status[kind].as_array().unwrap());
    let threads =
        processes.flat_map(|process| fs::read_dir(format!("/proc/{}/task", process["worker_pid"])).unwrap().flatten());
    let is_on_path = |thread: &fs::DirEntry| {
        fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| THREADS.contains(&name.trim()))
    };
    let attach: Vec<String> =
        threads.filter(is_on_path).map(|thread| format!("-p{}", thread.file_name().display())).collect();
    let mut strace = Command::new("strace")
        .args(["-y", "-s0", "-o"])
        .arg(&log)
        .args(&attach)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = BufReader::new(strace.stderr.take().unwrap()).lines().map(Result::unwrap);
    said.by_ref().take(attach.len()).for_each(|line| assert!(line.contains("attached"), "{line}"));
    for number in 0..REQUESTS {
        request(number % 256 * 4096);
        sleep(PAUSE);
    }
    kill_process(Pid::from_child(&strace), Signal::INT).unwrap();
    said.for_each(drop);
    strace.wait().unwrap();

    let text = fs::read_to_string(log).unwrap();
    let calls: Vec<&str> = text.lines().filter_map(|line| line.split_whitespace().nth(1)).collect();
    let name = |call: &&str| Some(call.split_once('(')?.0.to_owned());
    let requests = calls.split_inclusive(|call| call.starts_with("writev(") && call.contains("/dev/fuse"));
    let requests: Vec<Vec<String>> = requests.map(|calls| calls.iter().filter_map(name).collect()).collect();
    requests.chunks(parts).map(<[_]>::concat).collect()
}

fn hold(kind: &str, recorded: usize, mut requests: Vec<Vec<String>>) {
    assert!(requests.len().abs_diff(REQUESTS as usize) < 10, "{kind}: {} requests reached the mount", requests.len());
    let polled = requests.iter().filter(|calls| calls.iter().any(|call| call == POLL)).count();
    requests.iter_mut().for_each(|calls| calls.retain(|call| !WAITS.contains(&call.as_str())));
    requests.sort_by_key(Vec::len);
    let usual = &requests[requests.len() / 20];
    eprintln!("{kind}: {} system calls: {usual:?}; a thread polled in {polled} of {REQUESTS} requests", usual.len());
    assert!((recorded / 2..=recorded).contains(&usual.len()), "{kind}: {recorded} are recorded");
    assert!((1..requests.len() / 2).contains(&polled), "{kind}: a guest with so few requests gets a rare poll");
}

#[test]
fn a_small_request_makes_no_more_system_calls_than_are_recorded() {
    let cluster = Cluster::start_with(&["--no-local-reads"]);
    cluster.wait_healthy();
    let path = cluster.mount().join("image");
    fs::write(&path, vec![1; 1 << 20]).unwrap();
    let image: File = OpenOptions::new().read(true).write(true).custom_flags(libc::O_DIRECT).open(path).unwrap();
    let reads = trace(&cluster, 1, |offset| image.read_exact_at(&mut [0; 4096], offset).unwrap());
    let writes = trace(&cluster, 1, |offset| image.write_all_at(&[2; 4096], offset).unwrap());
    let synced_writes = trace(&cluster, 2, |offset| {
        image.write_all_at(&[3; 4096], offset).unwrap();
        image.sync_data().unwrap();
    });
    hold("4 KiB read", 8, reads);
    hold("4 KiB write", 18, writes);
    for (call, recorded) in [("sendto", 6), ("pwrite64", 6), ("futex", 3)] {
        let count = |calls: &Vec<String>| calls.iter().filter(|name| *name == call).count();
        let mut counts: Vec<usize> = synced_writes.iter().map(count).collect();
        counts.sort_unstable();
        let usual = counts[counts.len() / 4];
        assert!((recorded / 2..=recorded).contains(&usual), "a synced write makes {usual} calls of {call}");
    }
}
