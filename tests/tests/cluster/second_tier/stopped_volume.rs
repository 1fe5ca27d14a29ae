//! A volume loses two of its three disks under a greedy guest. Its writes wait, and those of other volumes do not.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::program::{output, said};
use weft_tests::snapshots::Typist;

const MIB: usize = 1 << 20;
/// Together they send more than a node works on at a time.
const WRITERS: u64 = 8;
/// More than a journal holds.
const OTHERS_MIB: usize = 80;
/// For a hang.
const WRITE_PATIENCE: Duration = Duration::from_secs(90);

/// Overwrites a new file until `done`, and checks the last write.
fn write_until(path: PathBuf, done: Arc<AtomicBool>, writes: Arc<AtomicU64>) -> JoinHandle<()> {
    thread::spawn(move || {
        let (file, mut round) = (File::create(&path).unwrap(), 0);
        while !done.load(Ordering::Relaxed) {
            round += 1;
            file.write_all_at(&pattern(round, 0, MIB), 0).unwrap();
            writes.fetch_add(1, Ordering::Relaxed);
            file.sync_data().unwrap();
        }
        assert!(fs::read(path).unwrap() == pattern(round, 0, MIB));
    })
}

fn assert_takes_writes(path: PathBuf) {
    let (what, (written, is_written)) = (path.display().to_string(), mpsc::channel());
    thread::spawn(move || {
        let mut file = File::create(path).unwrap();
        (0..OTHERS_MIB).for_each(|_| file.write_all(&pattern(1, 0, MIB)).unwrap());
        written.send(file.sync_all())
    });
    is_written.recv_timeout(WRITE_PATIENCE).unwrap_or_else(|_| panic!("writes to {what} wait")).unwrap();
}

#[test]
fn a_volume_below_its_minimum_holds_up_no_other() {
    let cluster = Cluster::start();
    let weft = Typist(cluster.data().to_owned());
    let at = |name: &str| cluster.files().join(name);
    let disk = |node: u64| at(&format!("hdd-{node}"));
    wait_until("the feature level", HEAL_PATIENCE, || weft.succeeds("volume set vms --quota none"));
    for disk in weft.json("disk list").as_array().unwrap() {
        weft.ok(&format!("disk set {} --class ssd --no-wait", disk["id"].as_str().unwrap()));
    }
    for node in 1..=3 {
        weft.ok(&format!("disk add node-{node} {} --class hdd", disk(node).display()));
    }
    weft.ok("volume create stopped --class hdd --groups 8");
    weft.mount("stopped", &at("stopped"));
    let (done, writes) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| write_until(at(&format!("stopped/{writer}")), Arc::clone(&done), Arc::clone(&writes)))
        .collect();

    let restart_after_renaming = |node: u64, from: PathBuf, to: PathBuf| {
        cluster.kill_node(node);
        fs::rename(from, to).unwrap();
        cluster.start_node(node);
    };
    for node in [1, 2] {
        let before = writes.load(Ordering::Relaxed);
        wait_until("the guest to write", HEAL_PATIENCE, || writes.load(Ordering::Relaxed) > before + 2 * WRITERS);
        restart_after_renaming(node, disk(node), at(&format!("unplugged-{node}")));
        wait_until("the node to be back without its disk", HEAL_PATIENCE, || {
            said(&output(&mut weft.command("disk list"))).matches("MISSING").count() as u64 == node
        });
    }
    // On the very disk whose journal has the writes that wait.
    weft.ok("volume create beside --class hdd --replica 1 --groups 2");
    weft.mount("beside", &at("beside"));
    let before = writes.load(Ordering::Relaxed);
    assert_takes_writes(cluster.mount().join("image"));
    assert_takes_writes(at("beside/image"));
    // A write that had reached both replicas is still answered from the log.
    assert!(writes.load(Ordering::Relaxed) <= before + WRITERS, "one replica took new writes");

    done.store(true, Ordering::Relaxed);
    restart_after_renaming(2, at("unplugged-2"), disk(2));
    wait_until("the writes that waited", HEAL_PATIENCE, || writers.iter().all(JoinHandle::is_finished));
    for writer in writers {
        writer.join().unwrap();
    }
    for volume in ["stopped", "beside"] {
        weft.ok(&format!("unmount {}", at(volume).display()));
    }
}
