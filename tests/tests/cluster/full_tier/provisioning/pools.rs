//! Three nodes on real thin pools and on dm-vdo, which fill up under a guest that syncs and verifies its rounds (design 6.11).

use super::servers::{Guest, PATIENCE, Servers, write_noise};
use serde_json::json;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::process::Command;
use weft_tests::cluster::wait_until;
use weft_tests::guest::storage_server::Drive;
use weft_tests::isolation::Isolation;
use weft_tests::program::run;

const RESERVED_MIB: u64 = 64;

/// Shell lines for the volume group `vg`. The volume `disk` is far larger than the pool.
struct Layout {
    device_mib: u64,
    create: &'static str,
    /// In the JSON of `weft disk list`.
    layers: &'static [&'static str],
    /// Takes what the pool has left, and may go on waiting for more.
    fill: &'static str,
    free: &'static str,
}

const THIN: Layout = Layout {
    device_mib: 1200,
    create: "lvcreate -qq --type thin-pool --size 950M --poolmetadataspare n --name pool vg \
        && lvcreate -qq --thin --virtualsize 20G --name disk vg/pool && lvcreate -qq --thin --virtualsize 20G --name other vg/pool",
    layers: &["thin"],
    fill: "systemd-run -q --unit fill dd if=/dev/zero of=/dev/vg/other bs=1M oflag=direct",
    free: "blkdiscard -qf /dev/vg/other",
};

/// LVM gives a pool of dm-vdo only one volume, so that volume is divided between the disk and the other user.
/// That user starts with data, because Weft would take long to fill even the smallest pool.
const VDO: Layout = Layout {
    device_mib: 4200,
    create: "lvcreate -qy --type vdo --size 4G --virtualsize 8G --vdosettings slab_size_mb=128 --name all vg/pool \
        && dmsetup create vg-disk --table \"0 8388608 linear /dev/vg/all 0\" && ln -s ../mapper/vg-disk /dev/vg/disk \
        && dmsetup create other --table \"0 3145728 linear /dev/vg/all 8388608\" \
        && fio --name=taken --filename=/dev/mapper/other --rw=write --bs=1M --direct=1 --refill_buffers --randseed=2 --offset=1000M --size=485M",
    layers: &["vdo"],
    // The threads of dm-vdo would leave the node no time on the one emulated processor.
    fill: "renice 15 $(grep -l '^vdo[0-9]' /proc/[0-9]*/comm | cut -d/ -f3) > /dev/null; systemd-run -q --unit fill sh -c ' \
        fill() { fio --name=fill --filename=/dev/mapper/other --rw=write --bs=1M --direct=1 --refill_buffers $$1 $$2; }; \
        fill --size=330M; until test -e /run/paused; do sleep 1; done; fill --offset=330M --randseed=3'",
    free: "blkdiscard -qf /dev/mapper/other",
};

/// Of the fullest pool, and of the emptiest, once all nodes answer.
fn pool_free_mib(servers: &Servers) -> (u64, u64) {
    let mut free = Vec::new();
    wait_until("all pools to be reported", PATIENCE, || {
        free = servers.disks().iter().filter_map(|disk| disk["stack"]["pool"]["free_bytes"].as_u64()).collect();
        free.len() == servers.servers.len()
    });
    free.sort_unstable();
    (free[0] >> 20, free[free.len() - 1] >> 20)
}

fn reserve(servers: &Servers) {
    let (before, _) = pool_free_mib(servers);
    let _ = run(Command::new("fallocate").arg(format!("-l{RESERVED_MIB}M")).arg(servers.mount.join("reserved")));
    wait_until("fallocate to take space", PATIENCE, || pool_free_mib(servers).1 + RESERVED_MIB * 3 / 4 < before);
}

