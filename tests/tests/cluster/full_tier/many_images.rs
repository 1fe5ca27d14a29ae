//! Commands on a cluster with many nodes and images.

use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use weft_tests::cluster::{Cluster, pattern};
use weft_tests::host::filter;
use weft_tests::program::{output, said};

const IMAGES: u64 = 200;
const SNAPSHOTS: u64 = 10;
const BLOCK: u64 = 4096;
/// Nodes and mounts of `weft dev` have addresses in this network, and commands have none.
const MEMBERS: &str = "127.1.0.0/23";

fn image(cluster: &Cluster, number: u64) -> PathBuf {
    cluster.mount().join(format!("vm-{number:03}/disk.raw"))
}

fn write_block(file: &File, seed: u64, offset: u64) {
    file.write_all_at(&pattern(seed, 0, BLOCK as usize), offset).unwrap();
}

/// Each is large enough to lie in every placement group. Every tenth has a block of data.
fn make_images(cluster: &Cluster, count: u64) {
    for number in 0..count {
        let path = image(cluster, number);
        fs::create_dir(path.parent().unwrap()).unwrap();
        let file = File::create(path).unwrap();
        file.set_len(8 << 30).unwrap();
        if number % 10 == 0 {
            write_block(&file, number, 0);
        }
    }
}

/// What a command prints, if it makes fewer requests than there are images, both to the metadata leader and to the placement groups.
fn with_few_requests(cluster: &Cluster, words: &[&str]) -> Value {
    let counts = || ["raft_questions", "requests"].map(|name| cluster.counters(name).into_iter().sum::<u64>());
    let (before, printed, after) = (counts(), cluster.json(words), counts());
    let (questions, requests) = (after[0] - before[0], after[1] - before[1]);
    eprintln!("weft {}: {questions} questions, {requests} data requests", words.join(" "));
    assert!(questions < IMAGES && requests < IMAGES, "{words:?}: {questions} questions, {requests} data requests");
    printed
}

#[test]
fn listings_make_no_request_for_each_image_or_each_file_of_a_snapshot() {
    let cluster = Cluster::start();
    make_images(&cluster, IMAGES);
    let changing = File::options().write(true).open(image(&cluster, 0)).unwrap();
    for number in 0..SNAPSHOTS {
        let _ = cluster.ok(&["snapshot", "create", "vms", &format!("s{number}")]);
        // Only the last snapshot shares its block with the live file.
        if number + 1 < SNAPSHOTS {
            write_block(&changing, 1000 + number, 0);
            changing.sync_all().unwrap();
        }
    }

    let images = with_few_requests(&cluster, &["image", "list", "vms"]);
    assert_eq!(images.as_array().unwrap().len() as u64, IMAGES);
    for (number, row) in (0..).zip(images.as_array().unwrap()) {
        let blocks = if number == 0 { SNAPSHOTS } else { u64::from(number % 10 == 0) };
        let shown = ["path", "size_bytes", "allocated_bytes", "snapshots", "unknown"].map(|field| &row[field]);
        assert_eq!(
            json!(shown),
            json!([format!("vm-{number:03}/disk.raw"), 8u64 << 30, blocks * BLOCK, SNAPSHOTS, null])
        );
    }
    let mut info = with_few_requests(&cluster, &["image", "info", "vms/vm-010/disk.raw"]);
    let layers = info.as_object_mut().unwrap().remove("layers").and_then(|layers| layers.as_u64());
    assert!(layers.is_some_and(|layers| (1..=SNAPSHOTS + 1).contains(&layers)), "{layers:?}");
    assert_eq!(info, images[10]);

    assert_eq!(with_few_requests(&cluster, &["snapshot", "info", "vms", "s3"])["used_bytes"], BLOCK);
    let snapshots = with_few_requests(&cluster, &["snapshot", "list", "vms"]);
    for (number, row) in (0..SNAPSHOTS).zip(snapshots.as_array().unwrap()) {
        assert_eq!(row["files"], IMAGES);
        // The listing gives up counting after some seconds.
        let used_bytes = if number + 1 < SNAPSHOTS { BLOCK } else { 0 };
        assert!(row["used_bytes"] == used_bytes || (number > 0 && row["used_bytes"].is_null()), "{row}");
    }
}

#[test]
fn a_snapshot_of_many_images_shows_one_moment_of_a_writer_that_goes_from_an_open_file_to_idle_ones() {
    const FILES: u64 = 100;
    let cluster = Cluster::start();
    make_images(&cluster, FILES);
    let (journal, is_over) = (File::create(cluster.mount().join("journal")).unwrap(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        // Turn N makes the journal N bytes long, and then stores N in the mtime of an image that is not open.
        scope.spawn(|| {
            for turn in (1..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                journal.write_all_at(&[1], turn - 1).unwrap();
                let mut touch = std::process::Command::new("touch");
                let touched =
                    touch.args(["-chm", "-d", &format!("@{turn}")]).arg(image(&cluster, FILES - 1 - turn % 7));
                assert!(touched.status().unwrap().success());
            }
        });
        let taken = ["a", "b", "c"].map(|name| output(&mut cluster.weft(&["snapshot", "create", "vms", name])));
        is_over.store(true, Ordering::Relaxed);
        taken.iter().for_each(|taken| assert!(taken.status.success(), "{}", said(taken)));
    });
    for name in ["a", "b", "c"] {
        let found = |path: &str| fs::metadata(cluster.mount().join(".snapshots").join(name).join(path)).unwrap();
        let begun = found("journal").len() as i64;
        let times = (FILES - 7..FILES).map(|number| found(&format!("vm-{number:03}/disk.raw")).mtime());
        let ended = times.filter(|time| *time < 1_000_000).max().unwrap_or(0);
        assert!(ended == begun || ended + 1 == begun, "snapshot {name}: {begun} turns begun, {ended} ended");
    }
}

#[test]
fn commands_that_cannot_reach_a_node_name_it_and_give_no_verdict() {
    let cluster = Cluster::start();
    make_images(&cluster, 2);
    cluster.assert_replicas_identical();
    let number = cluster.leader() % 3 + 1;
    let (address, name) = (format!("127.1.0.{number}"), format!("node-{number}"));
    filter("-I", &["-d", &address, "!", "-s", MEMBERS]);
    let silence = format!("node {name} could not be asked");

    let digest = output(&mut cluster.weft(&["volume", "digest", "vms", "--json"]));
    let (text, shown) = (said(&digest), serde_json::from_slice::<Value>(&digest.stdout).unwrap());
    assert!(!digest.status.success() && text.contains("it is not known whether") && text.contains(&silence), "{text}");
    assert!(!text.contains("not identical"), "{text}");
    assert_eq!(json!([shown["verdict"], shown["not_asked"][0]["node"]]), json!(["unknown", name]));
    assert!(cluster.ok(&["volume", "heal", "vms"]).contains(&silence));
    let scrub = output(&mut cluster.weft(&["volume", "scrub", "vms"]));
    assert!(said(&scrub).contains(&silence), "{}", said(&scrub));

    // Another node relays the requests, unless none can be reached.
    filter("-I", &["-p", "udp", "--dport", "7401", "!", "-s", MEMBERS]);
    filter("-I", &["-p", "tcp", "--dport", "7401", "!", "-s", MEMBERS]);
    assert_eq!(cluster.json(&["image", "list", "vms"])[0]["unknown"], json!(["allocated_bytes"]));
}
