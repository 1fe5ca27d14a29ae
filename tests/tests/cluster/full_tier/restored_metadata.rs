//! The metadata are restored from a backup that is older than the data on the disks (`docs/RECOVERY.md`).

use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use weft_tests::cluster::{Cluster, pattern, wait_until, weft_on};
use weft_tests::gateways::Gateway;
use weft_tests::host::Host;
use weft_tests::program::{output, run, said};
use weft_tests::refusal::refused;
use weft_tests::snapshots::Typist;

const PATIENCE: Duration = Duration::from_secs(120);
const MIB: usize = 1 << 20;
const EIO: i32 = 5;

fn directory(cluster: &Cluster, node: u64) -> PathBuf {
    cluster.data().join(format!("node-{node}"))
}

fn write_at(path: &Path, offset: usize, bytes: &[u8]) {
    let file = File::options().write(true).create(true).truncate(false).open(path).unwrap();
    file.write_all_at(bytes, offset as u64).unwrap();
    file.sync_all().unwrap();
}

fn succeeds(cluster: &Cluster, words: &[&str]) -> bool {
    output(&mut cluster.weft(words)).status.success()
}

fn ready(cluster: Cluster) -> Cluster {
    wait_until("the cluster to use all features", PATIENCE, || succeeds(&cluster, &["cluster", "check"]));
    cluster
}

/// Leaves the first node running.
fn restore_first(cluster: &Cluster, nodes: u64, backup: &Path) {
    for node in 1..=nodes {
        cluster.kill_node(node);
        fs::remove_dir_all(directory(cluster, node).join("raft")).unwrap();
    }
    let mut recover = cluster.weft(&["cluster", "recover", "--yes"]);
    eprintln!("{}", run(recover.arg("--dir").arg(directory(cluster, 1)).arg("--backup").arg(backup)));
    cluster.start_node(1);
}

fn wait_for_health(cluster: &Cluster) {
    wait_until("the cluster to be healthy", PATIENCE, || succeeds(cluster, &["cluster", "health"]));
}

/// Volume and path, kind, state.
fn findings(report: &Value) -> Vec<String> {
    let text = |finding: &Value, field: &str| finding[field].as_str().unwrap().to_owned();
    let all = report["findings"].as_array().unwrap().iter();
    all.map(|f| format!("{}{} {} {}", text(f, "volume"), text(f, "path"), text(f, "kind"), text(f, "state"))).collect()
}

fn fails_with_eio(path: &Path) -> bool {
    fs::read(path).is_err_and(|error| error.raw_os_error() == Some(EIO))
}

