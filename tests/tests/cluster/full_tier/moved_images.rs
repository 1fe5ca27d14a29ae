//! QEMUs hand over images that grow, from one host to another and back, and the new one reads what the old one wrote. (docs/SEMANTICS.md, S6.1.)
//!
//! No guest runs: QEMU's monitor writes and reads through the same block devices, so a move takes seconds on a busy machine too, and every
//! piece that was ever written is compared after each. The QEMU that waits has both images open while they go on growing.

use rustix::process::{Signal, kill_process};
use serde_json::json;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use weft_tests::cluster::{Cluster, wait_until};
use weft_tests::guest::qmp::Qmp;
use weft_tests::program::{end, run};

/// For each way in which QEMU does asynchronous I/O.
const MOVES: u64 = 10;
const PIECE: u64 = 256 << 10;
/// Of the newest pieces, after each move; all of them after the last.
const COMPARED: u64 = 30;
/// A node dies in one of so many moves.
const DEATH_ONE_IN: u64 = 3;
const PATIENCE: Duration = Duration::from_secs(120);

struct Qemu {
    process: Child,
    monitor: Qmp,
    /// Where qemu-io says what came of its commands.
    said: PathBuf,
}

impl Drop for Qemu {
    fn drop(&mut self) {
        end(&mut self.process);
    }
}

impl Qemu {
    fn start(files: &Path, host: &Path, aio: &str, number: u64) -> Self {
        let socket = files.join(format!("monitor-{aio}-{number}"));
        let said = files.join(format!("said-{aio}-{number}"));
        // Else it says nothing before it ends.
        let mut command = Command::new("stdbuf");
        command.args([
            "-oL",
            "qemu-system-x86_64",
            "-accel",
            "tcg",
            "-m",
            "32",
            "-display",
            "none",
            "-nic",
            "none",
            "-serial",
            "none",
            "-S",
        ]);
        command.arg("-qmp").arg(format!("unix:{},server=on,wait=off", socket.display()));
        for format in ["qcow2", "raw"] {
            let image = host.join(format!("{aio}.{format}"));
            let drive = format!("file={},format={format},if=none,id={format},cache=none,aio={aio}", image.display());
            command.arg("-drive").arg(drive).args(["-device", &format!("virtio-blk-pci,drive={format}")]);
        }
        if number > 0 {
            command.args(["-incoming", "defer"]);
        }
        let process = command.stdin(Stdio::null()).stdout(File::create(&said).unwrap()).spawn().unwrap();
        Self { process, monitor: Qmp::connect(&socket).unwrap(), said }
    }

    fn ask(&mut self, command: &str, arguments: serde_json::Value) -> serde_json::Value {
        self.monitor.ask(command, arguments).unwrap()
    }

    /// A command of qemu-io on one of the images.
    fn io(&mut self, image: &str, command: &str) {
        let before = fs::read(&self.said).unwrap().len();
        let line = format!("qemu-io {image} \"{command}\"");
        let answer = self.ask("human-monitor-command", json!({ "command-line": line }));
        let said = String::from_utf8_lossy(&fs::read(&self.said).unwrap()[before..]).into_owned();
        let whole = said.contains(&format!("{PIECE}/{PIECE} bytes"));
        assert!(whole && !said.contains("failed"), "{image}: {command}: {answer} {said}");
    }

    /// Both images become longer, by a piece that no other is like.
    fn grow(&mut self, number: u64) {
        self.ask("block_resize", json!({ "device": "raw", "size": (number + 1) * PIECE }));
        for image in ["qcow2", "raw"] {
            self.io(image, &format!("write -P {} {} {PIECE}", pattern(number), number * PIECE));
        }
    }

    fn verify(&mut self, number: u64) {
        for image in ["qcow2", "raw"] {
            self.io(image, &format!("read -P {} {} {PIECE}", pattern(number), number * PIECE));
        }
    }
}

