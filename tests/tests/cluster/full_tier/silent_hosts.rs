//! The guests of a host that is only silent keep their disks, and health names those that have lost their mount.

use std::time::Duration;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::host::Host;
use weft_tests::locker::Locker;
use weft_tests::snapshots::Typist;

/// Locks the image as QEMU does, and waits for the verdict on its predecessor.
fn start_guest(host: &Host, image: &str) -> Locker {
    let mut guest = Locker::open(env!("CARGO_BIN_EXE_lock-client"), &host.mount().join(image));
    assert_eq!(guest.ask("ofd r 100 2 try"), "ok");
    guest.begin("test ofd w 101 1");
    guest.answer(Duration::from_secs(90)).unwrap();
    guest
}

#[test]
fn no_image_command_evicts_a_silent_host_and_health_names_the_guests_of_a_fenced_one() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    let (here, there) = (Host::first(&cluster), Host::another(&cluster, "there"));
    let mut guests = ["a.raw", "b.raw"].map(|image| {
        weft.ok(&format!("image create vms/{image} --size 8MiB"));
        start_guest(&there, image)
    });
    let health = || cluster.json_of_failing(&["cluster", "health"])["warnings"].to_string();

    there.cut_off();
    wait_until("the silence", HEAL_PATIENCE, || health().contains("they ran from vms/a.raw, vms/b.raw"));
    for line in ["delete vms/a.raw --dry-run", "delete vms/a.raw --yes", "resize vms/a.raw --size 1MiB --yes"] {
        weft.refused(&format!("image {line}"), "weft client evict");
    }
    there.reconnect();
    assert_eq!(guests[0].ask("write 0 7"), "ok");

    there.cut_off();
    drop(start_guest(&here, "a.raw"));
    assert!(health().contains("the guests that ran from vms/b.raw have not been started again"), "{}", health());
    drop(start_guest(&here, "b.raw"));
    assert!(!health().contains("fenced"), "{}", health());
    there.reconnect();
}
