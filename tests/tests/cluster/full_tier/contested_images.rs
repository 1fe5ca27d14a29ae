//! Two hosts that keep writing one image are a problem in health, unless they share it on purpose (design 4.9).

use rustix::fs::{XattrFlags, setxattr};
use std::fs::File;
use std::os::unix::fs::FileExt;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::gateways::make_image;
use weft_tests::host::Host;

#[test]
fn health_names_an_image_that_two_hosts_write_until_it_is_marked_as_shared() {
    let cluster = Cluster::start();
    let hosts = [Host::first(&cluster), Host::another(&cluster, "second")];
    let names = ["disk.raw", "common.log"];
    names.iter().for_each(|name| make_image(&cluster, name, 1 << 20));
    let open = |host: &Host| names.map(|name| File::options().write(true).open(host.mount().join(name)).unwrap());
    let files: Vec<File> = hosts.iter().flat_map(open).collect();
    let problems_after_writes = || {
        files.iter().for_each(|file| file.write_all_at(&[1; 4096], 0).and_then(|()| file.sync_data()).unwrap());
        cluster.json_of_failing(&["cluster", "health"])["problems"].to_string()
    };
    wait_until("the problem", HEAL_PATIENCE, || problems_after_writes().contains("both keep writing vms/disk.raw"));
    assert!(!problems_after_writes().contains("common.log"));

    setxattr(cluster.mount().join("disk.raw"), "user.weft.shared", b"", XattrFlags::empty()).unwrap();
    assert!(!problems_after_writes().contains("disk.raw"));
}