#[test]
fn after_a_restore_every_file_is_whole_or_is_named_and_fails() {
    let cluster = ready(Cluster::start());
    let ok = |line: &str| eprintln!("{}", cluster.ok(&line.split(' ').collect::<Vec<_>>()));
    let old = pattern(1, 0, MIB);
    let at = |name: &str| cluster.mount().join(name);
    for name in ["grown", "cut", "rewritten", "once/disk", "twice/disk", "kept/disk"] {
        fs::create_dir_all(at(name).parent().unwrap()).unwrap();
        write_at(&at(name), 0, &old);
    }
    File::create(at("sparse")).unwrap().set_len(MIB as u64).unwrap();
    // The former contents of a rewritten file are to be gone.
    ok("volume set vms --trash off --yes");
    ok("snapshot create vms/kept gone");
    let (token, host) = (cluster.files().join("token"), cluster.files().join("hv"));
    fs::write(&token, cluster.ok(&["token", "create", "--role", "client", "--name", "hv"])).unwrap();
    let _ = run(weft_on(&host, &["client", "join", &format!("@{}", token.display())]).arg("--dir").arg(&host));
    let backup = cluster.data().join("night.backup");
    ok(&format!("cluster backup {}", backup.display()));

    let new = pattern(2, 0, MIB / 2 + 5);
    let overwritten = [&new[..], &old[new.len()..]].concat();
    write_at(&at("grown"), 9 * MIB, &new);
    File::options().write(true).open(at("cut")).unwrap().set_len(5000).unwrap();
    fs::write(at("rewritten"), pattern(3, 0, 7777)).unwrap();
    File::open(at("rewritten")).unwrap().sync_all().unwrap();
    ok("snapshot create vms/once brief");
    write_at(&at("once/disk"), 0, &new);
    ok("snapshot delete vms brief --yes");
    write_at(&at("kept/disk"), 0, &new);
    ok("snapshot delete vms gone --yes");
    for (name, offset) in [("first", 0), ("second", MIB)] {
        ok(&format!("snapshot create vms/twice {name}"));
        write_at(&at("twice/disk"), offset, &new);
    }
    ok("volume create later --replica 3 --groups 2");
    fs::write(cluster.files().join("image"), &old).unwrap();
    ok(&format!("image import {} later/image", cluster.files().join("image").display()));
    // A prune frees what the layer above hides. `st_blocks` cannot show that: it never exceeds the size of a file with layers.
    let stored = [MIB + new.len(), 5000, 7777, MIB, MIB, MIB + 2 * new.len()];
    let pruned_blocks: usize = stored.iter().map(|bytes| 3 * bytes.div_ceil(4096)).sum();
    wait_until("the deleted snapshots to be pruned", PATIENCE, || {
        cluster.try_json(&["volume", "digest", "vms"]).is_some_and(|digest| digest["blocks"] == pruned_blocks)
    });
    let saved_map_has = |name: &str| {
        let map = fs::read(directory(&cluster, 1).join("disks/0/cluster-map")).unwrap_or_default();
        map.windows(name.len()).any(|bytes| bytes == name.as_bytes())
    };
    wait_until("the volume to be in the saved map", PATIENCE, || saved_map_has("later") && saved_map_has("client-hv"));
    ok("identity revoke hv --yes");
    wait_until("the revocation to be in the saved map", PATIENCE, || !saved_map_has("client-hv"));

    restore_first(&cluster, 3, &backup);
    wait_until("the check to wait for the other nodes", PATIENCE, || {
        let report = cluster.try_json(&["cluster", "check"]);
        report.is_some_and(|report| report["unchecked"][0]["why"].as_str().is_some_and(|why| why.contains("node-3")))
    });
    wait_until("health to name the check", PATIENCE, || {
        let health = cluster.try_json(&["cluster", "health"]);
        health.is_some_and(|health| health["problems"].to_string().contains("until they are checked"))
    });
    for node in 2..=3 {
        let _ = run(cluster.weft(&["cluster", "recover", "--yes"]).arg("--dir").arg(directory(&cluster, node)));
        cluster.start_node(node);
    }
    wait_for_health(&cluster);
    assert!(cluster.json(&["cluster", "health"])["warnings"].to_string().contains("fail with EIO (4)"));
    let refusal = said(&output(&mut weft_on(&host, &["volume", "list"])));
    assert!(refusal.contains("revoked"), "{refusal}");

    let report = cluster.json_of_failing(&["cluster", "check"]);
    let (unnamed, named): (Vec<_>, Vec<_>) = findings(&report).into_iter().partition(|f| f.contains("/lost+found/"));
    let expected = [
        "vms/.snapshots/gone/kept/disk snapshot_changed lost",
        "vms/rewritten deleted lost",
        "vms/twice/disk layers_unknown blocked",
        "vms/cut truncated repaired",
        "vms/grown grown repaired",
        "vms/once/disk layers_restored repaired",
    ];
    assert_eq!(named, expected);
    let [guess, in_later, rewritten] = &unnamed[..] else { panic!("{unnamed:?}") };
    let path = |finding: &str| finding.split(' ').next().unwrap().to_owned();
    let after = Host::another(&cluster, "mnt-after");
    let at = |name: &str| after.mount().join(name.trim_start_matches("vms/"));
    let has = |name: &str, bytes: &[u8]| assert!(fs::read(at(name)).unwrap() == bytes, "{name} has other bytes");
    has("grown", &[&old[..], &vec![0; 8 * MIB], &new].concat());
    has("cut", &old[..5000]);
    has("sparse", &vec![0; MIB]);
    has("once/disk", &overwritten);
    has("kept/disk", &overwritten);
    has(&path(rewritten), &pattern(3, 0, 7777));
    for name in ["rewritten", ".snapshots/gone/kept/disk", "twice/disk", &path(guess)] {
        assert!(fails_with_eio(&at(name)), "{name} can be read");
    }
    let exported = cluster.files().join("exported");
    ok(&format!("image export {} {}", path(in_later), exported.display()));
    assert!(fs::read(exported).unwrap() == old, "the volume that was made after the backup has lost its data");

    refused(&mut cluster.weft(&["cluster", "check", "--accept", "vms"]), &["may be old or read as zeros", "--yes"]);
    assert_eq!(cluster.json_of_failing(&["cluster", "check", "--accept", "vms", "--yes"])["changed"], 2);
    has("twice/disk", &old);
    has(&path(guess), &[&overwritten[..], &new].concat());
    fs::write(at("rewritten"), &new).unwrap();
    has("rewritten", &new);
    for name in ["cut", "once/disk", "twice/disk"] {
        write_at(&at(name), 0, &old);
        has(name, &old);
    }
    ok("snapshot delete vms gone --yes");
    ok("cluster check");
    cluster.assert_replicas_identical();
}

