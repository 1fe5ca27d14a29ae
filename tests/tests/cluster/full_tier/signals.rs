//! Signals to a process whose threads wait for a lock (docs/SEMANTICS.md, S4.10).

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, wait_until};
use weft_tests::locker::Locker;
use weft_tests::program::run;

const HOLDER: &str = env!("CARGO_BIN_EXE_lock-client");
const WAITERS: &str = env!("CARGO_BIN_EXE_lock-threads");
const ENDED_CALLS: usize = 200;
const PATIENCE: Duration = Duration::from_secs(60);

#[test]
fn a_thread_that_waits_for_a_lock_sees_its_own_signal_as_eintr_and_those_of_others_not_at_all() {
    let cluster = Cluster::start();
    let file = cluster.mount().join("f");
    fs::write(&file, b"x").unwrap();
    let mut holder = Locker::open(HOLDER, &file);
    assert_eq!(holder.ask("ofd w 0 1 try"), "ok");
    let began = Instant::now();
    let seen = run(Command::new(WAITERS).arg(&file).args([&ENDED_CALLS.to_string(), "120"]));
    eprintln!("errno and how often, in {} ms: {:?}", began.elapsed().as_millis(), seen.trim());
    assert_eq!(seen.trim(), format!("{} {ENDED_CALLS}", libc::EINTR));
    // The process ended with threads that were waiting.
    wait_until("no wait to be left", PATIENCE, || {
        cluster.json(&["lock", "list"]).as_array().is_some_and(|locks| locks.len() == 1)
    });
}
