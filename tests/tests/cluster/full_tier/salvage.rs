//! Files come out of the disks of a cluster that is gone (docs/RECOVERY.md).

use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};
use weft_tests::cluster::{Cluster, pattern, wait_until};
use weft_tests::program::{output, run, said, weft_binary};
use weft_tests::random::{Random, noise};
use weft_tests::refusal::refused;
use weft_tests::snapshots::{Typist, overwrite};

const STORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/stored");
/// A node renews its copy of the metadata once a minute.
const COPY_PATIENCE: Duration = Duration::from_secs(150);
const IMAGE_BYTES: usize = 20 << 20;
const CHUNK_BYTES: usize = 4 << 20;
/// The file `cut` of the stored clusters. It ends in a hole, and without metadata a file ends where its data end.
const CUT_BYTES: u64 = 50_000;
const EXIT_FLAWED: i32 = 3;

fn salvage(words: &[&str], disks: &[PathBuf]) -> Command {
    salvage_as_text(&[words, &["--json"]].concat(), disks)
}

fn salvage_as_text(words: &[&str], disks: &[PathBuf]) -> Command {
    let mut command = Command::new(weft_binary());
    command.arg("salvage").args(words);
    for disk in disks {
        command.arg("--disk").arg(disk);
    }
    command
}

fn disk_of(cluster: &Cluster, node: u64) -> PathBuf {
    cluster.data().join(format!("node-{node}/disks/0"))
}

/// A thread that is in an fsync outlives the kill, and holds the disk's lock.
pub(super) fn kill_and_release(cluster: &Cluster, node: u64) {
    cluster.kill_node(node);
    let lock = File::open(disk_of(cluster, node).join("lock")).unwrap();
    wait_until("the killed node to release its disk", COPY_PATIENCE, || lock.try_lock_shared().is_ok());
}

fn wait_for_copies(cluster: &Cluster) {
    let mark = format!("mark-{:?}", SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap());
    fs::create_dir(cluster.mount().join(&mark)).unwrap();
    wait_until("every disk to have the newest metadata", COPY_PATIENCE, || {
        let copies = (1..=3).map(|node| fs::read(disk_of(cluster, node).join("metadata.backup")).unwrap_or_default());
        copies.into_iter().all(|copy| copy.windows(mark.len()).any(|bytes| bytes == mark.as_bytes()))
    });
}

/// Writes, truncates, clones and takes snapshots. Returns what each file holds, and the lowest offset at which its top layer was truncated.
fn random_history(cluster: &Cluster, random: &mut Random) -> (BTreeMap<String, Vec<u8>>, BTreeMap<String, usize>) {
    let mut cuts = BTreeMap::new();
    let (typist, mount) = (Typist(cluster.data().to_owned()), cluster.mount());
    fs::create_dir(mount.join("web")).unwrap();
    let mut files = BTreeMap::from([("web/0".to_owned(), noise(0, IMAGE_BYTES))]);
    fs::write(mount.join("web/0"), &files["web/0"]).unwrap();
    for step in 1..=60 {
        let live: Vec<String> = files.keys().filter(|name| name.starts_with("web/")).cloned().collect();
        let (name, offset) = (&live[random.index(live.len())], random.index(IMAGE_BYTES - (1 << 20)));
        match step % 15 {
            5 => {
                typist.ok(&format!("snapshot create vms/web s{step}"));
                let frozen: Vec<_> =
                    live.iter().map(|it| (format!(".snapshots/s{step}/{it}"), files[it].clone())).collect();
                files.extend(frozen);
                cuts.clear();
            }
            10 => {
                let source = files.keys().nth(random.index(files.len())).unwrap().clone();
                typist.ok(&format!("image clone vms/{source} vms/web/{step}"));
                files.insert(format!("web/{step}"), files[&source].clone());
            }
            13 => {
                let file = File::options().write(true).open(mount.join(name)).unwrap();
                file.set_len(offset as u64).and_then(|()| file.set_len(IMAGE_BYTES as u64)).unwrap();
                files.get_mut(name).unwrap()[offset..].fill(0);
                cuts.entry(name.clone()).and_modify(|cut| *cut = offset.min(*cut)).or_insert(offset);
            }
            _ => {
                let bytes = noise(step, 1 + random.index(1 << 20));
                overwrite(&mount.join(name), offset as u64, &bytes);
                files.get_mut(name).unwrap()[offset..][..bytes.len()].copy_from_slice(&bytes);
            }
        }
    }
    files.keys().for_each(|name| File::open(mount.join(name)).unwrap().sync_all().unwrap());
    (files, cuts)
}

