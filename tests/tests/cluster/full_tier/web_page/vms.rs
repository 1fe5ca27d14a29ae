//! The page's list of all VMs and its view of one, and the metrics of VMs.

use super::{Browser, Monitor, ODD_NAME, PATIENCE, go_to, row, rows};
use std::fs;
use std::process::Command;
use weft_tests::backups::Operator;
use weft_tests::cluster::{Cluster, pattern, wait_until};
use weft_tests::locker::Locker;
use weft_tests::program::{run, weft_binary};
use weft_tests::records::while_working;

fn fits_each_screen(browser: &mut Browser, name: &str) {
    for width in [390, 1024, 1280] {
        browser.resize(width, 1100);
        browser.wait_for("document.documentElement.scrollWidth <= document.documentElement.clientWidth");
        browser.screenshot(&format!("{name}-{width}"));
    }
}

#[test]
fn each_vm_has_a_row_and_a_view_whose_commands_work() {
    let cluster = Cluster::start();
    let (files, mount, odd) = (cluster.files(), cluster.mount(), format!("vms/{ODD_NAME}"));
    for name in ["web", ODD_NAME] {
        fs::create_dir(mount.join(name)).unwrap();
        fs::write(mount.join(name).join("disk.raw"), pattern(1, 0, 2 << 20)).unwrap();
    }
    let xml = "<domain><name>web</name><devices><disk type='file'><source file='/mnt/vms/web/disk.raw'/></disk></devices></domain>";
    fs::write(mount.join("web/web.xml"), xml).unwrap();
    let _ = cluster.ok(&["snapshot", "create", "vms/web", "monday"]);
    Operator::init(cluster.data(), &files.join("settings"), files.join("bucket").to_str().unwrap())
        .ok("run offsite vms/web");
    let mut guest = Locker::open(env!("CARGO_BIN_EXE_lock-client"), &mount.join("web/disk.raw"));
    assert_eq!(guest.ask("ofd r 100 2 try"), "ok");
    let monitor = Monitor::start(&cluster, &["--dir", cluster.data().join("node-1").to_str().unwrap()]);
    let browser = &mut Browser::start(files);
    let run_shown = |command: &str| {
        let script = format!("weft() {{ \"$0\" --cluster \"$DATA\" \"$@\"; }}; {command}");
        run(Command::new("bash").args(["-c", &script]).arg(weft_binary()).env("DATA", cluster.data()))
    };

    browser.open(&format!("http://{}/", monitor.address));
    go_to(browser, "VMs");
    browser.wait_for_text("#all-vms-table", "vms/web");
    let (host, web) = (rows(browser, "mounts").remove(0).remove(0), row(browser, "all-vms", "vms/web"));
    assert_eq!(web[1..5], [host.as_str(), "2.0 MiB", "0 B", "0 B"]);
    assert!(web[6..8].iter().all(|age| age == "just now" || age.ends_with(" ago")), "{web:?}");
    assert_eq!(row(browser, "all-vms", &odd)[6..], ["none", "none", "none", "not protected"]);
    fits_each_screen(browser, "vms");

    browser.click("#all-vms-table a", "vms/web");
    browser.wait_for_text("#vm-events-table", "/web was backed up to offsite");
    let points = rows(browser, "points");
    assert!(points.iter().any(|point| point[1] == "newest backup in offsite"), "{points:?}");
    run_shown(&points.iter().find(|point| point[1] == "snapshot monday").unwrap()[2]);
    assert!(mount.join("web-test/web-test.xml").exists());
    let ((), _) = while_working(&mount.join("web/busy.raw"), || {
        wait_until("the writes of the VM", PATIENCE, || {
            let metrics = monitor.body("/metrics");
            let rate =
                metrics.lines().find_map(|line| line.strip_prefix("weft_vm_writes_per_second{path=\"vms/web\"} "));
            rate.is_some_and(|rate| rate.parse::<f64>().unwrap() > 0.0)
        });
    });
    browser.wait_for(
        "[...document.querySelectorAll('#vm-charts path')].filter((line) => line.getAttribute('d')).length === 5",
    );
    fits_each_screen(browser, "vm");

    go_to(browser, "VMs");
    browser.wait_for_text("#all-vms-table", "vms/web-test");
    assert_eq!(row(browser, "all-vms", "vms/web-test")[2..5], ["0 B", "0 B", "2.0 MiB"]);
    browser.click("#all-vms-table a", &odd);
    browser.wait_for_text("#points-table", "no snapshot or backup has this VM");
    assert_eq!((browser.text("#vm-name"), browser.value("document.images.length")), (odd, 0.into()));
    run_shown(&row(browser, "actions", "take a snapshot")[1]);
    browser.wait_for_text("#points-table", "snapshot NAME");
}
