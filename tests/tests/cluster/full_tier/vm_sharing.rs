//! Clones of one template share their data at a second site and after a restore, and each still has its own bytes.

use rustix::fs::{FallocateFlags, fallocate};
use serde_json::Value;
use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;
use weft_tests::backups::Operator;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::program::end;
use weft_tests::snapshots::{Typist, overwrite, second_cluster, tree};

const MIB: u64 = 1 << 20;
const TEMPLATE_MIB: u64 = 16;
const SELDOM: &str = "--every 40000d";

fn data(seed: u64, mib: u64) -> Vec<u8> {
    let mut bytes = vec![0; (mib * MIB) as usize];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// The template belongs to no job. Each clone has what another one lacks: data, a hole, or another end.
fn make_clones(weft: &Typist, mount: &Path, directory: &str) {
    fs::write(mount.join("template"), data(1, TEMPLATE_MIB)).unwrap();
    for (number, name) in (0..).zip(["a", "b", "c", "d"]) {
        let disk = mount.join(format!("{directory}/{name}/disk.raw"));
        fs::create_dir_all(disk.parent().unwrap()).unwrap();
        weft.ok(&format!("image clone vms/template vms/{directory}/{name}/disk.raw"));
        let file = File::options().write(true).open(&disk).unwrap();
        fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, (8 + number) * MIB, 300 << 10)
            .unwrap();
        file.set_len([20 * MIB, 16 * MIB - 70_777, 16 * MIB, 24 * MIB][number as usize]).unwrap();
        overwrite(&disk, number * MIB + 100, &pattern(number, 0, 100_000));
    }
    overwrite(&mount.join(format!("{directory}/a/disk.raw")), 18 * MIB, b"only here");
}

/// What the VMs of the volume take, if they all share the same data.
fn mib_of(weft: &Typist, volume: &str) -> u64 {
    let vms = weft.json(&format!("vm list {volume}"));
    let each = |field: &'static str| vms.as_array().unwrap().iter().map(move |vm| vm["space"][field].as_u64().unwrap());
    (each("own_bytes").chain(each("snapshots_bytes")).sum::<u64>() + each("shared_bytes").max().unwrap()) / MIB
}

fn mib_sent(rounds: &Value) -> u64 {
    rounds.as_array().unwrap().iter().map(|round| round["data_bytes"].as_u64().unwrap()).sum::<u64>() / MIB
}

fn assert_same_disks(here: &Path, there: &Path) {
    let disks = |top| tree(top).into_iter().filter(|(path, _)| path.ends_with("disk.raw")).collect::<Vec<_>>();
    assert_eq!(disks(here), disks(there));
}

#[test]
fn clones_travel_once_in_one_snapshot_and_under_a_pattern() {
    let cluster = Cluster::start();
    let (mut node, far) = second_cluster(cluster.files());
    let (near, here, there) = (Typist::when_ready(cluster.data()), cluster.mount(), cluster.files().join("far-mnt"));
    far.mount("vms", &there);
    for (directory, job) in [("farm", "vms/farm"), ("each", "vms/each/*")] {
        make_clones(&near, here, directory);
        near.ok(&format!("replicate add {job} --to {} {SELDOM}", far.0.display()));
        // Each further clone brings its own changes, and undoes those of its relative.
        let sent_mib = mib_sent(&near.json(&format!("replicate run {job} --now")));
        assert!(sent_mib <= TEMPLATE_MIB + 2, "{job}: {sent_mib} MiB");

        fs::create_dir(here.join(directory).join("later")).unwrap();
        near.ok(&format!("image clone vms/template vms/{directory}/later/disk.raw"));
        overwrite(&here.join(directory).join("a/disk.raw"), 12 * MIB, b"changed since");
        near.ok("replicate run");
        assert_eq!(mib_sent(&near.json(&format!("replicate run {job} --now"))), 0, "{job}");
        far.ok(&format!("replicate promote {job} --yes"));
        assert_same_disks(&here.join(directory), &there.join(directory));
        near.ok(&format!("replicate remove {job} --yes"));
        fs::remove_file(here.join("template")).unwrap();
    }
    let taken_mib = mib_of(&far, "vms");
    assert!(taken_mib < 2 * TEMPLATE_MIB, "{taken_mib} MiB");
    far.ok(&format!("unmount {}", there.display()));
    end(&mut node);
}

