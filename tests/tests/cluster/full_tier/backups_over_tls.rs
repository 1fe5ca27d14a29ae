//! `weft backup` against MinIO and Garage over TLS, in this test's network namespace: ransomware, outages, wrong clocks, and speed.
//!
//! Run by `cargo xtask test --long backups_over_tls`.

use serde_json::json;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use weft_tests::backups::{Mounted, Operator};
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::guest::{Aio, Machine, Workload, database};
use weft_tests::program::{output, run, said, weft_binary_for_faketime};
use weft_tests::random::noise;
use weft_tests::s3_servers::{GARAGE_PORT, MINIO_KEYS, MINIO_PORT, S3Server, with_latency};
use weft_tests::snapshots::Typist;

const IMAGE: &str = "vms/disk.raw";
const ADDER: [&str; 2] = ["adder", "only-for-this-test"];
const ROUND_TRIP: Duration = Duration::from_millis(50);

fn machine(cluster: &Cluster, name: &str, location: &str) -> Operator {
    Operator::init(cluster.data(), &cluster.files().join(name), location)
}

fn init_line(operator: &Operator, name: &str, location: &str) -> String {
    format!("init {name} {location} --passphrase-file {}", operator.repositories.with_extension("passphrase").display())
}

/// The one in the manual.
fn policy() -> &'static str {
    let (_, rest) = include_str!("../../../../docs/BACKUP.md").split_once("```json").unwrap();
    rest.split_once("```").unwrap().0
}

fn now() -> String {
    std::thread::sleep(Duration::from_secs(1));
    let now = run(Command::new("date").args(["-u", "+%FT%T.%NZ"]));
    std::thread::sleep(Duration::from_secs(1));
    now.trim().to_owned()
}

#[test]
#[ignore = "needs MinIO; run by cargo xtask test --long backups_over_tls"]
fn ransomware_with_every_key_destroys_no_backup_in_a_locked_bucket() {
    let cluster = Cluster::start();
    let (_, minio, image) =
        (Typist::when_ready(cluster.data()), S3Server::minio(cluster.files()), cluster.mount().join("disk.raw"));
    fs::write(minio.files.join("policy.json"), policy()).unwrap();
    for line in [
        "mb --with-lock s3/backups",
        "retention set --default COMPLIANCE 1d s3/backups",
        "admin policy create s3 add-only policy.json",
        &format!("admin user add s3 {} {}", ADDER[0], ADDER[1]),
        "admin policy attach s3 add-only --user adder",
    ] {
        let _ = run(&mut minio.mc(MINIO_KEYS, line));
    }
    let (all_keys, adding) = (
        minio.location("backups", MINIO_PORT, MINIO_KEYS),
        minio.location("backups", MINIO_PORT, ADDER) + " --append-only",
    );
    let (adder, pruner) = (machine(&cluster, "adder", &adding), machine(&cluster, "pruner", &all_keys));
    let keys = &adder.json(&init_line(&adder, "offsite", &adding))["keys"];
    assert_eq!((&keys["can_delete"], &keys["keeps_versions"]), (&json!(false), &json!(true)));
    for seed in 1..=3 {
        fs::write(&image, noise(seed, 40 << 20)).unwrap();
        adder.ok(&format!("run offsite {IMAGE}"));
    }
    adder.refused("prune offsite --keep 1 --yes", "on the machine that prunes");
    let pruned = pruner.json("prune offsite --keep 2 --yes");
    assert!(pruned["deleted_bytes"].as_u64() > Some(40 << 20) && pruned["freed_bytes"] == 0, "{pruned}");
    let before = now();

    // With the backup machine's keys: encrypted disks are backed up until they would push the good ones out.
    for seed in 4..=5 {
        fs::write(&image, noise(seed, 1 << 20)).unwrap();
        adder.ok(&format!("run offsite {IMAGE}"));
    }
    assert_eq!(pruner.json("prune offsite --keep 2 --keep-within 30d --yes")["deleted"], json!([]));
    assert!(!output(&mut minio.mc(ADDER, "rm s3/backups/weft/config")).status.success());
    for name in ["config", "copies/config"] {
        let _ = output(&mut minio.mc(ADDER, &format!("cp policy.json s3/backups/weft/{name}")));
    }
    // With the server's own keys.
    let _ = run(&mut minio.mc(MINIO_KEYS, "rm --recursive --force s3/backups/weft"));
    assert!(
        !output(&mut minio.mc(MINIO_KEYS, "rm --recursive --force --versions s3/backups/weft/packs")).status.success()
    );
    pruner.fails("list offsite", "--as-of");

    let rescuer = machine(&cluster, "rescuer", &format!("{all_keys} --as-of {before}"));
    assert_eq!(rescuer.json(&format!("list offsite --as-of {before}")).as_array().unwrap().len(), 2);
    rescuer.ok(&format!("verify offsite --as-of {before}"));
    fs::remove_file(&image).unwrap();
    rescuer.ok(&format!("restore offsite {IMAGE} --as-of {before}"));
    assert!(fs::read(&image).unwrap() == noise(3, 40 << 20));
}

