//! A local user without rights learns neither the names of files nor the webhook's URL from the monitor.

use super::{Monitor, PATIENCE};
use rustix::process::Uid;
use std::fs;
use weft_tests::cluster::{Cluster, wait_until};
use weft_tests::gateways::make_image;

const NOBODY: u32 = 65534;

#[test]
fn another_user_reads_no_file_name_and_no_webhook() {
    let cluster = Cluster::start();
    make_image(&cluster, "merger.raw", 1 << 20);
    let monitor = Monitor::start(&cluster, &["--webhook", "http://127.0.0.1:9/made-up-secret"]);
    wait_until("root to see the image", PATIENCE, || monitor.body("/images.json").contains("merger.raw"));
    let arguments = fs::read_to_string(format!("/proc/{}/cmdline", monitor.process.id())).unwrap();
    assert!(arguments.contains("monitor") && !arguments.contains("made-up-secret"), "{arguments}");

    std::thread::scope(|scope| {
        scope.spawn(|| {
            rustix::thread::set_thread_uid(Uid::from_raw(NOBODY)).unwrap();
            for (page, status) in [("/images.json", "403"), ("/status.json", "403"), ("/metrics", "200")] {
                let answer = monitor.get(page, "");
                assert!(answer.starts_with(&format!("HTTP/1.1 {status}")) && !answer.contains("merger"), "{answer}");
            }
        });
    });
}

#[test]
fn an_empty_webhook_in_the_environment_is_no_receiver() {
    let cluster = Cluster::start_with(&["--nodes", "1"]);
    let mut command = cluster.weft(&["monitor", "--listen", "127.0.0.1:0"]);
    command.env("WEFT_WEBHOOK", "");
    Monitor::run(command).shows("weft_has_leader");
}
