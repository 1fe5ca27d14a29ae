//! The process of a mount is exchanged while programs use the mount: they wait for a moment, and nothing else happens to them.

use std::fs::{self, OpenOptions};
use std::io::{Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use weft_tests::cluster::Cluster;
use weft_tests::guest::{Aio, Machine, Workload, image};
use weft_tests::locker::Locker;
use weft_tests::program::{output, run, said};
use weft_tests::records::while_working;

const LOCKER: &str = env!("CARGO_BIN_EXE_lock-client");
const PATIENCE: Duration = Duration::from_secs(300);
const A_WHILE: Duration = Duration::from_millis(300);
/// A guest's own patience with a disk is 30 s and more.
const LONGEST_STALL: Duration = Duration::from_secs(4);
const EXCHANGES: usize = 5;

struct Mount<'c> {
    cluster: &'c Cluster,
    path: PathBuf,
    log: PathBuf,
}

impl<'c> Mount<'c> {
    fn new(cluster: &'c Cluster) -> Self {
        let files = cluster.files();
        let mount = Self { cluster, path: files.join("exchanged"), log: files.join("exchanged.log") };
        eprint!("{}", run(&mut mount.command(&[])));
        mount
    }

    fn command(&self, words: &[&str]) -> std::process::Command {
        let mut command = self.cluster.weft(&["mount", "vms"]);
        command.arg(&self.path).arg("--log").arg(&self.log).args(words);
        command
    }

    fn exchange(&self) {
        let began = Instant::now();
        assert!(run(&mut self.command(&["--take-over"])).starts_with("took over volume vms"));
        let log = fs::read_to_string(&self.log).unwrap();
        let waited = log.lines().rfind(|line| line.contains("programs waited")).expect("how long programs waited");
        eprintln!("{} ms for the command; {}", began.elapsed().as_millis(), waited.trim());
    }

    fn session(&self) -> u64 {
        let sessions = self.cluster.json(&["client", "list"]);
        let here = |session: &&serde_json::Value| session["mount_point"].as_str() == self.path.to_str();
        let session = sessions.as_array().unwrap().iter().find(here).expect("the session of the mount");
        session["session"].as_u64().expect("its number")
    }

    /// Where its process is asked.
    fn socket(&self) -> PathBuf {
        let name = blake3::hash(self.path.as_os_str().as_bytes()).to_hex();
        Path::new("/run/weft/mounts").join(format!("{name}.socket"))
    }
}

impl Drop for Mount<'_> {
    fn drop(&mut self) {
        eprint!("{}", said(&output(self.cluster.weft(&["unmount", "--force"]).arg(&self.path))));
    }
}

#[test]
fn programs_go_on_with_open_files_and_locks_when_the_process_of_their_mount_is_exchanged() {
    let cluster = Cluster::start();
    let mount = Mount::new(&cluster);
    let session = mount.session();

    // A file without a name, one that only appends, a directory that is being read.
    let gone = mount.path.join("gone");
    let mut nameless = OpenOptions::new().read(true).write(true).create_new(true).open(&gone).unwrap();
    nameless.write_all(b"still here").unwrap();
    fs::remove_file(&gone).unwrap();
    let mut lines = OpenOptions::new().append(true).create(true).open(mount.path.join("lines")).unwrap();
    fs::create_dir(mount.path.join("many")).unwrap();
    for number in 0..500 {
        fs::write(mount.path.join(format!("many/{number:03}")), b"").unwrap();
    }
    let mut listing = fs::read_dir(mount.path.join("many")).unwrap();
    let mut listed: Vec<_> = listing.by_ref().take(10).map(|entry| entry.unwrap().file_name()).collect();

    // Somebody has a lock, and somebody waits for it.
    fs::write(mount.path.join("locked"), b"x").unwrap();
    let mut holder = Locker::open(LOCKER, &mount.path.join("locked"));
    let mut waiter = Locker::open(LOCKER, &mount.path.join("locked"));
    let mut elsewhere = Locker::open(LOCKER, &cluster.mount().join("locked"));
    assert_eq!(holder.ask("ofd w 0 1 try"), "ok");
    waiter.begin("ofd w 0 1 wait");
    assert_eq!(waiter.answer(A_WHILE), None);

    let ((), work) = while_working(&mount.path.join("records"), || {
        for exchange in 0..EXCHANGES {
            writeln!(lines, "{exchange}").unwrap();
            mount.exchange();
        }
        std::thread::sleep(A_WHILE);
    });
    eprintln!("{work:?}");
    assert!(work.longest < LONGEST_STALL, "a program stood still for {:?}", work.longest);
    assert_eq!(mount.session(), session);

    assert_eq!(elsewhere.ask("ofd w 0 1 try"), "again", "the lock was lost");
    assert_eq!(waiter.answer(A_WHILE), None);
    assert_eq!(holder.ask("ofd u 0 1 try"), "ok");
    assert_eq!(waiter.answer(PATIENCE).as_deref(), Some("ok"), "who waited was forgotten");
    assert_eq!(elsewhere.ask("ofd w 0 1 try"), "again");
    drop(waiter);
    assert_eq!(elsewhere.ask("ofd w 0 1 wait"), "ok", "the lock outlived its process");

    let mut text = String::new();
    std::io::Seek::rewind(&mut nameless).unwrap();
    nameless.read_to_string(&mut text).unwrap();
    assert_eq!(text, "still here");
    assert_eq!(fs::read_to_string(cluster.mount().join("lines")).unwrap(), "0\n1\n2\n3\n4\n");
    listed.extend(listing.map(|entry| entry.unwrap().file_name()));
    listed.sort();
    listed.dedup();
    assert_eq!(listed.len(), 500);
}

