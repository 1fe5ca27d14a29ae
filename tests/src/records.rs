//! A program that writes and reads records of one file all the time, and never accepts another byte than it wrote last.

use crate::cluster::pattern;
use crate::random::Random;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const RECORD_BYTES: usize = 16 << 10;
const RECORDS: usize = 2048;

/// What it did until it was told to stop.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    pub rounds: u64,
    /// A round reads, writes, and now and then syncs.
    pub longest: Duration,
}

/// A new file with room for all records.
///
/// # Panics
/// When it cannot be made.
#[must_use]
pub fn create(path: &Path) -> File {
    let file = OpenOptions::new().read(true).write(true).create_new(true).open(path).unwrap();
    file.set_len((RECORDS * RECORD_BYTES) as u64).unwrap();
    file
}

/// Works on the file until told to stop.
///
/// # Panics
/// When a read or write fails, or a record is not as it was written last.
#[must_use]
pub fn work(file: &File, done: &AtomicBool) -> Work {
    let mut random = Random::new(1);
    let mut written = vec![0u64; RECORDS];
    let (mut work, mut bytes) = (Work { rounds: 0, longest: Duration::ZERO }, vec![0; RECORD_BYTES]);
    while !done.load(Ordering::Relaxed) {
        let began = Instant::now();
        work.rounds += 1;
        let record = random.index(RECORDS);
        let offset = (record * RECORD_BYTES) as u64;
        file.read_exact_at(&mut bytes, offset).unwrap();
        let expected =
            if written[record] == 0 { vec![0; RECORD_BYTES] } else { pattern(written[record], offset, RECORD_BYTES) };
        assert!(bytes == expected, "record {record} is not as it was written in round {}", written[record]);
        file.write_all_at(&pattern(work.rounds, offset, RECORD_BYTES), offset).unwrap();
        written[record] = work.rounds;
        if work.rounds.is_multiple_of(16) {
            file.sync_data().unwrap();
        }
        work.longest = work.longest.max(began.elapsed());
    }
    work
}

/// Does something to the cluster while a program works on a new file.
///
/// # Panics
/// When `change` does, or the program met an error.
pub fn while_working<T>(path: &Path, change: impl FnOnce() -> T) -> (T, Work) {
    let (file, done) = (create(path), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| work(&file, &done));
        let changed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(change));
        done.store(true, Ordering::Relaxed);
        let work = worker.join().expect("a program met an error");
        eprintln!("{} records written and read meanwhile, the longest within {:?}", work.rounds, work.longest);
        (changed.unwrap_or_else(|panic| std::panic::resume_unwind(panic)), work)
    })
}
