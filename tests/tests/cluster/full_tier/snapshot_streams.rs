//! Snapshots go to another volume as streams: faithfully, at the cost of what changed, and whole or not at all.

use rustix::fs::{XattrFlags, removexattr, setxattr};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::program::{end, has_ended, run};
use weft_tests::random::Random;
use weft_tests::snapshots::{Typist, overwrite, tree};

const IMAGE_BLOCKS: usize = 6400;
const IMAGE_BYTES: usize = IMAGE_BLOCKS * 4096;

struct Bench {
    weft: Typist,
    /// Where volume `copy` is mounted.
    copy: PathBuf,
    cluster: Cluster,
}

#[test]
fn a_stream_makes_the_same_snapshot_or_none() {
    let cluster = Cluster::start();
    let bench = Bench { weft: Typist::when_ready(cluster.data()), copy: cluster.files().join("copy"), cluster };
    bench.weft.ok("volume create copy");
    bench.weft.mount("copy", &bench.copy);
    bench.two_nights();
    bench.bad_streams();
    bench.imports_that_are_stopped();
    bench.everything_changes();
    bench.weft.ok(&format!("unmount {}", bench.copy.display()));
}

impl Bench {
    fn live(&self) -> PathBuf {
        self.cluster.mount().join("site/vm")
    }

    fn file(&self, name: &str) -> String {
        self.cluster.files().join(name).display().to_string()
    }

    fn shell(&self, script: &str) {
        let _ = run(Command::new("sh").args(["-ec", script]).current_dir(self.live()));
    }

    fn assert_same(&self, name: &str) {
        let of = |mount: &Path| tree(&mount.join(".snapshots").join(name).join("site/vm"));
        assert_eq!(of(&self.copy), of(self.cluster.mount()));
        let info = |volume| {
            let mut info = self.weft.json(&format!("snapshot info {volume} {name}"));
            // It depends on what else the volume holds.
            assert!(info["used_bytes"].take().is_u64());
            info
        };
        assert_eq!(info("copy"), info("vms"));
    }

    fn assert_nothing_came(&self) {
        assert_eq!((self.weft.snapshots("copy").len(), fs::read_dir(&self.copy).unwrap().count()), (0, 0));
    }

    fn two_nights(&self) {
        let disk = self.live().join("disk.raw");
        fs::create_dir_all(self.live()).unwrap();
        fs::write(&disk, pattern(1, 0, IMAGE_BYTES)).unwrap();
        self.shell(
            "mkdir -p d/deep; echo a > d/deep/a; ln d/deep/a linked; ln -s ../.. up; mkfifo fifo; mknod null c 1 3
             seq 9000 > cut; seq 9000 > grown; seq 9000 > replaced; echo x > gone; : > \"$(printf 'no\\377text')\"
             echo x > tool; chown -h 12:34 tool up d; chmod 6751 tool; chmod 2750 d; touch -d 1969-07-20 tool",
        );
        for path in [&disk, &self.live()] {
            setxattr(path, "user.note", b"first", XattrFlags::empty()).unwrap();
        }
        self.weft.ok("snapshot create vms/site/vm one");
        let mut random = Random::new(1);
        for _ in 0..IMAGE_BLOCKS / 100 {
            overwrite(&disk, random.index(IMAGE_BLOCKS) as u64 * 4096, &pattern(random.next_u64(), 0, 4096));
        }
        self.weft.ok("snapshot create vms/site/vm two");
        self.weft.ok(&format!("snapshot export vms one {}", self.file("one")));
        self.weft.ok(&format!("snapshot export vms two --since one {}", self.file("two")));
        let percent = fs::metadata(self.file("two")).unwrap().len() as f64 * 100.0 / IMAGE_BYTES as f64;
        assert!((0.9..1.1).contains(&percent), "1 % has changed, and {percent} % were sent");
        assert_eq!(self.weft.json(&format!("snapshot verify {}", self.file("two")))["since"], "one");
    }

