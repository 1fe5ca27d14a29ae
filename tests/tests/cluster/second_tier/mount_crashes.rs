//! The processes of a mount are killed and stopped under programs that check every result (design 4.7).

use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, is_dead, is_mounted, pattern, wait_until};
use weft_tests::host::Host;
use weft_tests::locker::Locker;
use weft_tests::program::{children, has_ended};
use weft_tests::random::Random;
use weft_types::time_limits;

const LOCKER: &str = env!("CARGO_BIN_EXE_lock-client");
const KILLS: u32 = 10;
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// Each makes one round, which panics at any error or wrong result.
type Program<'a> = Box<dyn FnMut(u64) + Send + 'a>;

fn programs(mount: &Path) -> Vec<Program<'_>> {
    let open = |name: &str, options: &mut OpenOptions| options.create(true).read(true).open(mount.join(name)).unwrap();
    let (disk, mut log) = (open("disk", OpenOptions::new().write(true)), open("log", OpenOptions::new().append(true)));
    let blocks = move |round: u64| {
        let (offset, mut read) = (round % 64 * 300_000, vec![0; 300_000]);
        disk.write_all_at(&pattern(round, offset, read.len()), offset).unwrap();
        if round.is_multiple_of(4) {
            disk.sync_data().unwrap();
        }
        disk.read_exact_at(&mut read, offset).unwrap();
        assert!(read == pattern(round, offset, read.len()), "round {round} reads other bytes than it wrote");
    };
    let appends = move |round: u64| log.write_all(&round.to_le_bytes()).unwrap();
    let names = move |round: u64| {
        let (made, renamed) = (mount.join("made"), mount.join("renamed"));
        fs::create_dir(&made).unwrap();
        File::create_new(made.join("file")).unwrap().write_all(&round.to_le_bytes()).unwrap();
        fs::hard_link(made.join("file"), made.join("link")).unwrap();
        fs::rename(&made, &renamed).unwrap();
        assert_eq!(fs::read(renamed.join("link")).unwrap(), round.to_le_bytes());
        assert_eq!(fs::read_dir(&renamed).unwrap().count(), 2);
        fs::remove_dir_all(&renamed).unwrap();
    };
    vec![Box::new(blocks), Box::new(appends), Box::new(names)]
}

/// Runs the programs during `faults`, which gets a function that returns when each of them has made two more rounds.
fn under_load(mount: &Path, faults: impl FnOnce(&dyn Fn())) -> [u64; 3] {
    /// Also when `faults` panics.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let (rounds, is_over) = ([const { AtomicU64::new(0) }; 3], AtomicBool::new(false));
    let now = || rounds.each_ref().map(|count| count.load(Ordering::Relaxed));
    std::thread::scope(|scope| {
        let is_over = &is_over;
        let _stop = Stop(is_over);
        let threads: Vec<_> = (programs(mount).into_iter().zip(&rounds))
            .map(|(mut program, count)| {
                scope.spawn(move || {
                    while !is_over.load(Ordering::Relaxed) {
                        program(count.load(Ordering::Relaxed));
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                })
            })
            .collect();
        faults(&|| {
            let before = now();
            wait_until("all programs to go on", HEAL_PATIENCE, || {
                assert!(!threads.iter().any(|thread| thread.is_finished()), "a program has failed");
                now().iter().zip(before).all(|(now, before)| *now >= before + 2)
            });
        });
    });
    now()
}

fn worker_of(supervisor: Pid) -> Pid {
    let mut worker = None;
    wait_until("a worker", HEAL_PATIENCE, || {
        worker = children(supervisor).pop().filter(|pid| !is_dead(&pid.as_raw_pid().to_string()));
        worker.is_some()
    });
    worker.unwrap()
}

/// Blocks the thread that serves, as a deadlock would.
fn hang_until_killed(worker: Pid) {
    let threads = fs::read_dir(format!("/proc/{}/task", worker.as_raw_pid())).unwrap().flatten();
    let serves =
        |thread: &fs::DirEntry| fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"weft-client\n");
    let thread: i32 = threads.filter(serves).find_map(|thread| thread.file_name().to_str()?.parse().ok()).unwrap();
    for request in [libc::PTRACE_SEIZE, libc::PTRACE_INTERRUPT] {
        // SAFETY: neither request reads or writes memory.
        assert_eq!(unsafe { libc::ptrace(request, thread, 0usize, 0usize) }, 0, "{}", std::io::Error::last_os_error());
    }
    wait_until("the hung worker to be killed", HEAL_PATIENCE, || {
        // SAFETY: the status may be null. The call fails when the thread's end has been collected.
        unsafe { libc::waitpid(thread, std::ptr::null_mut(), libc::WNOHANG | libc::__WALL) < 0 }
    });
}

/// Otherwise the requests in flight fail, which `full_tier::kernels` checks.
pub fn kernel_resends() -> bool {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    let numbers: Vec<u32> = release.split(['.', '-']).map_while(|number| number.parse().ok()).collect();
    numbers[..] >= [6, 9][..]
}

