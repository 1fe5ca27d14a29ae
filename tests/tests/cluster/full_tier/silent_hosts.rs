//! The guests of a host that is only silent keep their disks, and health names those that have lost their mount.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};
use weft_tests::backups::Operator;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::guest::{Aio, Blueprint, Console, image, prepare_memory};
use weft_tests::host::Host;
use weft_tests::locker::Locker;
use weft_tests::program::{output, run, said};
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

#[test]
fn a_host_that_is_cut_off_for_four_minutes_under_snapshots_and_backups_goes_on() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    let (here, there) = (Host::first(&cluster), Host::with_options(&cluster, 1, "guest_locks"));
    let bucket = cluster.files().join("bucket");
    let operator = Operator::init(cluster.data(), &cluster.files().join("repositories"), bucket.to_str().unwrap());
    for vm in ["cut", "other"] {
        fs::create_dir(here.mount().join(vm)).unwrap();
        weft.ok(&format!("schedule set vms/{vm} --every 30s --keep 10"));
    }
    weft.ok("image create vms/other/disk.raw --size 8MiB");
    let _other = start_guest(&here, "other/disk.raw");
    let (source, disk) = (cluster.files().join("base.img"), "cut/disk.qcow2");
    image::build(&source);
    prepare_memory(cluster.files());
    let _ = run(Command::new("qemu-img").args(["convert", "-O", "qcow2"]).arg(source).arg(here.mount().join(disk)));
    let (directory, console) = (cluster.files().to_owned(), Console::default());
    // The guest's kernel would report that it has waited for two minutes.
    let mode = "churn sysctl.kernel.hung_task_timeout_secs=0";
    let blueprint =
        Blueprint { directory, format: "qcow2", mode, rounds: 0, seed: 5, aio: Aio::Native, locking: "off" };
    let mut guest = blueprint.boot(&there.mount().join(disk), &console);
    console.wait_rounds(3, HEAL_PATIENCE);
    // Only the host knows of these bytes, as of those of a qcow2 image that has just grown.
    let mut log = fs::File::create(there.mount().join("cut/log")).unwrap();
    std::io::Write::write_all(&mut log, &[7; 5000]).unwrap();

    there.cut_off();
    let began = Instant::now();
    for minute in 1..=4 {
        for image in ["cut/log", disk] {
            let _ = run(Command::new("timeout").args(["60", "stat"]).arg(here.mount().join(image)));
        }
        assert_eq!(fs::read(here.mount().join("cut/log")).unwrap(), [7; 5000]);
        let look = |words: &[&str]| {
            output(Command::new("timeout").args(["60", "qemu-img"]).args(words).arg(here.mount().join(disk)))
        };
        assert!(look(&["info", "--force-share"]).status.success());
        assert!(said(&look(&["info"])).contains("lock"));
        for line in ["image list vms", &format!("image info vms/{disk}"), "snapshot list vms"] {
            weft.ok(line);
        }
        let scheduled = said(&output(&mut weft.command("schedule run")));
        assert!(scheduled.contains("vms/other: took") && !scheduled.contains("vms/cut: took"), "{scheduled}");
        operator.fails("run offsite vms/cut", "weft client evict");
        operator.ok("run offsite vms/other");
        weft.fails(&format!("snapshot create vms all-{minute} --freeze"), "weft client evict");
        std::thread::sleep(Duration::from_secs(60 * minute).saturating_sub(began.elapsed()));
        let health = cluster.json_of_failing(&["cluster", "health"]).to_string();
        assert!(health.contains("snapshots and backups that include them fail"), "{health}");
    }
    there.reconnect();
    console.wait_rounds(6, HEAL_PATIENCE);
    operator.ok("run offsite vms/cut");
    guest.tell_to_stop();
    eprintln!("{}", guest.finish(&console, HEAL_PATIENCE));
    console.assert_no_trouble();
    log.sync_all().unwrap();
}
