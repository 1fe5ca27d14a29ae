//! Snapshots come and go for a long time while files are cut and trimmed and a node is dead, and their space is shown and comes back.

use crate::stored_chunks::chunks_of_node;
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Duration;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::program::run;
use weft_tests::random::{Random, noise};
use weft_tests::snapshots::{Typist, overwrite};

const MIB: u64 = 1 << 20;

fn trim(file: &File, offset: u64, length: u64) {
    fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length).unwrap();
}

/// A file may have 128 layers, so each half of the rounds is more than it could bear if none went.
fn take_and_delete(rounds: usize) {
    let cluster = Cluster::start();
    let (typist, vm, mut random) = (Typist::when_ready(cluster.data()), cluster.mount().join("vm"), Random::new(57));
    fs::create_dir(&vm).unwrap();
    let mut files = [("disk.raw", 6 << 20), ("state", 300_000)].map(|(name, size_bytes)| {
        fs::write(vm.join(name), noise(1, size_bytes)).unwrap();
        (name, File::options().write(true).open(vm.join(name)).unwrap(), noise(1, size_bytes))
    });
    let mut kept = Vec::new();
    for round in 0..rounds {
        if round == rounds / 2 {
            cluster.kill_node(3);
        }
        for (name, file, bytes) in &mut files {
            if *name == "state" || round % 50 == 7 {
                let (cut, size_bytes) = (bytes.len() - 1 - random.index(9000), bytes.len() - random.index(2) * 50);
                for size_bytes in [cut, size_bytes] {
                    file.set_len(size_bytes as u64).unwrap();
                    bytes.resize(size_bytes, 0);
                }
            }
            for is_write in [false, true] {
                let (at, length) = (random.index(bytes.len() - 20_000), 1 + random.index(20_000));
                let new = if is_write { noise(round as u64 + 2, length) } else { vec![0; length] };
                if is_write {
                    file.write_all_at(&new, at as u64).unwrap()
                } else {
                    trim(file, at as u64, length as u64)
                }
                bytes[at..at + length].copy_from_slice(&new);
            }
        }
        // These rounds come thousands of times faster than a schedule's, and may get ahead of the cleanup.
        wait_until("a snapshot to be possible", HEAL_PATIENCE, || {
            typist.succeeds(&format!("snapshot create vms/vm {round} --force"))
        });
        kept.push((round, files.each_ref().map(|(name, _, bytes)| (*name, bytes.clone()))));
        if kept.len() > 2 {
            let (old, contents) = kept.remove(0);
            for (name, bytes) in contents.iter().filter(|(name, _)| *name == "state" || old % 10 == 0) {
                assert!(
                    fs::read(cluster.mount().join(format!(".snapshots/{old}/vm/{name}"))).unwrap() == *bytes,
                    "{name} of {old}"
                );
            }
            assert!(typist.succeeds(&format!("snapshot delete vms {old} --yes")));
        }
    }
    let layers = || {
        chunks_of_node(&cluster, 1).iter().map(|chunk| chunk.id.object).collect::<std::collections::BTreeSet<_>>().len()
    };
    wait_until("the layers of deleted snapshots to go", HEAL_PATIENCE, || layers() <= 40);
    eprintln!("after {rounds} rounds, half of them with a dead node, both files have {} layers on a disk", layers());
    cluster.start_node(3);
    cluster.wait_healthy();
    wait_until("the layers that the dead node held to go", HEAL_PATIENCE, || layers() <= 10);
    files.iter().for_each(|(name, _, bytes)| assert!(fs::read(vm.join(name)).unwrap() == *bytes, "{name}"));
    cluster.assert_replicas_identical();
}

#[test]
fn layers_stay_few_under_truncation_discard_and_a_dead_node() {
    take_and_delete(280);
}

#[test]
#[ignore = "takes minutes; run by cargo xtask test --long snapshots_for_ever"]
fn two_thousand_rounds_leave_few_layers() {
    take_and_delete(2000);
}

#[test]
fn the_space_of_a_snapshot_is_shown_and_comes_back() {
    let cluster = Cluster::start();
    let (typist, disk) = (Typist::when_ready(cluster.data()), cluster.mount().join("disk.raw"));
    let used = || {
        let all = typist.json("snapshot list vms");
        all.as_array()
            .unwrap()
            .iter()
            .map(|one| one["used_bytes"].as_u64().map(|bytes| bytes / MIB))
            .collect::<Vec<_>>()
    };
    let holds_at_most = |what: &str, mebibytes: u64| {
        let chunks = cluster.data().join("node-1/disks");
        // The promise is a minute, and a busy test machine gets half as much again.
        wait_until(what, Duration::from_secs(90), || {
            let blocks = run(Command::new("find").arg(&chunks).args([
                "-ignore_readdir_race",
                "-path",
                "*/disks/0/data/*",
                "-type",
                "f",
                "-printf",
                "%k\n",
            ]));
            (mebibytes..=mebibytes + 1)
                .contains(&(blocks.lines().map(|kib| kib.parse::<u64>().unwrap()).sum::<u64>() >> 10))
        });
    };
    fs::write(&disk, noise(1, 20 << 20)).unwrap();
    typist.ok("snapshot create vms/disk.raw a");
    overwrite(&disk, 0, &noise(2, 8 << 20));
    typist.ok("snapshot create vms/disk.raw b");
    overwrite(&disk, 6 * MIB, &noise(3, 5 << 20));
    // Both hold the 3 MiB that were overwritten only after b.
    wait_until("each snapshot's own space", HEAL_PATIENCE, || used() == [Some(8), Some(2)]);
    typist.ok("snapshot delete vms a --yes");
    File::options().write(true).open(&disk).unwrap().set_len(16 * MIB).unwrap();
    // A deleted file stays for a moment.
    wait_until("b to hold what it shared with a", HEAL_PATIENCE, || {
        typist.json("snapshot info vms b")["used_bytes"] == 9 * MIB
    });
    assert!(typist.ok("snapshot list vms").contains("9.0 MiB"));
    typist.ok("snapshot delete vms b --yes");
    holds_at_most("the space of deleted snapshots", 16);
    overwrite(&disk, 0, &noise(4, 4 << 20));
    trim(&File::options().write(true).open(&disk).unwrap(), 12 * MIB, 4 * MIB);
    holds_at_most("the space of blocks that were overwritten and trimmed afterwards", 12);
}
