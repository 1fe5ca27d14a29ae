//! What happens to backups in a directory over the years: lost packs, slips on a second machine, interrupted restores, a lost cluster.

use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use weft_tests::backups::{Mounted, Operator};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, is_mounted, wait_until};
use weft_tests::program::{end, output, run, said};
use weft_tests::random::noise;
use weft_tests::snapshots::{Typist, overwrite};

const IMAGE: &str = "vms/web/disk.raw";

fn begin(cluster: &Cluster, image_bytes: usize) -> (Typist, Operator, PathBuf, PathBuf) {
    let (bucket, image) = (cluster.files().join("bucket"), cluster.mount().join("web/disk.raw"));
    let typist = Typist::when_ready(cluster.data());
    fs::create_dir(image.parent().unwrap()).unwrap();
    fs::write(&image, noise(1, image_bytes)).unwrap();
    (
        typist,
        Operator::init(cluster.data(), &cluster.files().join("repositories"), bucket.to_str().unwrap()),
        bucket,
        image,
    )
}

fn id_of(made: &Value) -> String {
    made[0]["id"].as_str().unwrap().to_owned()
}

fn scheduled(operator: &Operator) -> String {
    let mut made = json!([]);
    wait_until("a backup to be due", HEAL_PATIENCE, || {
        made = operator.json("run");
        made != json!([])
    });
    id_of(&made)
}

/// In the order in which they were filled.
fn packs(bucket: &Path) -> Vec<PathBuf> {
    let within = |path: PathBuf| fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    let mut packs: Vec<PathBuf> = within(bucket.join("packs")).flat_map(within).collect();
    packs.sort();
    packs
}

#[test]
fn a_schedule_notices_lost_data_keeps_what_is_not_its_own_and_knows_its_repository() {
    let cluster = Cluster::start();
    let (typist, operator, bucket, image) = begin(&cluster, 3 << 20);
    let by_hand = id_of(&operator.json("run offsite vms/web"));
    operator.ok("schedule offsite vms/web --every 1s --keep 1 --verify-every never");
    let protected = scheduled(&operator);
    operator.ok(&format!("protect offsite {protected}"));
    let (_, newest) = (scheduled(&operator), scheduled(&operator));
    let listed = operator.json("list offsite vms/web/disk.raw");
    let listed: Vec<_> = listed.as_array().unwrap().iter().map(|backup| backup["id"].as_str().unwrap()).collect();
    assert_eq!(listed, [&by_hand, &protected, &newest]);
    operator.refused(&format!("prune offsite --delete {protected} --yes"), "unprotect");

    fs::remove_file(&packs(&bucket)[0]).unwrap();
    scheduled(&operator);
    assert!(operator.restored(IMAGE, None) == fs::read(&image).unwrap());
    operator.fails("status", &format!("cannot be restored in full: {protected}, {by_hand}"));
    operator.ok(&format!("unprotect offsite {protected}"));
    operator.ok(&format!("prune offsite --delete {protected} --delete {by_hand} --yes"));
    operator.ok("schedule offsite vms/web --every 3650d --keep 400d,10y --verify-every 1s");
    let pack = packs(&bucket).into_iter().max_by_key(|pack| pack.metadata().unwrap().len()).unwrap();
    let whole = fs::read(&pack).unwrap();
    overwrite(&pack, 40_960, &[0; 4096]);
    wait_until("a full verification", HEAL_PATIENCE, || {
        operator.ok("run");
        operator.json("status")[0]["verified_age_seconds"].is_u64()
    });
    assert!(fs::read(&pack).unwrap() == whole, "the schedule has repaired it");
    assert!(typist.ok("cluster health").contains("the oldest full verification of backups is"));

    // All its data are lost, and no backup is due for years.
    packs(&bucket).iter().for_each(|pack| fs::remove_file(pack).unwrap());
    assert!(!output(&mut operator.command("verify offsite --read 0%")).status.success());
    operator.fails("status", "cannot be restored in full");
    assert_eq!(operator.json("list offsite")[0]["damaged"], true);
    scheduled(&operator);
    assert!(operator.restored(IMAGE, None) == fs::read(&image).unwrap());
    operator.refused("prune offsite vms/typo --keep 1 --yes", "has no backups of vms/typo");
    operator.ok("prune offsite --keep 1 --yes");
    operator.ok("status");

    let bare = cluster.files().join("bare-mountpoint");
    let second = Operator::init(cluster.data(), &cluster.files().join("second"), bare.to_str().unwrap());
    for line in ["schedule offsite vms/web --every 1d --keep 7d", "run offsite vms/web"] {
        second.refused(line, "is not the repository that earlier backups");
    }
    let passphrase = operator.repositories.with_extension("passphrase").display().to_string();
    let third = Operator { identity: cluster.data().to_owned(), repositories: cluster.files().join("third") };
    let mistyped =
        output(&mut third.command(&format!("init offsite {}x --passphrase-file {passphrase}", bare.display())));
    assert!(said(&mistyped).contains("are in another repository"), "{}", said(&mistyped));
    operator.refused(
        &format!("init inner {}/backups --passphrase-file {passphrase}", cluster.mount().display()),
        "of this cluster",
    );
    operator.refused("schedule offsite vms/web --every 5h --at 02:30 --keep 7d", "divides a day");
    assert_eq!(
        typist.json("schedule set vms/web --every 1d --at 02:30 --keep 7d,1y")["at"].as_str().map(|at| &at[..5]),
        Some("02:30")
    );
    assert_eq!(typist.json("schedule run")[0]["taken"], Value::Null, "the first snapshot waits for its time");
}

