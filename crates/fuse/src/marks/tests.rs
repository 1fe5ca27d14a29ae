//! Mounts with `guest_locks` under a real kernel. Each planted bug changes what one scenario finds.

use super::mutants::{Mutant, plant};
use crate::{Connector, GuestLocks, MountOptions, Mounted, mount_with};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use weft_client::fake::FakeCluster;
use weft_client::{Client, ConnectOptions};
use weft_types::{ChunkSize, LockRange};

const PATIENCE: Duration = Duration::from_secs(60);

struct Host {
    mounted: Option<Mounted>,
    directory: TempDir,
    cluster: FakeCluster,
}

impl Host {
    fn mount(cluster: &FakeCluster, guest_locks: GuestLocks, bug: Option<Mutant>) -> Self {
        let (shared, directory) = (cluster.clone(), tempfile::tempdir().unwrap());
        let connector: Connector = Box::new(move |options, volume, mount_point| {
            plant(bug);
            Box::pin(async move {
                Client::connect_over(shared.network(), shared.control_addresses(), &options, &volume, &mount_point)
                    .await
            })
        });
        let options =
            MountOptions { guest_locks, ..MountOptions::new(ConnectOptions::new("/unused"), "vms", directory.path()) };
        Self { mounted: Some(mount_with(options, connector).unwrap()), directory, cluster: cluster.clone() }
    }

    /// `None` where nothing can be mounted.
    fn with_disk(bug: Option<Mutant>) -> Option<Self> {
        if !rustix::process::geteuid().is_root() || !fs::exists("/dev/fuse").unwrap() {
            weft_types::test_notes::skipped("mounting needs root and /dev/fuse");
            return None;
        }
        let host = Self::mount(&FakeCluster::new("vms", ChunkSize::DEFAULT, 16), GuestLocks::On, bug);
        fs::write(host.disk(), [1; 4096]).unwrap();
        Some(host)
    }

    fn disk(&self) -> PathBuf {
        self.directory.path().join("disk")
    }

    fn start_guest(&self) -> io::Result<File> {
        File::options().read(true).write(true).open(self.disk())
    }

    fn is_marked(&self) -> bool {
        self.cluster.locks().iter().any(|lock| lock.range.is_of_writing_guest())
    }

    /// The kernel reports a last close in the background.
    fn await_mark(&self, is_marked: bool) {
        let began = Instant::now();
        while self.is_marked() != is_marked {
            assert!(began.elapsed() < PATIENCE, "{:?}", self.cluster.locks());
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Whether the mark outlasts the closes that the kernel has sent.
    fn stays_marked(&self) -> bool {
        (0..50).all(|_| {
            std::thread::sleep(Duration::from_millis(2));
            self.is_marked()
        })
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // A panic here would abort a test that has failed already.
        let _ = self.mounted.take().map(Mounted::unmount);
    }
}

/// Returns the kind of lock that the kernel leaves in the request.
fn fcntl(file: &File, command: i32, kind: i32, range: LockRange) -> i32 {
    // SAFETY: a structure of integers, for which zeros are valid.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    (lock.l_type, lock.l_start, lock.l_len) = (kind as _, range.first as _, (range.last - range.first + 1) as _);
    // SAFETY: the descriptor is open, and the kernel writes nothing but the structure.
    assert_eq!(unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) }, 0);
    lock.l_type.into()
}

#[test]
fn a_mark_lasts_from_the_first_open_for_writing_to_the_last_close() {
    for bug in [None, Some(Mutant::MarkOfOneHandle)] {
        let Some(host) = Host::with_disk(bug) else { return };
        let (reader, copy) = (File::open(host.disk()).unwrap(), File::create(host.disk()).unwrap());
        let lock_file = host.start_guest().unwrap();
        assert!(!host.is_marked(), "a reader, a copy or an empty file");
        copy.set_len(4096).unwrap();
        let first = host.start_guest().unwrap();
        assert!(host.is_marked());
        let second = host.start_guest().unwrap();
        drop(first);
        if bug.is_some() {
            host.await_mark(false);
        }
        assert_eq!(host.stays_marked(), bug.is_none());
        drop(second);
        host.await_mark(false);
        drop((reader, copy, lock_file));
    }
}

#[test]
fn a_program_that_locks_does_not_meet_its_own_mark() {
    let Some(host) = Host::with_disk(None) else { return };
    let (reader, writer) = (File::open(host.disk()).unwrap(), host.start_guest().unwrap());
    let test = || fcntl(&reader, libc::F_OFD_GETLK, libc::F_WRLCK, LockRange::OF_GUESTS);
    assert_eq!(std::thread::scope(|scope| scope.spawn(test).join().unwrap()), libc::F_UNLCK);
    assert!(!host.is_marked());
    writer.try_lock().unwrap();
}

#[test]
fn the_locks_of_other_programs_work_and_leave_a_guest_its_mark() {
    for bug in [None, Some(Mutant::AnyLockUnmarks)] {
        let Some(host) = Host::with_disk(bug) else { return };
        let _guest = host.start_guest().unwrap();
        let flock =
            |kind| Command::new("flock").args([kind, "--nonblock"]).arg(host.disk()).arg("true").status().unwrap();
        assert!(flock("--shared").success());
        assert_eq!(host.is_marked(), bug.is_none());
        assert!(flock("--exclusive").success());
        host.await_mark(bug.is_none());
    }
}

#[test]
fn an_image_that_an_nfs_client_writes_to_is_not_opened_for_writing() {
    for bug in [None, Some(Mutant::MarkBesideGateway), Some(Mutant::MarkWithoutTest)] {
        let Some(host) = Host::with_disk(bug) else { return };
        let gateway = Host::mount(&host.cluster, GuestLocks::Off, None);
        let served = gateway.start_guest().unwrap();
        fcntl(&served, libc::F_OFD_SETLK, libc::F_RDLCK, LockRange::OF_FILE_SERVER);
        let refusal = host.start_guest().err().and_then(|error| error.raw_os_error());
        assert_eq!(refusal, bug.is_none().then_some(libc::EBUSY));
        host.await_mark(false);
    }
}
