//! A node on a small file system, set up as a person would: on a network with only IPv6, with a pasted token and a `node.toml` from Windows.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use weft_tests::cluster::{HEAL_PATIENCE, pattern, wait_until, weft_on};
use weft_tests::isolation::Isolation;
use weft_tests::program::{end, has_ended, output, run, said, weft_binary};
use weft_tests::refusal::refused;

const MIB: u64 = 1 << 20;
const PIECE_BYTES: usize = 4 << 20;
const ADDRESS: &str = "fd00:77::1";

/// The only node of a cluster, and the files around it.
struct Site {
    files: PathBuf,
    node: Option<Child>,
}

impl Site {
    fn shell(&self, script: &str) {
        let _ = run(Command::new("sh").args(["-ec", script]).current_dir(&self.files));
    }

    fn weft(&self, words: &str) -> Command {
        let mut command = Command::new(weft_binary());
        command.args(words.split(' ')).current_dir(&self.files).env("WEFT_CLUSTER", self.files.join("admin"));
        command
    }

    fn spawn(&mut self) {
        let log = File::create(self.files.join("node.log")).unwrap();
        self.node = Some(self.weft("node run --dir node").stdin(Stdio::null()).stderr(log).spawn().unwrap());
    }

    fn start(&mut self) {
        self.spawn();
        wait_until("the node to register", HEAL_PATIENCE, || self.log().contains("registered"));
    }

    fn stop(&mut self) {
        let mut node = self.node.take().unwrap();
        rustix::process::kill_process(rustix::process::Pid::from_child(&node), rustix::process::Signal::TERM).unwrap();
        assert!(has_ended(&mut node, HEAL_PATIENCE));
    }

    fn log(&self) -> String {
        fs::read_to_string(self.files.join("node.log")).unwrap_or_default()
    }

    /// Saves `node.toml` as PowerShell does.
    fn configure(&self, from: &str, to: &str, text: &str) {
        let text = format!("\u{feff}{}", text.replace(from, to).replace('\n', "\r\n"));
        let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(self.files.join("node/node.toml"), bytes).unwrap();
    }

    fn wait_for_finding_about_inodes(&self, key: &str) {
        wait_until(key, HEAL_PATIENCE, || {
            let health = output(&mut self.weft("cluster health --json"));
            let health: serde_json::Value = serde_json::from_slice(&health.stdout).unwrap_or_default();
            health["findings"].as_array().into_iter().flatten().any(|finding| {
                finding["about"].as_str().unwrap().starts_with(key) && finding["what"].to_string().contains("inodes")
            })
        });
    }

    fn wait_healthy(&self) {
        let health = || output(&mut weft_on(&self.files.join("admin"), &["cluster", "health"]));
        wait_until("a healthy cluster", HEAL_PATIENCE, || health().status.success());
        assert!(!said(&health()).contains("% full"), "{}", said(&health()));
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
        let _ = self.weft("unmount --force mnt").output();
        if let Some(node) = &mut self.node {
            end(node);
        }
    }
}

/// Size and free space in MiB, as `df` shows them.
fn df(path: &Path) -> (u64, u64) {
    let stat = rustix::fs::statvfs(path).unwrap();
    (stat.f_blocks * stat.f_frsize / MIB, stat.f_bavail * stat.f_frsize / MIB)
}

/// Writes until ENOSPC; the bytes that were synced.
fn fill(path: &Path) -> u64 {
    let (mut file, mut synced) = (File::create(path).unwrap(), 0);
    loop {
        match file.write_all(&pattern(1, synced, PIECE_BYTES)).and_then(|()| file.sync_data()) {
            Ok(()) => synced += PIECE_BYTES as u64,
            Err(error) => {
                assert_eq!(error.kind(), std::io::ErrorKind::StorageFull, "{error}");
                return synced;
            }
        }
    }
}

