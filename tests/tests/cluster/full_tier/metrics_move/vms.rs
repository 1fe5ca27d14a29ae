//! The metrics of a VM's space and I/O.

use super::watch::{Watch, absent, is, within};
use super::{MIB, Subject};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::time::Duration;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::snapshots::{Typist, overwrite};

#[test]
fn metrics_follow_the_space_and_the_requests_of_a_vm() {
    let cluster = Cluster::start();
    let (weft, disk) = (Typist::when_ready(cluster.data()), cluster.mount().join("web/disk.raw"));
    let mut watch = Watch::start(&cluster, Subject::Vms, &[]);
    watch.sees("a new cluster", [absent("vm_own_bytes")]);

    fs::create_dir(cluster.mount().join("web")).unwrap();
    fs::write(&disk, pattern(1, 0, 3 << 20)).unwrap();
    fs::write(cluster.mount().join("template.raw"), pattern(2, 0, 2 << 20)).unwrap();
    weft.ok("image clone vms/template.raw vms/web/second.raw");
    weft.ok("snapshot create vms/web monday");
    overwrite(&disk, 0, &pattern(3, 0, 1 << 20));
    wait_until("the space", HEAL_PATIENCE, || weft.json("vm info vms/web")["space"]["snapshots_bytes"] == 1 << 20);
    watch.ask_for_vms();
    let space = [("vm_own_bytes", 3.0), ("vm_snapshots_bytes", 1.0), ("vm_shared_bytes", 2.0)];
    watch.sees("a VM", space.map(|(name, mib)| is(name, mib * MIB).with("path=vms/web")));

    let file = File::options().read(true).write(true).custom_flags(libc::O_DIRECT).open(&disk).unwrap();
    // The guest below writes 4 KiB and reads 64 KiB, at most a hundred times a second.
    let rates = [
        ("vm_writes_per_second", 1.0),
        ("vm_reads_per_second", 1.0),
        ("vm_written_bytes_per_second", 4096.0),
        ("vm_read_bytes_per_second", 65536.0),
    ];
    let expected = rates.map(|(name, each)| within(name, 2.0 * each..=110.0 * each).with("path=vms/web"));
    std::thread::scope(|scope| {
        let (watching, mut bytes) = (scope.spawn(|| watch.sees("requests", expected)), vec![0; 65536]);
        while !watching.is_finished() {
            file.write_all_at(&bytes[..4096], 0).and_then(|()| file.read_exact_at(&mut bytes, 1 << 20)).unwrap();
            std::thread::sleep(Duration::from_millis(10));
        }
    });
    watch.finish();
}
