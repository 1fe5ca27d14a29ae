//! Images as people bring them: each kind comes in with the bytes of its disk, or is refused with the way out.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use weft_tests::cluster::{Cluster, wait_until};
use weft_tests::program::{output, run, said, weft_binary};
use weft_tests::refusal::refused;

/// More than an import copies before a signal reaches it.
const LARGE_BYTES: u64 = 96 << 20;

#[test]
fn images_come_in_as_people_have_them() {
    let cluster = Cluster::start();
    let bench = Bench { cluster: &cluster, files: cluster.files().join("images") };
    fs::create_dir(&bench.files).unwrap();
    let disk: Vec<u8> = (0..(3u32 << 20)).map(|n| (n / 4096 * 7 + n % 251) as u8).collect();
    fs::write(bench.path("disk.raw"), &disk).unwrap();
    bench.kinds(&disk);
    bench.compressed(&disk);
    bench.appliances(&disk);
    bench.killed_guest();
    bench.images_that_name_other_files();
    bench.disks_of_several_files(&disk);
    bench.odd_names_and_lengths(&disk);
    bench.block_device(&disk);
    bench.own_backups();
    bench.exports(&disk);
    bench.modes_of_exports();
    bench.running_guest();
    bench.example_of_the_library();
    bench.interrupted();
}

struct Bench<'c> {
    cluster: &'c Cluster,
    files: PathBuf,
}

