//! Images are flattened under a guest, and a template at the limit of layers stops no other file's snapshots.

use std::fs;
use std::process::Command;
use std::time::Duration;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, pattern, wait_until};
use weft_tests::program::{output, run, said};
use weft_tests::records::while_working;
use weft_tests::shortened_time::{REAL_HOUR_MS, Site};
use weft_tests::snapshots::{Typist, overwrite};

#[test]
fn an_image_keeps_its_bytes_and_its_snapshots_when_it_is_flattened_under_a_writer() {
    let cluster = Cluster::start();
    let (weft, second) = (Typist::when_ready(cluster.data()), cluster.files().join("second"));
    let (image, mut bytes) = (cluster.mount().join("disk"), pattern(1, 0, (40 << 20) + 72));
    weft.mount("vms", &second);
    fs::write(&image, &bytes).unwrap();
    assert!(weft.ok("image flatten vms/disk").contains("has no layers"));
    let mut earlier = Vec::new();
    for week in 0..4 {
        weft.ok(&format!("image clone vms/disk vms/vm{week}"));
        earlier.push((format!("vm{week}"), bytes.clone()));
        let (offset, patch) = (week * (9 << 20) + 5, pattern(week as u64 + 2, 0, 100_000));
        overwrite(&image, offset as u64, &patch);
        bytes[offset..offset + patch.len()].copy_from_slice(&patch);
    }
    let _ = run(Command::new("fallocate").args(["-p", "-o", "12MiB", "-l", "5MiB"]).arg(&image));
    bytes[12 << 20..17 << 20].fill(0);
    weft.ok("snapshot create vms/disk before");
    earlier.push((".snapshots/before/disk".to_owned(), bytes.clone()));
    assert_eq!(weft.json("image info vms/disk")["layers"], 5);

    let reader = fs::File::open(second.join("disk")).unwrap();
    assert_eq!(weft.json("image flatten vms/disk")["copied_bytes"], (35 << 20) + 72);
    wait_until("the layers to be folded", HEAL_PATIENCE, || weft.json("image info vms/disk")["layers"] == 1);
    for (name, expected) in &earlier {
        assert!(fs::read(second.join(name)).unwrap() == *expected, "{name}");
    }
    weft.ok("snapshot delete vms before --yes");
    (0..4).for_each(|week| fs::remove_file(second.join(format!("vm{week}"))).unwrap());
    let records = cluster.mount().join("records");
    while_working(&records, || {
        for round in 0..5 {
            weft.ok(&format!("snapshot create vms/records s{round}"));
            weft.ok("image flatten vms/records");
        }
    });
    let mut found = Vec::new();
    std::io::copy(&mut &reader, &mut found).unwrap();
    assert!(found == bytes, "a reader on another host sees other bytes");
    drop(reader);
    weft.refused("image flatten vms", "is no image");
    weft.refused("image flatten vms/.snapshots/s0/records", "flatten a clone");
    weft.ok("cluster check");
    assert!(!cluster.mount().join(".weft-receiving").exists());
    weft.ok(&format!("unmount {}", second.display()));
}

#[test]
fn a_template_at_the_limit_is_named_by_health_and_stops_no_other_snapshot() {
    let site = Site::start(REAL_HOUR_MS);
    let cluster = &site.cluster;
    let weft = Typist::when_ready(cluster.data());
    let health = || said(&output(&mut weft.command("cluster health")));
    ["template", "other"].into_iter().for_each(|name| fs::write(cluster.mount().join(name), "a").unwrap());
    let there = cluster.data().display();
    weft.ok("volume create copy --replica 3 --groups 3");
    site.add_repository();
    site.ok("backup schedule far vms --every 1s --keep 1");
    weft.ok(&format!("replicate add vms --to {there} --to-volume copy --every 1s --keep 1"));
    weft.ok("schedule set vms --every 1s --keep 1");
    let run_jobs = || {
        std::thread::sleep(Duration::from_millis(1100));
        ["schedule run vms", "backup run", "replicate run"].map(|job| said(&output(&mut site.command(job))))
    };
    for week in 0..125 {
        overwrite(&cluster.mount().join("template"), week, b"b");
        weft.ok(&format!("image clone vms/template vms/vm{week}"));
        if week == 120 {
            run_jobs();
            // Or the template would get their layers back when the jobs delete them.
            for snapshot in weft.snapshots("vms") {
                weft.ok(&format!("image clone vms/.snapshots/{snapshot}/template vms/of-{snapshot}"));
            }
        }
        if (101..=102).contains(&week) {
            assert_eq!(health().contains("`weft image flatten vms/template`"), week == 102, "{}", health());
        }
    }
    weft.refused("snapshot create vms whole", "weft image flatten");
    assert!(health().contains("`weft image flatten vms/vm124`"), "{}", health());
    for _ in 0..2 {
        let [_, backup, _] = run_jobs();
        assert!(backup.contains("lacks /template"), "{backup}");
    }
    let kept: Vec<_> = weft.snapshots("vms").into_iter().filter(|name| name.starts_with("auto-")).collect();
    let has = |name, file| cluster.mount().join(".snapshots").join(name).join(file).exists();
    let found: Vec<_> = kept.iter().map(|name| [has(name, "other"), has(name, "template")]).collect();
    assert_eq!(found, [[true, true], [true, false]], "the last complete snapshot stays beside the newest");
    assert!(health().contains("its last snapshot lacks /template"), "{}", health());
    let backups = site.json("backup list far");
    let lacking: Vec<_> = backups.as_array().unwrap().iter().map(|backup| backup["lacks_files"] != 0).collect();
    assert_eq!((lacking, weft.snapshots("copy").len()), (vec![false, true], 2));
    weft.ok("volume create restored --replica 3 --groups 3");
    for line in ["backup restore far vms --to-volume restored", "replicate promote copy --yes"] {
        let words = said(&output(&mut site.command(line)));
        assert!(
            words.contains("lacks /template")
                && words.contains(if line.contains("promote") { "is live" } else { "ready" }),
            "{words}"
        );
    }
    // The snapshots that the jobs keep may have brought the other youngest clones to the limit too.
    let names = fs::read_dir(cluster.mount()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let youngest = names.filter(|name| name.starts_with("of-")).chain((121..125).map(|week| format!("vm{week}")));
    for name in youngest.chain(["template".to_owned()]).collect::<Vec<_>>() {
        weft.ok(&format!("image flatten vms/{name}"));
    }
    // Older ones are there only until the layers of the deleted snapshots are folded.
    wait_until("a snapshot of all files", HEAL_PATIENCE, || {
        output(&mut weft.command("snapshot create vms whole")).status.success()
    });
    assert_eq!(fs::read(cluster.mount().join(".snapshots/whole/template")).unwrap(), [b'b'; 125]);
}
