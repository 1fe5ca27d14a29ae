//! Snapshots of files that programs on two hosts use, while nodes die and disks give room back. (docs/SEMANTICS.md, S8.)

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, run_on, wait_until};
use weft_tests::fsx::{self, Mapping, Plan};
use weft_tests::host::Host;
use weft_tests::program::run;
use weft_tests::snapshots::Typist;

const MIB: usize = 1 << 20;

fn take(cluster: &Cluster, path: &str, name: &str) {
    // The disk of whoever runs the tests may be nearly full.
    let _ = cluster.ok(&["snapshot", "create", path, name, "--force"]);
}

fn delete(cluster: &Cluster, name: &str) {
    let _ = cluster.ok(&["snapshot", "delete", "vms", name, "--yes"]);
}

fn last_number(path: &Path) -> u64 {
    fs::read(path).unwrap().last_chunk().copied().map_or(0, u64::from_le_bytes)
}

/// What one replica of the volume holds.
fn stored_bytes(cluster: &Cluster) -> u64 {
    cluster.json_of_failing(&["volume", "digest", "vms"])["blocks"].as_u64().unwrap() * 4096 / 3
}

#[test]
fn a_snapshot_is_of_one_moment_on_two_hosts_while_the_leader_dies() {
    let cluster = Cluster::start();
    let _ = Typist::when_ready(cluster.data());
    let other = Host::another(&cluster, "mnt-2");
    fs::create_dir(cluster.mount().join("vm")).unwrap();
    let (log, data) =
        (File::create(cluster.mount().join("vm/log")).unwrap(), File::create(other.mount().join("vm/data")).unwrap());
    let done = AtomicU64::new(0);
    let take_all = || {
        let mut taken = Vec::new();
        for round in 0..3 {
            let leader = cluster.leader();
            std::thread::scope(|scope| {
                scope.spawn(|| cluster.kill_node(leader));
                for number in 0..4 {
                    let (name, last) = (format!("s{round}-{number}"), done.load(Ordering::SeqCst));
                    wait_until("the writer to go on", HEAL_PATIENCE, || done.load(Ordering::SeqCst) > last);
                    let before = done.load(Ordering::SeqCst);
                    take(&cluster, "vms/vm", &name);
                    taken.push((name, before..=done.load(Ordering::SeqCst) + 1));
                }
            });
            delete(&cluster, &taken.remove(round).0);
            cluster.start_node(leader);
            cluster.wait_healthy();
        }
        taken
    };
    let taken = std::thread::scope(|scope| {
        let taker = scope.spawn(take_all);
        // As a database does it: first the log, which grows, then the data. Nothing is synced.
        for number in (1u64..).take_while(|_| !taker.is_finished()) {
            log.write_all_at(&number.to_le_bytes(), (number - 1) * 8).unwrap();
            data.write_all_at(&number.to_le_bytes(), 0).unwrap();
            done.store(number, Ordering::SeqCst);
        }
        taker.join().unwrap()
    });
    for (name, possible) in taken {
        let vm = other.mount().join(".snapshots").join(&name).join("vm");
        let (logged, stored) = (last_number(&vm.join("log")), last_number(&vm.join("data")));
        assert!(
            possible.contains(&stored) && (stored..=stored + 1).contains(&logged),
            "{name}: {logged}, {stored}, {possible:?}"
        );
        assert!(fs::read(vm.join("log")).unwrap().into_iter().eq((1..=logged).flat_map(u64::to_le_bytes)), "{name}");
    }
    assert_eq!(last_number(&cluster.mount().join("vm/data")), done.into_inner());
    cluster.assert_replicas_identical();
}

#[test]
fn random_operations_through_two_mounts_notice_no_snapshot() {
    let cluster = Cluster::start();
    let _ = Typist::when_ready(cluster.data());
    let other = Host::another(&cluster, "mnt-2");
    let plan = Plan {
        seed: 21,
        directories: vec![cluster.mount().to_owned(), other.mount().to_owned()],
        mapping: Mapping::OpenedAnew,
    };
    let steps_done = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let taker = scope.spawn(|| {
            for number in 0..40u64 {
                wait_until("more operations", HEAL_PATIENCE, || steps_done.load(Ordering::SeqCst) > number * 20);
                take(&cluster, "vms", &number.to_string());
                number.checked_sub(3).inspect(|old| delete(&cluster, &old.to_string()));
            }
        });
        let enough = |steps| {
            steps_done.store(steps, Ordering::SeqCst);
            taker.is_finished()
        };
        fsx::run(&plan, enough).unwrap_or_else(|failure| panic!("{failure}"));
    });
    cluster.check_memory();
    cluster.assert_replicas_identical();
}

#[test]
fn snapshots_outlive_a_crash_of_everything_and_give_their_room_back() {
    let mut cluster = Cluster::start();
    Typist::when_ready(cluster.data()).ok("volume set vms --trash off");
    let mount = cluster.mount().to_owned();
    let (disk, saved) = (mount.join("disk"), |name: &str| mount.join(".snapshots").join(name).join("disk"));
    let first = pattern(1, 0, 12 * MIB);
    fs::write(&disk, &first).unwrap();
    take(&cluster, "vms/disk", "first");
    let mut second = first.clone();
    second[MIB..6 * MIB].copy_from_slice(&pattern(2, 0, 5 * MIB));
    second[8 * MIB..10 * MIB].fill(0);
    File::options().write(true).open(&disk).unwrap().write_all_at(&second[MIB..6 * MIB], MIB as u64).unwrap();
    let _ = run_on("fallocate", &["--punch-hole", "--offset=8MiB", "--length=2MiB"], &disk);
    take(&cluster, "vms/disk", "second");
    cluster.kill_everything();
    cluster.run_dev();
    cluster.wait_healthy();
    assert!(fs::read(saved("first")).unwrap() == first && fs::read(saved("second")).unwrap() == second);
    assert_eq!(fs::write(saved("first"), "x").unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);
    assert_eq!(fs::read_dir(&mount).unwrap().count(), 1, "a walk through the volume leaves snapshots out");
    assert!(fs::metadata(&disk).unwrap().blocks() > 0, "tar takes a file without blocks for zeros");
    let holds = |mib: usize| {
        wait_until(&format!("{mib} MiB to be left"), HEAL_PATIENCE, || stored_bytes(&cluster) == (mib * MIB) as u64)
    };
    holds(17);

    delete(&cluster, "first");
    holds(10);
    let _ = run(Command::new("cp").arg(saved("second")).arg(mount.join("copy")));
    assert!(fs::read(mount.join("copy")).unwrap() == second);
    fs::remove_file(mount.join("copy")).unwrap();
    second[..4 * MIB].copy_from_slice(&first[..4 * MIB]);
    File::options().write(true).open(&disk).unwrap().write_all_at(&second[..4 * MIB], 0).unwrap();
    holds(14);
    delete(&cluster, "second");
    holds(10);
    assert!(fs::read(&disk).unwrap() == second);
    fs::remove_file(&disk).unwrap();
    holds(0);
}
