//! A guest with ext4 and PostgreSQL gets a snapshot every ten seconds under pgbench while nodes die. Each is cloned and booted.
//!
//! Run by `cargo xtask test --long snapshots_of_a_database`, which says where PostgreSQL is. `WEFT_POSTGRES_SECONDS` is how long the guest works.

use std::path::PathBuf;
use std::time::{Duration, Instant};
use weft_tests::cluster::Cluster;
use weft_tests::guest::{Aio, Machine, Workload, database, field};
use weft_tests::snapshots::Typist;

const EVERY: Duration = Duration::from_secs(10);
const PATIENCE: Duration = Duration::from_secs(600);

#[test]
#[ignore = "takes minutes; run by cargo xtask test --long snapshots_of_a_database"]
fn every_snapshot_of_a_working_database_recovers_with_all_that_was_committed_before() {
    let programs = PathBuf::from(std::env::var_os("WEFT_POSTGRES").expect("WEFT_POSTGRES names PostgreSQL's programs"));
    let seconds: u64 = std::env::var("WEFT_POSTGRES_SECONDS").map_or(20, |seconds| seconds.parse().unwrap());
    let cluster = Cluster::start();
    let _ = Typist::when_ready(cluster.data());
    let source = cluster.files().join("database.raw");
    database::build(&source, &programs);
    let _ = cluster.ok(&["image", "import", source.to_str().unwrap(), "vms/disk.raw"]);
    let guest = Machine::boot(&cluster.mount().join("disk.raw"), Aio::IoUring, Workload::Transactions);
    guest.console().wait_rounds(1, PATIENCE);

    let (began, mut committed, mut dead) = (Instant::now(), Vec::new(), None);
    for number in 0..seconds.div_ceil(EVERY.as_secs()) {
        std::thread::sleep((EVERY * (number as u32 + 1)).saturating_sub(began.elapsed()));
        guest.console().wait_rounds(1, PATIENCE);
        // At every third one a node dies, in turn the metadata leader and another. It is away for the next one too.
        let dying = (number % 3 == 0).then(|| {
            cluster.wait_healthy();
            (cluster.leader() - 1 + number % 2) % 3 + 1
        });
        committed.push(guest.console().round());
        std::thread::scope(|scope| {
            scope.spawn(|| dying.map(|node| cluster.kill_node(node)));
            let _ = cluster.ok(&["snapshot", "create", "vms/disk.raw", &number.to_string(), "--force"]);
        });
        std::mem::replace(&mut dead, dying).inspect(|node| cluster.start_node(*node));
    }
    guest.console().assert_no_trouble();
    drop(guest);
    dead.inspect(|node| cluster.start_node(*node));
    cluster.wait_healthy();

    for (number, committed) in committed.into_iter().enumerate() {
        let _ = cluster.ok(&["image", "clone", &format!("vms/.snapshots/{number}/disk.raw"), "vms/clone.raw"]);
        // The later ones are read while this one's layer is folded.
        let _ = cluster.ok(&["snapshot", "delete", "vms", &number.to_string(), "--yes"]);
        let clone = cluster.mount().join("clone.raw");
        let summary = Machine::boot(&clone, Aio::Native, Workload::Recovery).finish(PATIENCE);
        eprintln!("snapshot {number}: {committed} were committed before it; {summary}");
        assert!(field(&summary, "transactions") >= committed && field(&summary, "imbalance") == 0);
        std::fs::remove_file(clone).unwrap();
    }
    cluster.check_memory();
    cluster.assert_replicas_identical();
}
