//! Three boxes with an SSD each get a hard disk each, with its journal on the SSD.

use super::{NODES, administrator, disks, label_all_as_ssd, move_journal, wait_for_health_to_say};
use serde_json::Value;
use std::fs;
use std::process::Command;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::program::run;
use weft_tests::records::while_working;
use weft_tests::snapshots::Typist;

const BYTES: usize = 16 << 20;

fn replicas_on(weft: &Typist, class: &str) -> u64 {
    disks(weft).iter().filter(|disk| disk["class"] == class).map(|disk| disk["replicas"].as_u64().unwrap()).sum()
}

fn primaries_are_on_ssds(weft: &Typist) -> bool {
    let flash: Vec<Value> =
        disks(weft).iter().filter(|disk| disk["class"] == "ssd").map(|disk| disk["id"].clone()).collect();
    let status = weft.json("cluster status");
    status["status"]["map"]["pgs"].as_array().unwrap().iter().all(|pg| flash.contains(&pg["primary"]))
}

#[test]
fn a_volume_moves_between_classes_online_and_an_old_or_empty_journal_loses_nothing() {
    let cluster = Cluster::start();
    let weft = administrator(&cluster);
    let place = |name: &str, node: u64| cluster.files().join(format!("{name}-{node}"));
    let image = cluster.mount().join("image");
    fs::write(&image, pattern(1, 0, BYTES)).unwrap();
    label_all_as_ssd(&weft);
    let all = replicas_on(&weft, "ssd");
    weft.refused("volume set vms --class hdd", "hdd");
    weft.refused("volume set vms --class ssd,hdd --replica 3", "leave --replica out");

    for node in NODES {
        let (disk, journals) = (place("hdd", node), place("flash", node));
        let add = format!("disk add node-{node} {} --class hdd --journal {}", disk.display(), journals.display());
        weft.fails(&add, "existing directory");
        fs::create_dir(journals).unwrap();
        weft.ok(&format!("{add} --dry-run"));
        assert!(!disk.exists());
        weft.ok(&add);
    }
    assert!(weft.ok("volume info vms").contains("prefer-ssd"));
    assert!(weft.ok("volume set vms --class ssd,hdd,hdd --dry-run").contains("would move"));
    assert_eq!(replicas_on(&weft, "hdd"), 0, "the first hard disks took replicas");
    assert!(weft.ok("disk list").contains("hdd+journal"));
    for listing in ["disk list", "disk list --json", "node info node-2"] {
        assert!(weft.ok(listing).contains(place("flash", 2).to_str().unwrap()), "{listing} does not show the journal");
    }

    let _ = while_working(&cluster.mount().join("records"), || {
        weft.ok("volume set vms --class ssd,hdd,hdd");
        assert_eq!([replicas_on(&weft, "ssd"), replicas_on(&weft, "hdd")], [all / 3, all / 3 * 2]);
        wait_until("the SSDs to be the primaries", HEAL_PATIENCE, || primaries_are_on_ssds(&weft));
    });
    assert_eq!(cluster.json_of_failing(&["cluster", "health"])["space_by_class"].as_array().unwrap().len(), 2);

    cluster.wait_healthy();
    let moving = move_journal(&cluster, 1, &place("hdd", 1), &place("other", 1));
    fs::create_dir(place("other", 1)).unwrap();
    weft.refused(&moving, "the node is running");
    assert!(weft.ok(&format!("{moving} --dry-run")).contains("would move"));
    cluster.kill_node(1);
    let _ = run(Command::new("cp").arg("-a").arg(place("flash", 1)).arg(place("copy", 1)));
    weft.ok(&moving);
    assert_eq!(fs::read_dir(place("flash", 1)).unwrap().count(), 0, "the old journal is left");
    cluster.start_node(1);
    fs::write(&image, pattern(2, 0, BYTES)).unwrap();
    cluster.wait_healthy();
    assert!(disks(&weft).iter().all(|disk| disk["state"] == "active"));

    let state = || disks(&weft).into_iter().find(|disk| disk["node"] == "node-1" && disk["class"] == "hdd").unwrap();
    for (seed, substitute) in [(3, "copy"), (4, "flash")] {
        cluster.kill_node(1);
        fs::rename(place("other", 1), place("kept", 1)).unwrap();
        fs::rename(place(substitute, 1), place("other", 1)).unwrap();
        cluster.start_node(1);
        wait_until("the disk to be out of service", HEAL_PATIENCE, || state()["state"] == "MISSING");
        wait_for_health_to_say(&weft, "no spare disk suits its policy");
        assert!(fs::read(&image).unwrap() == pattern(seed - 1, 0, BYTES));
        fs::write(&image, pattern(seed, 0, BYTES)).unwrap();

        cluster.kill_node(1);
        fs::remove_dir_all(place("other", 1)).unwrap();
        fs::rename(place("kept", 1), place("other", 1)).unwrap();
        cluster.start_node(1);
        wait_until("the disk to return with its journal", HEAL_PATIENCE, || state()["state"] == "active");
        cluster.wait_healthy();
    }
    assert!(fs::read(&image).unwrap() == pattern(4, 0, BYTES));
    cluster.assert_replicas_identical();
}