#[test]
fn backups_go_on_after_a_rollback_and_after_the_disk_was_full() {
    let cluster = Cluster::start();
    let bucket = cluster.files().join("bucket");
    fs::create_dir(&bucket).unwrap();
    let _ = run(Command::new("mount").args(["-t", "tmpfs", "-o", "size=14M", "none"]).arg(&bucket));
    let (typist, operator, _, image) = begin(&cluster, 4 << 20);
    let first = id_of(&operator.json("run offsite vms/web"));
    overwrite(&image, 0, &noise(2, 2 << 20));
    operator.ok("run offsite vms/web");
    operator.ok(&format!("restore offsite vms/web --backup {first} --name old"));
    typist.ok("snapshot roll-back vms old --yes");
    let after = operator.json("run offsite vms/web");
    assert_eq!((&after[0]["parent"], &after[0]["added_bytes"]), (&json!(first), &json!(0)));

    overwrite(&image, 0, &noise(5, 2 << 20));
    operator.ok("run offsite vms/web");
    operator.ok(&format!("restore offsite {IMAGE} --backup {first} --name one"));
    typist.ok("snapshot roll-back vms one --yes");
    assert!(operator.json("run offsite vms/web")[0]["added_bytes"].as_u64() < Some(64 << 10), "also after one image");

    let mistake = image.with_file_name("mistake.iso");
    fs::write(&mistake, noise(3, 10 << 20)).unwrap();
    operator.fails("run offsite vms/web --limit 1MiB", "the repository is full");
    fs::remove_file(mistake).unwrap();
    overwrite(&image, 0, &noise(4, 3 << 20));
    operator.ok("run offsite vms/web");
    assert!(operator.restored(IMAGE, None) == fs::read(&image).unwrap());
    let _ = run(Command::new("umount").arg(&bucket));
}

/// A pack that is a FIFO holds its reader up, as a stalled server does.
fn hold_up(pack: &Path) -> impl FnOnce() {
    let (pack, away) = (pack.to_owned(), pack.with_extension("away"));
    fs::rename(&pack, &away).unwrap();
    let _ = run(Command::new("mkfifo").arg(&pack));
    move || fs::rename(away, pack).unwrap()
}

