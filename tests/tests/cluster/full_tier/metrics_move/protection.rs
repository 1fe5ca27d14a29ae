//! The metrics of disks, classes and quotas, and of snapshots, replications and backups.

use super::watch::{Watch, absent, grew, grew_by, is, now_seconds, within};
use super::{MIB, Subject};
use std::fs;
use weft_tests::backups::Operator;
use weft_tests::cluster::{Cluster, pattern};
use weft_tests::gateways::shell;
use weft_tests::snapshots::Typist;

#[test]
fn metrics_follow_space_snapshots_and_backups() {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    let mut watch = Watch::start(&cluster, Subject::SpaceAndBackups, &[]);
    watch.sees("a new cluster", [is("disks_failed", 0.0), is("volume_snapshots", 0.0), absent("volume_quota_bytes")]);
    quotas(&weft, &mut watch);
    backups(&cluster, &weft, &mut watch);
    disks(&cluster, &weft, &mut watch);
    watch.finish();
}

fn quotas(weft: &Typist, watch: &mut Watch) {
    weft.ok("volume set vms --quota 100MiB");
    watch.sees("a quota", [is("volume_quota_bytes volume=vms", 100.0 * MIB), is("volume_quota_used_bytes", 0.0)]);
    weft.ok("image create vms/a.raw --size 30MiB");
    weft.ok("volume set vms --quota 200MiB");
    watch.sees("an image", [is("volume_quota_bytes", 200.0 * MIB), is("volume_quota_used_bytes", 30.0 * MIB)]);
}

fn backups(cluster: &Cluster, weft: &Typist, watch: &mut Watch) {
    let (web, away) = (cluster.mount().join("web"), cluster.mount().join("away"));
    fs::create_dir(&web).and_then(|()| fs::write(web.join("disk.raw"), "data")).unwrap();
    let bucket = cluster.files().join("bucket");
    let operator = Operator::init(cluster.data(), &cluster.files().join("repositories"), bucket.to_str().unwrap());
    weft.ok("volume create copy --replica 1 --groups 4");
    weft.ok("schedule set vms/web --every 1h --keep 3");
    weft.ok(&format!("replicate add vms/web --to {} --to-volume copy", cluster.data().join("admin").display()));
    operator.ok("schedule offsite vms/web --every 1h --keep 2");
    let all_ok =
        |value| ["schedule_ok", "replication_ok", "backup_ok"].map(|name| is(name, value).with("path=vms/web"));
    watch.sees("their set-up", all_ok(1.0).into_iter().chain([absent("backup_age_seconds")]));

    fs::rename(&web, &away).unwrap();
    weft.fails("schedule run", "/web");
    weft.fails("replicate run vms", "/web");
    operator.fails("run", "/web");
    watch.sees("failed runs", all_ok(0.0));

    fs::rename(&away, &web).unwrap();
    let began = now_seconds().floor();
    weft.ok("schedule run");
    weft.ok("replicate run vms");
    operator.ok("run offsite vms/web");
    operator.ok("verify offsite");
    // The timer's run records the verification in the cluster.
    operator.ok("run");
    let ages = ["replication_lag_seconds", "backup_age_seconds", "backup_verified_age_seconds"];
    let taken = [
        within("schedule_last_snapshot_timestamp_seconds", began..=now_seconds()),
        grew_by("volume_snapshots volume=vms", 3.0),
    ];
    let young = ages.map(|name| within(name, 0.0..=now_seconds() - began + 30.0).with("path=vms/web"));
    watch.sees("good runs", all_ok(1.0).into_iter().chain(taken).chain(young));
    watch.sees("time passing", ages.map(|name| grew(name, 5.0..=60.0).with("path=vms/web")));
}

/// On a file system of its own, which nothing else fills.
fn disks(cluster: &Cluster, weft: &Typist, watch: &mut Watch) {
    let files = cluster.files().display();
    shell(&format!("cd {files}; mkfs.ext4 -q -b 4096 -m 0 small.img 1G; mkdir small; mount -o loop small.img small"));
    for disk in weft.json("disk list").as_array().unwrap() {
        weft.ok(&format!("disk set {} --class ssd --no-wait", disk["id"].as_str().unwrap()));
    }
    weft.ok("volume set vms --class ssd");
    weft.ok(&format!("disk add node-3 {files}/small/disk --class hdd"));
    let of_disk = |name: &str| format!("disk_{name} path={files}/small/disk");
    let space = [
        of_disk("size_bytes"),
        of_disk("free_bytes"),
        "class_size_bytes class=hdd".to_owned(),
        "class_free_bytes class=hdd".to_owned(),
    ];
    watch.sees("a new disk", space.each_ref().map(|name| within(name, 400.0 * MIB..=1024.0 * MIB)));

    weft.ok("volume create slow --replica 1 --groups 4 --class hdd");
    fs::write(cluster.files().join("image"), pattern(1, 0, 32 << 20)).unwrap();
    weft.ok(&format!("image import {files}/image slow/a.raw --format raw"));
    let [size, free, class_size, class_free] = &space;
    let less = -40.0 * MIB..=-30.0 * MIB;
    watch.sees(
        "32 MiB on it",
        [grew_by(size, 0.0), grew(free, less.clone()), grew_by(class_size, 0.0), grew(class_free, less)],
    );

    cluster.kill_node(3);
    fs::rename(cluster.files().join("small/disk"), cluster.files().join("small/away")).unwrap();
    cluster.start_node(3);
    watch.sees(
        "its loss",
        [
            is("disks_failed", 1.0),
            grew_by(size, 0.0),
            absent(free),
            absent(&of_disk("journal_used_ratio")),
            absent(class_size),
        ],
    );
    shell(&format!("umount -l {files}/small"));
}
