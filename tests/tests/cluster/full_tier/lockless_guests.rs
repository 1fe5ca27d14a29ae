//! A QEMU without locks on a mount with `guest_locks` is guarded and listed like one that locks (design 4.8).

use rustix::process::{Signal, kill_process};
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::gateways::Gateway;
use weft_tests::host::Host;
use weft_tests::program::{children, end, has_ended, output, said};
use weft_tests::snapshots::Typist;

const PORTAL: &str = "--listen 127.0.0.8 --allow 127.0.0.77";

/// It runs nothing.
fn qemu(image: &Path, locking: &str) -> Command {
    let mut qemu = Command::new("qemu-system-x86_64");
    qemu.args(["-S", "-nodefaults", "-display", "none", "-m", "16", "-drive"]).stdin(Stdio::null());
    qemu.arg(format!("if=virtio,format=raw,cache=none,file={},file.locking={locking}", image.display()));
    qemu
}

fn is_in_use(weft: &Typist, image: &str) -> bool {
    weft.json(&format!("image info vms/{image}"))["host"].is_string()
}

fn start_guest(weft: &Typist, host: &Host, image: &str, locking: &str) -> Child {
    let guest = qemu(&host.mount().join(image), locking).spawn().unwrap();
    wait_until("the guest to be seen", HEAL_PATIENCE, || is_in_use(weft, image));
    guest
}

fn stop_guest(weft: &Typist, guest: &mut Child, image: &str) {
    end(guest);
    wait_until("the image to be free", HEAL_PATIENCE, || !is_in_use(weft, image));
}

#[test]
fn every_guard_and_listing_treats_a_guest_without_locks_like_one_with_them() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    let health = || cluster.json_of_failing(&["cluster", "health"])["warnings"].to_string();
    let (_gateway, socket) = (Gateway::start(&cluster, "gw", None), cluster.files().join("sockets/tools.socket"));
    weft.ok("gateway create nbd tools vms --socket");
    wait_until("the service", HEAL_PATIENCE, || socket.exists());
    for (number, options, locking) in [(1, "no_guest_locks", "on"), (2, "guest_locks", "off"), (3, "guest_locks", "on")]
    {
        let host = Host::with_options(&cluster, number, options);
        let [image, deleted] = ["disk", "deleted"].map(|name| format!("{name}-{number}.raw"));
        let mut guests = [&image, &deleted].map(|image| {
            weft.ok(&format!("image create vms/{image} --size 8MiB"));
            start_guest(&weft, &host, image, locking)
        });
        weft.refused(&format!("image delete vms/{image} --yes"), "VM");
        weft.refused(&format!("image resize vms/{image} --size 1MiB --yes"), "VM");
        weft.refused(&format!("gateway create iscsi san vms/{image} {PORTAL}"), "in use by a VM");
        let served = format!("nbd+unix:///{image}?socket={}", socket.display());
        let written = output(Command::new("qemu-io").args(["-f", "raw", "-c", "write 0 4k", &served]));
        assert!(said(&written).contains("uses it"), "{}", said(&written));
        let copy = cluster.files().join(&image);
        let exported = said(&output(&mut weft.command(&format!("image export vms/{image} {}", copy.display()))));
        assert!(exported.contains("snapshot"), "{exported}");
        for mount in [host.mount(), cluster.mount()] {
            let _ = output(Command::new("qemu-img").arg("info").arg(mount.join(&image)));
            let mut second = qemu(&mount.join(&image), "on").stderr(Stdio::null()).spawn().unwrap();
            assert!(has_ended(&mut second, HEAL_PATIENCE), "a second QEMU runs from {}", mount.display());
        }
        assert!(is_in_use(&weft, &image), "a look at the image has hidden its guest");

        assert!(fs::remove_file(cluster.mount().join(&deleted)).is_err());
        fs::remove_file(host.mount().join(&deleted)).unwrap();
        assert!(health().contains(&deleted), "{}", health());
        end(&mut guests[1]);

        let sessions = weft.json("client list");
        let session =
            sessions.as_array().unwrap().iter().find(|one| one["mount_point"].as_str() == host.mount().to_str());
        weft.ok(&format!("client evict {} --yes", session.unwrap()["session"]));
        let says = format!("the guests that ran from vms/{image} have not been started again");
        wait_until("health to name the guest", HEAL_PATIENCE, || health().contains(&says));
        end(&mut guests[0]);
    }
}