#[test]
fn a_small_disk_on_an_ipv6_network_fills_up_restarts_and_is_written_again() {
    let isolation = Isolation::enter();
    if !output(Command::new("ip").args(["address", "add", ADDRESS, "dev", "lo", "nodad"])).status.success() {
        weft_types::test_notes::skipped("this kernel has no IPv6");
        return;
    }
    let mut site = Site { files: isolation.files().to_owned(), node: None };
    let (disk, mount) = (site.files.join("disk"), site.files.join("mnt"));
    site.shell("mkfs.ext4 -q -b 4096 -m 0 disk.img 600M; mkdir disk; mount -o loop disk.img disk");

    // The default journal does not fit, and the advice works.
    let init =
        format!("cluster init --dir node --admin admin --name box --listen [{ADDRESS}] --disk {}", disk.display());
    refused(&mut site.weft(&init), &["MiB free", "set `journal_mib = 64`"]);
    assert_eq!(fs::read_dir(&disk).unwrap().count(), 1, "only lost+found");
    let settings = fs::read_to_string(site.files.join("node/node.toml")).unwrap();
    site.configure("journal_mib = 512", "journal_mib = 64", &settings);
    let _ = run(&mut site.weft(&init));
    let ballast_mib = || fs::metadata(disk.join("ballast")).unwrap().len() / MIB;
    assert_eq!(ballast_mib(), 64);

    // The node takes back what an earlier release allocated.
    site.shell("fallocate -l 256M disk/ballast");
    site.start();
    assert_eq!(ballast_mib(), 64);
    assert!(!site.log().contains("has no effect"), "{}", site.log());
    let create = "volume create vms --replica 1";
    wait_until("a volume", HEAL_PATIENCE, || output(&mut site.weft(create)).status.success());

    let token = run(&mut site.weft("token create --role client --name hv1"));
    fs::write(site.files.join("token"), format!("\u{feff}{}\r\n{}", &token[..60], &token[60..])).unwrap();
    refused(&mut site.weft("client join @token --dir host"), &["copy it again, on one line", "did not use it up"]);
    fs::write(site.files.join("token"), format!("\u{feff}{}\r\n", token.trim())).unwrap();
    refused(&mut site.weft("client join @token --dir host --bind localhost"), &["127.0.0.1 is an IPv4 address"]);
    refused(&mut site.weft("node join @token --dir other"), &["IPv6 addresses such as", "set `listen`"]);
    let _ = run(&mut site.weft("client join @token --dir host"));
    refused(&mut site.weft("--cluster host mount -o bind=127.0.0.1 vms mnt"), &["127.0.0.1 is an IPv4 address"]);
    let _ = run(&mut site.weft("--cluster host mount --log mount.log vms mnt"));

    // An empty disk is empty, and what `df` promises can be written.
    site.wait_healthy();
    let (size_mib, free_mib) = df(&mount);
    assert_eq!(size_mib, df(&disk).0 - 64 - 64 - 128, "all but journal, ballast and reserve");
    assert!(free_mib >= size_mib * 9 / 10, "{free_mib} of {size_mib} MiB are free");
    let kept = pattern(2, 0, PIECE_BYTES);
    let write = |name: &str| {
        File::create(mount.join(name)).and_then(|mut file| file.write_all(&kept).and_then(|()| file.sync_all()))
    };
    write("kept").unwrap();
    let written_mib = fill(&mount.join("filling")) / MIB;
    assert!(written_mib >= free_mib * 9 / 10, "{written_mib} of {free_mib} MiB could be written");

    // Another program takes the reserve. The node still starts, and deletes.
    site.stop();
    site.shell(
        "fallocate -l 600M disk/foreign 2> /dev/null || true; cat /dev/zero >> disk/foreign 2> /dev/null || true",
    );
    assert_eq!(df(&disk).1, 0);
    site.configure("journal_mib = 512", "journal_mib = 128", &settings.replace("\"box\"", "\"renamed\""));
    site.start();
    for warning in ["journal_mib = 128 has no effect", "name in node.toml has no effect"] {
        wait_until(warning, HEAL_PATIENCE, || site.log().contains(warning));
    }
    fs::remove_file(mount.join("filling")).unwrap();
    wait_until("free space after the deletion", HEAL_PATIENCE, || write("again").is_ok());
    for name in ["kept", "again"] {
        assert!(fs::read(mount.join(name)).unwrap() == kept, "{name}");
    }
    fs::remove_file(disk.join("foreign")).unwrap();
    site.wait_healthy();
}

#[test]
fn a_disk_without_inodes_is_named_and_ends_no_node() {
    const TAKE_INODES: &str = "while mktemp disk/foreign.XXXXXX; do :; done";
    let isolation = Isolation::enter();
    let mut site = Site { files: isolation.files().to_owned(), node: None };
    let (disk, mount) = (site.files.join("disk"), site.files.join("mnt"));
    site.shell("mkfs.ext4 -q -b 4096 -m 0 -N 256 disk.img 600M; mkdir disk node; mount -o loop disk.img disk");
    site.shell("mkfs.ext4 -q -m 0 -N 256 node.img 300M; mount -o loop node.img node; rmdir node/lost+found");
    let settings = format!("name = 'box'\nlisten = '127.0.0.1'\njournal_mib = 64\ndisks = ['{}']", disk.display());
    fs::write(site.files.join("node/node.toml"), settings).unwrap();
    let _ = run(&mut site.weft("cluster init --dir node --admin admin"));
    site.start();
    let create = "volume create vms --replica 1 --groups 4";
    wait_until("a volume", HEAL_PATIENCE, || output(&mut site.weft(create)).status.success());
    let _ = run(&mut site.weft("mount --log mount.log vms mnt"));
    let block = pattern(1, 0, 4096);
    let write_chunks = |name: &str, chunks: u64| {
        let file = File::create(mount.join(name))?;
        (0..chunks).try_for_each(|chunk| file.write_all_at(&block, chunk * 4 * MIB).and_then(|()| file.sync_data()))
    };
    write_chunks("kept", 1).unwrap();
    write_chunks("thin", 300).expect("chunks take no inodes");

    // Another program takes them all. The node still starts, and deletes.
    site.stop();
    site.shell(TAKE_INODES);
    site.start();
    site.wait_for_finding_about_inodes("room of disk ");
    assert_eq!(write_chunks("again", 1).unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    let stored = || crate::stored_chunks::chunks_in(&disk).len();
    wait_until("a checkpoint", HEAL_PATIENCE, || stored() == 301);
    fs::remove_file(mount.join("thin")).unwrap();
    wait_until("the deletion", HEAL_PATIENCE, || stored() == 1);
    site.shell("rm disk/foreign.*");
    wait_until("free inodes", HEAL_PATIENCE, || write_chunks("again", 1).is_ok());

    // Without its ballast the disk cannot be opened. The node runs, and the disk returns with its data.
    site.stop();
    site.shell(&format!("rm disk/ballast; {TAKE_INODES}"));
    site.start();
    site.wait_for_finding_about_inodes("disk ");
    site.stop();
    site.shell("rm disk/foreign.*");

    // A node whose own directory is full waits, and continues by itself.
    site.shell(&TAKE_INODES.replace("disk/", "node/"));
    site.spawn();
    wait_until("the node to wait", HEAL_PATIENCE, || site.log().contains("waits for free bytes and inodes"));
    site.shell("rm node/foreign.*");
    site.wait_healthy();
    for name in ["kept", "again"] {
        assert!(fs::read(mount.join(name)).unwrap() == block, "{name}");
    }
}
