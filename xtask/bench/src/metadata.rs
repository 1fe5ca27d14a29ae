//! Metadata operations a second on a mount, by one thread and by many, and what an idle cluster costs.

use super::cost;
use super::runs::{Summary, cells, heads, ruled};
use super::weft::DevCluster;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// What one loop does.
struct Job {
    name: &'static str,
    run: fn(&Path, u64) -> io::Result<()>,
}

/// In this order: later ones use the files that earlier ones made.
const JOBS: &[Job] = &[
    Job { name: "create", run: create },
    Job { name: "write+fsync", run: write_and_sync },
    Job { name: "stat", run: stat },
    Job { name: "rename", run: rename },
    Job { name: "unlink", run: unlink },
];
/// Idle processes are watched for so long: one tick of the kernel's count is 0.05 % of it.
const IDLE: Duration = Duration::from_secs(20);
/// Entries of the directory that several clients fill.
const FILL_CLIENTS: usize = 4;

const THREADS: usize = 16;
const BY_THREADS: &str = "16 creators";

/// Operations a second in one run, in the order of `JOBS`, and then of all `THREADS`.
pub type Rates = Vec<f64>;

fn file(room: &Path, number: u64) -> PathBuf {
    room.join(format!("file-{number}"))
}

fn create(room: &Path, number: u64) -> io::Result<()> {
    OpenOptions::new().write(true).create_new(true).open(file(room, number)).map(drop)
}

fn write_and_sync(room: &Path, number: u64) -> io::Result<()> {
    let mut file = File::create(room.join(format!("synced-{number}")))?;
    file.write_all(&[7; 4096])?;
    file.sync_all()
}

fn stat(room: &Path, number: u64) -> io::Result<()> {
    fs::metadata(file(room, number)).map(drop)
}

fn rename(room: &Path, number: u64) -> io::Result<()> {
    fs::rename(file(room, number), room.join(format!("renamed-{number}")))
}

fn unlink(room: &Path, number: u64) -> io::Result<()> {
    fs::remove_file(room.join(format!("renamed-{number}")))
}

/// Runs every job for `seconds` in a new directory of `mount`; `stat` goes round the files that were made.
pub fn run(mount: &Path, run: usize, seconds: u32) -> Result<Rates, String> {
    let room = mount.join(format!("metadata-{run}"));
    fs::create_dir(&room).map_err(|e| format!("could not make {}: {e}", room.display()))?;
    let limit = Duration::from_secs(seconds.into());
    // First, for deletions go on after the last job.
    let by_threads = create_by_threads(&room, limit).map_err(|e| format!("{BY_THREADS}: {e}"))?;
    let (mut made, mut rates) = (0, Vec::new());
    for job in JOBS {
        let began = Instant::now();
        let mut done = 0u64;
        while began.elapsed() < limit {
            let number = match job.name {
                "create" | "write+fsync" => done,
                _ if made == 0 => break,
                "stat" => done % made,
                _ if done == made => break,
                _ => done,
            };
            (job.run)(&room, number).map_err(|e| format!("{} of {number}: {e}", job.name))?;
            done += 1;
        }
        match job.name {
            "create" => made = done,
            // What was renamed is what can be unlinked.
            "rename" => made = done,
            _ => {}
        }
        let a_second = done as f64 / began.elapsed().as_secs_f64();
        println!("  {:12} {a_second:8.0} a second", job.name);
        rates.push(a_second);
    }
    rates.push(by_threads);
    Ok(rates)
}

/// Each has a directory of its own: in one directory the kernel lets one thread create at a time.
fn create_by_threads(room: &Path, limit: Duration) -> io::Result<f64> {
    let began = Instant::now();
    let one = |thread: usize| {
        let room = room.join(format!("thread-{thread}"));
        fs::create_dir(&room)?;
        (0..)
            .take_while(|_| began.elapsed() < limit)
            .map(|number| create(&room, number).map(|()| 1.0))
            .sum::<io::Result<f64>>()
    };
    let made = std::thread::scope(|scope| {
        let threads: [_; THREADS] = std::array::from_fn(|thread| scope.spawn(move || one(thread)));
        threads
            .into_iter()
            .map(|thread| thread.join().map_err(|_| io::Error::other("a thread panicked"))?)
            .sum::<io::Result<f64>>()
    })?;
    Ok(made / began.elapsed().as_secs_f64())
}

/// Until nothing was committed for longer than a deleted file is kept (decision 0040).
pub fn wait_for_deletions(cluster: &DevCluster) -> Result<(), String> {
    let mut before = None;
    loop {
        let commits = super::budget::counters(cluster)?.remove("raft_last_log");
        if std::mem::replace(&mut before, commits) == commits {
            return Ok(());
        }
        std::thread::sleep(Duration::from_secs(2));
    }
}

/// Symbolic links a second into one directory, by several clients at once.
pub fn fill(cluster: &DevCluster, seconds: u32) -> Result<f64, String> {
    let mounts = cluster.mounts(FILL_CLIENTS)?;
    fs::create_dir(cluster.mount_point().join("many")).map_err(|e| e.to_string())?;
    let began = Instant::now();
    let limit = Duration::from_secs(seconds.into());
    let made = std::thread::scope(|scope| {
        let workers: Vec<_> = mounts
            .iter()
            .map(|mount| {
                scope.spawn(move || {
                    let mut made = 0u64;
                    while began.elapsed() < limit {
                        let name = mount.file_name().unwrap_or_default().to_string_lossy().into_owned();
                        symlink("target", mount.join(format!("many/{name}-{made}")))?;
                        made += 1;
                    }
                    Ok::<_, io::Error>(made)
                })
            })
            .collect();
        workers.into_iter().map(|worker| worker.join().unwrap_or(Ok(0))).sum::<io::Result<u64>>()
    });
    made.map(|made| made as f64 / began.elapsed().as_secs_f64()).map_err(|e| format!("filling a directory: {e}"))
}

/// Share of a core that each process uses while nothing happens.
pub fn idle(processes: &[(String, i32)]) -> Result<Vec<(String, f64)>, String> {
    let used = |pid: &i32| cost::process_seconds(pid.unsigned_abs());
    let before = processes.iter().map(|(_, pid)| used(pid)).collect::<Result<Vec<_>, _>>()?;
    std::thread::sleep(IDLE);
    let mut shares = Vec::new();
    for ((who, pid), before) in processes.iter().zip(before) {
        shares.push((who.clone(), (used(pid)? - before) / IDLE.as_secs_f64()));
    }
    Ok(shares)
}

/// `sides` has the runs of each; ours is the first.
pub fn table(names: &[&str], sides: &[Vec<Rates>]) -> String {
    let mut text = ruled(&format!("| {:12} {}|", "a second", heads(names)));
    for (at, name) in JOBS.iter().map(|job| job.name).chain([BY_THREADS]).enumerate() {
        let summaries: Vec<_> = sides.iter().map(|runs| Summary::of(runs.iter().map(|rates| rates[at]))).collect();
        text += &format!("| {name:12} {}|\n", cells(&summaries));
    }
    text
}
