//! What nodes and mounts take of memory is bounded by what they were given, also while they are given all the work that
//! there is.

use crate::stored_chunks::chunks_of_node;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use weft_tests::cluster::{Cluster, is_mounted, wait_until};
use weft_tests::host::Host;
use weft_tests::program::run;

/// The least that a node may be given; a default one takes about 50 MiB of this when it is idle.
const MEMORY_MIB: u32 = 128;
const SIZE: &str = "32M";

/// Writes of 1 MiB, more of them at a time than a mount takes.
fn write(host: &Host, number: usize, log: &Path) -> Child {
    let log = std::fs::File::create(log).unwrap();
    let mut command = Command::new("fio");
    command.args(["--rw=randwrite", "--bs=1M", "--ioengine=libaio", "--iodepth=64", "--direct=1"]);
    command
        .args(["--numjobs=4", "--time_based", "--runtime=10", "--norandommap", "--fallocate=none"])
        .arg(format!("--size={SIZE}"));
    command.arg(format!("--directory={}", host.mount().display())).arg(format!("--name=of-{number}"));
    command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
}

#[test]
fn nodes_and_mounts_stay_within_the_memory_that_they_were_given() {
    let cluster = Cluster::start_within(MEMORY_MIB);
    let hosts = [Host::first(&cluster), Host::another(&cluster, "mnt-b")];
    let logs = [0, 1].map(|number| cluster.files().join(format!("fio-{number}")));
    let mut writers = [0, 1].map(|number| write(&hosts[number], number, &logs[number]));
    for (writer, log) in writers.iter_mut().zip(&logs) {
        let status = writer.wait().unwrap();
        assert!(status.success(), "{}", std::fs::read_to_string(log).unwrap());
    }
    cluster.check_memory();
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
}

#[test]
fn so_do_they_when_each_write_begins_a_chunk() {
    let cluster = Cluster::start_within(MEMORY_MIB);
    let image = Host::first(&cluster).mount().join("sparse.img");
    std::fs::File::create(&image).unwrap().set_len(1 << 40).unwrap();
    let mut fio = Command::new("fio");
    fio.args(["--name=scattered", "--rw=randwrite", "--bs=4k", "--ioengine=libaio", "--iodepth=32", "--direct=1"]);
    fio.args(["--number_ios=20000", "--norandommap", "--fallocate=none"]).arg("--filename").arg(&image);
    let output = fio.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    // Some writes meet in one chunk.
    wait_until("checkpoints to store the chunks", Duration::from_secs(120), || {
        std::thread::sleep(Duration::from_secs(1));
        (1..=3).all(|node| chunks_of_node(&cluster, node).len() > 19_000)
    });
    cluster.check_memory();
}

/// A build that is not optimised maps more code than a package does.
const CODE_OF_PACKAGE_MIB: u64 = 24;

fn peak_mib_of_worker(supervisor: &Child) -> u64 {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", supervisor.id())).unwrap().flatten();
    let worker: String = tasks.flat_map(|task| std::fs::read_to_string(task.path().join("children"))).collect();
    let status = std::fs::read_to_string(format!("/proc/{}/status", worker.trim())).unwrap();
    let mib = |field: &str| {
        status
            .split_whitespace()
            .skip_while(|word| *word != field)
            .nth(1)
            .unwrap()
            .parse::<u64>()
            .unwrap()
            .div_ceil(1024)
    };
    mib("VmHWM:") - mib("RssFile:").saturating_sub(CODE_OF_PACKAGE_MIB)
}

/// Alone it is as fast as it can be, so it keeps the most writes for replay.
#[test]
fn one_mount_alone_stays_within_its_memory() {
    let cluster = Cluster::start();
    let place = cluster.files().join("small");
    for memory_mib in [64, 128] {
        let option = format!("--memory-mib={memory_mib}");
        let mut mount = cluster.weft(&["mount", "--foreground", &option, "vms"]).arg(&place).spawn().unwrap();
        wait_until("the mount", Duration::from_secs(60), || is_mounted(&place) && place.exists());
        let idle_mib = peak_mib_of_worker(&mount);
        let loads = [
            ["--rw=randwrite", "--bs=1M", "--iodepth=64"],
            ["--rw=randrw", "--bsrange=4k-1M", "--iodepth=64"],
            ["--rw=randrw", "--bs=4k", "--iodepth=2048"],
            ["--rw=randread", "--bs=1M", "--iodepth=64"],
        ];
        let peaks_mib = loads.map(|load| {
            let mut fio = Command::new("fio");
            fio.args(["--name=guest", "--ioengine=libaio", "--direct=1", "--numjobs=4", "--time_based", "--runtime=3"]);
            let _ = run(fio
                .args(["--norandommap", "--fallocate=none", "--size", SIZE])
                .args(load)
                .arg("--directory")
                .arg(&place));
            peak_mib_of_worker(&mount)
        });
        let _ = run(Command::new("umount").arg(&place));
        mount.wait().unwrap();
        eprintln!("of {memory_mib} MiB: {idle_mib} when idle, then {peaks_mib:?}");
        assert!(idle_mib <= CODE_OF_PACKAGE_MIB + 16 && peaks_mib.iter().all(|peak| *peak <= memory_mib));
    }
}
