//! A pattern protects each VM by itself, now and later, and leaves alone what an administrator has set for one VM.

use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use weft_tests::backups::Operator;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::program::{end, output, said};
use weft_tests::snapshots::{Typist, overwrite, second_cluster, tree};

/// No such interval ends during the test.
const SELDOM: &str = "--every 40000d";

fn make_vms(mount: &Path, names: &[&str]) {
    for (seed, name) in (1..).zip(names) {
        fs::create_dir(mount.join(name)).unwrap();
        fs::write(mount.join(name).join("disk.raw"), pattern(seed, 0, 64 << 10)).unwrap();
    }
}

/// One field of each row, sorted.
fn column(rows: &Value, field: &str) -> Vec<String> {
    let mut all: Vec<String> =
        rows.as_array().unwrap().iter().map(|row| row[field].as_str().unwrap().to_owned()).collect();
    all.sort();
    all
}

fn row_of(rows: &Value, of: &str) -> Value {
    rows.as_array().unwrap().iter().find(|row| row["of"] == of).cloned().unwrap_or_default()
}

#[test]
fn later_vms_inherit_a_snapshot_schedule_unless_they_have_their_own_or_none() {
    let cluster = Cluster::start();
    let (weft, mount) = (Typist::when_ready(cluster.data()), cluster.mount());
    make_vms(mount, &["db", "scratch", "web", ".hidden"]);
    weft.refused(&format!("schedule set vms/images/* {SELDOM} --keep 2"), "has no /images");
    let set = output(&mut weft.command(&format!("schedule set vms/* {SELDOM} --keep 2")));
    assert!(set.status.success() && set.stderr.is_empty(), "{}", said(&set));
    weft.ok("schedule set vms/db --keep 9");
    assert!(weft.ok("schedule remove vms/scratch").contains("leaves it out"));
    make_vms(mount, &["new"]);
    assert_eq!(column(&weft.json("schedule run"), "of"), ["vms/db", "vms/new", "vms/web"]);
    assert_eq!(column(&weft.json("snapshot list vms/new"), "path"), ["/new"]);

    weft.ok("schedule set vms/* --keep 3");
    let kept = |of: &str| row_of(&weft.json("schedule list"), of)["keep"].clone();
    assert_eq!([kept("vms/web"), kept("vms/db"), kept("vms/scratch")], [json!("3"), json!("9"), Value::Null]);
    weft.ok("schedule remove vms/db");
    weft.ok("schedule set vms/scratch");
    weft.ok("schedule set vms/* --keep 4");
    assert_eq!([kept("vms/db"), kept("vms/scratch")], ["4", "4"]);

    // A deleted VM raises no alarm, and a later one of the same name does not inherit its exemption.
    weft.ok("schedule remove vms/scratch");
    ["web", "scratch"].iter().for_each(|name| fs::remove_dir_all(mount.join(name)).unwrap());
    weft.ok("schedule run");
    make_vms(mount, &["scratch"]);
    weft.ok("schedule run");
    assert_eq!(column(&weft.json("schedule list"), "of"), ["vms/*", "vms/db", "vms/new", "vms/scratch"]);
    assert_eq!(column(&weft.json("snapshot list vms/web"), "path"), ["/web"]);
    weft.ok("schedule remove vms/*");
    assert_eq!(weft.json("schedule list"), json!([]));
}

#[test]
fn a_later_vm_is_in_the_next_backup_and_no_pattern_runs_a_vm_with_its_own_schedule() {
    let cluster = Cluster::start();
    let (files, mount) = (cluster.files(), cluster.mount());
    let [first, second] = ["first", "second"]
        .map(|name| Operator::init(cluster.data(), &files.join(name), files.join("repository").to_str().unwrap()));
    make_vms(mount, &["db", "scratch", "web"]);
    second.ok(&format!("schedule offsite vms/db {SELDOM} --keep 7y"));
    first.ok(&format!("schedule offsite vms/* {SELDOM} --keep 1"));
    first.ok("remove offsite vms/scratch --yes");
    make_vms(mount, &["new"]);
    assert_eq!(column(&first.json("run"), "of"), ["vms/new", "vms/web"]);
    assert_eq!(column(&second.json("run"), "of"), ["vms/db"]);
    first.ok("schedule offsite vms/scratch");
    assert_eq!(column(&first.json("run"), "of"), ["vms/scratch"]);
    assert_eq!(column(&first.json("run offsite vms/*"), "of"), ["vms/db", "vms/new", "vms/scratch", "vms/web"]);

    fs::remove_dir_all(mount.join("web")).unwrap();
    let _ = cluster.ok(&["vm", "delete", "vms/db", "--yes"]);
    assert_eq!([first.json("run"), second.json("run")], [json!([]), json!([])]);
    assert_eq!(column(&first.json("status"), "of"), ["vms/*", "vms/new", "vms/scratch"]);
    assert_eq!(first.restored("vms/web/disk.raw", None), pattern(3, 0, 64 << 10));
    first.ok("remove offsite vms/* --yes");
    assert_eq!(first.json("status"), json!([]));
}