#[test]
#[ignore = "needs Garage; run by cargo xtask test --long backups_over_tls"]
fn a_server_without_versions_or_policies_works_and_its_limits_are_named() {
    let cluster = Cluster::start();
    let (_, (garage, keys), image) =
        (Typist::when_ready(cluster.data()), S3Server::garage(cluster.files()), cluster.mount().join("disk.raw"));
    let location = garage.location("shop", GARAGE_PORT, keys);
    let right = format!("{location} --region garage");
    let operator = machine(&cluster, "repositories", &right);
    operator.fails(&init_line(&operator, "other", &location), "--region");
    operator.fails(&init_line(&operator, "other", location.split(" --ca-file").next().unwrap()), "give --ca-file");
    let warned =
        said(&output(&mut operator.command(&init_line(&operator, "other", &format!("{right} --append-only")))));
    assert!(warned.contains("these keys can delete backups"), "{warned}");
    for (seed, name) in [(1, "other"), (2, "offsite")] {
        fs::write(&image, noise(seed, 100 << 20)).unwrap();
        operator.ok(&format!("run {name} {IMAGE}"));
    }
    assert!(operator.json("prune offsite --keep 1 --yes")["freed_bytes"].as_u64() > Some(100 << 20));
    operator.refused("list offsite --as-of 2026-01-01", "versioning");
    let passphrase = cluster.files().join("new-passphrase");
    fs::write(&passphrase, "battery staple").unwrap();
    operator.ok(&format!("passphrase offsite --passphrase-file {}", passphrase.display()));
    operator.refused("list other", "if it was changed");
    operator.ok("verify offsite");
    assert!(operator.restored(IMAGE, None) == noise(2, 100 << 20));
}

#[test]
#[ignore = "takes 16 minutes, and needs MinIO; run by cargo xtask test --long backups_over_tls"]
fn a_restore_outlasts_15_minutes_without_its_server() {
    let cluster = Cluster::start();
    let (_, mut minio, image) =
        (Typist::when_ready(cluster.data()), S3Server::minio(cluster.files()), cluster.mount().join("disk.raw"));
    let _ = run(&mut minio.mc(MINIO_KEYS, "mb s3/backups"));
    let operator = machine(
        &cluster,
        "repositories",
        &minio.location("backups", with_latency(MINIO_PORT, 10 * ROUND_TRIP), MINIO_KEYS),
    );
    fs::write(&image, noise(1, 20 << 20)).unwrap();
    operator.ok(&format!("run offsite {IMAGE}"));
    let target = cluster.files().join("restored");
    let line = format!("restore offsite {IMAGE} --output {}", target.display());
    let mut restoring = operator.command(&line).stdout(Stdio::null()).spawn().unwrap();
    wait_until("the restore to begin", HEAL_PATIENCE, || target.with_extension("weft-part").exists());
    minio.kill();
    std::thread::sleep(Duration::from_secs(15 * 60));
    assert!(restoring.try_wait().unwrap().is_none());
    minio.start_minio();
    assert!(restoring.wait().unwrap().success() && fs::read(target).unwrap() == noise(1, 20 << 20));
}

#[test]
#[ignore = "needs faketime; run by cargo xtask test --long backups_over_tls"]
fn a_wrong_clock_on_the_backup_machine_makes_no_backup_and_expires_none() {
    let cluster = Cluster::start();
    let _ = Typist::when_ready(cluster.data());
    let operator = machine(&cluster, "repositories", cluster.files().join("bucket").to_str().unwrap());
    fs::write(cluster.mount().join("disk.raw"), "data").unwrap();
    operator.ok(&format!("schedule offsite {IMAGE} --every 1d --keep 1"));
    operator.ok("run");
    let before = operator.json("list offsite");
    for shift in ["+2d", "+9d"] {
        let real = operator.command("run");
        let mut wrong = Command::new("faketime");
        wrong.args(["-f", shift]).arg(weft_binary_for_faketime()).args(real.get_args());
        wrong.envs(real.get_envs().filter_map(|(name, value)| Some((name, value?))));
        assert_eq!(run(wrong.env("FAKETIME_DONT_FAKE_MONOTONIC", "1")).trim(), "no backup was due");
    }
    assert_eq!(operator.json("list offsite"), before);
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn seconds_of(work: impl FnOnce()) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64()
}

