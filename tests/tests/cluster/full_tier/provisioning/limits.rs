//! Limits on an image that is in use. A busy machine only makes it slower, so the rates are checked from above; `speed` measures them.

use super::administrator;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::host::{Host, filter};
use weft_tests::records;

struct StopOnDrop<'s>(&'s AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn write_until(file: &File, writer: u64, done: &AtomicBool, writes: &AtomicU64) {
    while !done.load(Ordering::Relaxed) {
        file.write_all_at(&[7; 4096], writer * 4096).unwrap();
        writes.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn limits_change_while_an_image_is_written() {
    let cluster = Cluster::start();
    let weft = administrator(&cluster);
    let file = records::create(&cluster.mount().join("disk.raw"));
    weft.refused("image limit vms/none.raw --iops 5", "there is no image");
    let (done, writes) = (AtomicBool::new(false), AtomicU64::new(0));
    let per_second = || {
        let (began, before) = (Instant::now(), writes.load(Ordering::Relaxed));
        std::thread::sleep(Duration::from_secs(3));
        (writes.load(Ordering::Relaxed) - before) as f64 / began.elapsed().as_secs_f64()
    };
    let wait_for_top_to_show = |iops: Option<u64>| {
        wait_until("`top` to show the limit", HEAL_PATIENCE, || {
            let top = weft.json("top --once");
            top[0]["path"] == "disk.raw" && top[0]["limits"]["iops"].as_u64().filter(|iops| *iops > 0) == iops
        });
    };
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&done);
        for writer in 0..4 {
            let (file, done, writes) = (&file, &done, &writes);
            scope.spawn(move || write_until(file, writer, done, writes));
        }
        for (place, iops) in [("vms", 40), ("vms/disk.raw", 20)] {
            weft.ok(&format!("image limit {place} --iops {iops}"));
            wait_for_top_to_show(Some(iops));
            wait_until("the mount to apply the limit", HEAL_PATIENCE, || {
                (1.0..iops as f64 * 1.05).contains(&per_second())
            });
        }
        assert!(weft.ok("top --once").contains("20 IOPS"));
        weft.ok("snapshot create vms limited");
        weft.ok("image limit vms/disk.raw --iops none");
        wait_for_top_to_show(None);
        wait_until("the image to exceed its volume's default", HEAL_PATIENCE, || per_second() > 60.0);
    });
}

#[test]
fn top_says_what_requests_wait_for() {
    let cluster = Cluster::start();
    let weft = administrator(&cluster);
    let host = Host::first(&cluster);
    let filter_data = |change| {
        ["tcp", "udp"]
            .into_iter()
            .for_each(|protocol| filter(change, &["-s", host.address(), "-p", protocol, "--dport", "7401"]))
    };
    weft.ok("image limit vms --iops 20");
    let file = records::create(&cluster.mount().join("disk.raw"));
    let (done, writes) = (AtomicBool::new(false), AtomicU64::new(0));
    let wait_for = |reason: &str| {
        wait_until(reason, HEAL_PATIENCE, || weft.json("top --once")[0]["waiting"] == serde_json::json!({ reason: 1 }));
    };
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&done);
        scope.spawn(|| write_until(&file, 0, &done, &writes));
        wait_for("limit");
        filter_data("-I");
        let is_shown = (0..60).any(|_| {
            std::thread::sleep(Duration::from_secs(1));
            weft.ok("top --once").contains("group 1")
        });
        // Otherwise the writer would never end.
        filter_data("-D");
        assert!(is_shown);
        wait_for("limit");
    });
}
