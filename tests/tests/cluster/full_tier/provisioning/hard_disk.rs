//! A device as slow as a hard disk, and that its own checkpoints do not make it look sick (design 6.7).

use super::administrator;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, is_mounted, pattern, wait_until};
use weft_tests::program::{end, run};

/// ext4 on a loop device, whose file `qemu-storage-daemon` serves with 150 requests and 150 MB a second.
pub(super) struct HardDisk(Child);

impl HardDisk {
    pub(super) fn mount(at: &Path) -> Self {
        let (image, served) = (at.with_extension("img"), at.with_extension("served"));
        File::create(&image).unwrap().set_len(8 << 30).unwrap();
        File::create(&served).unwrap();
        fs::create_dir(at).unwrap();
        let _ = run(Command::new("mkfs.ext4")
            .args(["-q", "-F", "-E", "lazy_itable_init=0,lazy_journal_init=0"])
            .arg(&image));
        let mut daemon = Command::new("qemu-storage-daemon");
        daemon.args(["--object", "throttle-group,id=arm,x-iops-total=150,x-bps-total=150000000", "--blockdev"]);
        // Its flushes must not reach the device that stands for flash.
        daemon.arg(format!("driver=file,node-name=file,cache.no-flush=on,filename={}", image.display()));
        daemon.args(["--blockdev", "driver=throttle,node-name=slow,throttle-group=arm,file=file", "--export"]);
        daemon.arg(format!("type=fuse,id=disk,node-name=slow,writable=on,mountpoint={}", served.display()));
        let disk = Self(daemon.spawn().unwrap());
        wait_until("the device", HEAL_PATIENCE, || is_mounted(&served));
        // No direct I/O, so that one write is under way at a time: QEMU 7.2 reads the next request into the buffer of a throttled one.
        let device = run(Command::new("losetup").args(["--find", "--show", "--direct-io=off"]).arg(&served));
        let _ = run(Command::new("mount").arg(device.trim()).arg(at));
        // The device goes with its mount.
        let _ = run(Command::new("losetup").args(["--detach", device.trim()]));
        disk
    }
}

impl Drop for HardDisk {
    fn drop(&mut self) {
        end(&mut self.0);
    }
}

/// Runs `write` on a thin image of 64 GiB, with a hard disk in one node.
fn stays_in_sync(write: impl FnOnce(&Cluster, &File)) {
    // Dropped after the cluster.
    let mut devices = Vec::new();
    let cluster = Cluster::start();
    let (weft, place) = (administrator(&cluster), cluster.files().join("hdd"));
    devices.push(HardDisk::mount(&place));
    let disks = cluster.ok(&["disk", "list"]);
    let old =
        disks.lines().find(|line| line.contains("node-3")).and_then(|line| line.split_whitespace().next()).unwrap();
    weft.ok(&format!("disk replace {old} --with {}/weft --yes", place.display()));
    let (evictions, image) = (weft.events("replica_out_of_sync"), File::create(cluster.mount().join("image")).unwrap());
    image.set_len(64 << 30).unwrap();
    write(&cluster, &image);
    image.sync_all().unwrap();
    assert_eq!(weft.events("replica_out_of_sync"), evictions);
    cluster.assert_replicas_identical();
}

#[test]
fn a_hard_disk_stays_in_sync_under_more_scattered_writes_than_its_journal_holds() {
    stays_in_sync(|_, image| {
        for offset in (0..9000).map(|chunk| chunk << 22) {
            image.write_all_at(&pattern(1, offset, 8192), offset).unwrap();
        }
    });
}

#[test]
fn a_hard_disk_stays_in_sync_under_deep_queues_of_streams_and_of_scattered_large_writes() {
    const WRITERS: u64 = 32;
    stays_in_sync(|cluster, image| {
        // After 20 s of this load the leader rightly finds a lone hard disk slow beside flash (design 13.1). The test is of the primaries' patience.
        let _ = cluster.ok(&["cluster", "quarantine", "off"]);
        let bytes = pattern(1, 0, 1 << 20);
        let write = |writer: u64| {
            let start = writer << 31;
            (0..16).for_each(|mebibyte| image.write_all_at(&bytes, start + (mebibyte << 20)).unwrap());
            (8..72)
                .for_each(|chunk| image.write_all_at(&bytes[..64 << 10], start + (chunk << 22) + (1 << 20)).unwrap());
        };
        weft_store::together("writer", 0..WRITERS, write).unwrap();
    });
}