#[test]
fn a_repeated_recovery_is_told_of_the_newer_copy_of_its_own_history() {
    let cluster = ready(Cluster::start_with(&["--nodes", "1"]));
    let (backup, copy) = (cluster.data().join("night.backup"), directory(&cluster, 1).join("disks/0/metadata.backup"));
    let _ = cluster.ok(&["cluster", "backup", backup.to_str().unwrap()]);
    write_at(&cluster.mount().join("later"), 0, b"later");
    let written = |path: &Path| fs::metadata(path).and_then(|file| file.modified()).ok();
    wait_until("a newer copy", PATIENCE, || written(&copy) > written(&backup));
    let before = written(&copy);
    restore_first(&cluster, 1, &backup);
    let former = copy.with_extension("backup.before-recovery");
    wait_until("a copy of the new history", PATIENCE, || written(&former) >= before && copy.exists());

    cluster.kill_node(1);
    let _ = fs::remove_dir_all(directory(&cluster, 1).join("raft.former"));
    let mut recover = cluster.weft(&["cluster", "recover", "--dry-run"]);
    let told = said(&output(recover.arg("--dir").arg(directory(&cluster, 1)).arg("--backup").arg(&backup)));
    assert!(told.contains(&format!("{} is a newer copy", former.display())), "{told}");
    assert!(told.contains(&format!("{} was saved after another recovery", copy.display())), "{told}");
}

#[test]
fn a_live_check_finds_nothing_and_the_copy_on_a_disk_restores_the_cluster() {
    let cluster = ready(Cluster::start_with(&["--nodes", "1"]));
    let (stop, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
    let path = cluster.mount().join("busy");
    let reports = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                write_at(&path, 5 * MIB, &[1; 5000]);
                File::options().write(true).open(&path).unwrap().set_len(100).unwrap();
                fs::write(&path, [2; 3000]).unwrap();
                fs::remove_file(&path).unwrap();
                rounds.fetch_add(1, Ordering::Relaxed);
            }
        });
        let mut reports = Vec::new();
        while (reports.len() < 8 || rounds.load(Ordering::Relaxed) < 8) && !writer.is_finished() {
            reports.push(cluster.try_json(&["cluster", "check"]));
        }
        stop.store(true, Ordering::Relaxed);
        reports
    });
    for report in reports {
        assert!(report.as_ref().is_some_and(|report| report["clean"] == true), "{report:?}");
    }

    write_at(&path, 0, &pattern(1, 0, MIB));
    // A node saves its first copy when it starts.
    let copy = directory(&cluster, 1).join("disks/0/metadata.backup");
    wait_until("the first copy", PATIENCE, || copy.exists());
    cluster.kill_node(1);
    fs::remove_file(&copy).unwrap();
    cluster.start_node(1);
    wait_until("another copy", PATIENCE, || copy.exists());
    assert_eq!(fs::metadata(&copy).unwrap().permissions().mode() & 0o777, 0o600);
    restore_first(&cluster, 1, &copy);
    wait_for_health(&cluster);
    assert_eq!(cluster.json(&["cluster", "check"])["findings"], serde_json::json!([]));
    let after = Host::another(&cluster, "mnt-after");
    assert!(fs::read(after.mount().join("busy")).unwrap() == pattern(1, 0, MIB));
    assert!(copy.with_extension("backup.before-recovery").exists(), "the recovered cluster overwrites the copy");
}

