//! A machine with far more work than processors: no safeguard turns its slowness into an error (design 16).

use std::fs::{self, File};
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, is_mounted};
use weft_tests::guest::shell::Shell;
use weft_tests::program::end;

const BUSY_PROCESSES: usize = 100;
const BUSY_FOR: Duration = Duration::from_secs(600);
const SLOTS: u64 = 32;

struct Busy(Child);

impl Busy {
    /// In a session of its own, because the kernel may share the processors by session.
    fn start() -> Self {
        let words = ["--pdeathsig", "KILL", "setsid", "sh", "-c", "while :; do :; done"];
        Self(Command::new("setpriv").args(words).spawn().unwrap())
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        end(&mut self.0);
    }
}

/// The guest's commands that write random data to a chunk, and that compare the chunk with those.
fn write_and_verify(round: u64) -> [String; 2] {
    let (slot, block) = (round % SLOTS, round % SLOTS * 256);
    let write = format!("dd if=/tmp/{slot} of=/dev/vdb bs=16k seek={block} oflag=direct conv=fsync");
    let read = format!("dd if=/dev/vdb bs=16k skip={block} count=16 iflag=direct");
    [format!("head -c 262144 /dev/urandom > /tmp/{slot} && {write}"), format!("{read} | cmp - /tmp/{slot}")]
}

#[test]
#[ignore = "takes all processors for ten minutes: cargo xtask test --long busy_host"]
fn three_nodes_and_a_guest_come_through_ten_minutes_beside_a_hundred_busy_processes() {
    let cluster = Cluster::start();
    let (image, root) = (cluster.mount().join("disk.raw"), cluster.files().join("guest"));
    File::create(&image).unwrap().set_len(SLOTS << 22).unwrap();
    fs::create_dir(&root).unwrap();
    let drive = format!("file={},format=raw,if=virtio,cache=none,aio=native,werror=report", image.display());
    let mut guest = Shell::boot(&root, &["/usr/bin/cmp".into()], &[], &["-drive", &drive]);

    let busy: Vec<Busy> = (0..BUSY_PROCESSES).map(|_| Busy::start()).collect();
    let (began, mut rounds, mut longest) = (Instant::now(), 0, Duration::ZERO);
    while began.elapsed() < BUSY_FOR {
        let round = Instant::now();
        guest.run(&write_and_verify(rounds).join(" && "));
        (rounds, longest) = (rounds + 1, longest.max(round.elapsed()));
    }
    println!("{rounds} rounds, the longest {longest:.1?}; load {}", fs::read_to_string("/proc/loadavg").unwrap());
    drop(busy);

    assert!(is_mounted(cluster.mount()));
    for round in 0..rounds.min(SLOTS) {
        guest.run(&write_and_verify(round)[1]);
    }
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
    let events = cluster.json(&["events", "--max", "10000"]).to_string();
    println!("{} leases expired", events.matches("node_dead").count());
    for kind in ["mount_restarted", "session_fenced", "quarantine_began"] {
        assert!(!events.contains(kind), "{kind}: {events}");
    }
}