    fn bad_streams(&self) {
        let (whole, bad) = (fs::read(self.file("one")).unwrap(), self.file("bad"));
        let flipped = |at: usize| [&whole[..at], &[whole[at] ^ 2], &whole[at + 1..]].concat();
        for (bytes, says) in [
            (Vec::new(), "is truncated"),
            (whole[..whole.len() - 1].to_vec(), "is truncated"),
            (flipped(0), "not a stream"),
            (flipped(8), "format 3"),
            (flipped(3 << 20), "damaged"),
        ] {
            fs::write(&bad, bytes).unwrap();
            self.weft.refused(&format!("snapshot verify {bad}"), says);
            self.weft.refused(&format!("snapshot import {bad} copy"), says);
            self.assert_nothing_came();
        }
        self.weft.refused(&format!("snapshot import {} copy", self.file("two")), "since snapshot `one`");
        self.weft.refused(&format!("snapshot import {} vms", self.file("two")), "has this snapshot already");
        self.weft.refused(&format!("snapshot export vms two {bad}"), "exists already");
        self.weft.refused("snapshot export vms two --since none -", "no snapshot `none`");
        self.assert_nothing_came();
    }

    /// The images that imports have begun.
    fn staged(&self) -> usize {
        let entries = fs::read_dir(self.copy.join(".weft-receiving")).into_iter().flatten().flatten();
        entries.filter(|entry| entry.path().join("site/vm/disk.raw").exists()).count()
    }

    fn begin_import(&self, beginning: &[u8]) -> Child {
        let before = self.staged();
        let mut import = self.weft.command("snapshot import - copy").stdin(Stdio::piped()).spawn().unwrap();
        import.stdin.as_mut().unwrap().write_all(beginning).unwrap();
        wait_until("the import to begin", HEAL_PATIENCE, || self.staged() > before);
        import
    }

    fn imports_that_are_stopped(&self) {
        let whole = fs::read(self.file("one")).unwrap();
        let (beginning, rest) = whole.split_at(2 << 20);
        let mut interrupted = self.begin_import(beginning);
        assert_eq!(fs::metadata(self.copy.join(".weft-receiving")).unwrap().mode() & 0o777, 0o700);
        kill_process(Pid::from_child(&interrupted), Signal::TERM).unwrap();
        assert!(has_ended(&mut interrupted, HEAL_PATIENCE));
        assert_eq!(interrupted.wait().unwrap().code(), Some(143));
        self.assert_nothing_came();

        let mut slow = self.begin_import(beginning);
        end(&mut self.begin_import(beginning));
        let import_two = format!("snapshot import {} copy", self.file("two"));
        wait_until("another import to clear up after the killed one", HEAL_PATIENCE, || {
            assert!(!self.weft.succeeds(&import_two), "its base is not there yet");
            self.staged() == 1
        });
        slow.stdin.take().unwrap().write_all(rest).unwrap();
        assert!(slow.wait().unwrap().success());
        self.weft.ok(&import_two);
        self.assert_same("one");
        self.assert_same("two");
        assert_eq!(fs::read_dir(&self.copy).unwrap().count(), 0);
    }

    /// Returns how many bytes of data went through the pipe.
    fn pipe(&self, export: &str, import: &str) -> u64 {
        let mut export =
            self.weft.command(&format!("snapshot export {export} -")).stdout(Stdio::piped()).spawn().unwrap();
        let said =
            run(self.weft.command(&format!("snapshot import - {import} --json")).stdin(export.stdout.take().unwrap()));
        assert!(export.wait().unwrap().success());
        serde_json::from_str::<serde_json::Value>(&said).unwrap()["data_bytes"].as_u64().unwrap()
    }

    fn everything_changes(&self) {
        removexattr(self.live().join("disk.raw"), "user.note").unwrap();
        self.shell(
            "fallocate -p -o 5000 -l 5000000 disk.raw; mv disk.raw renamed.raw; rm -r gone d up; echo d > d; mkdir up
             truncate -s 5001 cut; truncate -s 30000 cut; echo more >> grown; seq 5 > replaced; ln grown up/too; chmod 600 tool",
        );
        self.weft.ok("snapshot create vms/site/vm three");
        let data_bytes = self.pipe("vms three --since two", "copy");
        assert!(data_bytes < 32 << 10, "{data_bytes} bytes were sent");
        self.assert_same("three");
        self.weft.ok("snapshot roll-back copy three --yes");
        assert_eq!(tree(&self.copy.join("site/vm")), tree(&self.live()));

        self.weft.ok("schedule set vms --every 1h --keep 3");
        self.weft.ok("snapshot create vms all");
        assert_eq!(self.pipe("vms all --since three", "copy --name theirs"), 0);
        assert_eq!(tree(&self.copy.join(".snapshots/theirs/site")), tree(&self.cluster.mount().join("site")));
        assert!(!tree(&self.copy.join(".snapshots/theirs"))[Path::new("")].contains("schedule"));
    }
}