/// Each image has zeros and a hole over the data of a snapshot.
fn image_with_holes(cluster: &Cluster, name: &str, seed: u64) -> Vec<u8> {
    let (path, mut bytes) = (cluster.mount().join(name), pattern(seed, 0, 8 * MIB));
    write_at(&path, 0, &bytes);
    let _ = cluster.ok(&["snapshot", "create", &format!("vms/{name}"), name]);
    write_at(&path, MIB, &vec![0; 2 * MIB]);
    let _ = run(Command::new("fallocate").args(["-p", "-o", "3MiB", "-l", "5MiB"]).arg(&path));
    bytes[MIB..].fill(0);
    bytes
}

#[test]
fn flattened_images_are_right_or_blocked_after_a_salvage_a_restore_and_the_next_backup() {
    let cluster = ready(Cluster::start());
    let command = |line: &str| {
        let mut command = cluster.weft(&line.split(' ').collect::<Vec<_>>());
        command.env("WEFT_REPOSITORIES", cluster.files().join("repositories"));
        command
    };
    let ok = |line: &str| eprintln!("{}", run(&mut command(line)));
    let [mut during, before, template] =
        [("during", 1), ("before", 2), ("template", 3)].map(|(name, seed)| image_with_holes(&cluster, name, seed));
    ok("image clone vms/template vms/clone");
    write_at(&cluster.mount().join(".new.import-77"), 0, &before[..MIB]);
    let mut patch = |offset: usize| {
        during[offset..][..4096].fill(7);
        write_at(&cluster.mount().join("during"), offset, &[7; 4096]);
    };

    // A stale replica holds the flattening before its last step.
    cluster.kill_node(3);
    patch(0);
    wait_until("health to report the node", PATIENCE, || !succeeds(&cluster, &["cluster", "health"]));
    let log = cluster.files().join("flattening");
    let mut flatten = command("image flatten vms/during");
    let mut flattening = flatten.stdout(Stdio::null()).stderr(File::create(&log).unwrap()).spawn().unwrap();
    wait_until("the copy to be complete", PATIENCE, || fs::read_to_string(&log).unwrap().contains("waits"));
    patch(2 * MIB);
    ok("snapshot create vms/during meanwhile");
    let meanwhile = fs::read(cluster.mount().join("during")).unwrap();
    patch(6 * MIB);
    let backup = cluster.data().join("night.backup");
    ok(&format!("cluster backup {}", backup.display()));
    cluster.start_node(3);
    wait_until("the flattening to end", PATIENCE, || flattening.try_wait().unwrap().is_some());
    assert!(flattening.wait().unwrap().success(), "{}", fs::read_to_string(&log).unwrap());
    ok("image flatten vms/before");
    ok("image flatten vms/template");
    // Three snapshots, three copies, the draft, the zeros below the clone and two patches.
    let stored_blocks = 3 * ((3 * 8 + 3 + 1 + 2) * MIB / 4096 + 2);
    wait_until("the old layers to be freed", PATIENCE, || {
        let blocks = cluster.try_json(&["volume", "digest", "vms"]).map(|digest| digest["blocks"].clone());
        eprintln!("{blocks:?} of {stored_blocks} blocks");
        blocks.is_some_and(|blocks| blocks == stored_blocks)
    });

    (1..=3).for_each(|node| super::salvage::kill_and_release(&cluster, node));
    for (name, bytes, code) in [("during", &during, 0), ("before", &before, 3)] {
        let target = cluster.files().join(name);
        let mut salvage =
            command(&format!("salvage copy vms/{name} {} --metadata {}", target.display(), backup.display()));
        let disks = (1..=3).flat_map(|node| ["--disk".into(), directory(&cluster, node).join("disks/0")]);
        let ended = output(salvage.args(disks));
        assert_eq!(ended.status.code(), Some(code), "{}", said(&ended));
        assert!(fs::read(target).unwrap() == *bytes, "the salvage of {name} has other bytes");
    }

    (1..=3).for_each(|node| fs::remove_dir_all(directory(&cluster, node).join("raft")).unwrap());
    for node in 1..=3 {
        let from = if node == 1 { format!(" --backup {}", backup.display()) } else { String::new() };
        ok(&format!("cluster recover --yes --dir {}{from}", directory(&cluster, node).display()));
        cluster.start_node(node);
    }
    wait_for_health(&cluster);
    let mut found = findings(&cluster.json_of_failing(&["cluster", "check"]));
    let fragment = found.iter().position(|finding| finding.contains("-layer-")).map(|at| found.remove(at)).unwrap();
    // In some runs the disks do not show whether this snapshot had data of its own. Its bytes are compared below.
    found.retain(|finding| finding != "vms/.snapshots/meanwhile/during no_data blocked");
    let expected = [
        "vms/before guessed blocked",
        "vms/clone layers_unknown blocked",
        "vms/template layers_unknown blocked",
        "vms/lost+found/new.import-77 unnamed repaired",
    ];
    assert_eq!(found, expected);
    let fragment = fragment.split(' ').next().unwrap().trim_start_matches("vms/");

    // Release 0.4.0 left a blocked copy among the leftovers.
    let after = Host::another(&cluster, "mnt-after");
    let receiving = after.mount().join(".weft-receiving");
    assert_eq!(fs::metadata(receiving.join("flatten/flat")).unwrap().len(), 0);
    fs::rename(after.mount().join(fragment), receiving.join("flatten/flat")).unwrap();
    let passphrase = cluster.files().join("passphrase");
    fs::write(&passphrase, "correct horse").unwrap();
    ok(&format!(
        "backup init far {} --passphrase-file {}",
        cluster.files().join("far").display(),
        passphrase.display()
    ));
    ok("backup run far vms/during");
    let left: Vec<_> = fs::read_dir(&receiving).unwrap().map(|entry| entry.unwrap().path()).collect();
    let [kept] = &left[..] else { panic!("{left:?}") };
    assert!(fails_with_eio(&kept.join("flat")) && fails_with_eio(&after.mount().join("before")));

    ok("cluster check --accept vms --yes");
    ok("image flatten vms/clone");
    let has = |path: &Path, bytes: &[u8]| {
        assert!(fs::read(after.mount().join(path)).unwrap() == bytes, "{} has other bytes", path.display());
    };
    let live = [("during", &during[..]), ("before", &before), ("clone", &template)];
    let others = [(".snapshots/meanwhile/during", &meanwhile[..]), ("lost+found/new.import-77", &before[..MIB])];
    live.into_iter().chain(others).for_each(|(name, bytes)| has(name.as_ref(), bytes));
    has(&kept.join("flat"), &template[..MIB]);

    // The recovered layers fold like any others.
    for name in ["during", "meanwhile", "before"] {
        ok(&format!("snapshot delete vms {name} --yes"));
    }
    wait_until("the layers to be folded", PATIENCE, || cluster.json(&["image", "info", "vms/before"])["layers"] == 1);
    live.into_iter().for_each(|(name, bytes)| has(name.as_ref(), bytes));
    ok("cluster check");
}

#[test]
fn a_restored_gateway_service_stays_down_until_it_is_accepted() {
    let cluster = ready(Cluster::start_with(&["--nodes", "1"]));
    let weft = Typist(cluster.data().to_owned());
    let (backup, socket) = (cluster.files().join("backup"), cluster.files().join("sockets/disks.socket"));
    weft.ok("image create vms/db.raw --size 1MiB");
    weft.ok("gateway create nbd disks vms/db.raw --socket");
    weft.ok(&format!("cluster backup {}", backup.display()));
    restore_first(&cluster, 1, &backup);
    wait_until("the volume", PATIENCE, || weft.succeeds("image list vms"));

    let _gateway = Gateway::start(&cluster, "gw", None);
    let url = format!("nbd+unix:///db.raw?socket={}", socket.display());
    let is_served = || output(Command::new("qemu-io").args(["-rf", "raw", "-c", "read 0 4k", &url])).status.success();
    wait_until("the remedy", PATIENCE, || {
        said(&output(&mut weft.command("gateway status disks"))).contains("weft gateway set disks --accept")
    });
    assert!(!is_served());
    weft.ok("gateway set disks --accept");
    wait_until("the service", PATIENCE, is_served);
}