#[test]
fn all_vms_fail_over_and_back_by_a_pattern() {
    let cluster = Cluster::start();
    let (mut node, far) = second_cluster(cluster.files());
    let (near, here, there) = (Typist::when_ready(cluster.data()), cluster.mount(), cluster.files().join("far-mnt"));
    let add = |to: &Typist| format!("replicate add vms/* --to {} {SELDOM}", to.0.display());
    far.mount("vms", &there);
    make_vms(here, &["db", "old"]);
    near.ok(&add(&far));
    make_vms(here, &["twin", "web"]);
    make_vms(&there, &["twin"]);
    near.fails("replicate run", "of its own");
    near.fails("replicate status", "vms/twin");
    for gone in [here.join("twin"), there.join("twin"), here.join("old")] {
        fs::remove_dir_all(gone).unwrap();
    }
    near.ok("replicate run");
    assert_eq!(column(&far.json("replicate status"), "of"), ["vms/db", "vms/web"]);
    assert_eq!(column(&far.json("snapshot list vms/old"), "path"), ["/old"]);

    far.refused("replicate promote vms/*", "2 VMs");
    assert_eq!(column(&far.json("replicate promote vms/* --yes"), "of"), ["vms/db", "vms/web"]);
    overwrite(&there.join("web/disk.raw"), 0, b"written at the second site");
    assert!(!near.succeeds("replicate run vms/* --now"));
    far.ok(&add(&near));
    // The first site's timer must not turn the direction again.
    near.ok("replicate run");
    assert_eq!(column(&far.json("replicate run vms/* --now"), "of"), ["vms/db", "vms/web"]);
    wait_until("the promotion", HEAL_PATIENCE, || near.succeeds("replicate promote vms/* --yes"));
    assert_eq!(tree(&here.join("web/disk.raw")), tree(&there.join("web/disk.raw")));
    near.ok(&add(&far));
    assert_eq!(column(&near.json("replicate run --now"), "of"), ["vms/db", "vms/web"]);

    // The second site still has its pattern, and outdated live files of the VM.
    near.ok("vm delete vms/db --yes");
    far.ok("replicate run");
    for side in [&near, &far] {
        assert_eq!(column(&side.json("replicate status"), "of"), ["vms/*", "vms/web"]);
        side.ok("replicate remove vms/* --yes");
        assert_eq!(side.json("replicate status"), json!([]));
    }
    far.ok(&format!("unmount {}", there.display()));
    end(&mut node);
}

#[test]
fn a_pattern_covers_more_than_five_hundred_vms() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    make_vms(cluster.mount(), &["first"]);
    weft.ok(&format!("image clone vms/first{}", (1..550).map(|number| format!(" vms/vm{number}")).collect::<String>()));
    weft.refused(&format!("schedule set vms/* {SELDOM} --keep 30h,30d"), "550 VMs");
    weft.ok(&format!("schedule set vms/* {SELDOM} --keep 24h,7d,4w --freeze"));
    weft.ok("schedule run");
    let (vms, snapshots) = (weft.json("vm list"), weft.json("snapshot list vms"));
    assert_eq!(vms.as_array().unwrap().iter().filter(|vm| vm["snapshots"] == 1).count(), 550);
    assert_eq!(column(&snapshots, "guests"), ["none_running"; 550]);
}

#[test]
fn the_way_back_by_a_pattern_spares_a_vm_that_the_first_site_has_taken_out() {
    let cluster = Cluster::start();
    let (mut node, far) = second_cluster(cluster.files());
    let (near, here) = (Typist::when_ready(cluster.data()), cluster.mount());
    let add = |to: &Typist| format!("replicate add vms/* --to {} {SELDOM}", to.0.display());
    make_vms(here, &["stays", "web"]);
    near.ok(&add(&far));
    near.ok("replicate run");
    near.ok("replicate remove vms/stays --yes");
    overwrite(&here.join("stays/disk.raw"), 0, b"newer than the copy");
    let newer = tree(&here.join("stays"));
    far.ok("replicate promote vms/* --yes");
    far.fails(&add(&near), "/stays of its own");
    far.ok("replicate run vms/web --now");
    assert_eq!(column(&near.json("replicate promote vms/* --yes"), "of"), ["vms/web"]);
    assert_eq!(tree(&here.join("stays")), newer);
    end(&mut node);
}

#[test]
fn a_new_vm_with_the_name_of_a_deleted_one_does_not_prune_its_last_backup() {
    let cluster = Cluster::start();
    let (weft, files, mount) = (Typist::when_ready(cluster.data()), cluster.files(), cluster.mount());
    let operator = Operator::init(cluster.data(), &files.join("settings"), files.join("repository").to_str().unwrap());
    make_vms(mount, &["template", "web", "stays"]);
    let last = operator.json("run offsite vms/web")[0]["id"].as_str().unwrap().to_owned();
    operator.ok("run offsite vms/stays");
    operator.ok("remove offsite vms/stays --yes");
    weft.ok("vm delete vms/web --yes");
    weft.ok("image clone vms/template vms/web");
    for _ in 0..2 {
        operator.ok("run offsite vms/web");
        operator.ok("run offsite vms/stays");
    }
    for vm in ["web", "stays"] {
        operator.ok(&format!("prune offsite vms/{vm} --keep 1 --yes"));
    }
    assert_eq!(column(&operator.json("list offsite"), "of"), ["vms/stays", "vms/web", "vms/web"]);
    assert_eq!(operator.restored("vms/web/disk.raw", Some(&last)), pattern(2, 0, 64 << 10));
}