fn damage(disk: &Path, random: &mut Random) {
    let names = ["state", "superblock", "hashes", "index.a", "index.b", "data/1.0", "journal/0000"];
    let path = disk.join(names[random.index(names.len())]);
    let Ok(file) = File::options().write(true).open(&path) else { return };
    if random.index(4) == 0 {
        return fs::remove_file(path).unwrap();
    }
    let span = file.metadata().unwrap().len().min(if path.ends_with("1.0") { 64 << 20 } else { 256 << 10 });
    (0..20).for_each(|_| file.write_all_at(b"damage", random.index(span as usize - 6) as u64).unwrap());
}

/// Returns where the first reported range begins.
fn check_copy(name: &str, expected: &[u8], disks: &[PathBuf], target: &Path) -> Option<usize> {
    let ended = output(&mut salvage(&["copy", &format!("vms/{name}"), target.to_str().unwrap()], disks));
    let mut copy = fs::read(target).unwrap_or_else(|_| panic!("{name}: {}", said(&ended)));
    let ranges_path = target.with_extension("ranges");
    let ranges = fs::read_to_string(&ranges_path).unwrap_or_default();
    let is_complete =
        ranges.is_empty() && serde_json::from_slice::<Value>(&ended.stdout).unwrap()[0]["may_be_longer"] == false;
    assert_eq!(ended.status.code(), Some(if is_complete { 0 } else { EXIT_FLAWED }), "{name}: {}", said(&ended));
    let mut first = None;
    for line in ranges.lines().skip(1) {
        let [offset, length] = [0, 1].map(|field| line.split(' ').nth(field).unwrap().parse::<usize>().unwrap());
        copy[offset..offset + length].copy_from_slice(&expected[offset..offset + length]);
        first = first.or(Some(offset));
    }
    assert!(copy == expected, "{name} from {disks:?} has wrong bytes outside of\n{ranges}");
    fs::remove_file(target).unwrap();
    assert_eq!(fs::remove_file(ranges_path).is_ok(), first.is_some());
    first
}

#[test]
fn every_byte_of_images_snapshots_and_clones_from_damaged_disks_is_right_or_reported() {
    let (mut cluster, mut random) = (Cluster::start(), Random::new(100));
    let (mut files, cuts) = random_history(&cluster, &mut random);
    wait_for_copies(&cluster);
    let (disks, target) = ([1, 2, 3].map(|node| disk_of(&cluster, node)), cluster.files().join("salvaged"));
    refused(&mut salvage_as_text(&["list"], &disks), &["a node is using", "systemctl stop weft"]);
    // These are only in the journals.
    overwrite(&cluster.mount().join("web/0"), 5000, &pattern(1, 0, 9000));
    File::open(cluster.mount().join("web/0")).unwrap().sync_all().unwrap();
    files.get_mut("web/0").unwrap()[5000..14_000].copy_from_slice(&pattern(1, 0, 9000));
    cluster.kill_everything();

    let listed: Value = serde_json::from_str(&run(&mut salvage(&["list"], &disks[..1]))).unwrap();
    let names = listed["volumes"][0]["files"].as_array().unwrap().iter().map(|file| file["name"].as_str().unwrap());
    assert_eq!(names.collect::<Vec<_>>(), files.keys().map(|name| format!("vms/{name}")).collect::<Vec<_>>());
    for (name, expected) in &files {
        // The disks cannot prove that the metadata know of a truncation that has left no chunk.
        let allowed = cuts.get(name).map(|cut| cut.saturating_sub(1) / CHUNK_BYTES * CHUNK_BYTES);
        let flaw = check_copy(name, expected, &disks[..1], &target);
        assert!(flaw.is_none() || flaw == allowed, "{name} has a flaw at {flaw:?} on a whole disk; {cuts:?}");
    }
    let within = disks[0].join("out");
    refused(&mut salvage_as_text(&["copy", "vms/web/0", within.to_str().unwrap()], &disks), &["has to stay as it is"]);
    refused(&mut salvage_as_text(&["copy", "vms/web/none", target.to_str().unwrap()], &disks), &["weft salvage list"]);

    let is_short = |file: &Value| file["may_be_longer"] != false;
    assert!(!listed["volumes"][0]["files"].as_array().unwrap().iter().any(is_short), "{listed}");

    // One file that cannot be written costs no other.
    let all = cluster.files().join("all");
    fs::create_dir_all(all.join("0")).unwrap();
    let ended = output(&mut salvage(&["copy", "vms/web", all.to_str().unwrap()], &disks));
    assert!(ended.status.code() == Some(1) && said(&ended).contains("there already"), "{}", said(&ended));
    assert!(fs::read(all.join("10")).unwrap() == files["web/10"]);
    assert_eq!(check_copy("web/0", &files["web/0"], &disks, &all.join("n".repeat(255))), None);

    let mut were_flawed = Vec::new();
    for _ in 0..12 {
        damage(&disks[random.index(3)], &mut random);
        let subset = 1 + random.index(7);
        let chosen: Vec<PathBuf> = (0..3).filter(|at| subset >> at & 1 == 1).map(|at| disks[at].clone()).collect();
        for _ in 0..3 {
            let (name, expected) = files.iter().nth(random.index(files.len())).unwrap();
            were_flawed.push(check_copy(name, expected, &chosen, &target).is_some());
        }
    }
    assert!(were_flawed.contains(&true) && were_flawed.contains(&false), "{were_flawed:?}");
}

