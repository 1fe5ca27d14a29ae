//! The format and mode of each file that a command writes, and what it does when the name is not free or the disk is full.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use weft_tests::backups::Operator;
use weft_tests::cluster::{Cluster, pattern};
use weft_tests::program::{output, run, said, weft_binary};
use weft_tests::refusal::{Picture, fails, refused};
use weft_tests::snapshots::Typist;

/// Each is followed by the name of its file. The flag says whether it replaces an earlier file of its own.
const WRITERS: [(&str, bool); 6] = [
    ("image export vms/a.raw", false),
    ("image export vms/a.raw --format qcow2", false),
    ("snapshot export vms monday", false),
    ("backup restore offsite vms/a.raw --output", false),
    ("cluster backup", true),
    ("gateway export", true),
];

struct Bench {
    cluster: Cluster,
    /// The working directory of the commands.
    out: PathBuf,
}

#[test]
fn a_written_file_is_private_whole_what_its_name_says_and_replaces_nothing_else() {
    let cluster = Cluster::start_with(&["--nodes", "1"]);
    let bench = Bench { out: cluster.files().join("out"), cluster };
    fs::create_dir(&bench.out).unwrap();
    fs::write(bench.cluster.files().join("disk"), pattern(1, 0, 1 << 20)).unwrap();
    Typist::when_ready(bench.cluster.data()).ok("image create vms/b.qcow2 --size 1MiB");
    bench.ok("image import ../disk vms/a.raw --format raw");
    bench.shell(&format!("qemu-img convert -n -f raw -O qcow2 ../disk {}/b.qcow2", bench.cluster.mount().display()));
    bench.ok("snapshot create vms monday");
    let (repositories, bucket) = (bench.cluster.files().join("repositories"), bench.cluster.files().join("bucket"));
    let _ = Operator::init(bench.cluster.data(), &repositories, bucket.to_str().unwrap());
    bench.ok("backup run offsite vms");

    bench.modes();
    bench.taken_names();
    bench.formats();
    bench.full_disk();
    bench.identities();
    for directory in [repositories, bucket] {
        assert_private(&directory);
    }
}

fn assert_private(path: &Path) {
    assert_eq!(fs::metadata(path).unwrap().mode() & 0o077, 0, "others have access to {}", path.display());
    fs::read_dir(path).into_iter().flatten().for_each(|entry| assert_private(&entry.unwrap().path()));
}

