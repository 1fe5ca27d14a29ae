//! A volume with a quota, filled from two hosts.

use super::{administrator, wait_for_health_to_say};
use rustix::fs::FallocateFlags;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::host::Host;
use weft_tests::program::{output, said};

const MIB: u64 = 1 << 20;

/// Appends until the quota is full, and returns the bytes that were acknowledged.
fn fill(path: &Path) -> u64 {
    let (file, mut size) = (File::create(path).unwrap(), 0);
    loop {
        match file.write_at(&pattern(1, size, MIB as usize), size) {
            Ok(bytes) => size += bytes as u64,
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::StorageFull);
                file.sync_all().unwrap();
                return size;
            }
        }
        assert!(size <= 200 * MIB, "the quota does not hold");
    }
}

/// Size and free space in MiB.
fn df(mount: &Path) -> [u64; 2] {
    let facts = rustix::fs::statvfs(mount).unwrap();
    [facts.f_blocks, facts.f_bavail].map(|blocks| blocks * facts.f_frsize / MIB)
}

#[test]
fn a_full_quota_stops_growth_and_nothing_else() {
    let cluster = Cluster::start();
    let (weft, other) = (administrator(&cluster), Host::another(&cluster, "other"));
    let at = |name: &str| cluster.mount().join(name);
    weft.ok("image create vms/disk.raw --size 100MiB");
    assert!(!weft.succeeds("volume set vms --quota 500"), "a quota without its unit was accepted");
    let too_low = said(&output(&mut weft.command("volume set vms --quota 60MiB")));
    assert!(too_low.contains("exceed its quota by 40"), "{too_low}");
    assert!(!said(&output(&mut weft.command("volume set vms --quota 105MiB"))).contains("exceed"));
    wait_for_health_to_say(&weft, "95 % of its quota");
    weft.ok("volume set vms --quota 140MiB");
    wait_until("df to show the quota", HEAL_PATIENCE, || df(other.mount()) == [140, 40]);
    weft.fails("image create vms/large.raw --size 41MiB", "no space");

    let sizes = std::thread::scope(|scope| {
        [at("a"), other.mount().join("b")].map(|path| scope.spawn(move || fill(&path))).map(|host| host.join().unwrap())
    });
    assert!(sizes[0] + sizes[1] <= 40 * MIB, "{sizes:?}");
    for (name, size) in ["a", "b"].into_iter().zip(sizes) {
        assert!(fs::read(at(name)).unwrap() == pattern(1, 0, size as usize));
    }
    wait_until("closed files to be charged with their size", HEAL_PATIENCE, || {
        df(cluster.mount())[1] == 40 - (sizes[0] + sizes[1]).div_ceil(MIB)
    });
    assert_eq!(sizes[0] + sizes[1] + fill(&at("c")), 40 * MIB);

    weft.ok("volume set vms --quota 50MiB");
    wait_for_health_to_say(&weft, "no file can grow");
    let qemu =
        |command: &str| said(&output(Command::new("qemu-io").args(["-f", "raw", "-c", command]).arg(at("disk.raw"))));
    assert!(qemu("write 90M 10M").contains("wrote"), "a guest was stopped inside its disk");
    rustix::fs::fallocate(
        File::options().write(true).open(at("disk.raw")).unwrap(),
        FallocateFlags::empty(),
        0,
        20 * MIB,
    )
    .unwrap();
    assert!(qemu("truncate 101M").contains("No space left on device"));
    weft.ok("snapshot create vms full");
    fs::remove_file(at("disk.raw")).unwrap();
    wait_until("the deleted image to be refunded", HEAL_PATIENCE, || df(cluster.mount()) == [50, 10]);
    weft.ok("volume set vms --quota none");
    weft.ok("image create vms/large.raw --size 1GiB");
}
