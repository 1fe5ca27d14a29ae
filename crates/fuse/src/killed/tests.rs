//! Processes get signals while each waits in another kind of request, under a real kernel and on a cluster in memory that is silent.

use super::mutants::{Mutant, plant};
use crate::{Connector, MountOptions, mount_with};
use rustix::fs::{AtFlags, Mode, OFlags, RawDir, SeekFrom};
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, waitpid};
use std::fs::{self, File};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};
use weft_client::fake::FakeCluster;
use weft_client::{Client, ConnectOptions};
use weft_types::ChunkSize;

/// This timeout only guards against a hang.
const PATIENCE: Duration = Duration::from_secs(60);
/// The test waits this long to show that a process does not end.
const SEVERAL_LOOKS: Duration = super::LOOK_EVERY.saturating_mul(4);

/// What one process uses alone, so that the kernel's locks make it wait for no other.
struct Own {
    directory: File,
    file: File,
    link: OwnedFd,
}

/// Whether it has succeeded. It runs after a fork, and so must not allocate.
type Call = fn(&Own) -> bool;

const CALLS: [(&str, Call); 11] = [
    ("lookup", |own| {
        rustix::fs::statat(&own.directory, c"none", AtFlags::empty()).err() == Some(rustix::io::Errno::NOENT)
    }),
    ("getattr", |own| rustix::fs::fstat(&own.file).is_ok()),
    ("statfs", |own| rustix::fs::fstatfs(&own.directory).is_ok()),
    ("readdir", |own| {
        RawDir::new(&own.directory, &mut [MaybeUninit::uninit(); 1024]).next().is_some_and(|it| it.is_ok())
    }),
    ("readlink", |own| rustix::fs::readlinkat_raw(&own.link, c"", &mut [0u8; 64][..]).is_ok()),
    ("getxattr", |own| {
        rustix::fs::fgetxattr(&own.file, c"trusted.none", &mut [0u8; 8][..]) == Err(rustix::io::Errno::NODATA)
    }),
    ("listxattr", |own| rustix::fs::flistxattr(&own.file, &mut [0u8; 64][..]).is_ok()),
    ("lseek", |own| rustix::fs::seek(&own.file, SeekFrom::Hole(0)).is_ok()),
    ("read", |own| rustix::io::pread(&own.file, &mut [0u8; 4][..], 0) == Ok(4)),
    ("open", |own| rustix::fs::openat(&own.directory, c"closed", OFlags::RDONLY, Mode::empty()).is_ok()),
    ("getlk", |own| {
        // SAFETY: zeros are a valid `flock`, which asks for a shared lock on all bytes.
        unsafe { libc::fcntl(own.file.as_raw_fd(), libc::F_GETLK, &mut std::mem::zeroed::<libc::flock>()) == 0 }
    }),
];

impl Own {
    fn make(directory: &Path) -> Self {
        fs::create_dir(directory).unwrap();
        ["file", "closed"].iter().for_each(|name| fs::write(directory.join(name), "data").unwrap());
        std::os::unix::fs::symlink("file", directory.join("link")).unwrap();
        Self {
            link: rustix::fs::open(directory.join("link"), OFlags::PATH | OFlags::NOFOLLOW, Mode::empty()).unwrap(),
            file: File::open(directory.join("file")).unwrap(),
            directory: File::open(directory).unwrap(),
        }
    }
}

struct Caller {
    what: &'static str,
    process: Pid,
    end: Option<WaitStatus>,
}