#[test]
fn programs_see_a_pause_and_no_error_when_the_processes_of_their_mount_die() {
    let cluster = Cluster::start();
    let (host, other) = (Host::first(&cluster), Host::another(&cluster, "other"));
    fs::write(host.mount().join("locked"), "").unwrap();
    let [mut holder, mut waiter] = [(); 2].map(|()| Locker::open(LOCKER, &host.mount().join("locked")));
    let mut stranger = Locker::open(LOCKER, &other.mount().join("locked"));
    assert_eq!(holder.ask("ofd w 0 1 try"), "ok");
    let supervisor = host.supervisor();
    kill_process(worker_of(supervisor), Signal::KILL).unwrap();
    assert_eq!(stranger.ask("ofd w 0 1 try"), "again", "the lock has outlived the worker");
    if !kernel_resends() {
        return weft_types::test_notes::skipped(
            "this kernel does not resend requests, so only an idle mount was killed",
        );
    }
    waiter.begin("ofd w 0 1 wait");

    let mut random = Random::new(68);
    let [_, appended, _] = under_load(host.mount(), |go_on| {
        for kill in 0..KILLS {
            go_on();
            std::thread::sleep(Duration::from_millis(random.index(40) as u64));
            kill_process(worker_of(supervisor), Signal::KILL).unwrap();
            if kill % 5 == 4 {
                // During its recovery.
                std::thread::sleep(Duration::from_millis(20 + random.index(200) as u64));
                kill_process(worker_of(supervisor), Signal::KILL).unwrap();
            }
        }
        go_on();
        let stopped = worker_of(supervisor);
        kill_process(stopped, Signal::STOP).unwrap();
        go_on();
        assert_eq!(worker_of(supervisor), stopped, "a worker that could not run was replaced");
        // Without a renewal between them, two pauses of 6 s outlast the session's lease.
        std::thread::sleep(3 * weft_types::limits::SESSION_HEARTBEAT_INTERVAL);
        hang_until_killed(stopped);
        go_on();
        let worker = worker_of(supervisor);
        kill_process(supervisor, Signal::KILL).unwrap();
        let next_supervisor = worker_of(worker);
        go_on();
        kill_process(worker, Signal::KILL).unwrap();
        go_on();
        let nice = |process| rustix::process::getpriority_process(process).unwrap();
        assert_eq!(
            nice(Some(worker_of(next_supervisor))),
            cluster.processes_of_node(1).into_iter().map(Some).map(nice).min().unwrap()
        );
        let (began, image) = (Instant::now(), File::open(host.mount().join("disk")).unwrap());
        kill_process(worker_of(next_supervisor), Signal::KILL).unwrap();
        image.read_exact_at(&mut [0; 4096], 0).unwrap();
        time_limits::check("the pause", began.elapsed(), LONGEST_PAUSE);
        go_on();
    });
    let expected: Vec<u8> = (0..appended).flat_map(u64::to_le_bytes).collect();
    assert!(fs::read(other.mount().join("log")).unwrap() == expected, "each append is there once, and in order");

    assert_eq!((waiter.answer(Duration::ZERO), stranger.ask("ofd w 0 1 try")), (None, "again".to_owned()));
    holder.kill();
    assert_eq!(waiter.answer(HEAL_PATIENCE).as_deref(), Some("ok"));
    waiter.kill();
    assert_eq!(stranger.ask("ofd w 0 1 wait"), "ok", "a lock or a wait was left behind");

    wait_until("health to count the restarts", HEAL_PATIENCE, || {
        let warnings = cluster.json_of_failing(&["cluster", "health"])["warnings"].to_string();
        let count =
            warnings.split("was restarted ").nth(1).and_then(|rest| rest.split(' ').next()?.parse::<u32>().ok());
        count > Some(KILLS)
    });
    let events = cluster.ok(&["events"]);
    assert!(events.contains("process hung and was replaced") && events.contains("kill -9"), "{events}");
}

#[test]
fn a_second_signal_ends_a_mount_whose_worker_hangs() {
    let cluster = Cluster::start();
    let mount = cluster.files().join("typed");
    let mut process = cluster.weft(&["mount", "--foreground", "vms"]).arg(&mount).spawn().unwrap();
    wait_until("the volume to be mounted", HEAL_PATIENCE, || is_mounted(&mount));
    let (supervisor, _in_use) = (Pid::from_child(&process), File::create(mount.join("image")).unwrap());
    let worker = worker_of(supervisor);
    // As systemd signals every process of a unit. That is one request to stop, so the mount is only detached.
    [supervisor, worker].into_iter().for_each(|pid| kill_process(pid, Signal::TERM).unwrap());
    wait_until("the mount to be detached", HEAL_PATIENCE, || !is_mounted(&mount));
    assert!(!has_ended(&mut process, Duration::from_millis(1500)));

    kill_process(worker, Signal::STOP).unwrap();
    let began = Instant::now();
    kill_process(supervisor, Signal::TERM).unwrap();
    assert!(has_ended(&mut process, HEAL_PATIENCE) && process.wait().unwrap().success());
    time_limits::check("the end of the mount", began.elapsed(), LONGEST_PAUSE);
    assert!(is_dead(&worker.as_raw_pid().to_string()));
}