#[test]
fn a_restore_resumes_gets_past_lost_data_and_needs_no_cluster() {
    let mut cluster = Cluster::start();
    let (_, operator, bucket, image) = begin(&cluster, 0);
    // The last page gets a pack of its own, so a restore can be held up behind the others. Of 18 pages, it samples the even ones first.
    const LAST_PAGE: u64 = 17;
    for pages in [0..LAST_PAGE, LAST_PAGE..LAST_PAGE + 1] {
        pages.for_each(|page| overwrite(&image, page << 26, &noise(page, 65_536)));
        operator.ok("run offsite vms/web");
    }
    symlink("disk.raw", image.with_file_name("current")).unwrap();
    let id = id_of(&operator.json("run offsite vms/web"));
    let target = cluster.files().join("restored.raw");
    let is_same = |other: &Path| output(Command::new("cmp").arg(&image).arg(other)).status.success();
    let last_pack = packs(&bucket).pop().unwrap();
    for line in [
        format!("restore offsite {IMAGE} --output {}", target.display()),
        "restore offsite vms/web --name again".to_owned(),
    ] {
        let release = hold_up(&last_pack);
        let mut restoring = operator.command(&line).stderr(Stdio::null()).spawn().unwrap();
        wait_until("a checkpoint", HEAL_PATIENCE, || {
            let locks = output(
                Command::new("getfattr").args(["-R", "-m", "checkpoint"]).arg(cluster.mount().join(".weft-receiving")),
            );
            let draft = target.with_extension("raw.weft-part").metadata();
            !locks.stdout.is_empty() || draft.is_ok_and(|draft| draft.len() > image.metadata().unwrap().len())
        });
        end(&mut restoring);
        release();
        let mut again = String::new();
        wait_until("the restore to end", HEAL_PATIENCE, || {
            let restored = output(&mut operator.command(&line));
            again = said(&restored);
            restored.status.success()
        });
        assert!(again.contains("resuming at"), "{again}");
    }
    assert!(is_same(&target) && is_same(&cluster.mount().join(".snapshots/again/web/disk.raw")));
    assert!(!cluster.mount().join(".weft-receiving").exists() && !target.with_extension("raw.weft-part").exists());
    cluster.stop();

    let passphrase = cluster.files().join("new-passphrase");
    fs::write(&passphrase, "battery staple").unwrap();
    let other = Operator::init(cluster.data(), &cluster.files().join("other"), bucket.to_str().unwrap());
    operator.ok(&format!("passphrase offsite --passphrase-file {}", passphrase.display()));
    other.refused("list offsite", "if it was changed");
    assert!(operator.ok(&format!("files offsite --backup {id}")).contains(IMAGE));
    let mounted = Mounted::start(&operator, &cluster.files().join("backups"), "");
    let web = mounted.newest().join("vms/web");
    assert!(output(Command::new("cmp").arg(&target).arg(web.join("current"))).status.success());
    assert_eq!(fs::read_dir(&web).unwrap().count(), 2);
    assert_eq!(fs::write(web.join("disk.raw"), "x").unwrap_err().kind(), std::io::ErrorKind::ReadOnlyFilesystem);
    drop(mounted);
    assert!(!is_mounted(&cluster.files().join("backups")));

    fs::remove_file(&last_pack).unwrap();
    fs::remove_file(&target).unwrap();
    let line = format!("restore offsite {IMAGE} --output {}", target.display());
    assert!(said(&output(&mut operator.command(&line))).contains("--skip-lost") && !target.exists());
    let salvaged = output(&mut operator.command(&format!("{line} --skip-lost --json")));
    let lost = &serde_json::from_slice::<Value>(&salvaged.stdout).unwrap()["lost"];
    assert_eq!(
        (salvaged.status.code(), lost),
        (Some(1), &json!([{ "path": IMAGE, "offset": LAST_PAGE << 26, "bytes": 65_536 }]))
    );
    assert_eq!(target.metadata().unwrap().len(), (LAST_PAGE << 26) + 65_536);
}