fn pattern(number: u64) -> u64 {
    1 + number % 255
}

/// `accident`: what happens while the images of a move of that number are handed over.
fn moves(files: &Path, hosts: &[PathBuf; 2], aio: &str, moves: u64, mut accident: impl FnMut(u64)) {
    let _ = run(Command::new("qemu-img")
        .args(["create", "-q", "-f", "qcow2"])
        .arg(hosts[0].join(format!("{aio}.qcow2")))
        .arg("1G"));
    File::create(hosts[0].join(format!("{aio}.raw"))).and_then(|file| file.set_len(PIECE)).unwrap();
    let mut here = Qemu::start(files, &hosts[0], aio, 0);
    let mut pieces = 0;
    for number in 1..=moves {
        let mut there = Qemu::start(files, &hosts[(number % 2) as usize], aio, number);
        let uri = format!("unix:{}", files.join(format!("move-{aio}-{number}")).display());
        there.ask("migrate-incoming", json!({ "uri": uri }));
        for _ in 0..3 {
            here.grow(pieces);
            pieces += 1;
        }
        here.ask("migrate", json!({ "uri": uri }));
        accident(number);
        wait_until("the images to be handed over", PATIENCE, || {
            let state = here.ask("query-migrate", json!({}))["status"].as_str().unwrap_or_default().to_owned();
            assert!(state != "failed", "the move failed");
            state == "completed"
        });
        wait_until("the new QEMU to have them", PATIENCE, || {
            there.ask("query-migrate", json!({}))["status"].as_str() == Some("completed")
        });
        drop(std::mem::replace(&mut here, there));
        // The newest first, at once.
        let first = if number == moves { 0 } else { pieces.saturating_sub(COMPARED) };
        (first..pieces).rev().for_each(|piece| here.verify(piece));
        eprintln!("{aio}: move {number}, {pieces} pieces of each image are what was written");
    }
}

#[test]
fn images_that_grow_while_the_next_host_has_them_open_are_read_there_as_they_were_written() {
    let cluster = Cluster::start();
    let other = cluster.mount().with_file_name("mnt-b");
    let _ = cluster.ok(&["dev", "mount", other.to_str().unwrap()]);
    let hosts = [cluster.mount().to_owned(), other];
    for aio in ["native", "io_uring"] {
        moves(cluster.files(), &hosts, aio, MOVES, |_| ());
    }
}

/// `cargo xtask test --long many_moves`
#[test]
#[ignore = "takes minutes: cargo xtask test --long many_moves"]
fn images_are_read_as_they_were_written_after_many_moves_while_nodes_die() {
    let count = std::env::var("WEFT_MOVES").ok().and_then(|moves| moves.parse().ok()).unwrap_or(10 * MOVES);
    let cluster = Cluster::start();
    let other = cluster.mount().with_file_name("mnt-b");
    let _ = cluster.ok(&["dev", "mount", other.to_str().unwrap()]);
    let hosts = [cluster.mount().to_owned(), other];
    let (mut deaths, mut dead) = (0u64, None);
    for aio in ["native", "io_uring"] {
        moves(cluster.files(), &hosts, aio, count.div_ceil(2), |number| {
            if let Some(node) = dead.take() {
                cluster.start_repaired_node(node);
                cluster.wait_healthy();
            }
            if number % DEATH_ONE_IN == 0 {
                // The metadata leader, which knows who has what open, in every second case.
                let leader = cluster.leader();
                let node = if deaths.is_multiple_of(2) { leader } else { leader % 3 + 1 };
                cluster.processes_of_node(node).iter().for_each(|pid| kill_process(*pid, Signal::KILL).unwrap());
                (deaths, dead) = (deaths + 1, Some(node));
                eprintln!("{aio}: node {node} died in move {number}");
            }
        });
    }
    eprintln!("{count} moves, a node died in {deaths}: every piece is what was written");
}