impl Caller {
    /// Its handler of SIGUSR1 restarts no call.
    fn start((what, call): (&'static str, Call), own: &Own) -> Self {
        extern "C" fn ignore(_: i32) {}
        // SAFETY: the child makes only system calls, and ends without running destructors.
        let process = unsafe {
            let process = libc::fork();
            if process == 0 {
                let mut action: libc::sigaction = std::mem::zeroed();
                action.sa_sigaction = ignore as *const () as usize;
                libc::sigaction(libc::SIGUSR1, &action, std::ptr::null_mut());
                libc::_exit(i32::from(!call(own)));
            }
            process
        };
        Self { what, process: Pid::from_raw(process).unwrap(), end: None }
    }

    fn has_ended(&mut self) -> bool {
        let ask = || waitpid(Some(self.process), WaitOptions::NOHANG).unwrap().map(|(_, status)| status);
        self.end = self.end.or_else(ask);
        self.end.is_some()
    }

    fn is_asleep(&self) -> bool {
        fs::read_to_string(format!("/proc/{}/stat", self.process.as_raw_pid())).unwrap().contains(") S ")
    }

    fn signal(&mut self, signal: Signal) {
        if !self.has_ended() {
            kill_process(self.process, signal).unwrap();
        }
    }
}

/// The items for which the condition does not hold in time.
fn lacking(callers: &mut [Caller], patience: Duration, holds: fn(&mut Caller) -> bool) -> Vec<&'static str> {
    let began = Instant::now();
    loop {
        let lacking: Vec<_> = callers.iter_mut().filter_map(|it| (!holds(it)).then_some(it.what)).collect();
        if lacking.is_empty() || began.elapsed() > patience {
            return lacking;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[derive(PartialEq, Eq, Default, Debug)]
struct Faults {
    ended_by_handled_signal: Vec<&'static str>,
    hung_after_kill: Vec<&'static str>,
    failed_after_outage: Vec<&'static str>,
}

fn faults_with(bug: Option<Mutant>) -> Faults {
    let (cluster, directory) = (FakeCluster::new("vms", ChunkSize::DEFAULT, 16), tempfile::tempdir().unwrap());
    let remote = cluster.clone();
    let connector: Connector = Box::new(move |options, volume, mount_point| {
        Box::pin(async move {
            plant(bug);
            Client::connect_over(remote.network(), remote.control_addresses(), &options, &volume, &mount_point).await
        })
    });
    let options = MountOptions::new(ConnectOptions::new("/unused"), "vms", directory.path());
    let mounted = mount_with(options, connector).unwrap();
    let make = |number: usize| Own::make(&directory.path().join(number.to_string()));
    let owns: Vec<Own> = (0..2 * CALLS.len()).map(make).collect();

    cluster.set_faults(|faults| (faults.no_leader, faults.refuse) = (true, u32::MAX));
    let mut callers: Vec<Caller> =
        CALLS.into_iter().cycle().zip(&owns).map(|(it, own)| Caller::start(it, own)).collect();
    lacking(&mut callers, PATIENCE, |it| it.has_ended() || it.is_asleep());
    // The kernel takes back a request that the mount has not read. This close is answered after all of them were read.
    drop(owns[0].file.try_clone().unwrap());

    // The kernel sends no second INTERRUPT for the kill that follows this signal.
    callers.iter_mut().for_each(|it| it.signal(Signal::USR1));
    std::thread::sleep(SEVERAL_LOOKS);
    let (killed, spared) = callers.split_at_mut(CALLS.len());
    let ended_by_handled_signal = lacking(spared, Duration::ZERO, |it| !it.has_ended());
    killed.iter_mut().for_each(|it| it.signal(Signal::KILL));
    let hung_after_kill = lacking(killed, if bug.is_some() { SEVERAL_LOOKS } else { PATIENCE }, Caller::has_ended);

    cluster.set_faults(|faults| (faults.no_leader, faults.refuse) = (false, 0));
    assert_eq!(lacking(&mut callers, PATIENCE, Caller::has_ended), [""; 0]);
    let has_succeeded = |it: &mut Caller| it.end.and_then(WaitStatus::exit_status) == Some(0);
    let failed_after_outage = lacking(&mut callers[CALLS.len()..], Duration::ZERO, has_succeeded);
    drop(owns);
    mounted.unmount().unwrap();
    Faults { ended_by_handled_signal, hung_after_kill, failed_after_outage }
}

/// One test, because a child has a copy of every descriptor of this process.
#[test]
fn a_killed_process_stops_waiting_for_the_cluster_and_one_with_a_handler_sees_no_eintr() {
    if !rustix::process::geteuid().is_root() || !Path::new("/dev/fuse").exists() {
        return weft_types::test_notes::skipped("mounting needs root and /dev/fuse");
    }
    let all = CALLS.map(|(what, _)| what);
    assert_eq!(faults_with(None), Faults::default());
    assert_eq!(faults_with(Some(Mutant::KeepKilledThread)).hung_after_kill, all);
    assert!(!faults_with(Some(Mutant::EndAtAnySignal)).ended_by_handled_signal.is_empty());
}