#[test]
#[ignore = "a benchmark that needs MinIO and restic; run by cargo xtask test --long backups_over_tls"]
fn rates_at_50_ms_beside_restic() {
    const MIB: usize = 1024;
    let cluster = Cluster::start();
    let (typist, minio) = (Typist::when_ready(cluster.data()), S3Server::minio(cluster.files()));
    let (port, mount, restored) =
        (with_latency(MINIO_PORT, ROUND_TRIP), cluster.files().join("big"), cluster.files().join("restored"));
    typist.ok("volume create big --replica 1");
    typist.mount("big", &mount);
    let (mut image, mut noise) = (File::create(mount.join("disk.raw")).unwrap(), File::open("/dev/urandom").unwrap());
    for _ in 0..MIB {
        // Half of each block is zeros, as much as usual disks compress.
        let mut bytes = vec![0; 1 << 20];
        bytes.chunks_mut(4096).for_each(|block| noise.read_exact(&mut block[..2048]).unwrap());
        image.write_all(&bytes).unwrap();
    }
    image.sync_all().unwrap();
    drop(image);
    let mut seconds = [(); 4].map(|()| Vec::new());
    for round in 0..3 {
        let _ = run(&mut minio.mc(MINIO_KEYS, &format!("mb s3/round{round}")));
        let operator =
            machine(&cluster, &format!("round{round}"), &minio.location(&format!("round{round}"), port, MINIO_KEYS));
        let restic = |line: &str| {
            let mut restic = Command::new("restic");
            restic.args([
                "--no-cache",
                "--quiet",
                "--repo",
                &format!("s3:https://127.0.0.1:{port}/round{round}/restic"),
            ]);
            restic.envs([
                ("AWS_ACCESS_KEY_ID", MINIO_KEYS[0]),
                ("AWS_SECRET_ACCESS_KEY", MINIO_KEYS[1]),
                ("RESTIC_PASSWORD", "horse"),
            ]);
            let _ = run(restic.arg("--cacert").arg(minio.certificate()).args(line.split(' ')).current_dir(&mount));
        };
        restic("init");
        seconds[0].push(seconds_of(|| drop(operator.ok("run offsite big/disk.raw"))));
        seconds[1].push(seconds_of(|| restic("backup disk.raw")));
        seconds[3].push(seconds_of(|| {
            restic(&format!("restore latest --target {}", restored.display()));
            // Weft syncs what it restores.
            File::open(restored.join("disk.raw")).unwrap().sync_all().unwrap();
        }));
        seconds[2].push(seconds_of(|| {
            drop(operator.ok(&format!("restore offsite big/disk.raw --output {}/weft.raw", restored.display())))
        }));
        let _ = run(Command::new("cmp").arg(restored.join("disk.raw")).arg(restored.join("weft.raw")));
        fs::remove_dir_all(&restored).unwrap();
        operator.ok("remove offsite big/disk.raw --yes");
    }
    for (what, seconds) in ["weft backup", "restic backup", "weft restore", "restic restore"].into_iter().zip(seconds) {
        eprintln!("RESULT {what}: {:.0} MiB/s, of {seconds:.1?} s", MIB as f64 / median(seconds.clone()));
    }
    typist.ok(&format!("unmount {}", mount.display()));
}

/// Until its database has committed a transaction.
fn boot_from_overlay_on(base: &Path, overlay: &Path) {
    let _ =
        run(Command::new("qemu-img").args(["create", "-q", "-f", "qcow2", "-F", "raw", "-b"]).args([base, overlay]));
    Machine::boot(overlay, Aio::IoUring, Workload::Transactions).console().wait_rounds(1, Duration::from_secs(600));
}

#[test]
#[ignore = "a benchmark that needs MinIO and PostgreSQL; run by cargo xtask test --long backups_over_tls"]
fn a_guest_boots_from_a_mounted_backup_without_a_cluster() {
    let programs = PathBuf::from(std::env::var_os("WEFT_POSTGRES").expect("WEFT_POSTGRES names PostgreSQL's programs"));
    let mut cluster = Cluster::start();
    let (typist, minio) = (Typist::when_ready(cluster.data()), S3Server::minio(cluster.files()));
    let (source, overlay) = (cluster.files().join("database.raw"), cluster.files().join("overlay.qcow2"));
    let _ = run(&mut minio.mc(MINIO_KEYS, "mb s3/backups"));
    let operator =
        machine(&cluster, "repositories", &minio.location("backups", with_latency(MINIO_PORT, ROUND_TRIP), MINIO_KEYS));
    database::build(&source, &programs);
    typist.ok(&format!("image import {} {IMAGE}", source.display()));
    operator.ok(&format!("run offsite {IMAGE}"));
    cluster.stop();
    let (mut local, mut mounted) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        local.push(seconds_of(|| boot_from_overlay_on(&source, &overlay)));
        mounted.push(seconds_of(|| {
            let mount = Mounted::start(&operator, &cluster.files().join("backups"), "");
            boot_from_overlay_on(&mount.newest().join(IMAGE), &overlay);
        }));
    }
    eprintln!(
        "RESULT from a local file: {:.1} s; from the backup, with its mount: {:.1} s",
        median(local),
        median(mounted)
    );
}
