//! Benchmarks: hard disks of 150 IOPS with and without a journal on flash, beside flash in one run; and how closely limits hold.

use super::hard_disk::HardDisk;
use super::{NODES, administrator, label_all_as_ssd, move_journal};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use weft_tests::cluster::Cluster;
use weft_tests::program::run;

const RUNS: usize = 15;
/// More blocks than a journal has entries, so that a checkpoint finds few neighbours.
const IMAGE: &str = "--size=512M";

fn fio(file: &Path, words: &str) -> Value {
    let mut fio = Command::new("fio");
    fio.args([
        "--name=job",
        "--output-format=json",
        "--direct=1",
        "--fallocate=none",
        "--randrepeat=0",
        "--norandommap",
        IMAGE,
    ]);
    let said = run(fio.args(words.split(' ')).arg("--filename").arg(file));
    serde_json::from_str::<Value>(&said[said.find('{').unwrap()..]).unwrap()["jobs"][0].take()
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap()
}

fn synced_write_ms(file: &Path, writes: usize) -> f64 {
    let job = fio(file, &format!("--rw=randwrite --bs=4k --fsync=1 --number_ios={writes}"));
    1000.0 / number(&job["write"]["iops"])
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn sustain(what: &str, file: &Path, block: &str, [ramp_seconds, seconds]: [u32; 2]) {
    let timed = format!("--time_based --ramp_time={ramp_seconds} --runtime={seconds}");
    let job = &fio(file, &format!("{block} --ioengine=libaio --iodepth=8 --fsync=8 {timed}"))["write"];
    let (iops, mib, longest) =
        (number(&job["iops"]), number(&job["bw"]) / 1024.0, number(&job["clat_ns"]["max"]) / 1e9);
    eprintln!("sustained, {what}: {iops:.0} IOPS, {mib:.1} MiB/s, the longest write {longest:.2} s");
}

#[test]
#[ignore = "a benchmark: cargo xtask test --long provisioning::speed"]
fn hard_disks_with_a_journal_on_flash() {
    // Dropped after the cluster.
    let mut devices = Vec::new();
    let cluster = Cluster::start();
    let weft = administrator(&cluster);
    let place = |name: &str, node: u64| cluster.files().join(format!("{name}-{node}"));
    label_all_as_ssd(&weft);
    for node in NODES {
        devices.push(HardDisk::mount(&place("hdd", node)));
        weft.ok(&format!("disk add node-{node} {}/weft --class hdd", place("hdd", node).display()));
    }
    let bare = fio(&place("hdd", 1).join("probe"), "--rw=randwrite --bs=4k --ioengine=libaio --iodepth=8 --runtime=3");
    eprintln!("the device alone: {:.0} IOPS", number(&bare["write"]["iops"]));
    fs::remove_file(place("hdd", 1).join("probe")).unwrap();
    weft.ok("volume create slow --class hdd");
    weft.mount("slow", &cluster.files().join("slow"));
    let (flash, slow) = (cluster.mount().join("image"), cluster.files().join("slow/image"));
    for file in [&flash, &slow] {
        fio(file, "--rw=write --bs=1M --end_fsync=1");
    }
    let own_ms = median((0..3).map(|_| synced_write_ms(&slow, 200)).collect());
    eprintln!("write with fsync, journal on the hard disk: {own_ms:.2} ms");

    for node in NODES {
        fs::create_dir(place("flash", node)).unwrap();
        cluster.kill_node(node);
        weft.ok(&move_journal(&cluster, node, &place("hdd", node).join("weft"), &place("flash", node)));
        cluster.start_node(node);
        cluster.wait_healthy();
    }
    weft.ok("volume heal slow --watch");
    std::thread::sleep(Duration::from_secs(10));
    let pairs: Vec<[f64; 2]> = (0..RUNS).map(|_| [&flash, &slow].map(|file| synced_write_ms(file, 250))).collect();
    let [flash_ms, slow_ms] = [0, 1].map(|side| median(pairs.iter().map(|pair| pair[side]).collect()));
    eprintln!(
        "write with fsync: flash {flash_ms:.2} ms, journal on flash {slow_ms:.2} ms, {:.2}x; runs {pairs:.2?}",
        slow_ms / flash_ms
    );

    let evictions = weft.events("replica_out_of_sync");
    // Its ramp outlasts the random writes that the journal still has.
    sustain("sequential 1 MiB", &slow, "--rw=write --bs=1M", [40, 20]);
    sustain("random 4 KiB", &slow, "--rw=randwrite --bs=4k", [30, 40]);
    sustain("sequential 1 MiB into a journal full of random writes", &slow, "--rw=write --bs=1M", [0, 20]);
    assert_eq!(weft.events("replica_out_of_sync"), evictions, "a full journal cost a replica");
    weft.ok(&format!("unmount {}", cluster.files().join("slow").display()));
}

#[test]
#[ignore = "a benchmark: cargo xtask test --long provisioning::speed"]
fn limits_beside_what_fio_measures() {
    let cluster = Cluster::start();
    let (weft, file) = (administrator(&cluster), cluster.mount().join("image"));
    fio(&file, "--rw=write --bs=1M --end_fsync=1");
    for (limits, job, field, limit) in [
        ("--iops 300", "--rw=randwrite --bs=4k --iodepth=1", "iops", 300.0),
        ("--iops 300", "--rw=randwrite --bs=4k --iodepth=32", "iops", 300.0),
        ("--iops 300", "--rw=randwrite --bs=4k --iodepth=8 --fsync=8", "iops", 300.0),
        ("--iops 1000", "--rw=randrw --bs=4k --iodepth=32", "iops", 1000.0),
        ("--iops none --bandwidth 20MiB", "--rw=write --bs=1M --iodepth=4", "bw", 20480.0),
        ("--iops none --bandwidth 20MiB", "--rw=read --bs=256k --iodepth=4", "bw", 20480.0),
    ] {
        weft.ok(&format!("image limit vms/image {limits}"));
        let done = fio(&file, &format!("{job} --ioengine=libaio --time_based --ramp_time=3 --runtime=10"));
        eprintln!(
            "{limits}, {job}: {:.3} of the limit",
            (number(&done["read"][field]) + number(&done["write"][field])) / limit
        );
    }
}
