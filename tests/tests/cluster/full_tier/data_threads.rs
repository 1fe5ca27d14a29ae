//! Nodes with several data threads, and a mount with I/O threads.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;
use weft_tests::cluster::{Cluster, pattern, wait_until};
use weft_tests::host::{Host, filter};
use weft_tests::program::{output, said};

const LENGTH: usize = 64 << 20;
const PATIENCE: Duration = Duration::from_secs(120);

/// Large writes, and then small ones from many threads.
fn write(path: &Path, seed: u64) -> Vec<u8> {
    let mut data = pattern(seed, 0, LENGTH);
    let file = File::options().write(true).create(true).truncate(false).open(path).unwrap();
    file.write_all_at(&data, 0).unwrap();
    std::thread::scope(|scope| {
        for (part, bytes) in data.chunks_mut(LENGTH / 16).enumerate() {
            let file = &file;
            scope.spawn(move || {
                for (number, block) in bytes.chunks_mut(4096).enumerate().step_by(64) {
                    block.reverse();
                    file.write_all_at(block, (part * LENGTH / 16 + number * 4096) as u64).unwrap();
                }
            });
        }
    });
    file.sync_all().unwrap();
    data
}

fn forwarded(cluster: &Cluster) -> u64 {
    cluster.counters("requests_forwarded").iter().sum()
}

#[test]
fn two_data_threads_serve_through_a_failover_a_new_disk_and_a_firewall() {
    let cluster = Cluster::start_with(&["--disks", "2", "--data-threads", "2"]);
    assert_eq!(cluster.counters("data_threads"), [2; 3]);
    let threaded = cluster.files().join("threaded");
    let log = cluster.files().join("threaded.log");
    eprint!(
        "{}",
        cluster.ok(&["mount", "-o", "io_threads=2", "--log", log.to_str().unwrap(), "vms", threaded.to_str().unwrap()])
    );
    let (here, there) = (cluster.mount().join("file"), threaded.join("file"));

    let data = write(&there, 1);
    wait_until("a mount to know every port", PATIENCE, || {
        let before = forwarded(&cluster);
        assert!(fs::read(&here).unwrap() == data && fs::read(&there).unwrap() == data);
        forwarded(&cluster) == before
    });

    cluster.kill_node(2);
    let data = write(&there, 2);
    cluster.start_node(2);
    cluster.wait_healthy();
    // The new disk goes to the first thread, so replicas move between the threads of one node too.
    let disks = cluster.json(&["disk", "list"]);
    let second = disks
        .as_array()
        .unwrap()
        .iter()
        .find(|disk| disk["path"].as_str().is_some_and(|path| path.ends_with("node-1/disks/1")));
    let new = cluster.data().join("node-1/disks/2");
    fs::create_dir(&new).unwrap();
    eprint!(
        "{}",
        cluster.ok(&[
            "disk",
            "replace",
            second.unwrap()["id"].as_str().unwrap(),
            "--yes",
            "--with",
            new.to_str().unwrap()
        ])
    );
    cluster.wait_healthy();
    assert!(fs::read(&here).unwrap() == data);

    // A host that reaches only the first port of each node is served all the same.
    let (host, before) = (Host::first(&cluster), forwarded(&cluster));
    for protocol in ["udp", "tcp"] {
        filter("-I", &["-s", host.address(), "-p", protocol, "--dport", "7410"]);
    }
    let data = write(&here, 3);
    assert!(fs::read(&there).unwrap() == data);
    assert!(forwarded(&cluster) > before);
    eprint!("{}", cluster.ok(&["volume", "scrub", "vms", "--wait"]));
    cluster.assert_replicas_identical();
    eprint!("{}", cluster.ok(&["unmount", threaded.to_str().unwrap()]));

    filter("-I", &["-p", "udp", "--dport", "7410"]);
    wait_until("health to name the ports", PATIENCE, || {
        said(&output(&mut cluster.weft(&["cluster", "health"]))).contains("open their ports")
    });
    filter("-D", &["-p", "udp", "--dport", "7410"]);
    cluster.wait_healthy();
}