impl Bench<'_> {
    fn path(&self, name: &str) -> PathBuf {
        self.files.join(name)
    }

    fn convert(&self, options: &[&str], name: &str) -> PathBuf {
        let path = self.path(name);
        let mut command = Command::new("qemu-img");
        command.args(["convert", "-f", "raw"]).args(options).arg(self.path("disk.raw"));
        // A name with a colon would be a protocol.
        let _ = run(command.arg(format!("file:{}", path.display())));
        path
    }

    fn import(&self, source: &Path, name: &str) -> Command {
        self.cluster.weft(&["image", "import", source.to_str().unwrap(), &format!("vms/{name}")])
    }

    fn shell(&self, lines: &str) {
        let _ = run(Command::new("sh").args(["-ec", lines]).current_dir(&self.files));
    }

    fn with_named_files(&self, source: &str) -> Command {
        let mut command = self.import(&self.path(source), "several.raw");
        command.arg("--with-named-files");
        command
    }

    /// What the volume has under this name, without what a format adds behind the disk.
    fn check(&self, name: &str, disk: &[u8]) {
        let found = fs::read(self.cluster.mount().join(name)).unwrap();
        assert!(found.len() >= disk.len() && found[..disk.len()] == *disk, "{name} has other bytes");
        assert!(found[disk.len()..].iter().all(|byte| *byte == 0), "{name} has something behind its disk");
    }

    fn kinds(&self, disk: &[u8]) {
        let kinds: [(&str, &[&str]); 9] = [
            ("a.qcow2", &["-O", "qcow2"]),
            ("small.qcow2", &["-c", "-O", "qcow2"]),
            ("a.vmdk", &["-O", "vmdk"]),
            ("stream.vmdk", &["-O", "vmdk", "-o", "subformat=streamOptimized"]),
            ("a.vdi", &["-O", "vdi"]),
            ("a.vhdx", &["-O", "vhdx"]),
            ("dynamic.vhd", &["-O", "vpc", "-o", "subformat=dynamic"]),
            ("fixed.vhd", &["-O", "vpc", "-o", "subformat=fixed,force_size=on"]),
            ("-box: 1,2.img", &["-O", "qcow2"]),
        ];
        for (name, options) in kinds {
            let _ = run(&mut self.import(&self.convert(options, name), "kind.raw"));
            self.check("kind.raw", disk);
            if name == "fixed.vhd" {
                let length = fs::metadata(self.cluster.mount().join("kind.raw")).unwrap().len();
                assert_eq!(length, disk.len() as u64, "the footer became a part of the disk");
            }
            fs::remove_file(self.cluster.mount().join("kind.raw")).unwrap();
        }
    }

    /// What was compressed is imported as what is in it.
    fn compressed(&self, disk: &[u8]) {
        for (program, ending) in [("gzip", "gz"), ("xz", "xz"), ("zstd", "zst"), ("bzip2", "bz2")] {
            for name in ["disk.raw", "a.qcow2"] {
                let _ = run(Command::new(program).args(["-kqf", "-1"]).arg(self.path(name)));
                let _ = run(&mut self.import(&self.path(&format!("{name}.{ending}")), "unpacked.raw"));
                self.check("unpacked.raw", disk);
                fs::remove_file(self.cluster.mount().join("unpacked.raw")).unwrap();
            }
            let whole = self.path(&format!("a.qcow2.{ending}"));
            let file = fs::File::options().write(true).open(&whole).unwrap();
            file.set_len(fs::metadata(&whole).unwrap().len() / 2).unwrap();
            refused(&mut self.import(&whole, "no.raw"), &["is damaged or truncated", "get a whole copy"]);
        }
    }

    fn appliances(&self, disk: &[u8]) {
        fs::write(self.path("box.ovf"), "<Envelope/>").unwrap();
        let pack = |members: &[&str]| {
            let mut tar = Command::new("tar");
            let _ =
                run(tar.args(["--format=ustar", "-cf", "box.ova", "box.ovf"]).args(members).current_dir(&self.files));
        };
        pack(&["stream.vmdk", "a.vhdx"]);
        let _ = run(&mut self.import(&self.path("box.ova"), "box.raw"));
        self.check("box.raw", disk);
        self.check("box-2.raw", disk);
        self.shell("gzip -k stream.vmdk && cp disk.raw tools.iso");
        pack(&["stream.vmdk.gz", "tools.iso", "disk.raw"]);
        assert_eq!(run(&mut self.import(&self.path("box.ova"), "mixed.raw")).lines().count(), 2);
        self.check("mixed.raw", disk);
        self.check("mixed-2.raw", disk);
        pack(&[]);
        refused(&mut self.import(&self.path("box.ova"), "none.raw"), &["tar archive without a disk", "tar -xf"]);
    }

    /// QEMU mends such an image when it opens it.
    fn killed_guest(&self) {
        let image = self.path("killed.qcow2");
        let mut create = Command::new("qemu-img");
        let _ = run(create.args(["create", "-q", "-f", "qcow2", "-o", "lazy_refcounts=on"]).arg(&image).arg("16M"));
        let words = ["-f", "qcow2", "-c", "write -P 7 0 1M", "-c", "flush", "-c", "sigraise 9"];
        let _ = output(Command::new("qemu-io").args(words).arg(&image));
        let _ = run(&mut self.import(&image, "killed.raw"));
        let found = fs::read(self.cluster.mount().join("killed.raw")).unwrap();
        assert!(found.len() == 16 << 20 && found[..1 << 20] == vec![7u8; 1 << 20]);
    }

    /// A stranger's image must not bring files of this host into a volume.
    fn images_that_name_other_files(&self) {
        let secret = self.path("secret");
        fs::write(&secret, vec![b's'; 1 << 20]).unwrap();
        let image = self.path("stranger.qcow2");
        let options = format!("data_file={},data_file_raw=on", secret.display());
        let mut create = Command::new("qemu-img");
        let _ = run(create.args(["create", "-q", "-f", "qcow2", "-o", &options]).arg(&image).arg("1M"));
        fs::write(&secret, vec![b's'; 1 << 20]).unwrap();
        refused(&mut self.import(&image, "stolen.raw"), &["keeps its data in another file"]);
        let described = format!("# Disk DescriptorFile\nRW 2048 FLAT \"{}\" 0\n", secret.display());
        fs::write(self.path("stranger.vmdk"), described).unwrap();
        refused(&mut self.import(&self.path("stranger.vmdk"), "stolen.raw"), &["data are in other files"]);
        assert!(!self.cluster.mount().join("stolen.raw").exists());

        // Consent is for the image's own directory.
        self.shell(
            r#"mkdir download && mv stranger.* download && cd download && ln -s ../secret link
            on() { qemu-img create -qu -f qcow2 -b "$1" -F $2 $3 1M; }
            on ../secret raw up.qcow2; on link raw linked.qcow2; on up.qcow2 qcow2 deep.qcow2; on self.qcow2 qcow2 x
            mv x self.qcow2"#,
        );
        for name in ["stranger.qcow2", "stranger.vmdk", "up.qcow2", "linked.qcow2", "deep.qcow2"] {
            refused(&mut self.with_named_files(&format!("download/{name}")), &["only plain files beside it"]);
        }
        refused(&mut self.with_named_files("download/self.qcow2"), &["a file of its own name"]);
        let beside = vec![b'b'; 1 << 20];
        fs::write(self.path("download/secret"), &beside).unwrap();
        for name in ["stranger.qcow2", "stranger.vmdk", "deep.qcow2"] {
            self.comes_in_only_with_consent(&format!("download/{name}"), &beside);
        }
    }

    fn comes_in_only_with_consent(&self, name: &str, disk: &[u8]) {
        refused(&mut self.import(&self.path(name), "several.raw"), &["add `--with-named-files`"]);
        let _ = run(&mut self.with_named_files(name));
        self.check("several.raw", disk);
        fs::remove_file(self.cluster.mount().join("several.raw")).unwrap();
    }

    fn disks_of_several_files(&self, disk: &[u8]) {
        self.shell(
            "qemu-img convert -O vmdk -o subformat=twoGbMaxExtentSparse disk.raw split.vmdk
            qemu-img convert -O vmdk -o subformat=monolithicFlat disk.raw flat.vmdk
            qemu-img create -q -f vmdk -o subformat=twoGbMaxExtentSparse -b split.vmdk -F vmdk snapshot.vmdk
            qemu-img create -q -f vmdk -b flat.vmdk -F vmdk child.vmdk
            qemu-img create -q -f qcow2 -b a.qcow2 -F qcow2 0.qcow2
            for image in snapshot.vmdk child.vmdk 0.qcow2; do qemu-io -c 'write -P 9 4k 4k' $image; done
            for n in $(seq 18); do qemu-img create -q -f qcow2 -b $((n - 1)).qcow2 -F qcow2 $n.qcow2; done",
        );
        let mut changed = disk.to_vec();
        changed[4096..8192].fill(9);
        for name in ["snapshot.vmdk", "child.vmdk", "18.qcow2"] {
            self.comes_in_only_with_consent(name, &changed);
        }
        let from_windows = "\u{feff}# Disk DescriptorFile\r\nRW 8 FLAT \"C:\\VMs\\disk.raw\" 16\r\nRW 8 ZERO\r\n\
                            RDONLY 6144 SPARSE \"split-s001.vmdk\"\r\n";
        fs::write(self.path("windows.vmdk"), from_windows).unwrap();
        self.comes_in_only_with_consent("windows.vmdk", &[&disk[8192..12288], &[0; 4096], disk].concat());

        refused(&mut self.with_named_files("split-s001.vmdk"), &["one piece of a split vmdk"]);
        self.shell("sed -i 's/^CID=.*/CID=1/' split.vmdk");
        refused(&mut self.with_named_files("snapshot.vmdk"), &["was changed since"]);
        self.shell("truncate -s 1M split-s001.vmdk flat-flat.vmdk a.qcow2");
        for name in ["split.vmdk", "flat.vmdk", "1.qcow2"] {
            refused(&mut self.with_named_files(name), &["truncated"]);
        }
    }

    fn odd_names_and_lengths(&self, disk: &[u8]) {
        let (source, long) = (self.files.join(OsStr::from_bytes(&[0xe4; 250])), "n".repeat(250));
        fs::copy(self.path("small.qcow2"), &source).unwrap();
        let _ = run(self.cluster.weft(&["image", "import"]).arg(source).arg(format!("vms/{long}")));
        self.check(&long, disk);
        for (format, byte) in [("raw", 0xf6), ("qcow2", b',')] {
            let target = self.files.join(OsStr::from_bytes(&[byte; 255]));
            let _ =
                run(self.cluster.weft(&["image", "export", &format!("vms/{long}"), "--format", format]).arg(&target));
            let _ = run(Command::new("qemu-img")
                .args(["compare", "-q", "-F", format])
                .arg(self.path("disk.raw"))
                .arg(target));
        }
        fs::write(self.path("odd"), &disk[..1001]).unwrap();
        refused(&mut self.import(&self.path("odd"), "odd.raw"), &["--format raw"]);
        let _ = run(self.import(&self.path("odd"), "odd.raw").args(["--format", "raw"]));
        assert_eq!(fs::read(self.cluster.mount().join("odd.raw")).unwrap(), disk[..1001]);
    }

    fn block_device(&self, disk: &[u8]) {
        self.shell("tar -cf device.ova stream.vmdk");
        let device =
            run(Command::new("losetup").args(["--find", "--show", "--read-only"]).arg(self.path("device.ova")));
        let unnamed = output(&mut self.import(Path::new(device.trim()), "device.raw"));
        let imported = output(self.import(Path::new(device.trim()), "device.raw").args(["--format", "ova"]));
        let _ = run(Command::new("losetup").args(["--detach", device.trim()]));
        assert!(said(&unnamed).contains("add `--format raw`"), "{}", said(&unnamed));
        assert!(imported.status.success(), "{}", said(&imported));
        self.check("device.raw", disk);
    }

    fn weft(&self, line: &str) -> Command {
        let mut command = self.cluster.weft(&line.split(' ').collect::<Vec<_>>());
        command.current_dir(&self.files);
        command
    }

    fn own_backups(&self) {
        for line in [
            "image create vms/small/a.raw --size 1MiB",
            "snapshot create vms/small monday",
            "snapshot export vms monday stream",
            "cluster backup metadata",
        ] {
            let _ = run(&mut self.weft(line));
        }
        refused(&mut self.weft("image import stream vms/no.raw"), &["`weft snapshot import stream VOLUME`"]);
        refused(&mut self.weft("image import metadata vms/no.raw"), &["cluster's metadata", "weft cluster recover"]);
    }

    /// An image with a format of its own is copied or converted, and never wrapped in another.
    fn exports(&self, disk: &[u8]) {
        self.shell("qemu-img create -qu -f qcow2 -b small.qcow2 -F qcow2 top.qcow2 3M");
        for name in ["small.qcow2", "stream.vmdk", "fixed.vhd", "top.qcow2", "box.ova"] {
            fs::copy(self.path(name), self.cluster.mount().join(name)).unwrap();
        }
        let export = |words: &str| {
            let _ = run(&mut self.weft(&format!("image export vms/{words} copy")));
            fs::rename(self.path("copy"), self.path("exported")).unwrap();
            fs::read(self.path("exported")).unwrap()
        };
        for name in ["small.qcow2", "stream.vmdk", "fixed.vhd"] {
            assert!(export(name) == fs::read(self.path(name)).unwrap(), "{name} was changed");
            assert!(export(&format!("{name} --format raw")) == disk, "{name} is another disk as raw");
            export(&format!("{name} --format qcow2"));
            self.shell("qemu-img compare -f raw -F qcow2 disk.raw exported");
        }
        refused(&mut self.weft("image export vms/top.qcow2 copy --format qcow2"), &["builds on another file"]);
        refused(&mut self.weft("image export vms/box.ova copy --format qcow2"), &["is an archive"]);
        let _ = run(&mut self.weft("image rename vms/box.ova vms/tape.raw"));
        assert!(export("tape.raw --format raw") == fs::read(self.path("box.ova")).unwrap());
        fs::remove_file(self.cluster.mount().join("top.qcow2")).unwrap();
        // As if a guest had written a qcow2 to its raw disk.
        let _ = run(&mut self.weft("image rename vms/small.qcow2 vms/guest.raw"));
        refused(&mut self.weft("image export vms/guest.raw copy --format raw"), &["--source-format raw"]);
        assert!(export("guest.raw --format raw --source-format raw") == fs::read(self.path("small.qcow2")).unwrap());
        assert!(export("guest.raw --format raw --source-format qcow2") == disk);
        refused(&mut self.weft("image resize vms/stream.vmdk --size 1GiB"), &["is a vmdk image"]);
    }

    fn modes_of_exports(&self) {
        let (directory, image) = (self.cluster.mount().join("small"), self.cluster.mount().join("small/a.raw"));
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        fs::write(self.path("plain"), "").unwrap();
        for (of_directory, of_image, group, widest) in [
            (0o755, 0o600, 0, 0o600),
            (0o755, 0o644, 0, 0o644),
            (0o755, 0o640, 0, 0o640),
            (0o755, 0o640, 77, 0o600),
            (0o700, 0o644, 0, 0o600),
        ] {
            fs::set_permissions(&directory, fs::Permissions::from_mode(of_directory)).unwrap();
            fs::set_permissions(&image, fs::Permissions::from_mode(of_image)).unwrap();
            std::os::unix::fs::chown(&image, None, Some(group)).unwrap();
            let _ = run(&mut self.weft("image export vms/small/a.raw copy"));
            assert_eq!(
                mode(&self.path("copy")),
                widest & mode(&self.path("plain")),
                "{of_directory:o} {of_image:o} {group}"
            );
            fs::remove_file(self.path("copy")).unwrap();
        }
    }

    fn running_guest(&self) {
        let (outside, inside) = (self.path("small.qcow2"), self.cluster.mount().join("box.raw"));
        let users: Vec<Child> = [&outside, &inside].map(|image| hold_open(image)).into();
        refused(&mut self.import(&outside, "running.raw"), &["in use by a running VM", "--even-if-running"]);
        let imported = output(self.import(&outside, "running.raw").arg("--even-if-running"));
        let exported = self.path("exported.raw");
        let exported = output(&mut self.cluster.weft(&["image", "export", "vms/box.raw", exported.to_str().unwrap()]));
        for mut user in users {
            // It ends with its standard input.
            drop(user.stdin.take());
            let _ = user.wait().unwrap();
        }
        for copied in [imported, exported] {
            assert!(copied.status.success() && said(&copied).contains("in use by a running VM"), "{}", said(&copied));
        }
    }

    /// `crates/volume/examples/first_steps.rs`, as its documentation shows it.
    fn example_of_the_library(&self) {
        let identity = self.cluster.data().join("admin");
        let example = |volume: &str| {
            let mut command = Command::new(weft_binary().with_file_name("examples/first_steps"));
            command.arg(&identity).arg(volume);
            command
        };
        assert_eq!(run(&mut example("vms")), "Hello, volume!\nhello.txt has 15 bytes\n");
        assert!(!self.cluster.mount().join("first-steps").exists(), "it did not clear up");
        let refused = output(&mut example("none"));
        assert!(!refused.status.success() && said(&refused).contains("NoVolume"), "{}", said(&refused));
    }

    fn interrupted(&self) {
        let large = self.path("large.raw");
        let _ = run(Command::new("dd")
            .args(["if=/dev/urandom", "bs=1M"])
            .arg(format!("count={}", LARGE_BYTES >> 20))
            .arg(format!("of={}", large.display())));
        let volume = self.cluster.mount().join("dir");
        fs::create_dir(&volume).unwrap();
        let names = |directory: &Path| -> Vec<_> {
            fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
        };
        for (signal, left) in [(libc::SIGINT, 0), (libc::SIGTERM, 0), (libc::SIGKILL, 1)] {
            stop_at_work(&mut self.import(&large, "dir/large.raw"), signal, || !names(&volume).is_empty());
            assert_eq!(names(&volume).len(), left, "{:?} after signal {signal}", names(&volume));
        }
        // What was killed holds its draft until its session has ended.
        wait_until("the next import clears away what a killed one left", Duration::from_secs(60), || {
            let _ = run(&mut self.import(&self.path("disk.raw"), "dir/large.raw"));
            let found = names(&volume);
            fs::remove_file(volume.join("large.raw")).unwrap();
            found == ["large.raw"]
        });
        let _ = run(&mut self.import(&large, "dir/large.raw"));
        let out = self.path("out");
        fs::create_dir(&out).unwrap();
        let target = out.join("large.raw");
        let export = || self.cluster.weft(&["image", "export", "vms/dir/large.raw", target.to_str().unwrap()]);
        for (signal, left) in [(libc::SIGINT, 0), (libc::SIGKILL, 1)] {
            stop_at_work(&mut export(), signal, || !names(&out).is_empty());
            assert_eq!(names(&out).len(), left, "{:?} after signal {signal}", names(&out));
        }
        let _ = run(&mut export());
        assert_eq!(names(&out), ["large.raw"]);
        let _ = run(Command::new("cmp").arg(&large).arg(&target));
    }
}

/// As a running VM has it.
fn hold_open(image: &Path) -> Child {
    let mut command = Command::new("qemu-io");
    command.args(["-f", "raw"]).arg(image).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // The prompt comes when the image is open.
    std::io::Read::read_exact(child.stdout.as_mut().unwrap(), &mut [0; 1]).unwrap();
    child
}

/// Starts it, and sends the signal as soon as it is at work.
fn stop_at_work(command: &mut Command, signal: i32, is_at_work: impl Fn() -> bool) {
    let mut child = command.process_group(0).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    wait_until("the copy begins", Duration::from_secs(60), is_at_work);
    // SAFETY: kill takes two numbers; the child has not been waited for, so its number is its own.
    assert_eq!(unsafe { libc::kill(child.id().cast_signed(), signal) }, 0);
    let status = child.wait().unwrap();
    assert!(!status.success(), "it was done before signal {signal} came");
}