#[test]
fn the_disks_of_every_earlier_format_give_their_images() {
    for archive in fs::read_dir(STORED).unwrap().map(|entry| entry.unwrap().path()) {
        let directory = tempfile::tempdir().unwrap();
        let _ = run(Command::new("tar").arg("-C").arg(directory.path()).arg("-xJf").arg(&archive));
        let (disk, out) = (directory.path().join("data/node-1/disks/0"), directory.path().join("out"));
        let flash = directory.path().join("data/flash");
        let journal = flash.exists().then(|| ["--journal".into(), flash]);
        // These clusters have been through a power loss before, which the map remembers and a replica need not.
        let listed = run(salvage(&["list"], std::slice::from_ref(&disk)).args(journal.iter().flatten()));
        let volume = &serde_json::from_str::<Value>(&listed).unwrap()["volumes"][0];
        assert_eq!(volume["groups_current"], volume["groups"], "{}", archive.display());
        // The early releases kept no metadata on their disks, so all are read by number.
        ["metadata.backup", "cluster-map"].into_iter().for_each(|name| drop(fs::remove_file(disk.join(name))));
        let mut copy = salvage(&["copy", "volume-1", out.to_str().unwrap()], &[disk]);
        let ended = output(copy.args(journal.iter().flatten()));
        let copied: Vec<Value> = serde_json::from_slice(&ended.stdout).unwrap_or_else(|_| panic!("{}", said(&ended)));
        // Nothing proves the order of layers.
        assert!(copied.iter().all(|file| file["ranges_file"].is_null() || file["finding"] == "guessed"), "{copied:?}");
        let objects: Vec<PathBuf> =
            fs::read_dir(out.join("lost+found")).unwrap().map(|it| it.unwrap().path()).collect();
        let small: Vec<_> = objects.iter().filter(|path| path.metadata().unwrap().len() < 1 << 26).collect();
        let sums =
            small.iter().find_map(|path| fs::read_to_string(path).ok().filter(|text| text.contains("/sparse\n")));
        let mut found = run(Command::new("sha256sum").args(&small));
        for path in small.iter().filter(|path| path.metadata().unwrap().len() < CUT_BYTES) {
            File::options().write(true).open(path).unwrap().set_len(CUT_BYTES).unwrap();
        }
        found += &run(Command::new("sha256sum").args(&small));
        let (sums, empty) = (sums.expect("SHA256SUMS"), "e3b0c44298fc1c14");
        // Only the metadata say which layers make a clone.
        let is_wanted =
            |line: &&str| !["/sparse", "/clone"].iter().any(|name| line.ends_with(name)) && !line.starts_with(empty);
        let wanted: Vec<&str> = sums.lines().filter(is_wanted).collect();
        let lacking: Vec<_> = wanted.iter().filter(|line| !found.contains(&line[..64])).collect();
        assert!(wanted.len() > 30 && lacking.is_empty(), "{}: {lacking:?}", archive.display());
    }
}