#[test]
fn no_guest_without_locks_starts_on_a_lun() {
    let cluster = Cluster::start();
    let (weft, host) = (Typist::when_ready(cluster.data()), Host::with_options(&cluster, 1, "guest_locks"));
    let _gateway = Gateway::start(&cluster, "gw", None);
    weft.ok("image create vms/lun.raw --size 8MiB");
    weft.ok(&format!("gateway create iscsi san vms/lun.raw {PORTAL}"));
    // The other one is on the service's record.
    wait_until("the LUN's lock", HEAL_PATIENCE, || {
        weft.json("lock list").to_string().matches("exclusive").count() == 2
    });
    let refused = fs::File::options().write(true).open(host.mount().join("lun.raw")).unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::ResourceBusy);

    // A program's lock on another host refuses no open: the opener may want to wait for it.
    weft.ok("image create vms/shared --size 1MiB");
    let held = fs::File::open(cluster.mount().join("shared")).unwrap();
    held.lock().unwrap();
    let waiting = fs::File::options().write(true).open(host.mount().join("shared")).unwrap();
    assert!(waiting.try_lock().is_err());
    held.unlock().and_then(|()| waiting.lock()).unwrap();
}

#[test]
fn a_guest_stays_seen_through_take_overs_and_crashes_and_no_longer_than_it_runs() {
    let cluster = Cluster::start();
    let (weft, mut host) = (Typist::when_ready(cluster.data()), Host::with_options(&cluster, 1, "no_guest_locks"));
    let image = "disk.raw";
    weft.ok("image create vms/disk.raw --size 8MiB");
    let reader = fs::File::open(host.mount().join(image)).unwrap();
    let writer = fs::File::options().write(true).open(host.mount().join(image)).unwrap();
    let unknown = output(&mut weft.command("snapshot create vms unseen --freeze"));
    assert!(unknown.status.success() && said(&unknown).contains("`guest_locks`"), "{}", said(&unknown));
    assert!(weft.json("snapshot info vms unseen")["guests"].is_null());

    for (options, is_seen) in
        [("guest_locks", true), ("guest_locks", true), ("no_guest_locks", false), ("guest_locks", true)]
    {
        host.take_over(&cluster, options);
        assert_eq!(is_in_use(&weft, image), is_seen, "{options}");
    }
    drop(writer);
    wait_until("the image to be free beside its reader", HEAL_PATIENCE, || !is_in_use(&weft, image));

    let crash =
        || children(host.supervisor()).into_iter().for_each(|worker| kill_process(worker, Signal::KILL).unwrap());
    let mut guest = start_guest(&weft, &host, image, "off");
    crash();
    assert!(reader.metadata().is_ok() && is_in_use(&weft, image));
    stop_guest(&weft, &mut guest, image);

    // The worker dies at some point of the guest's last close.
    for pause_ms in [0, 2, 10] {
        let writer = fs::File::options().write(true).open(host.mount().join(image)).unwrap();
        assert!(is_in_use(&weft, image));
        drop(writer);
        std::thread::sleep(std::time::Duration::from_millis(pause_ms));
        crash();
        wait_until("the image to be free", HEAL_PATIENCE, || reader.metadata().is_ok() && !is_in_use(&weft, image));
    }
}

#[test]
fn a_guest_without_locks_starts_only_when_every_silent_host_of_its_image_is_fenced() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    let hosts = [1, 2, 3].map(|number| Host::with_options(&cluster, number, "guest_locks"));
    weft.ok("image create vms/disk.raw --size 8MiB");
    let open = |host: &Host| fs::File::options().write(true).open(host.mount().join("disk.raw")).unwrap();
    let (alive, lost) = (open(&hosts[0]), open(&hosts[1]));
    hosts[1].cut_off();
    let started = open(&hosts[2]);
    std::os::unix::fs::FileExt::write_at(&started, b"first", 4096).unwrap();
    let locks = weft.json("lock list").to_string();
    assert!(locks.contains("hv1") && !locks.contains("hv2") && locks.contains("hv3"), "{locks}");
    hosts[1].reconnect();
    wait_until("the fence", HEAL_PATIENCE, || std::os::unix::fs::FileExt::write_at(&lost, b"late", 0).is_err());
    assert_eq!(fs::read(hosts[0].mount().join("disk.raw")).unwrap()[..4], [0; 4]);
    drop((alive, started));
}
