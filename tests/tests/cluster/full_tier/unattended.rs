//! What runs unattended is broken, and then its means of reporting too. Health says so within one interval and a margin.
//!
//! The scrub, the trash and the renewal of keys are judged by dates that no process has to report: their tests are in their crates.

use std::fs;
use std::process::Command;
use std::time::Duration;
use weft_tests::cluster::{HEAL_PATIENCE, wait_until};
use weft_tests::guest::kernel::write_executable;
use weft_tests::program::{end, output, run, said};
use weft_tests::shortened_time::{DAY, REAL_HOUR_MS, Site};

const MINUTE: Duration = Duration::from_secs(60);

fn says(site: &Site, words: &str) -> bool {
    site.findings().iter().any(|what| what.contains(words))
}

fn comes_to_say(site: &Site, words: &str) {
    wait_until(&format!("health to say `{words}`"), HEAL_PATIENCE, || says(site, words));
}

#[test]
fn jobs_that_fail_and_cannot_say_so_are_late_after_one_interval() {
    let site = Site::start(REAL_HOUR_MS);
    let (far, cluster) = (site.add_repository(), site.cluster.data().display());
    fs::create_dir(site.cluster.mount().join("web"))
        .and_then(|()| fs::write(site.cluster.mount().join("web/disk"), "x"))
        .unwrap();
    site.ok("volume create copy --replica 3 --groups 3");
    site.ok("schedule set vms/web --every 1h --keep 3");
    site.ok("backup schedule far vms/web --every 1h --keep 3 --verify-every 2d");
    site.ok(&format!("replicate add vms/web --to {cluster} --to-volume copy --every 1h --keep 3"));
    let jobs = ["schedule run", "backup run", "replicate run"];
    let after = |time, runs: &[&str]| {
        site.pass(time);
        site.let_clocks_follow();
        runs.iter().for_each(|job| _ = site.tries(job));
        ["the schedule of vms/web", "the backup of vms/web", "the replication of vms/web"].map(|job| says(&site, job))
    };
    assert_eq!(after(Duration::ZERO, &jobs), [false; 3]);

    let [web, away] = ["web", "away"].map(|name| site.cluster.mount().join(name));
    fs::rename(&web, &away).unwrap();
    assert_eq!(after(61 * MINUTE, &jobs), [true; 3], "they have failed, and said so");
    let forget = "getfattr -m '^trusted.weft.trouble' . | grep ^trusted | xargs -n 1 -I NAME setfattr -x NAME .";
    let _ = run(Command::new("sh").args(["-ec", forget]).current_dir(site.cluster.mount()));
    assert_eq!(after(15 * MINUTE, &[]), [true; 3], "no failure is recorded, and no success either");
    fs::rename(&away, &web).unwrap();
    assert_eq!(after(Duration::ZERO, &jobs), [false; 3]);

    // Backups by hand keep the schedule from being late, and read nothing back.
    assert!(after(3 * DAY, &["backup run far vms/web"])[1] && says(&site, "have not all been read back"));
    fs::rename(&far, far.with_extension("gone")).unwrap();
    assert!(after(61 * MINUTE, &jobs)[1]);
}

#[test]
fn alarms_that_reach_nobody_and_a_monitor_that_has_died_are_in_health() {
    let site = Site::start(REAL_HOUR_MS);
    let hook = site.cluster.files().join("hook");
    write_executable(&hook, "#!/bin/sh\ntest -e \"$0.works\"\n");
    let mut monitor = site.command("monitor").arg("--hook").arg(&hook).spawn().unwrap();
    site.ok("volume create lone --replica 1 --groups 1");
    comes_to_say(&site, "do not arrive");
    fs::write(hook.with_extension("works"), "").unwrap();
    wait_until("the alarms to arrive", HEAL_PATIENCE, || !says(&site, "do not arrive"));
    site.ok("volume delete lone --yes");
    end(&mut monitor);
    let leader = site.cluster.leader();
    site.cluster.kill_node(leader);
    site.cluster.start_node(leader);
    comes_to_say(&site, "has stopped reporting");
    let mut monitor = site.command("monitor").spawn().unwrap();
    site.has_no_findings();
    end(&mut monitor);
}

#[test]
fn a_stray_file_that_blocks_a_mount_and_saved_chunks_are_in_health_until_they_are_gone() {
    let site = Site::start(REAL_HOUR_MS);
    let [place, helper] = ["at-boot", "mount.weft"].map(|name| site.cluster.files().join(name));
    fs::create_dir(&place).and_then(|()| fs::write(place.join("stray"), "")).unwrap();
    std::os::unix::fs::symlink(weft_tests::program::weft_binary(), &helper).unwrap();
    let options = format!("cluster={}", site.cluster.data().display());
    let fstab = site.cluster.files().join("fstab");
    let mount = || {
        output(Command::new(&helper).arg("weft:vms").arg(&place).args(["-o", &options]).env("LIBMOUNT_FSTAB", &fstab))
    };
    fs::write(&fstab, "vms /mnt/elsewhere weft nofail 0 0\n").unwrap();
    assert!(said(&mount()).contains("is not empty") && site.findings().is_empty(), "a slip with mount -t weft");
    fs::write(&fstab, format!("vms {} weft nofail 0 0\n", place.display())).unwrap();
    assert!(site.tries(&format!("mount vms {}", place.display())).is_err() && site.findings().is_empty(), "by hand");
    assert!(said(&mount()).contains("is not empty") && says(&site, "cannot mount"));
    let leader = site.cluster.leader();
    site.cluster.kill_node(leader);
    site.cluster.start_node(leader);
    comes_to_say(&site, "cannot mount");
    fs::remove_file(place.join("stray")).unwrap();
    assert!(mount().status.success());
    site.has_no_findings();
    site.ok(&format!("unmount {}", place.display()));

    let disk = site.cluster.files().join("small");
    let small = "mkfs.ext4 -q small.img 2G; mkdir small; mount -o loop small.img small";
    let _ = run(Command::new("sh").args(["-ec", small]).current_dir(site.cluster.files()));
    site.ok(&format!("disk add node-1 {}/disk", disk.display()));
    fs::create_dir(disk.join("disk/outvoted"))
        .and_then(|()| fs::write(disk.join("disk/outvoted/1"), vec![1; 32 << 20]))
        .unwrap();
    comes_to_say(&site, "of outvoted chunks");
    fs::remove_file(disk.join("disk/outvoted/1")).unwrap();
    wait_until("the warning to end", HEAL_PATIENCE, || !says(&site, "of outvoted chunks"));
}