/// Until the volume refuses even a single block.
fn fill_by_weft(servers: &Servers, guest: &mut Guest) {
    let path = servers.mount.join("filler");
    let mut file = File::create(&path).unwrap();
    for (name, length) in [("large", 1 << 20), ("small", 4096)] {
        assert_eq!(write_noise(&mut file, name, length, usize::MAX).unwrap_err().kind(), ErrorKind::StorageFull);
    }
    let written_mib = file.metadata().unwrap().len() >> 20;
    assert!(written_mib > 64, "{written_mib} MiB");
    guest.wait_paused();
    servers.show(&format!("filled by Weft with {written_mib} MiB"));
    let (free_mib, _) = pool_free_mib(servers);
    assert!(free_mib >= 128, "{free_mib} MiB");
    drop(file);
    fs::remove_file(path).unwrap();
    wait_until("the pools to get their space back", PATIENCE, || pool_free_mib(servers).0 > free_mib + written_mib / 2);
    guest.resume();
}

fn fill_by_other_volumes(servers: &mut Servers, guest: &mut Guest, layout: &Layout) {
    servers.on_all(layout.fill);
    guest.wait_paused();
    // A pool stays full until it fails the writes that wait.
    servers
        .on_all("touch /run/paused; while systemctl -q is-active fill; do sleep 1; done; systemctl -q is-failed fill");
    servers.show("filled by other volumes");
    if layout.layers == THIN.layers {
        wait_until("the pools to be seen as full", PATIENCE, || pool_free_mib(servers).1 <= 1);
        fs::remove_file(servers.mount.join("reserved")).unwrap();
        wait_until("a deletion to reach the full pools", PATIENCE, || pool_free_mib(servers).0 > RESERVED_MIB / 2);
        servers.show("after a deletion");
    }
    servers.on_all(layout.free);
    if layout.layers == VDO.layers {
        mount_again_what_has_shut_down(servers);
    }
    guest.resume();
}

/// A full dm-vdo fails every write, also one to the file system's own journal. These are the steps of POOLS.md for that case.
fn mount_again_what_has_shut_down(servers: &mut Servers) {
    for at in 0..servers.shells.len() {
        let node = format!("node{}", at + 1);
        let is_writable =
            servers.shells[at].run("touch /srv/disk/probe 2> /dev/null && echo yes; true").contains("yes");
        let state = servers.disk_of(&node)["state"].clone();
        eprintln!("{node}: the disk is {state}, writable: {is_writable}");
        assert_ne!(state, "FAILED");
        if !is_writable || state != "active" {
            servers.shells[at]
                .run("systemctl stop weft && umount /srv/disk && mount /dev/vg/disk /srv/disk && systemctl start weft");
        }
    }
    servers.eventually("cluster health");
}

fn survives_full_pools(layout: &Layout, file_system: &str) {
    let isolation = Isolation::enter();
    let mut servers = Servers::boot(isolation.files(), &[(Drive::Ssd, layout.device_mib)]);
    servers.on_all(&format!("vgcreate -q vg /dev/vda && {}", layout.create));
    servers.on_all(&format!("{file_system} /dev/vg/disk && mkdir -p /srv/disk && mount /dev/vg/disk /srv/disk"));
    servers.form_cluster("");
    servers.create_and_mount("--replica 3");
    wait_until("the layers to be reported", PATIENCE, || {
        servers.disks().iter().all(|disk| disk["stack"]["layers"] == json!(layout.layers))
    });
    if layout.layers == THIN.layers {
        reserve(&servers);
    }
    let mut guest = servers.boot_guest();
    servers.show("at the start");
    fill_by_weft(&servers, &mut guest);
    fill_by_other_volumes(&mut servers, &mut guest, layout);
    servers.finish(guest);
}

#[test]
#[ignore = "installs Debian and boots four guests: cargo xtask test --long provisioning::pools"]
fn a_guest_goes_on_after_the_thin_pool_below_ext4_was_full() {
    survives_full_pools(&THIN, "mkfs.ext4 -q -m 0 -T largefile -J size=32");
}

#[test]
#[ignore = "installs Debian and boots four guests: cargo xtask test --long provisioning::pools"]
fn a_guest_goes_on_after_the_thin_pool_below_xfs_was_full() {
    survives_full_pools(&THIN, "mkfs.xfs -q");
}

#[test]
#[ignore = "installs Debian and boots four guests: cargo xtask test --long provisioning::pools"]
fn a_guest_goes_on_after_dm_vdo_was_full() {
    survives_full_pools(&VDO, "mkfs.ext4 -q -m 0 -E nodiscard -T largefile -J size=32");
}