impl Bench {
    /// With a umask that withholds nothing.
    fn weft(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", "umask 0; exec \"$0\" \"$@\""]).arg(weft_binary()).args(line.split(' '));
        command.env("WEFT_CLUSTER", self.cluster.data()).env("WEFT_REPOSITORIES", "../repositories");
        command.current_dir(&self.out);
        command
    }

    fn ok(&self, line: &str) -> String {
        let ended = output(&mut self.weft(line));
        assert!(ended.status.success(), "{line}: {}", said(&ended));
        said(&ended)
    }

    fn shell(&self, line: &str) {
        let _ = run(Command::new("sh").args(["-ec", line]).current_dir(&self.out));
    }

    fn modes(&self) {
        for (line, replaces) in WRITERS {
            self.ok(&format!("{line} file"));
            assert_private(&self.out.join("file"));
            assert_eq!(output(&mut self.weft(&format!("{line} file"))).status.success(), replaces, "{line}");
            assert_eq!(fs::read_dir(&self.out).unwrap().count(), 1, "{line} has left a draft");
            fs::remove_file(self.out.join("file")).unwrap();
        }
    }

    fn taken_names(&self) {
        self.shell("mkdir directory; mkfifo pipe; echo dear > letter; echo dear > night.new; truncate -s 1M blank");
        self.ok("snapshot export vms monday stream");
        for (target, link) in [("letter", "link"), ("nothing", "dangling")] {
            symlink(target, self.out.join(link)).unwrap();
        }
        let before = Picture::of(&self.out).files_only();
        for (line, replaces) in WRITERS {
            let mut targets = vec![
                ("letter", "exists"),
                ("blank", "exists"),
                ("stream", "exists"),
                ("directory", "add the name of a file"),
                ("missing/", "add the name of a file"),
                ("link", "name its target letter"),
                ("dangling", "name its target nothing"),
                ("pipe", "no regular file"),
                ("file\r", "carriage return"),
            ];
            targets.push(if replaces { ("night", "night.new exists") } else { ("missing/file", "does not exist") });
            targets.extend((!line.starts_with("snapshot")).then_some(("-", "standard output")));
            for (target, says) in targets {
                refused(&mut self.weft(&format!("{line} {target}")), &[says]);
            }
            assert_eq!(Picture::of(&self.out).files_only(), before, "{line}");
        }
    }

    fn formats(&self) {
        for (words, file, format) in [
            ("a.raw", "1.qcow2", "qcow2"),
            ("a.raw", "2.QCOW2", "qcow2"),
            ("a.raw", "3.img", "raw"),
            ("b.qcow2", "4.raw", "raw"),
            ("b.qcow2", "5.qcow2", "qcow2"),
            ("b.qcow2", "6.img", "qcow2"),
        ] {
            let told = self.ok(&format!("image export vms/{words} {file}"));
            assert!(told.contains(&format!("({format} image")) && !told.contains("warning"), "{told}");
            self.shell(&format!("qemu-img compare -f raw -F {format} ../disk {file}"));
        }
        assert!(self.ok("image export vms/a.raw 7.qcow2 --format raw").contains("rename it to 7.raw"));
        self.shell("cmp ../disk 7.qcow2");
        assert!(self.ok("image import 1.qcow2 vms/c.qcow2").contains("rename it to vms/c.raw"));
        for (line, says) in [
            ("image export vms/a.raw no.vmdk", "qemu-img convert"),
            ("image export vms/a.raw no.raw.gz", "leave out `.gz`"),
            ("snapshot export vms monday no.qcow2", "weft image export"),
            ("snapshot export vms monday no.zst", "pipe"),
            ("backup restore offsite vms/a.raw --output no.qcow2", "name it no.raw"),
        ] {
            refused(&mut self.weft(line), &[says]);
        }
    }

    fn full_disk(&self) {
        self.shell("mkdir full; mount -t tmpfs -o size=256k full full");
        let earlier = |number: usize| format!("full/{number}");
        for (number, (line, _)) in WRITERS.iter().enumerate().filter(|(_, (_, replaces))| *replaces) {
            self.ok(&format!("{line} {}", earlier(number)));
        }
        for leaves_space in [true, false] {
            if !leaves_space {
                self.shell("! cat /dev/zero > full/filler");
            }
            let before = Picture::of(&self.out.join("full")).files_only();
            for (number, (line, replaces)) in WRITERS.iter().enumerate() {
                if leaves_space != *replaces {
                    let says = if *replaces { "No space left" } else { "is full" };
                    fails(&mut self.weft(&format!("{line} {}", earlier(number))), &[says]);
                    assert_eq!(Picture::of(&self.out.join("full")).files_only(), before, "{line}");
                }
            }
        }
        self.shell("mount -o remount,ro full");
    }

    fn identities(&self) {
        let token = self.ok("token create --role client --name host");
        fs::write(self.out.join("token"), token).unwrap();
        for (directory, says) in [("full/identity", "read-only"), ("letter/identity", "not a directory")] {
            refused(&mut self.weft(&format!("client join @token --dir {directory}")), &[says, "not used up"]);
        }
        self.shell("umount full");
        self.ok("client join @token --dir client");
        self.ok(&format!("cluster admin --dir {}/node-1 --admin admin", self.cluster.data().display()));
        self.ok("mount vms mounted --log log");
        self.ok("unmount mounted");
        for name in ["client", "admin", "log"] {
            assert_private(&self.out.join(name));
        }
    }
}