#[test]
fn a_disk_of_another_cluster_is_refused_whatever_it_has_lost() {
    let cluster = Cluster::start_with(&["--nodes", "1"]);
    let own = disk_of(&cluster, 1);
    wait_until("the saved map", COPY_PATIENCE, || own.join("cluster-map").exists());
    kill_and_release(&cluster, 1);
    let other = cluster.files().join("data-of-another");
    fs::create_dir(&other).unwrap();
    let archives = fs::read_dir(STORED).unwrap().map(|entry| entry.unwrap().path());
    let has_copies = |archive: &PathBuf| {
        let names = run(Command::new("tar").arg("-tJf").arg(archive));
        ["0/metadata.backup", "0/cluster-map", "0/journal/0000"].iter().all(|name| names.contains(name))
    };
    let _ = run(Command::new("tar").arg("-C").arg(&other).arg("-xJf").arg(archives.filter(has_copies).max().unwrap()));
    let disks = [own, other.join("data/node-1/disks/0")];
    for (lost, says) in [
        ("superblock", "different clusters"),
        ("cluster-map", "different clusters"),
        ("metadata.backup", "do not list the disk"),
        ("journal", "nothing else shows"),
    ] {
        fs::rename(disks[1].join(lost), other.join(lost)).unwrap();
        refused(&mut salvage_as_text(&["list"], &disks), &[says]);
    }
    // The journal shows that this one belongs to the cluster of the map.
    let copy = other.join("copy");
    let _ = run(Command::new("cp").arg("-a").arg(&disks[0]).arg(&copy));
    ["superblock", "cluster-map", "metadata.backup"]
        .into_iter()
        .for_each(|name| drop(fs::remove_file(copy.join(name))));
    let _ = run(&mut salvage(&["list"], &[disks[0].clone(), copy]));
}

#[test]
fn a_file_that_the_user_may_not_read_is_not_taken_for_a_lost_one() {
    const NOBODY: u32 = 65534;
    let directory = tempfile::tempdir().unwrap();
    let (program, disk) = (directory.path().join("weft"), directory.path().join("disk"));
    fs::create_dir_all(disk.join("data")).unwrap();
    // The checkout may be closed to that user.
    let _ = run(Command::new("cp").arg(weft_binary()).arg(&program));
    fs::write(disk.join("data/1.0"), "").unwrap();
    for (path, mode) in [("", 0o755), ("weft", 0o755), ("disk", 0o755), ("disk/data", 0o755), ("disk/data/1.0", 0o600)]
    {
        fs::set_permissions(directory.path().join(path), fs::Permissions::from_mode(mode)).unwrap();
    }
    let mut list = Command::new(program);
    refused(list.uid(NOBODY).gid(NOBODY).args(["salvage", "list", "--disk"]).arg(disk), &["data/1.0", "sudo"]);
}

#[test]
fn one_data_disk_becomes_a_cluster_again() {
    let cluster = Cluster::start();
    fs::write(cluster.mount().join("image"), pattern(1, 0, IMAGE_BYTES)).unwrap();
    File::open(cluster.mount().join("image")).unwrap().sync_all().unwrap();
    wait_for_copies(&cluster);
    (1..=3).for_each(|node| cluster.kill_node(node));
    let directory = cluster.data().join("node-2");
    ["identity", "raft"].into_iter().for_each(|name| fs::remove_dir_all(directory.join(name)).unwrap());
    let backup = disk_of(&cluster, 2).join("metadata.backup");
    let recover = |consent: &str| {
        let mut command = cluster.weft(&["cluster", "recover", "--gone", "1", "--gone", "3", consent]);
        run(command.arg("--dir").arg(&directory).arg("--backup").arg(&backup))
    };
    assert!(recover("--dry-run").contains("gets a new one") && !directory.join("identity").exists());
    recover("--yes");
    cluster.start_node(2);
    // The cluster has a new authority, so the administrator needs a new identity.
    let (weft, mount) = (Typist(cluster.files().join("new-admin")), cluster.files().join("mnt-after"));
    let mut admin = Command::new(weft_binary());
    admin.args(["cluster", "admin", "--dir"]).arg(&directory).arg("--admin").arg(&weft.0);
    wait_until("the new identity", COPY_PATIENCE, || output(&mut admin).status.success());
    wait_until("the volume to be checked", COPY_PATIENCE, || weft.succeeds("cluster check"));
    assert!(!output(&mut cluster.weft(&["volume", "list"])).status.success(), "the old identity is accepted");
    weft.ok("volume set vms --replica 1 --yes");
    weft.mount("vms", &mount);
    assert!(fs::read(mount.join("image")).unwrap() == pattern(1, 0, IMAGE_BYTES));
    weft.ok(&format!("unmount {}", mount.display()));
}