#[test]
fn a_transfer_that_began_on_a_relative_resumes_without_it() {
    let cluster = Cluster::start();
    let (mut node, far) = second_cluster(cluster.files());
    let (near, here, there) = (Typist::when_ready(cluster.data()), cluster.mount(), cluster.files().join("far-mnt"));
    let add =
        |vm: &str, options: &str| format!("replicate add vms/farm/{vm} --to {} {SELDOM} {options}", far.0.display());
    make_clones(&near, here, "farm");
    overwrite(&here.join("farm/d/disk.raw"), 0, &data(2, 8));
    near.ok(&add("a", "--keep 2"));
    near.ok("replicate run");
    near.ok(&add("d", "--limit 512KiB"));
    let mut killed = near.command("replicate run").stdout(Stdio::null()).spawn().unwrap();
    far.mount("vms", &there);
    wait_until("a checkpoint", HEAL_PATIENCE, || {
        let mut locks = fs::read_dir(there.join(".weft-receiving")).into_iter().flatten().flatten();
        locks.any(|lock| rustix::fs::getxattr(lock.path(), "trusted.weft.checkpoint", &mut [0; 1024]).is_ok())
    });
    killed.kill().unwrap();
    killed.wait().unwrap();
    wait_until("the lock of the killed transfer", HEAL_PATIENCE, || near.succeeds(&add("d", "--limit 1GiB")));
    let resumed_mib = mib_sent(&near.json("replicate run"));
    assert!((8..TEMPLATE_MIB - 1).contains(&resumed_mib), "{resumed_mib} MiB");
    far.ok("replicate promote vms/farm/* --yes");
    assert_same_disks(&here.join("farm/d"), &there.join("farm/d"));
    let shared = far.json("vm info vms/farm/d")["space"].clone();
    assert!(shared["own_bytes"].as_u64() < Some(9 * MIB), "{shared}");
    far.ok(&format!("unmount {}", there.display()));
    end(&mut node);
}

#[test]
fn clones_that_are_restored_together_or_one_by_one_share_their_data() {
    let cluster = Cluster::start();
    let (weft, files, mount) = (Typist::when_ready(cluster.data()), cluster.files(), cluster.mount());
    let operator = Operator::init(cluster.data(), &files.join("settings"), files.join("repository").to_str().unwrap());
    make_clones(&weft, mount, "farm");
    operator.ok("run offsite vms/farm");
    operator.ok(&format!("schedule offsite vms/farm/* {SELDOM} --keep 1"));
    let id = operator.json("list offsite")[0]["id"].as_str().unwrap().to_owned();
    operator.ok("run");
    let one_by_one = ["a", "b", "c", "d"].map(|vm| format!("vms/farm/{vm}"));
    for (volume, places) in [("together", &[format!("vms/farm --backup {id}")][..]), ("each", &one_by_one)] {
        weft.ok(&format!("volume create {volume} --replica 1"));
        weft.mount(volume, &files.join(volume));
        for place in places {
            operator.ok(&format!("restore offsite {place} --to-volume {volume}"));
        }
        assert_same_disks(&mount.join("farm"), &files.join(volume).join("farm"));
        let taken_mib = mib_of(&weft, volume);
        assert!(taken_mib <= TEMPLATE_MIB + 2, "{volume}: {taken_mib} MiB");
        weft.ok(&format!("unmount {}", files.join(volume).display()));
    }
}