#[test]
fn a_guest_writes_on_while_the_process_of_its_mount_is_exchanged() {
    let cluster = Cluster::start();
    let mount = Mount::new(&cluster);
    let source = cluster.files().join("base.img");
    image::build(&source);
    eprint!("{}", cluster.ok(&["image", "import", source.to_str().unwrap(), "vms/guest.raw"]));
    let disk = mount.path.join("guest.raw");
    let (mebibytes, seed) = (48, 7);
    let mut guest = Machine::boot(&disk, Aio::Native, Workload::Write { mebibytes, seed });
    guest.wait_booted();
    for written in [8, 16, 24] {
        guest.wait_written(written, PATIENCE);
        mount.exchange();
    }
    let report = guest.finish_writing(PATIENCE);
    eprintln!("longest stall: {} ms", report.longest_gap.as_millis());
    assert!(report.longest_gap < LONGEST_STALL, "the guest stalled for {:?}", report.longest_gap);
    let read = Machine::boot(&disk, Aio::IoUring, Workload::Verify { mebibytes, seed }).finish(PATIENCE);
    eprintln!("guest: {read}");
}

#[test]
fn a_mount_stays_with_its_process_when_nobody_takes_it() {
    let cluster = Cluster::start();
    let mount = Mount::new(&cluster);
    fs::write(mount.path.join("locked"), b"x").unwrap();
    let mut holder = Locker::open(LOCKER, &mount.path.join("locked"));
    let mut waiter = Locker::open(LOCKER, &mount.path.join("locked"));
    assert_eq!(holder.ask("ofd w 0 1 try"), "ok");
    waiter.begin("ofd w 0 1 wait");
    assert_eq!(waiter.answer(A_WHILE), None);
    let ((), work) = while_working(&mount.path.join("records"), || {
        // One has all that it needs, and goes without a word.
        let mut stream = UnixStream::connect(mount.socket()).unwrap();
        assert!(hear(&mut stream).contains("Offer"));
        stream.write_all(&[7, 0, 0, 0]).and_then(|()| stream.write_all(br#""Ready""#)).unwrap();
        assert!(hear(&mut stream).contains("Left"));
        drop(stream);
        std::thread::sleep(A_WHILE);
    });
    eprintln!("{work:?}");
    assert!(work.rounds > 0 && work.longest < LONGEST_STALL);
    assert_eq!(holder.ask("ofd u 0 1 try"), "ok");
    assert_eq!(waiter.answer(PATIENCE).as_deref(), Some("ok"), "who waited was forgotten");
    // What is no mount, or another volume, is told in a sentence.
    let elsewhere = output(cluster.weft(&["mount", "vms", "/srv", "--take-over"]).arg("--log").arg(&mount.log));
    assert!(said(&elsewhere).contains("no Weft volume is mounted at /srv"), "{}", said(&elsewhere));
    let _ = cluster.ok(&["volume", "create", "other"]);
    let other = output(cluster.weft(&["mount", "other", "--take-over"]).arg(&mount.path).arg("--log").arg(&mount.log));
    assert!(said(&other).contains("it is volume `vms`"), "{}", said(&other));
    mount.exchange();
}

fn hear(stream: &mut UnixStream) -> String {
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut text = vec![0; u32::from_le_bytes(length) as usize];
    stream.read_exact(&mut text).unwrap();
    String::from_utf8(text).unwrap()
}
